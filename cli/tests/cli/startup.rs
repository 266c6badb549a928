//! Options, configuration errors and connections that do not come about. No server answers here.

use std::net::TcpListener;

use vaylix_testkit::Refusing;

use crate::process::{Run, client};

/// The client fails before it connects. If it did not, it would find no server, even where one runs at the usual port.
fn fails(arguments: &[&str], stderr: &str) {
    let nowhere = Refusing::start().unwrap();
    let port = nowhere.address().port().to_string();
    let run = client(arguments, &[("VAYLIX_PORT", &port)], "ping\n");
    assert_eq!(
        run,
        Run { stdout: String::new(), stderr: format!("{stderr}\n"), status: Some(1) },
        "{arguments:?}"
    );
}

#[test]
fn contradictory_settings() {
    let invalid = "[CLI-008] Invalid Client Configuration: invalid client configuration:";
    fails(
        &["--url", "http://x"],
        &format!("{invalid} unsupported URL scheme: use vaylix://, or vaylixs:// for TLS"),
    );
    fails(&["--tls-ca-cert", "ca.pem"], &format!("{invalid} tls_ca_cert requires --ssl"));
    fails(
        &["--ask-password"],
        &format!("{invalid} --ask-password requires a terminal; use --password-stdin"),
    );
    fails(
        &["--url", "vaylix://h:99999"],
        "[CLI-003] Invalid URL: the port in the URL is not a number from 0 to 65535",
    );
}

/// TLS that was asked for is there, or nothing is sent: the server here speaks none.
#[test]
fn a_url_that_asks_for_tls_never_gets_plain_text() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    let received = std::thread::spawn(move || {
        let first_byte = |stream: std::io::Result<std::net::TcpStream>| {
            let mut byte = [0];
            std::io::Read::read(&mut stream.unwrap(), &mut byte).unwrap();
            byte[0]
        };
        listener.incoming().take(4).map(first_byte).collect::<Vec<_>>()
    });
    for (scheme, query) in
        [("vaylix", "ssl=yes"), ("vaylix", "TLS=1"), ("vaylix", "sslmode=require"), ("vaylixs", "")]
    {
        let run =
            client(&["--url", &format!("{scheme}://u:secret@127.0.0.1:{port}?{query}"), "ping"], &[], "");
        assert!(run.status != Some(0) && run.stdout.is_empty(), "{run:?}");
    }
    let handshake = 22;
    assert_eq!(received.join().unwrap(), [handshake; 4]);
    for query in ["ssl=maybe", "tls_version=1.3", "ssl=true&ssl=false"] {
        let run = client(&["--url", &format!("vaylix://u:secret@127.0.0.1:{port}?{query}"), "ping"], &[], "");
        assert!(run.stderr.contains("TLS") && !run.stderr.contains("secret"), "{run:?}");
    }
}

#[test]
fn a_password_with_special_characters_is_not_shown() {
    for login in ["ops:Sesame77/Street", "ops:pre@Sesame77/Street", "ops:Sesame#Street", "ops:12?Sesame"] {
        for setting in ["--url", "--host"] {
            let run = client(&[setting, &format!("vaylix://{login}@127.0.0.1"), "ping"], &[], "");
            assert!(run.stderr.contains("%2F") && run.stdout.is_empty(), "{run:?}");
            assert!(!run.stderr.contains("Sesame") && !run.stderr.contains("Street"), "{run:?}");
        }
    }
}

/// What a control plane, a web server and a chatty program answer to a client that is at the wrong port.
#[test]
fn a_wrong_port_is_recognized() {
    for answer in [
        "HTTP/1.1 400 Bad Request\r\nconnection: close\r\n\r\n",
        "\0\0\u{12}\u{4}\0\0\0\0\0\0\0\u{3}\0\0\0d",
        "220 mail ready for you\r\n",
    ] {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port().to_string();
        let peer = std::thread::spawn(move || {
            let (mut stream, _) = listener.accept().unwrap();
            std::io::Read::read(&mut stream, &mut [0; 1024]).unwrap();
            std::io::Write::write_all(&mut stream, answer.as_bytes()).unwrap();
        });
        let run = client(&["--port", &port, "--", "ping"], &[], "");
        peer.join().unwrap();
        assert!(run.stderr.contains("default port is 9173"), "{answer:?}: {run:?}");
        assert_eq!(run.status, Some(1));
    }
}

#[test]
fn wrong_options() {
    let run = client(&["--output", "xml"], &[], "");
    assert_eq!(run.stdout, "");
    assert_eq!(
        run.stderr,
        "error: invalid value 'xml' for '--output <OUTPUT>'\n  [possible values: plain, table, json]\n\n\
         For more information, try '--help'.\n"
    );
    assert_eq!(run.status, Some(2));
    assert_eq!(client(&["--frobnicate"], &[], "").status, Some(2));

    let run = client(&[], &[("VAYLIX_PORT", "many")], "");
    assert!(run.stderr.contains("invalid value \"many\" for environment variable VAYLIX_PORT"), "{run:?}");
    assert_eq!(run.status, Some(2));
}

#[test]
fn help_and_version() {
    let run = client(&["--version"], &[], "");
    assert_eq!(run.stdout, format!("vaylix-client {}\n", env!("CARGO_PKG_VERSION")));
    assert_eq!(run.status, Some(0));
    let run = client(&["--help"], &[], "");
    assert!(run.stdout.contains("--tls-client-key <FILE>"), "{run:?}");
    assert_eq!(run.status, Some(0));
}

#[test]
fn no_server_listens() {
    let errno = rustix::io::Errno::CONNREFUSED.raw_os_error();
    let nowhere = Refusing::start().unwrap();
    let port = nowhere.address().port().to_string();
    for (arguments, environment) in
        [(vec!["--port", &port], vec![]), (vec![], vec![("VAYLIX_PORT", port.as_str())])]
    {
        let run = client(&arguments, &environment, "ping\n");
        assert_eq!(
            run,
            Run {
                stdout: format!("[INFO] [client.startup] connecting to 127.0.0.1:{port} ssl=false\n"),
                stderr: format!(
                    "[CLI-003] No Connection: cannot connect to 127.0.0.1:{port}: Connection refused (os error {errno}); \
                     no server is listening at this address: start one, or specify another with --host and --port\n"
                ),
                status: Some(1),
            }
        );
    }
}

#[test]
fn the_server_hangs_up() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port().to_string();
    let peer = std::thread::spawn(move || {
        let (mut stream, _) = listener.accept().unwrap();
        // Reading the client hello first makes this an orderly end instead of a reset.
        std::io::Read::read(&mut stream, &mut [0; 1024]).unwrap();
    });
    let run = client(&["--port", &port], &[], "ping\n");
    peer.join().unwrap();
    let lost = "the server closed the connection";
    assert_eq!(run.stderr, format!("[TRN-013] Transport I/O Failure: {lost}\n"));
    assert_eq!(run.status, Some(1));
}

#[test]
fn one_command_is_parsed_before_connecting() {
    let nowhere = Refusing::start().unwrap();
    let port = nowhere.address().port().to_string();
    let run = client(&["--port", &port, "--", "get"], &[], "");
    assert_eq!(run.stderr, "[CMD-003] Invalid Command Arity: usage: get <key>\n");
    assert_eq!((run.stdout.as_str(), run.status), ("", Some(1)));

    let run = client(&["--port", &port, "--json-replies", "--", "get"], &[], "");
    assert_eq!(
        run.stdout,
        "{\"status\":\"error\",\"code\":\"CMD-003\",\"name\":\"Invalid Command Arity\",\
         \"message\":\"usage: get <key>\"}\n"
    );
    assert_eq!((run.stderr.as_str(), run.status), ("", Some(1)));

    let run = client(&["--port", &port, "--", "help"], &[], "");
    assert!(run.stdout.starts_with("Vaylix command help\n\ncommand "), "{run:?}");
    assert_eq!(run.status, Some(0));

    let run = client(&["--port", &port, "--", "get", "k"], &[], "");
    assert_eq!((run.stdout.as_str(), run.status), ("", Some(1)));
    assert!(run.stderr.starts_with("[CLI-003]"), "{run:?}");
}

/// Without the two dashes, the exit status says more.
#[test]
fn a_command_needs_no_dashes() {
    let nowhere = Refusing::start().unwrap();
    let port = nowhere.address().port().to_string();
    for (words, status, expected) in [
        (&["get"][..], 2, "usage: get <key>"),
        (&["gte", "k"], 2, "did you mean: get"),
        (&["keys", "*"], 2, "did you mean: range <pattern> keys"),
        (&["get", "k", "--json-replies"], 2, "put client options before the command"),
        (&["help", "nope"], 2, "usage: help"),
        (&["help", "keys"], 2, "did you mean: range <pattern> keys"),
        (&["get", "k"], 3, "[CLI-003]"),
    ] {
        let run = client(&[&["--port", &port], words].concat(), &[], "");
        assert_eq!((run.stdout.as_str(), run.status), ("", Some(status)), "{words:?}: {run:?}");
        assert!(run.stderr.contains(expected), "{words:?}: {run:?}");
        let old = client(&[&["--port", &port, "--"], words].concat(), &[], "");
        assert_eq!(old.status, Some(1), "{words:?}: {old:?}");
    }
    let run = client(&["help", "set"], &[], "");
    assert!(run.stdout.contains("[keepttl]") && !run.stdout.contains("whoami"), "{run:?}");
    assert_eq!(run.status, Some(0));
}

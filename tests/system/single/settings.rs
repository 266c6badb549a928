//! Settings from a file, from the environment and from the command line, in the forms that people save them in; and how
//! the program prints them.

use std::path::Path;
use std::process::Output;

use tempfile::TempDir;
use vaylix_proto::{Command as Request, Reply};
use vaylix_testkit::certificates::{Authority, Validity};
use vaylix_testkit::wire::{Connection, set_command};
use vaylix_testkit::{Server, server};

use crate::support;

/// The program with these arguments and these variables alone.
pub(crate) fn vaylix(arguments: &[&str], environment: &[(&str, &str)]) -> Output {
    support::vaylix(arguments).envs(environment.iter().copied()).output().unwrap()
}

pub(crate) fn text(bytes: &[u8]) -> String {
    String::from_utf8(bytes.to_vec()).unwrap()
}

fn file(dir: &TempDir, content: &str) -> String {
    let path = dir.path().join("vaylix.toml");
    std::fs::write(&path, content).unwrap();
    path.to_str().unwrap().to_owned()
}

#[test]
fn the_command_line_overrides_the_environment_and_that_the_file() {
    let dir = TempDir::new().unwrap();
    let path = file(
        &dir,
        "port = 7001\nmax-key-bytes = 7002\nmax-value-bytes = 7003\npassword = 'from a file 1'\nlog-requests = true\n\
         cluster-peers = ['a@h:1', 'b@h:2']\nnode-id = '1'\n",
    );
    let arguments = ["--config", &path, "--port", "8001", "--print-config"];
    let environment = [("VAYLIX_PORT", "9001"), ("VAYLIX_MAX_KEY_BYTES", "09002")];
    let output = vaylix(&arguments, &environment);
    let config = text(&output.stdout);
    assert!(output.status.success(), "{}", text(&output.stderr));
    for line in [
        "port = 8001 # the command line".to_owned(),
        "max-key-bytes = 9002 # VAYLIX_MAX_KEY_BYTES".to_owned(),
        format!("max-value-bytes = 7003 # {path}"),
        format!("log-requests = true # {path}"),
        format!(r#"cluster-peers = ["a@h:1", "b@h:2"] # {path}"#),
        format!(r#"node-id = "1" # {path}"#),
        format!("# password is set by {path}, and not shown"),
        "# replication-password is not set".to_owned(),
        "# idle-timeout-seconds is not set".to_owned(),
        "request-burst = 500000 # default".to_owned(),
        r#"data-dir = "./default.vaylix" # default"#.to_owned(),
        // Given in a file, they would need a password, and be against the list of nodes.
        r##"# user = "vaylix" # default"##.to_owned(),
        r##"# replication-role = "standalone" # default"##.to_owned(),
    ] {
        assert!(config.lines().any(|found| found == line), "{line} is not in:\n{config}");
    }
    assert!(!config.contains("from a file"), "{config}");

    // What is printed is a settings file, and says the same again.
    let printed = file(&dir, &config);
    let again = text(&vaylix(&["--config", &printed, "--print-config"], &[]).stdout);
    let without_origin = |text: &str| -> Vec<String> {
        let lines = text.lines().filter(|line| !line.starts_with('#'));
        lines.map(|line| line.split(" # ").next().unwrap().to_owned()).collect()
    };
    assert_eq!(without_origin(&again), without_origin(&config));
    assert!(without_origin(&again).len() > 40, "{again}");
}

#[test]
fn a_server_takes_its_settings_from_a_file() {
    let dir = TempDir::new().unwrap();
    let path = file(&dir, "max-key-bytes = 8\nuser = 'operator'\npassword = 'a long password 1'\n");
    let server = Server::start(&["--config", &path]).unwrap();
    let mut connection = Connection::open(server.address()).unwrap();
    let login = Request::Auth { user: "operator".into(), password: "a long password 1".into() };
    assert!(connection.call(&login).unwrap().is_ok(), "the credentials count as configured");
    assert_eq!(connection.call(&set_command("abcdefgh", "v")).unwrap(), Ok(Reply::Ok));
    assert_eq!(connection.call(&set_command("abcdefghi", "v")).unwrap().unwrap_err().code, "SRV-013");
}

#[test]
fn an_invalid_file_ends_with_status_2_and_its_line() {
    let dir = TempDir::new().unwrap();
    for (content, expected) in [
        ("\nprot = 1", "vaylix.toml:2: unknown setting `prot`"),
        ("node_id = 'x'", "did you mean `node-id`?"),
        ("port = 70000", "port in "),
        ("wal-sync = 'never'", "wal-sync in "),
    ] {
        let path = file(&dir, content);
        // If a mistake is overlooked, this prevents a server from starting.
        let output = vaylix(&["--config", &path], &[("VAYLIX_DATA_DIR", "/dev/null/data")]);
        let error = text(&output.stderr);
        assert_eq!(output.status.code(), Some(2), "{content}: {error}");
        assert!(error.contains(expected), "{content}: {error}");
    }
    let missing = [("VAYLIX_CONFIG", "/nonexistent.toml"), ("VAYLIX_DATA_DIR", "/dev/null/data")];
    let output = vaylix(&[], &missing);
    assert_eq!(output.status.code(), Some(2));
    assert!(text(&output.stderr).contains("/nonexistent.toml cannot be read"));
}

#[test]
fn the_version_names_the_commit() {
    let version = text(&vaylix(&["--version"], &[]).stdout);
    let expected = format!("vaylix {} (", env!("CARGO_PKG_VERSION"));
    assert!(version.starts_with(&expected) && version.trim_end().ends_with(')'), "{version}");
}

/// What programs make of a text when they save it.
type Form = (&'static str, fn(&str) -> Vec<u8>);

const FORMS: [Form; 8] = [
    ("as it is", |text| text.into()),
    ("with a byte-order mark", |text| format!("\u{feff}{text}").into()),
    ("with line ends of Windows", |text| text.replace('\n', "\r\n").into()),
    ("by Notepad", |text| format!("\u{feff}{}", text.replace('\n', "\r\n")).into()),
    ("in UTF-16", |text| utf16(text, u16::to_le_bytes)),
    ("in UTF-16, the other way round", |text| utf16(text, u16::to_be_bytes)),
    ("without its last line end", |text| text.trim_end().into()),
    ("with blank lines behind it", |text| format!("{text}\n").into()),
];

fn utf16(text: &str, unit: fn(u16) -> [u8; 2]) -> Vec<u8> {
    format!("\u{feff}{text}").encode_utf16().flat_map(unit).collect()
}

/// Runs a server with these settings until it serves or ends, and returns what it says.
pub(crate) fn log_of_start(data_dir: &Path, flags: &[&str], environment: &[(&str, &str)]) -> String {
    let flags: Vec<String> = flags.iter().map(ToString::to_string).collect();
    let mut command = server::command(data_dir, &flags).unwrap();
    command.envs(environment.iter().copied());
    let process = vaylix_testkit::process::Process::spawn(command).unwrap();
    let mut log = String::new();
    while let Some(line) = process.next_line().unwrap() {
        log = log + &line + "\n";
        if line.contains("listener ready on") {
            break;
        }
    }
    log
}

#[test]
fn every_file_means_the_same_in_every_form() {
    let dir = TempDir::new().unwrap();
    let path = |name: &str| dir.path().join(name).to_str().unwrap().to_owned();
    let put = |name: &str, content: &[u8]| std::fs::write(dir.path().join(name), content).unwrap();
    let authority = Authority::new("authority").unwrap();
    let pair = authority.server("server", Validity::default()).unwrap();
    let key = "6b1f0c1d9a7e4b3c8d2e5f60718293a4b5c6d7e8f90123456789abcdef012345\n";
    let settings = "# José\nport = 0\nmax-key-bytes = 77\nuser = 'operator'\n";
    let files = [
        ("vaylix.toml", settings),
        ("password", "a long password 1\n"),
        ("kek", key),
        ("server.pem", &pair.cert),
        ("server.key", &pair.key),
        ("ca.pem", &authority.pem()),
    ];
    for (name, text) in files {
        put(name, text.as_bytes());
    }
    let data_dir = dir.path().join("data");
    let flags = [
        ["--config", &path("vaylix.toml")],
        ["--password-file", &path("password")],
        ["--kek-file", &path("kek")],
        ["--tls-cert", &path("server.pem")],
        ["--tls-key", &path("server.key")],
        ["--tls-client-ca", &path("ca.pem")],
        ["--ssl", "true"],
    ];
    let flags = flags.as_flattened();
    for (form, save) in FORMS {
        for (name, text) in files {
            put(name, &save(text));
        }
        // A key in another form is another key, and does not open the directory; neither does another password pass.
        let log = log_of_start(&data_dir, flags, &[]);
        assert!(
            log.contains("listener ready on") && log.contains("clients must present a certificate"),
            "{form}: {log}"
        );
        let is_new = log.contains("administrator created or updated");
        assert_eq!(is_new, form == "as it is", "{form}: {log}");
        let printed = text(&vaylix(&["--config", &path("vaylix.toml"), "--print-config"], &[]).stdout);
        assert!(printed.contains("max-key-bytes = 77 #"), "{form}: {printed}");
    }
}

#[test]
fn variables_mean_what_tools_leave_in_them() {
    let environment = [
        ("VAYLIX_PORT", "\"7001\""),
        ("VAYLIX_ADMIN_PORT", ""),
        ("VAYLIX_MAX_KEY_BYTES", "1KiB\r"),
        ("VAYLIX_PITR_RETAIN_SECONDS", "7 days"),
        ("VAYLIX_LOG_REQUESTS", "Yes"),
        ("VAYLIX_SSL", " "),
        ("VAYLIX_NODE_ID", ""),
        ("VAYLIX_DATA_DIR", "~/data"),
        ("VAYLIX_BACKUP_DIR", "'/backups'"),
        ("VAYLIX_USER", "\"ops\""),
        ("VAYLIX_MEMORY_LIMIT_BYTES", "2GiB"),
        ("HOME", "/home/someone"),
    ];
    let output = vaylix(&["--print-config"], &environment);
    let config = text(&output.stdout);
    for line in [
        "port = 7001 # VAYLIX_PORT",
        "admin-port = 9174 # default",
        "max-key-bytes = \"1KiB\" # VAYLIX_MAX_KEY_BYTES",
        "log-requests = true # VAYLIX_LOG_REQUESTS",
        "# ssl is not set",
        "# node-id is not set",
        "data-dir = \"/home/someone/data\" # VAYLIX_DATA_DIR",
        "backup-dir = \"/backups\" # VAYLIX_BACKUP_DIR",
        "user = \"ops\" # VAYLIX_USER",
        "memory-limit-bytes = \"2GiB\" # VAYLIX_MEMORY_LIMIT_BYTES",
    ] {
        assert!(
            config.lines().any(|found| found == line),
            "{line} is not in:\n{config}{}",
            text(&output.stderr)
        );
    }
}

#[test]
fn wrong_settings_end_with_status_2_and_the_remedy() {
    let dir = TempDir::new().unwrap();
    let data_dir = dir.path().join("data");
    for (flags, expected) in [
        (&["--cluster-peers", "bad"][..], "is not of the form node_id@host:port"),
        (&["--ssl", "true"], "--ssl needs --tls-cert and --tls-key"),
        (&["--bind", "127.0.0.1:9173"], "--bind does not accept a port: use --bind 127.0.0.1 --port 9173"),
        (&["--admin-bind", "http://127.0.0.1"], "use 127.0.0.1"),
        (&["--metrics-bind", "127.0.0.1"], "the port is missing"),
        (&["--wal-segment-size-bytes", "64M"], "64MiB (powers of 1024)"),
        (&["--backup-dir", "“/data”"], "a curly quote"),
        (
            &["--password-file", "/nonexistent/password"],
            "--password-file: /nonexistent/password cannot be read",
        ),
        (&["OTEL_EXPORTER_OTLP_ENDPOINT=nonsense"], "expected http://HOST:PORT"),
    ] {
        let (output, status) = support::run_server(&data_dir, flags);
        assert_eq!(status, Some(2), "{flags:?}: {output}");
        assert!(output.contains(expected), "{flags:?}: {output}");
        assert!(!data_dir.exists(), "{flags:?}");
    }
}

#[test]
fn the_longest_durations_mean_never() {
    let options = [
        "--snapshot-interval-seconds",
        "--expiration-sweep-interval-seconds",
        "--pitr-retain-seconds",
        "--idle-timeout-seconds",
        "--handshake-timeout-ms",
        "--transaction-max-seconds",
        "--auth-failure-window-seconds",
        "--auth-lockout-seconds",
        "--shutdown-wait-seconds",
    ];
    let longest = u64::MAX.to_string();
    let flags: Vec<_> = options.into_iter().flat_map(|option| [option, &longest]).collect();
    let mut server = Server::start(&flags).unwrap();

    let mut connection = Connection::login(server.address()).unwrap();
    assert_eq!(connection.call(&set_command("k", "v")).unwrap(), Ok(Reply::Ok));
    assert_eq!(connection.call(&Request::Save).unwrap(), Ok(Reply::Ok));

    // A task that panics does not stop the server.
    assert!(server.stop("TERM").unwrap().success());
    let mut log = server.startup_log().to_vec();
    log.extend(std::iter::from_fn(|| server.next_line().unwrap()));
    assert!(!log.iter().any(|line| line.contains("panicked")), "{log:#?}");
}

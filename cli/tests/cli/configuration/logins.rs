//! `run` and `render` while their login is refused.

use vaylix_proto::Command;
use vaylix_testkit::port::Port;
use vaylix_testkit::process::Process;
use vaylix_testkit::wire::Connection;
use vaylix_testkit::{Server, wait};

use super::{Folder, await_line, finish};

/// Runs a command as the administrator.
fn administer(folder: &Folder, server: &Server, line: &str) {
    let (output, status) = folder.finish(server, &Vec::from_iter(line.split(' ')));
    assert_eq!(status, Some(0), "{line}: {output}");
}

/// Creates the user `app`, its password file and its keys.
fn prepare(folder: &Folder, server: &Server) {
    for line in [
        "create user app password correct-horse-1",
        "create role app",
        "grant permission read on app/* to app",
        "grant permission write on app/* to app",
        "grant role app to app",
        "mset app/1/a 1 app/2/b 1 app/3/c 1",
    ] {
        administer(folder, server, line);
    }
    folder.write("password", "correct-horse-1");
}

fn start_as_app(folder: &Folder, server: &Server, words: &[&str]) -> Process {
    folder.start(server, &[&["--user", "app", "--password-file", "password"], words].concat())
}

#[test]
fn render_resumes_at_its_next_login_with_several_prefixes_and_after_a_start_from_the_cache() {
    let port = Port::reserve();
    let mut server = Server::start(&["--port", &port.number.to_string()]).unwrap();
    let folder = Folder::new();
    prepare(&folder, &server);
    folder.write("template", "{{ keys.a }}");
    let render = |server: &Server, options: &[&str]| {
        let words = ["render", "template", "--prefix", "app/1/", "--prefix", "app/2/", "--prefix", "app/3/"];
        start_as_app(&folder, server, &[&words[..], options].concat())
    };
    assert_eq!(finish(render(&server, &["--to", "cached", "--cache", "copy", "--once"])).1, Some(0));
    let running = render(&server, &["--to", "out"]);
    folder.await_text("out", "1");

    administer(&folder, &server, "alter user app password correct-horse-2");
    server.kill().unwrap();
    let cached = render(&server, &["--to", "cached", "--cache", "copy"]);
    await_line(&cached, "starting with the cached keys");
    server.restart().unwrap();
    await_line(&running, "is unchanged: [SRV-008]");
    await_line(&cached, "is unchanged: [SRV-008]");

    folder.write("password", "correct-horse-2");
    administer(&folder, &server, "set app/1/a 2");
    folder.await_text("out", "2");
    running.signal("TERM").unwrap();
    let (output, _) = finish(running);
    assert!(!output.contains("SRV-008"), "one refusal is reported once: {output}");
    folder.await_text("cached", "2");
}

#[test]
fn a_rolling_restart_leaves_the_retries_of_its_login_to_the_library() {
    let server = Server::start(&[]).unwrap();
    let folder = Folder::new();
    prepare(&folder, &server);
    let options = ["run", "--prefix", "app/1/", "--restart", "--lock", "app/lock"];
    let program = ["--", "sh", "-c", "echo started; exec sleep 600"];
    let run = start_as_app(&folder, &server, &[&options[..], &program[..]].concat());
    await_line(&run, "started");

    // The previous password would not count as a failure.
    administer(&folder, &server, "alter user app password correct-horse-2");
    administer(&folder, &server, "alter user app password correct-horse-3");
    administer(&folder, &server, "set app/1/a 2");
    await_line(&run, "cannot use the lock app/lock: [SRV-008]");
    let mut connection = Connection::login(server.address()).unwrap();
    wait::until("the login is retried", || {
        let metrics = connection.entries(&Command::Metrics).unwrap();
        (metrics["vaylix.server.auth.failure.count"] == "2").then_some(())
    });

    run.signal("TERM").unwrap();
    let (output, _) = finish(run);
    assert!(
        !output.contains("waiting for the lock"),
        "the lock is not tried while the login is refused: {output}"
    );
}

//! The audit log of a real server: what it continues, what it refuses, and what a kill leaves behind.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::mpsc;

use serde_json::Value;
use tempfile::TempDir;
use vaylix_proto::{Code, Command};
use vaylix_testkit::wire::Connection;
use vaylix_testkit::{Server, http, wait};

use crate::support::{info_on, refusing_address, run, run_server, vaylix};

fn fixture(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../gateway/audit/tests/data").join(name)
}

/// An otherwise empty data directory with a file as its audit log.
fn data_dir_with_log(name: &str) -> (TempDir, PathBuf) {
    let parent = TempDir::new().unwrap();
    let data_dir = parent.path().join("data");
    fs::create_dir(&data_dir).unwrap();
    fs::copy(fixture(name), data_dir.join("audit.log")).unwrap();
    (parent, data_dir)
}

fn verify(data_dir: &Path) -> (String, Option<i32>) {
    let mut command = vaylix(&["audit", "verify"]);
    // As in a container, where the environment configures the server.
    command.env("VAYLIX_DATA_DIR", data_dir).env("VAYLIX_PORT", refusing_address().port().to_string());
    run(command)
}

fn events(path: &Path) -> Vec<Value> {
    fs::read_to_string(path).unwrap().lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

fn auth(user: &str, password: &str) -> Command {
    Command::Auth { user: user.into(), password: password.into() }
}

#[test]
fn an_audit_log_of_the_reference_release_is_continued() {
    let (_parent, data_dir) = data_dir_with_log("audit-valid.log");
    let mut server = Server::start_in(&data_dir, &["--slow-command-threshold-ms", "0"]).unwrap();
    Connection::login(server.address()).unwrap();
    assert!(server.stop("TERM").unwrap().success());
    let events = events(&data_dir.join("audit.log"));
    assert_eq!(events.len(), 83);
    assert_eq!(events[81]["event_type"], "administrator_configured");
    assert_eq!(events[81]["details"]["target_user"], "vaylix");
    assert_eq!(events[82]["sequence"], 83);
    assert_eq!(events[82]["previous_hash"], events[81]["event_hash"]);
    assert_eq!(events[82]["event_type"], "auth");
    let (output, status) = verify(&data_dir);
    assert_eq!(status, Some(0), "{output}");
    for line in ["files=1", "events=83", "first_sequence=1", "last_sequence=83", "status=ok"] {
        assert!(output.lines().any(|found| found == line), "{output}");
    }
    assert!(output.contains(&format!("last_hash={}", events[82]["event_hash"].as_str().unwrap())));
}

#[test]
fn a_tampered_audit_log_is_refused_as_by_the_reference_release() {
    let expected: Value =
        serde_json::from_str(&fs::read_to_string(fixture("expected-audit.json")).unwrap()).unwrap();
    for name in ["audit-tampered-field.log", "audit-tampered-deleted-line.log"] {
        let (_parent, data_dir) = data_dir_with_log(name);
        let before = fs::read(data_dir.join("audit.log")).unwrap();
        let refusal = expected["reference_startup_result"][name].as_str().unwrap();
        // The line has the same code and cause, without the name of the code.
        let refusal = refusal.replace("Audit Chain Verification Failure: ", "");
        let (output, status) = run_server(&data_dir, &[]);
        assert_eq!(status, Some(1), "{output}");
        assert_eq!(output.lines().last(), Some(&*refusal), "{output}");
        assert!(!output.contains(" ERROR "), "one failure, reported once: {output}");
        assert_eq!(fs::read(data_dir.join("audit.log")).unwrap(), before, "nothing was changed");
        let (output, status) = verify(&data_dir);
        assert_eq!((output.trim(), status), (&*refusal, Some(1)));
    }
}

#[test]
fn a_torn_tail_is_repaired_and_logged() {
    let (_parent, data_dir) = data_dir_with_log("audit-torn-tail.log");
    let (output, status) = verify(&data_dir);
    assert_eq!(status, Some(0), "{output}");
    assert!(output.contains("unfinished_line=81\n") && output.contains("line 81 is incomplete"), "{output}");
    let mut server = Server::start_in(&data_dir, &[]).unwrap();
    let log = server.startup_log().join("\n");
    assert!(log.contains("truncated incomplete last line of the audit log"), "{log}");
    assert!(server.stop("TERM").unwrap().success());
    let events = events(&data_dir.join("audit.log"));
    assert_eq!((events.len(), events[80]["event_type"].as_str()), (82, Some("audit_repaired")));
    let (output, status) = verify(&data_dir);
    assert_eq!(status, Some(0), "{output}");
    assert!(output.contains("unfinished_line=none\n"), "{output}");
}

#[test]
fn standard_output_gets_each_line_of_the_audit_log_once() {
    let mut server = Server::start(&["--audit-stdout", "--log-format", "json"]).unwrap();
    Connection::login(server.address()).unwrap();
    let authorization = http::basic("vaylix", "vaylix");
    wait::until("the copy has caught up", || {
        let headers = [("authorization", authorization.as_str())];
        let page = http::request(server.admin_address().unwrap(), "GET", "/metrics", &headers, b"").unwrap();
        // This request may add an event itself.
        let lag = |line: &str| line.strip_prefix("vaylix_audit_stdout_lag_events ")?.parse::<u64>().ok();
        page.text().lines().find_map(lag).filter(|events| *events <= 1)
    });
    Connection::login(server.address()).unwrap();
    server.signal("TERM").unwrap();
    let mut output = server.startup_log().to_vec();
    output.extend(std::iter::from_fn(|| server.next_line().unwrap()));
    assert!(server.wait().unwrap().success());
    output.retain(|line| serde_json::from_str::<Value>(line).unwrap().get("audit_version").is_some());
    let file = fs::read_to_string(server.data_dir().join("audit.log")).unwrap();
    assert!(output.len() >= 2, "{output:?}");
    assert_eq!(output, Vec::from_iter(file.lines()));
}

/// A server that is killed while it audits many failing logins starts again with an intact hash chain.
#[test]
fn kills_under_failing_logins_never_break_the_chain() {
    let parent = TempDir::new().unwrap();
    let data_dir = parent.path().join("data");
    let flags =
        ["--auth-failure-limit", "1000000", "--audit-max-bytes", "4096", "--audit-sync-interval-ms", "0"];
    let mut server = Server::start_in(&data_dir, &flags).unwrap();
    for round in 0..crate::crash::rounds(4) {
        let (answered, answers) = mpsc::channel();
        let threads: Vec<_> = (0..4)
            .map(|n| {
                let (address, answered) = (server.address(), answered.clone());
                std::thread::spawn(move || {
                    let Ok(mut connection) = Connection::open(address) else { return };
                    // Until the server is gone.
                    while let Ok(answer) = connection.call(&auth(&format!("absent-{n}"), "wrong")) {
                        assert_eq!(answer.unwrap_err().known_code(), Some(Code::AuthenticationFailed));
                        if answered.send(()).is_err() {
                            return;
                        }
                    }
                })
            })
            .collect();
        for _ in 0..5 * (1 + round % 6) {
            answers.recv().unwrap();
        }
        server.kill().unwrap();
        drop(answers);
        for thread in threads {
            thread.join().unwrap();
        }
        server.restart().unwrap();
    }
    assert!(server.stop("TERM").unwrap().success());
    let (output, status) = verify(&data_dir);
    assert_eq!(status, Some(0), "{output}");
    let files = output.lines().find_map(|line| line.strip_prefix("files=")).unwrap().parse::<u32>().unwrap();
    assert!(files > 3, "{output}");
}

#[test]
fn audit_and_lockout_settings_take_effect() {
    let parent = TempDir::new().unwrap();
    let path = parent.path().join("elsewhere/trail.log");
    let flags = [
        "--audit-log-path",
        path.to_str().unwrap(),
        "--audit-commands",
        "--auth-failure-limit",
        "1",
        "--auth-failure-window-seconds",
        "700",
        "--auth-lockout-seconds",
        "800",
        "--slow-command-threshold-ms",
        "9",
        "--audit-retain-files",
        "2",
        "--audit-max-bytes",
        "1",
    ];
    let mut server = Server::start(&flags).unwrap();
    let mut connection = Connection::login(server.address()).unwrap();
    let info = info_on(&mut connection);
    for (name, expected) in [
        ("audit.commands", "true"),
        ("audit.status", "ready"),
        ("runtime.auth_failure_limit", "1"),
        ("runtime.auth_failure_window_seconds", "700"),
        ("runtime.auth_lockout_seconds", "800"),
        ("runtime.slow_command_threshold_ms", "9"),
    ] {
        assert_eq!(info[name], expected, "{name}");
    }
    // Files are closed between writes, and one write takes all events that wait. Each call gives the writer time.
    let anchor = path.with_file_name("trail.log.anchor");
    wait::until("a file is deleted", || {
        connection.call(&Command::Get { key: "k".into() }).unwrap().unwrap();
        anchor.exists().then_some(())
    });
    let wrong = connection.call(&auth("x", "y")).unwrap().unwrap_err();
    assert_eq!(wrong.known_code(), Some(Code::AuthenticationFailed));
    // Not from another connection either: the port is no part of the address.
    let mut other = Connection::open(server.address()).unwrap();
    let locked = other.call(&auth("x", "y")).unwrap().unwrap_err();
    assert_eq!(locked.known_code(), Some(Code::AuthenticationLocked));
    let left = locked.message.strip_prefix("authentication lockout active for x; try again in ");
    let left: u64 = left.and_then(|left| left.strip_suffix(" s")?.parse().ok()).expect("the seconds left");
    assert!((1..=800).contains(&left), "{left}");
    assert!(server.stop("TERM").unwrap().success());
    assert!(!server.data_dir().join("audit.log").exists());
    let names: Vec<String> = fs::read_dir(path.parent().unwrap())
        .unwrap()
        .map(|entry| entry.unwrap().file_name().into_string().unwrap())
        .collect();
    // The one being written, two closed ones, the note about those before, their kept events, the record of
    // the head, the index, and the uses of tokens.
    assert_eq!(names.len(), 8, "{names:?}");
}

#[test]
fn a_missing_audit_log_is_reported() {
    let parent = TempDir::new().unwrap();
    for data_dir in [parent.path().to_owned(), parent.path().join("no/such/directory")] {
        let (output, status) = verify(&data_dir);
        assert_eq!(status, Some(1));
        let expected = format!(
            "[SRV-004] filesystem I/O failed: there is no audit log {}, ",
            data_dir.join("audit.log").display()
        );
        assert!(output.starts_with(&expected) && output.contains("--data-dir"), "{output}");
    }
}

#[test]
fn a_log_that_is_no_regular_file_is_refused() {
    let refusal = Server::start(&["--audit-log-path", "/dev/stdout"]).err().unwrap();
    assert!(format!("{refusal:?}").contains("must be a regular file"), "{refusal:?}");
}

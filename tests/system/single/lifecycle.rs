//! How the server process starts, stops, and refuses to start.

use std::io::BufRead;
use std::net::TcpListener;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::process::Child;

use tempfile::TempDir;
use vaylix_proto::{Command, Reply};
use vaylix_testkit::process::{Process, isolated};
use vaylix_testkit::wire::{Connection, set, set_command};
use vaylix_testkit::{Server, Stall, binary, server, skip, wait};

use crate::support::{get, refusing_address, run_server, run_under};

#[test]
fn the_first_start_prints_the_command_to_connect() {
    let server = Server::start(&[]).unwrap();
    let log = server.startup_log().join("\n");
    assert!(log.contains("next: vaylix-client --host 127.0.0.1 --port "), "{log}");
    assert!(log.contains("default credentials") && !log.contains("--ask-password"), "{log}");
}

/// The release tier runs this test on a release build.
#[test]
fn only_a_debug_build_warns_that_it_is_not_optimised() {
    let is_debug_build = binary::SERVER.path().unwrap().ends_with("debug/vaylix");
    let server = Server::start(&[]).unwrap();
    let log = server.startup_log();
    let warnings = log.iter().filter(|line| line.contains("WARN") && line.contains("cargo build --release"));
    assert_eq!(warnings.count(), usize::from(is_debug_build), "{log:#?}");
}

#[test]
fn sigint_and_sigterm_stop_cleanly_and_lose_nothing() {
    for signal in ["INT", "TERM"] {
        let mut server = Server::start(&[]).unwrap();
        set(server.address(), "k", signal.as_bytes()).unwrap();
        // A session that is open and idle must not hold the server up.
        let _idle = Connection::login(server.address()).unwrap();
        assert!(server.stop(signal).unwrap().success(), "{signal}");
        server.restart().unwrap();
        assert_eq!(get(&server, "k"), Some(signal.as_bytes().to_vec()));
    }
}

/// A child that does not outlive its test.
struct KillOnDrop(Child);

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        // Either fails when it has ended.
        drop(self.0.kill());
        drop(self.0.wait());
    }
}

#[test]
fn a_log_reader_that_exits_or_hangs_does_not_stop_the_server() {
    /// Their log lines exceed the 64 KiB of a pipe.
    const REQUESTS: usize = 1000;
    for reader_hangs in [false, true] {
        let parent = TempDir::new().unwrap();
        let options = ["--log-requests".to_owned()];
        let mut command = server::command(&parent.path().join("data"), &options).unwrap();
        let (reader, writer) = std::io::pipe().unwrap();
        command.stdout(writer.try_clone().unwrap()).stderr(writer);
        let mut child = KillOnDrop(command.spawn().unwrap());
        drop(command);
        let mut lines = std::io::BufReader::new(reader).lines();
        let ready = lines
            .find_map(|line| line.unwrap().split_once("listener ready on ").map(|(_, at)| at.to_owned()));
        let address = ready.expect("a ready line").parse().unwrap();
        let _open_pipe = reader_hangs.then_some(lines);
        let mut connection = Connection::login(address).unwrap();
        for _ in 0..REQUESTS {
            connection.call(&Command::Get { key: "k".into() }).unwrap().unwrap();
        }
        set(address, "k", b"v").unwrap();
        Process::signal_id(child.0.id(), "TERM").unwrap();
        assert!(wait::until("the server exits", || child.0.try_wait().unwrap()).success());
    }
}

#[test]
fn sighup_does_not_stop_the_server() {
    let server = Server::start(&[]).unwrap();
    server.signal("HUP").unwrap();
    set(server.address(), "k", b"v").unwrap();
    assert_eq!(get(&server, "k"), Some(b"v".to_vec()));
}

#[test]
fn a_data_directory_is_used_by_one_server_only() {
    let server = Server::start(&[]).unwrap();
    let (output, status) = run_server(server.data_dir(), &[]);
    assert_eq!(status, Some(1), "{output}");
    assert!(output.contains("[ENG-011] "), "{output}");
    set(server.address(), "k", b"v").unwrap();
}

#[test]
fn a_port_in_use_is_reported_with_its_code_and_a_remedy() {
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = taken.local_addr().unwrap().port().to_string();
    let parent = TempDir::new().unwrap();
    let (output, status) = run_server(&parent.path().join("data"), &["--port", &port]);
    assert_eq!(status, Some(1), "{output}");
    let expected = format!("[SRV-001] failed to bind TCP listener: 127.0.0.1:{port}: Address");
    assert!(output.contains(&expected) && output.contains("choose another --port"), "{output}");
}

#[test]
fn invalid_settings_are_refused_and_create_nothing() {
    let parent = TempDir::new().unwrap();
    let data_dir = parent.path().join("data");
    let (output, status) = run_server(&data_dir, &["--cluster-peers", &format!("a@{}", refusing_address())]);
    assert_eq!(status, Some(1), "the secret may come later: {output}");
    assert!(output.contains("[SRV-030] "), "{output}");
    assert!(output.contains("--cluster-secret-file"), "{output}");
    for settings in [["--cluster-peers", "bad"], ["--replication-role", "nonsense"], ["--no-such-flag", ""]] {
        assert_eq!(run_server(&data_dir, &settings).1, Some(2), "{settings:?}");
    }
    assert!(!data_dir.exists());
}

#[test]
fn default_credentials_are_refused_when_not_bound_to_loopback() {
    let parent = TempDir::new().unwrap();
    let server = Server::start_in(&parent.path().join("data"), &["--bind", "0.0.0.0"]).unwrap();
    let log = server.startup_log().join("\n");
    assert!(log.contains(" --user vaylix --password-file "), "{log}");
    let address = ([127, 0, 0, 1], server.address().port()).into();
    let mut connection = Connection::open(address).unwrap();
    let login = Command::Auth { user: "vaylix".into(), password: "vaylix".into() };
    let refusal = connection.call(&login).unwrap().unwrap_err();
    assert_eq!(refusal.code, "SRV-008");
}

#[test]
fn a_generated_password_is_in_a_private_file_and_not_in_the_log() {
    use std::os::unix::fs::PermissionsExt as _;

    let dir = TempDir::new().unwrap();
    let file = dir.path().join("initial-password");
    for _ in 0..2 {
        let mut server = Server::start_in(dir.path(), &["--bind", "0.0.0.0"]).unwrap();
        let content = std::fs::read_to_string(&file).unwrap();
        let password = content.trim();
        assert_eq!(std::fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
        assert!(!server.startup_log().join("\n").contains(password));

        let address = ([127, 0, 0, 1], server.address().port()).into();
        let login = Command::Auth { user: "vaylix".into(), password: password.into() };
        Connection::open(address).unwrap().call(&login).unwrap().unwrap();
        assert!(server.stop("TERM").unwrap().success());
    }

    std::fs::remove_file(&file).unwrap();
    let _server = Server::start_in(dir.path(), &["--bind", "0.0.0.0"]).unwrap();
    assert!(!file.exists(), "a later start generates no password");
}

#[test]
fn default_credentials_of_a_start_on_loopback_are_refused_when_not_bound_to_loopback() {
    let parent = TempDir::new().unwrap();
    let data_dir = parent.path().join("data");
    let mut server = Server::start_in(&data_dir, &[]).unwrap();
    Connection::login(server.address()).unwrap();
    assert!(server.stop("TERM").unwrap().success());
    let server = Server::start_in(&data_dir, &["--bind", "0.0.0.0"]).unwrap();
    let mut connection = Connection::open(([127, 0, 0, 1], server.address().port()).into()).unwrap();
    let login = Command::Auth { user: "vaylix".into(), password: "vaylix".into() };
    assert_eq!(connection.call(&login).unwrap().unwrap_err().code, "SRV-008");
    drop(server);
    // Not by configuring another user either.
    let flags = ["--bind", "0.0.0.0", "--user", "root", "--password", "correct horse 7 battery"];
    let server = Server::start_in(&data_dir, &flags).unwrap();
    let mut connection = Connection::open(([127, 0, 0, 1], server.address().port()).into()).unwrap();
    assert_eq!(connection.call(&login).unwrap().unwrap_err().code, "SRV-008");
    drop(server);
    // Asked for by name, it does, with a warning.
    let flags = ["--bind", "0.0.0.0", "--user", "vaylix", "--password", "vaylix"];
    let server = Server::start_in(&data_dir, &flags).unwrap();
    let mut connection = Connection::open(([127, 0, 0, 1], server.address().port()).into()).unwrap();
    assert_eq!(connection.call(&login).unwrap(), Ok(Reply::Ok));
    assert!(server.startup_log().join("\n").contains("default credentials"));
}

#[test]
fn a_user_name_needs_a_password() {
    let refused = format!("{:#}", Server::start(&["--user", "bob"]).unwrap_err());
    assert!(refused.contains("[SRV-030]") && refused.contains("--password"), "{refused}");
}

#[test]
fn files_are_for_the_owner_only() {
    let server = Server::start(&[]).unwrap();
    set(server.address(), "k", b"v").unwrap();
    let mut pending = vec![server.data_dir().to_owned()];
    let mut seen = 0;
    while let Some(path) = pending.pop() {
        // The server goes on: a file may be gone that was listed.
        let Ok(metadata) = std::fs::metadata(&path) else { continue };
        let expected = if metadata.is_dir() { 0o700 } else { 0o600 };
        assert_eq!(metadata.permissions().mode() & 0o777, expected, "{}", path.display());
        seen += 1;
        if metadata.is_dir() {
            pending.extend(std::fs::read_dir(&path).unwrap().map(|entry| entry.unwrap().path()));
        }
    }
    assert!(seen > 3);
}

#[test]
fn damage_is_reported_with_code_file_and_offset_and_not_changed() {
    let mut server = Server::start(&[]).unwrap();
    set(server.address(), "k", b"value").unwrap();
    set(server.address(), "l", b"value").unwrap();
    assert!(server.stop("TERM").unwrap().success());
    let wal = server.data_dir().join("wal");
    let segment = std::fs::read_dir(&wal)
        .unwrap()
        .map(|entry| entry.unwrap().path())
        .find(|path| path.extension().is_some_and(|extension| extension == "wal"))
        .expect("a segment");
    let mut bytes = std::fs::read(&segment).unwrap();
    let at = bytes.iter().rposition(|b| *b != 0).unwrap() / 2;
    bytes[at] ^= 1;
    std::fs::write(&segment, &bytes).unwrap();
    let (output, status) = run_server(server.data_dir(), &[]);
    assert_eq!(status, Some(1), "{output}");
    assert!(output.contains("[ENG-"), "{output}");
    assert!(output.contains(segment.file_name().unwrap().to_str().unwrap()), "{output}");
    assert!(output.contains(" at byte "), "{output}");
    assert_eq!(std::fs::read(&segment).unwrap(), bytes);
}

#[test]
fn the_log_can_be_json() {
    let mut server = Server::start(&["--log-format", "json", "--log-requests"]).unwrap();
    assert_eq!(get(&server, "nothing"), None);
    server.stop("TERM").unwrap();
    let mut lines = server.startup_log().to_vec();
    lines.extend(server.take_log());
    let events: Vec<serde_json::Value> = lines
        .iter()
        .map(|line| serde_json::from_str(line).unwrap_or_else(|error| panic!("{error}: {line}")))
        .collect();
    for event in &events {
        for field in ["timestamp", "level", "target", "message"] {
            assert!(event[field].is_string(), "{field} of {event}");
        }
    }
    let request = events.iter().find(|event| event["opcode"] == "GET").unwrap();
    assert_eq!(request["span"]["name"], "connection", "{request}");
    assert!(events.iter().any(|event| event["message"] == "stopped"), "{events:?}");
}

/// What is on the disk is unknown then, so the server must not continue; the operator finds the reason in the log.
#[test]
fn a_failed_sync_stops_the_server_and_is_logged() {
    if !Stall::is_allowed() {
        return;
    }
    let mut server = Server::start(&[]).unwrap();
    let mut client = Connection::login(server.address()).unwrap();
    let broken = Stall::begin_failing(server.id()).unwrap();
    assert!(client.call(&set_command("a", "1")).is_err(), "it was acknowledged");
    let log_line = server.wait_for_log("fsync failed").unwrap();
    assert!(log_line.contains("ENG-002") && log_line.contains("active-"), "{log_line}");
    assert!(!server.wait().unwrap().success());
    broken.end().unwrap();
    server.restart().unwrap();
}

/// The owner of the parent directory may keep its other files private.
#[test]
fn the_parent_of_the_data_directory_need_not_be_readable() {
    let parent = TempDir::new().unwrap();
    let data_dir = parent.path().join("data");
    std::fs::create_dir(&data_dir).unwrap();
    std::fs::set_permissions(parent.path(), PermissionsExt::from_mode(0o300)).unwrap();
    let mut command = server::command(&data_dir, &[]).unwrap();
    if std::fs::metadata(parent.path()).unwrap().uid() == 0 {
        // Root would ignore the permissions otherwise.
        let without_rights = "--bounding-set=-dac_override,-dac_read_search";
        if !skip::can_run(&["setpriv", without_rights, "true"]) {
            return;
        }
        let mut setpriv = isolated("setpriv");
        setpriv.arg(without_rights);
        command = run_under(setpriv, &command);
    }
    let mut process = Process::spawn(command).unwrap();
    while !process.next_line().unwrap().expect("it ended").contains("listener ready") {}
    process.signal("TERM").unwrap();
    assert!(process.wait().unwrap().success());
    std::fs::set_permissions(parent.path(), PermissionsExt::from_mode(0o700)).unwrap();
}

//! `run` and `render` against real servers.

mod haproxy;
mod logins;
mod nginx;
mod production;
mod render;
mod run;

use std::fs;
use std::net::SocketAddr;
use std::process::Command;

use tempfile::TempDir;
use vaylix_proto::Reply;
use vaylix_testkit::process::{Process, isolated};
use vaylix_testkit::wire::Connection;
use vaylix_testkit::{Server, wait};

/// A directory in which clients run.
struct Folder(TempDir);

impl Folder {
    fn new() -> Self {
        Self(TempDir::new().unwrap())
    }

    fn client(&self, servers: &[SocketAddr], words: &[&str]) -> Command {
        let servers: Vec<_> = servers.iter().map(SocketAddr::to_string).collect();
        let mut client = isolated(env!("CARGO_BIN_EXE_vaylix-client"));
        client.env("VAYLIX_URL", format!("vaylix://vaylix:vaylix@{}", servers.join(",")));
        client.args(words).current_dir(&self.0);
        client
    }

    fn start(&self, server: &Server, words: &[&str]) -> Process {
        Process::spawn(self.client(&[server.address()], words)).unwrap()
    }

    /// The output of a client that ends by itself, with standard error, and its exit status.
    fn finish(&self, server: &Server, words: &[&str]) -> (String, Option<i32>) {
        finish(self.start(server, words))
    }

    fn write(&self, name: &str, text: impl AsRef<[u8]>) {
        fs::write(self.0.path().join(name), text).unwrap();
    }

    fn read(&self, name: &str) -> Option<String> {
        fs::read_to_string(self.0.path().join(name)).ok()
    }

    #[track_caller]
    fn await_text(&self, name: &str, text: &str) {
        wait::until(&format!("{name} is {text:?}"), || self.read(name).filter(|found| found == text));
    }

    fn names(&self) -> Vec<String> {
        let entries = fs::read_dir(&self.0).unwrap();
        let mut names: Vec<_> =
            entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
        names.sort();
        names
    }
}

fn finish(mut client: Process) -> (String, Option<i32>) {
    let status = client.wait().unwrap();
    (client.take_lines().join("\n"), status.code())
}

/// Skips the output up to a line with this text.
#[track_caller]
fn await_line(client: &Process, text: &str) {
    let mut skipped = Vec::new();
    while let Ok(Some(line)) = client.next_line() {
        if line.contains(text) {
            return;
        }
        skipped.push(line);
    }
    panic!("no line has {text:?}: {skipped:#?}");
}

/// A command that writes all pairs in one revision.
fn mset(pairs: &[(&str, &str)]) -> vaylix_proto::Command {
    let pairs = pairs.iter().map(|&(key, value)| (key.into(), value.to_owned().into()));
    vaylix_proto::Command::MSet { pairs: pairs.collect() }
}

/// A server with these keys, and a connection to it.
fn server_with(pairs: &[(&str, &str)]) -> (Server, Connection) {
    let server = Server::start(&[]).unwrap();
    let mut connection = Connection::login(server.address()).unwrap();
    set(&mut connection, pairs);
    (server, connection)
}

fn set(connection: &mut Connection, pairs: &[(&str, &str)]) {
    assert_eq!(connection.call(&mset(pairs)).unwrap(), Ok(Reply::Ok));
}

#[test]
fn the_words_stay_keys_and_values_and_no_commands_behind_two_dashes() {
    let (server, _) = server_with(&[("render", "run")]);
    let folder = Folder::new();
    for words in [&["get", "render"][..], &["--", "get", "render"]] {
        assert_eq!(folder.finish(&server, words), ("run".to_owned(), Some(0)));
    }
    let (output, status) = folder.finish(&server, &["--", "run", "--prefix", "r", "--", "true"]);
    assert!(output.starts_with("[CMD-002]") && status == Some(1), "{output}");
    let (output, status) = folder.finish(&server, &["help", "render"]);
    assert!(output.contains("--check <COMMAND>") && status == Some(0), "{output}");
}

#[test]
fn file_and_program_stay_while_a_right_is_revoked_and_follow_when_it_is_back() {
    let (server, _) = server_with(&[("app/a", "1")]);
    let folder = Folder::new();
    let administer = |line: &str| {
        let (output, status) = folder.finish(&server, &Vec::from_iter(line.split(' ')));
        assert_eq!(status, Some(0), "{line}: {output}");
    };
    administer("create user app password correct-horse-1");
    administer("create role app");
    administer("grant permission read on app/* to app");
    administer("grant role app to app");
    let start = |words: &[&str]| {
        let login = ["--user", "app", "--password", "correct-horse-1"];
        folder.start(&server, &[&login, words].concat())
    };
    folder.write("template", "{{ keys.a }}");
    let render = start(&["render", "template", "--prefix", "app/", "--to", "out"]);
    let script = "trap 'exit 9' TERM; echo started $A; while :; do sleep 1 & wait; done";
    let run = start(&["run", "--prefix", "app/", "--restart", "--", "sh", "-c", script]);
    folder.await_text("out", "1");
    await_line(&run, "started");
    administer("revoke role app from app");
    await_line(&render, "out is unchanged: [SRV-017]");
    assert_eq!(folder.read("out").unwrap(), "1");
    await_line(&run, "keeps its current environment: [SRV-017]");
    administer("set app/a 2");
    administer("grant role app to app");
    await_line(&run, "started 2");
    folder.await_text("out", "2");
    run.signal("TERM").unwrap();
    assert_eq!(finish(run).1, Some(9));
}

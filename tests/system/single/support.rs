//! What the tests share.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command as Program;

use vaylix_proto::{Command, Reply};
use vaylix_testkit::process::{Process, isolated};
use vaylix_testkit::wire::Connection;
use vaylix_testkit::{Refusing, Server, binary, server};

/// An address that refuses connections until this process ends.
pub(crate) fn refusing_address() -> SocketAddr {
    let socket = Refusing::start().unwrap();
    let address = socket.address();
    std::mem::forget(socket);
    address
}

/// The server's program with these arguments. As a health check it has more time than the two seconds that it takes by default, for which a
/// machine can be too busy.
pub(crate) fn vaylix(arguments: &[&str]) -> Program {
    let mut program = binary::SERVER.command().unwrap();
    program.args(arguments).env("VAYLIX_HEALTHCHECK_TIMEOUT_MS", "60000");
    program
}

/// Gives a program the environment that another one would have.
pub(crate) fn adopt_environment(program: &mut Program, other: &Program) {
    for (name, value) in other.get_envs() {
        match value {
            Some(value) => program.env(name, value),
            None => program.env_remove(name),
        };
    }
}

/// The same command under another program, such as `strace`: the command line is appended to the arguments of that one.
pub(crate) fn run_under(mut other: Program, program: &Program) -> Program {
    adopt_environment(&mut other, program);
    other.arg(program.get_program()).args(program.get_args());
    other
}

/// The same command at a terminal.
pub(crate) fn at_terminal(program: &Program) -> Program {
    let words = std::iter::once(program.get_program()).chain(program.get_args());
    let quoted = |word: &OsStr| format!("'{}'", word.to_str().unwrap().replace('\'', r"'\''"));
    let line = words.map(quoted).collect::<Vec<_>>().join(" ");
    let mut terminal = isolated("script");
    terminal.args(["--quiet", "--return", "--command", &line, "/dev/null"]);
    adopt_environment(&mut terminal, program);
    terminal
}

/// Runs a program that ends by itself. Returns its output, with standard error, and its exit status.
pub(crate) fn run(program: Program) -> (String, Option<i32>) {
    let mut process = Process::spawn(program).unwrap();
    let output = std::iter::from_fn(|| process.next_line().unwrap()).map(|line| line + "\n").collect();
    (output, process.wait().unwrap().code())
}

/// Runs a server that is expected to end by itself.
pub(crate) fn run_server(data_dir: &Path, flags: &[&str]) -> (String, Option<i32>) {
    let flags: Vec<String> = flags.iter().map(ToString::to_string).collect();
    run(server::command(data_dir, &flags).unwrap())
}

/// An answer that consists of named texts.
pub(crate) fn entries(reply: Reply) -> BTreeMap<String, String> {
    let Reply::Entries(entries) = reply else { panic!("no entries: {reply:?}") };
    let text = |value: &[u8]| String::from_utf8(value.to_vec()).unwrap();
    entries.iter().map(|entry| (entry.name.to_string(), text(&entry.value))).collect()
}

/// The answer to `INFO` for the administrator.
pub(crate) fn info(server: &Server) -> BTreeMap<String, String> {
    info_on(&mut Connection::login(server.address()).unwrap())
}

/// The same on an open connection.
pub(crate) fn info_on(connection: &mut Connection) -> BTreeMap<String, String> {
    entries(connection.call(&Command::Info).unwrap().unwrap())
}

/// The value of a key, as the administrator sees it.
pub(crate) fn get(server: &Server, key: &str) -> Option<Vec<u8>> {
    let mut connection = Connection::login(server.address()).unwrap();
    match connection.call(&Command::Get { key: key.into() }).unwrap().unwrap() {
        Reply::Value(value) => Some(value.to_vec()),
        Reply::NotFound => None,
        other => panic!("GET answered {other:?}"),
    }
}

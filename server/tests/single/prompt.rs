//! The prompt of `vaylix-client` at a terminal.

use std::io::{Read as _, Write as _};
use std::process::Stdio;

use vaylix_testkit::{Server, session, skip};

use crate::support::{at_terminal, get};

/// Types lines at a terminal, each at a new prompt, and ends the client.
fn type_lines(server: &Server, lines: &[&str]) {
    let program = session::command(&["--port", &server.address().port().to_string()]).unwrap();
    let mut terminal = at_terminal(&program);
    // The line editor does not edit at a terminal that it does not know.
    let terminal = terminal.env("TERM", "xterm").stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut terminal = terminal.spawn().unwrap();
    let (mut input, mut output) = (terminal.stdin.take().unwrap(), terminal.stdout.take().unwrap());
    let (mut all, mut shown) = (Vec::new(), Vec::new());
    let mut byte = [0];
    let mut lines = lines.iter().chain([&"exit"]);
    while output.read(&mut byte).unwrap() > 0 {
        all.push(byte[0]);
        shown.push(byte[0]);
        let text = String::from_utf8_lossy(&shown);
        assert!(!text.contains("unknown command"), "{text}");
        // While a line is edited, its prompt is drawn again and again.
        if text.contains('\n') && text.ends_with("vaylix> ") {
            shown.clear();
            if let Some(line) = lines.next() {
                input.write_all(format!("{line}\r").as_bytes()).unwrap();
            }
        }
    }
    assert!(terminal.wait().unwrap().success(), "{}", String::from_utf8_lossy(&all));
}

#[test]
fn a_transaction_is_typed_line_by_line() {
    if !skip::can_run(skip::TERMINAL) {
        return;
    }
    let server = Server::start(&[]).unwrap();
    let order =
        ["txn", "if missing stock", "IF value none < x", "set stock 5", "else", "incr stock", "commit"];
    type_lines(&server, &order);
    assert_eq!(get(&server, "stock").as_deref(), Some(&b"5"[..]));
    type_lines(&server, &order);
    assert_eq!(get(&server, "stock").as_deref(), Some(&b"6"[..]));
}

#[test]
fn a_script_that_ends_within_a_transaction_says_so() {
    let server = Server::start(&[]).unwrap();
    let port = server.address().port().to_string();
    let mut script = session::command(&["--port", &port, "--exit-on-error"]).unwrap();
    let mut script = script.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    script.stdin.take().unwrap().write_all(b"txn\nset stock 5\n").unwrap();
    let output = script.wait_with_output().unwrap();
    assert_eq!(output.status.code(), Some(1));
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(text.contains("SRV-100") && text.contains("before `commit`"), "{text}");
    assert_eq!(get(&server, "stock"), None);
}

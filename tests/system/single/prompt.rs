//! What users type: at the prompt of `vaylix-client`, in its scripts, and as its arguments.

use std::io::{Read as _, Seek as _, Write as _};
use std::process::Stdio;

use serde_json::json;
use vaylix_testkit::{Server, control, session, skip};

use crate::support::{at_terminal, get, run};

/// Types lines at a terminal, each at a new prompt, and ends the client. Returns all that it shows.
fn type_lines(server: &Server, lines: &[&str]) -> String {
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
        assert!(!text.contains("unknown command") || text.contains("CMD-002"), "{text}");
        // While a line is edited, its prompt is drawn again and again.
        if text.contains('\n') && (text.ends_with("vaylix> ") || text.ends_with("...> ")) {
            shown.clear();
            if let Some(line) = lines.next() {
                let enter = if line.ends_with('\x03') { "" } else { "\r" };
                input.write_all(format!("{line}{enter}").as_bytes()).unwrap();
            }
        }
    }
    let all = String::from_utf8_lossy(&all).into_owned();
    assert!(terminal.wait().unwrap().success(), "{all}");
    all
}

#[test]
fn an_unknown_command_is_reported_and_ctrl_c_exits_only_on_an_empty_line() {
    if !skip::can_run(skip::TERMINAL) {
        return;
    }
    let server = Server::start(&[]).unwrap();
    // The up arrow skips the unknown command, which has a password, and repeats the first line.
    let shown = type_lines(&server, &["incr k", "auht ann hunter2", "del k\x03", "\x1b[A", "\x03"]);
    assert!(shown.contains("CMD-002") && shown.contains("readline interrupted"), "{shown}");
    assert_eq!(get(&server, "k").as_deref(), Some(&b"2"[..]));
}

#[test]
fn pasted_lines_run_only_if_the_first_is_a_command() {
    if !skip::can_run(skip::TERMINAL) {
        return;
    }
    let server = Server::start(&[]).unwrap();
    let paste = |text: &str| type_lines(&server, &[&format!("\x1b[200~{text}\x1b[201~")]);
    paste("incr k\n# a comment\nincr k");
    let shown = paste("To remove the key, run:\ndel k");
    assert_eq!(get(&server, "k").as_deref(), Some(&b"2"[..]));
    assert!(shown.contains("were not run") && shown.contains("CMD-002"), "{shown}");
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

/// Runs the client with these words and this input. Returns all its output, and its exit status.
fn client(server: &Server, words: &str, input: &[u8]) -> (String, i32) {
    let port = server.address().port().to_string();
    let words: Vec<_> = ["--port", &port].into_iter().chain(words.split_whitespace()).collect();
    let mut program = session::command(&words).unwrap();
    let mut file = tempfile::tempfile().unwrap();
    file.write_all(input).and_then(|()| file.rewind()).unwrap();
    program.stdin(file);
    let (output, status) = run(program);
    (output, status.unwrap())
}

#[test]
fn a_script_that_stops_at_an_error_has_sent_no_later_read() {
    let server = Server::start(&[]).unwrap();
    let setup = "create user ann password horse-battery-7\ncreate role reader\n\
                 grant permission read on open/* to reader\ngrant role reader to ann\n";
    assert_eq!(client(&server, "--exit-on-error", setup.as_bytes()).1, 0);

    let script = format!("get open/a\n{}", "get closed/a\n".repeat(5));
    let (output, status) =
        client(&server, "--user ann --password horse-battery-7 --exit-on-error", script.as_bytes());
    assert_eq!((status, output.matches("SRV-017").count()), (1, 1), "{output}");

    let filter = json!({ "filter": { "user": "ann", "key": "closed/a" } });
    let (_, audited) = control::call(&server, "POST", "/v1/audit/list", &filter.to_string());
    assert_eq!(audited["events"].as_array().map(Vec::len), Some(1), "{audited}");
}

#[test]
fn a_slip_changes_nothing() {
    let server = Server::start(&[]).unwrap();
    client(&server, "mset k live note live job live", b"");
    for (words, input, status, advice) in [
        ("del k --help", "", 2, "put -- before the command"),
        ("del k --port 1", "", 2, "put client options before the command"),
        ("mset k test --port 1", "", 2, "put client options before the command"),
        ("set k --dry-run", "", 2, "looks like an option"),
        ("del k # note", "", 2, "looks like a comment"),
        ("del k if lock job 5", "", 2, "delif"),
        ("-- del k if lock job 5", "", 1, "delif"),
        ("set k {", "", 2, "single quotes"),
        ("set k -", "piped", 2, "--value-file - set KEY"),
        ("set k @/proc/self/status", "", 2, "--value-file /proc/self/status"),
        ("del --help", "", 0, "del <key> [key ...]"),
        ("--exit-on-error", "del k # note\n", 1, "double quotes"),
        ("--exit-on-error", "set k {\n\"a\": 1,\n}\ndel note\n", 1, "CMD-008"),
        ("--exit-on-error", "set k '{\n\"a\": 1\n", 1, "CMD-008"),
        ("delrange k/", "", 0, "use k/*"),
    ] {
        let (output, found) = client(&server, words, input.as_bytes());
        assert!(found == status && output.contains(advice), "{words} {input}: {found} {output}");
    }
    let all = client(&server, "list", b"");
    assert_eq!(all, ("job=live, k=live, note=live\n".to_owned(), 0));
}

#[test]
fn a_failed_condition_has_status_1() {
    let server = Server::start(&[]).unwrap();
    client(&server, "set k live", b"");
    for (words, status) in [
        ("setnx k test", 1),
        ("set k test nx", 1),
        ("set k test nx get", 1),
        ("set gone test xx get", 1),
        ("set k test if version 99", 1),
        ("set k test if revision 99", 1),
        ("set k test if lock job 1", 1),
        ("delif k revision 99", 1),
        ("rename gone k", 1),
        ("expire gone 5", 1),
        ("set k test get if version 99", 2),
        ("-- setnx k test", 0),
        ("--exit-on-false -- setnx k test", 1),
        ("exists gone", 0),
        ("--exit-on-false exists gone", 1),
        ("set k live xx", 0),
        ("set k live xx get", 0),
        ("set new 1 nx get", 0),
    ] {
        let (output, found) = client(&server, words, b"");
        assert_eq!(found, status, "{words}: {output}");
    }
    assert_eq!(client(&server, "list", b"").0, "k=live, new=1\n");
}

#[test]
fn a_script_has_status_0_only_if_all_of_it_succeeds() {
    let server = Server::start(&[]).unwrap();
    client(&server, "set k live", b"");
    for (words, script, status) in [
        ("--password wrong", "set k test\n", 1),
        ("--password wrong", "ping\nexit\n", 1),
        ("--password wrong", "auth vaylix vaylix\nget k\n", 0),
        ("", "auth vaylix wrong\nping\n", 1),
        ("", "incr k\nping\n", 1),
        ("", "setnx k test\nincr runs\nexit\n", 1),
        ("--exit-on-error", "setnx k test\nincr runs\n", 1),
        ("", "txn\nif missing k\nset k test\ncommit\n", 1),
        ("", "multi\nget k\nsetnx k test\nexec\n", 1),
        ("", "multi\nset k test\n", 1),
        ("", "multi\nsetnx k test\ndiscard\nmulti\nexists gone\nexec\nget gone\n", 0),
    ] {
        let (output, found) = client(&server, words, script.as_bytes());
        assert_eq!(found, status, "{words} {script}: {output}");
    }
    assert_eq!(client(&server, "list", b"").0, "k=live, runs=1\n");
}

#[test]
fn a_script_knows_whether_a_write_with_get_has_met_its_version_or_revision() {
    let server = Server::start(&[]).unwrap();
    client(&server, "set k first", b"");
    for (line, status, shown) in [
        ("set k test if version 99 get", 1, "\"first\""),
        ("set k test if revision 99 get", 1, "\"first\""),
        ("set k test if revision 0 get", 1, "\"first\""),
        ("set gone test if version 0 get", 1, "not_found"),
        ("set gone test if revision 99 get", 1, "not_found"),
        ("multi\nset k test if version 99 get\nexec", 1, "CMD-005"),
        ("txn\nset k test if revision 99 get\ncommit", 1, "CMD-005"),
        ("set k second if version 1 get", 0, "\"first\""),
        ("set new 1 if revision 0 get", 0, "not_found"),
    ] {
        let script = format!("{line}\nincr runs\n");
        let (output, found) = client(&server, "--exit-on-error --json", script.as_bytes());
        assert!(found == status && output.contains(shown), "{line}: {found} {output}");
    }

    let script = "multi\nset k test if version 2 get\nset half 1\nexec\n\
                  txn\nset k test if version 2 get\nset half 1\ncommit\n";
    let (output, status) = client(&server, "", script.as_bytes());
    assert_eq!((output.matches("SRV-100").count(), status), (2, 1), "{output}");
    assert_eq!(client(&server, "list", b"").0, "k=second, new=1, runs=2\n");
}

#[test]
fn a_script_skips_lines_that_begin_with_a_hash() {
    let server = Server::start(&[]).unwrap();
    let script = "\u{feff}#!/usr/bin/env vaylix-client\n  # it's a note\n#set old {\nset a #1\n\
                  multi\n# a note\nset b 2\nexec\ntxn\n# a note\nset c 3\ncommit\n";
    let (output, status) = client(&server, "--exit-on-error", script.as_bytes());
    assert_eq!(status, 0, "{output}");
    assert_eq!(client(&server, "list", b"").0, "a=#1, b=2, c=3\n");
}

#[test]
fn any_rejected_line_aborts_the_transaction_of_a_script() {
    let server = Server::start(&[]).unwrap();
    let mut script = b"set old 1\n".to_vec();
    for rejected in
        [&b"del old # moved"[..], b"set label new primary", b"sett a 1", b"watch a*", b"set a \xff"]
    {
        script.extend([b"multi\nset new 1\n", rejected, b"\ndel old\nexec\n"].concat());
    }
    script.extend(b"multi now\nset new 1\nexec\n");
    script.extend(b"sett a 1\nmulti\n# a comment\nset next 1\nexec\n");
    let (output, status) = client(&server, "", &script);
    assert_eq!((output.matches("SRV-100").count(), status), (6, 1), "{output}");
    let exists = ["old", "new", "next"].map(|key| client(&server, &format!("exists {key}"), b"").0);
    assert_eq!(exists, ["true\n", "false\n", "true\n"]);
}

#[test]
fn a_value_is_written_as_it_was_meant() {
    let server = Server::start(&[]).unwrap();
    let document = "{\n  \"city\": \"Zürich\"\n}";
    let script = format!("\u{feff}vaylix\nset k {document}\n").replace('\n', "\r\n");
    for (words, input, value) in [
        ("--password-stdin --exit-on-error", script.as_bytes(), document.as_bytes()),
        ("-- set k --help", b"", b"--help"),
        ("set k -- --port", b"", b"--port"),
        ("set k -", b"", b"-"),
        ("--exit-on-false --value-file - set k xx ex 1h", b"\xff\n", b"\xff\n"),
    ] {
        let (output, status) = client(&server, words, input);
        assert_eq!((status, get(&server, "k").as_deref()), (0, Some(value)), "{words}: {output}");
    }
    // Typed line by line, and pasted as terminals mark it.
    if !skip::can_run(skip::TERMINAL) {
        return;
    }
    type_lines(
        &server,
        &["set typed {", "\"a\": 1", "}", &format!("\x1b[200~set pasted {document}\x1b[201~")],
    );
    assert_eq!(get(&server, "typed").as_deref(), Some(&b"{\n\"a\": 1\n}"[..]));
    assert_eq!(get(&server, "pasted").as_deref(), Some(document.as_bytes()));
}

#[test]
fn a_range_can_be_an_object_for_each_key() {
    let server = Server::start(&[]).unwrap();
    client(&server, "mset a 1 b 2", b"");
    let (output, _) = client(&server, "-o jsonl range * limit 1", b"");
    let lines: Vec<serde_json::Value> =
        output.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    let revision = lines[0]["created"].as_u64().unwrap();
    let first = json!({ "key": "a", "value": "1", "version": 1, "created": revision, "modified": revision, "ttl_ms": null });
    assert_eq!(lines, [first, json!({ "after": "a" })]);
    assert!(client(&server, "-o json range *", b"").0.contains("--output jsonl"));
}

#[test]
fn another_current_context_stops_the_prompt_and_no_command() {
    if !skip::can_run(skip::TERMINAL) {
        return;
    }
    let server = Server::start(&[]).unwrap();
    let home = tempfile::tempdir().unwrap();
    let folder = home.path().join("vaylix");
    std::fs::create_dir(&folder).unwrap();
    std::fs::write(folder.join("client.toml"), format!("port = {}\n", server.address().port())).unwrap();
    let contexts = "current = \"prod\"\n[contexts.prod]\nendpoints = [\"db.example.com:9174\"]\n";
    std::fs::write(folder.join("ctl.toml"), contexts).unwrap();
    let succeeds = |arguments: &[&str]| {
        let mut client = session::command(arguments).unwrap();
        client.env("XDG_CONFIG_HOME", home.path());
        let output = at_terminal(&client).stdin(Stdio::piped()).output().unwrap();
        let said = String::from_utf8_lossy(&output.stdout);
        assert!(said.contains("the current vaylixctl context is prod"), "{said}");
        output.status.success()
    };
    assert!(!succeeds(&[]));
    assert!(succeeds(&["set", "k", "v"]) && get(&server, "k").is_some());
}

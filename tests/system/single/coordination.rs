//! `vaylix-client watch` and `vaylix-client lock`: what operators and scripts see of changes, and programs that run for them or under a lock.

use std::fs;
use std::io::{Read as _, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::process::ExitStatusExt as _;
use std::path::Path;
use std::process::{Command as Program, Stdio};

use serde_json::{Value as Json, json};
use vaylix_proto::watch::{Push, WatchOptions};
use vaylix_proto::{Command, Reply};
use vaylix_testkit::process::{Process, TIMEOUT, isolated};
use vaylix_testkit::wire::{Connection, set, set_command};
use vaylix_testkit::{Server, binary, session, skip, wait};

use crate::support::{at_terminal, get, run, run_under};

const PAGE: &str = include_str!("../../../docs/coordination.md");

fn client(server: &Server, words: &[&str]) -> Program {
    let port = server.address().port().to_string();
    session::command(&[&["--port", &port], words].concat()).unwrap()
}

fn start(server: &Server, words: &[&str]) -> Process {
    Process::spawn(client(server, words)).unwrap()
}

#[track_caller]
fn expect(process: &Process, lines: &[&str]) {
    for line in lines {
        assert_eq!(process.next_line().unwrap().as_deref(), Some(*line));
    }
}

fn next_document(process: &Process) -> Json {
    serde_json::from_str(&process.next_line().unwrap().expect("the watch goes on")).unwrap()
}

fn has(document: &Json, cause: &str, key: &str) -> bool {
    document["cause"] == cause && document["key"] == key
}

fn put(server: &Server, key: &str, value: &str) {
    set(server.address(), key, value.as_bytes()).unwrap();
}

fn call(server: &Server, command: &Command) -> Reply {
    Connection::login(server.address()).unwrap().call(command).unwrap().unwrap()
}

/// How many clients wait for the only lock.
fn waiting(server: &Server) -> usize {
    let (locks, _) = run(client(server, &["show", "locks"]));
    locks.trim_end().rsplit_once("waiting=").expect("a lock").1.parse().unwrap()
}

#[test]
fn a_watch_shows_the_state_and_each_change() {
    let server = Server::start(&[]).unwrap();
    put(&server, "app/city", "Rome");
    put(&server, "elsewhere", "1");
    let watch = start(&server, &["watch", "app/*"]);
    expect(&watch, &["existing       app/city = Rome", "watching       1 key, and every change from now on"]);
    put(&server, "elsewhere", "2");
    put(&server, "app/city", "Oslo");
    put(&server, "app/lang", "no");
    call(&server, &Command::Del { keys: vec!["app/city".into()] });
    expect(
        &watch,
        &[
            "updated        app/city = Oslo (was Rome)",
            "created        app/lang = no",
            "deleted        app/city (was Oslo)",
        ],
    );
    // All keys at once: the server sends the state again, and the client finds out what is different.
    call(&server, &Command::Clear);
    put(&server, "app/new", "1");
    expect(&watch, &["gap            all keys were deleted; what is different now follows"]);
    let mut rest = Vec::new();
    while !rest.iter().any(|line: &String| line.contains("app/new")) {
        rest.push(watch.next_line().unwrap().unwrap());
    }
    rest.extend((rest.len() < 3).then(|| watch.next_line().unwrap().unwrap()));
    assert!(rest.contains(&"deleted        app/lang".to_owned()), "{rest:?}");
    assert!(rest.contains(&"created        app/new = 1".to_owned()), "{rest:?}");
}

#[test]
fn programs_read_changes_as_json_and_resume_where_they_were() {
    let server = Server::start(&["--watch-history-bytes", "16KiB"]).unwrap();
    put(&server, "a", "1");
    let mut watch = start(&server, &["--json", "watch", "*"]);
    let existing = next_document(&watch);
    assert!(has(&existing, "existing", "a") && existing["value"] == "1", "{existing}");
    assert_eq!(next_document(&watch)["cause"], "synced");
    call(&server, &set_command("a", vec![0xff]));
    let update = next_document(&watch);
    let revision = update["revision"].as_u64().unwrap();
    assert!(revision > existing["revision"].as_u64().unwrap());
    let token = update["token"].as_str().unwrap();
    assert_eq!(
        update,
        json!({ "cause": "updated", "key": "a", "value": { "base64": "/w==" }, "previous": "1", "revision": revision, "token": token })
    );
    watch.kill().unwrap();

    put(&server, "b", "2");
    let resume = |options: &[&str]| start(&server, &[&["watch", "*", "after", token][..], options].concat());
    let missed = next_document(&resume(&["--json"]));
    assert!(has(&missed, "created", "b"), "{missed}");

    // More than the history of the server has.
    for number in 0..20 {
        put(&server, "b", &number.to_string().repeat(2000));
    }
    let watch = resume(&["--json", "keys"]);
    assert_eq!(next_document(&watch), json!({ "cause": "gap", "reason": "history-lost" }));
    for key in ["a", "b"] {
        let document = next_document(&watch);
        assert!(has(&document, "existing", key) && document["value"].is_null(), "{document}");
    }
}

#[test]
fn a_program_runs_for_one_change_after_the_other() {
    let server = Server::start(&[]).unwrap();
    put(&server, "app/old", "0");
    let folder = tempfile::tempdir().unwrap();
    let gate = folder.path().join("gate");
    let script = format!(
        "echo begin $VAYLIX_WATCH_CAUSE $VAYLIX_WATCH_KEY; until [ -e {} ]; do sleep 0.01; done; cat; [ $VAYLIX_WATCH_KEY != app/a ]",
        gate.display()
    );
    let mut watch = start(&server, &["watch", "app/*", "--initial", "--exec", "sh", "-c", &script]);
    expect(&watch, &["begin existing app/old"]);
    // While the program runs for the first one.
    for key in ["app/a", "app/b"] {
        put(&server, key, "1");
    }
    fs::write(&gate, "").unwrap();
    let value = |watch: &Process| next_document(watch)["value"].clone();
    assert_eq!(value(&watch), "0");
    expect(&watch, &["begin created app/a"]);
    assert_eq!(value(&watch), "1");
    expect(
        &watch,
        &["[WARN] [client.watch] \"app/a\" created: the program exited with status 1", "begin created app/b"],
    );
    assert_eq!(value(&watch), "1");

    fs::remove_file(&gate).unwrap();
    put(&server, "app/c", "1");
    expect(&watch, &["begin created app/c"]);
    watch.signal("TERM").unwrap();
    expect(&watch, &["[WARN] [client.watch] \"app/c\" created: the program exited with status 143"]);
    assert_eq!(watch.wait().unwrap().signal(), Some(15));
}

#[test]
fn a_lock_outlasts_its_ttl_on_a_server_without_room_for_another_connection() {
    // One for the client's reads, and one for its writes.
    let server = Server::start(&["--max-connections", "2"]).unwrap();
    let holder = start(&server, &["lock", "job", "--ttl", "10", "--", "sh", "-c", "sleep 12; echo done"]);
    expect(&holder, &["done"]);
}

#[test]
fn a_program_has_the_lock_while_it_runs() {
    let server = Server::start(&[]).unwrap();
    let script = "echo $VAYLIX_LOCK $VAYLIX_LOCK_TOKEN $VAYLIX_LEASE; read line; exit $line";
    let mut first = client(&server, &["lock", "job", "--value", "me", "--", "sh", "-c", script]);
    first.stdin(Stdio::piped());
    let mut first = Process::spawn(first).unwrap();
    let line = first.next_line().unwrap().unwrap();
    let [name, token, lease] = line.split(' ').collect::<Vec<_>>()[..] else { panic!("{line}") };
    assert_eq!((name, get(&server, "job").as_deref()), ("job", Some(&b"me"[..])));

    let mut second = start(&server, &["lock", "job", "--", "sh", "-c", "echo $VAYLIX_LOCK_TOKEN"]);
    let mut third = start(&server, &["lock", "job", "--", "echo", "never"]);
    wait::until("both wait", || (waiting(&server) == 2).then_some(()));
    third.signal("TERM").unwrap();
    assert_eq!(third.wait().unwrap().signal(), Some(15));
    assert_eq!(third.take_lines(), [""; 0]);
    assert_eq!(waiting(&server), 1, "who leaves makes room");
    assert_eq!(second.take_lines(), [""; 0]);

    // The token and the lease are good for writes.
    let guarded = |value| run(client(&server, &["set", "done", value, "if", "lock", "job", token])).0;
    assert_eq!(guarded("1"), "true\nOK\n");
    assert_eq!(run(client(&server, &["set", "at", "work", "lease", lease])), ("OK\n".to_owned(), Some(0)));
    first.take_stdin().unwrap().write_all(b"7\n").unwrap();
    assert_eq!(first.wait().unwrap().code(), Some(7));
    assert_eq!(get(&server, "at"), None);

    let next: u64 = second.next_line().unwrap().unwrap().parse().unwrap();
    assert!(next > token.parse().unwrap());
    assert!(second.wait().unwrap().success());
    assert_eq!(guarded("2"), "false\n");
    assert_eq!(get(&server, "job"), None, "it was given back");
}

#[test]
fn what_ends_the_client_ends_the_program_first() {
    let server = Server::start(&[]).unwrap();
    // The shell reports on standard error when the signal also ends its `sleep`.
    let script = "exec 2>/dev/null; trap 'echo bye; exit 3' TERM; echo ready; while :; do sleep 0.01; done";
    let mut holder = start(&server, &["lock", "job", "--", "sh", "-c", script]);
    expect(&holder, &["ready"]);
    holder.signal("TERM").unwrap();
    expect(&holder, &["bye"]);
    assert_eq!(holder.wait().unwrap().code(), Some(3));
    assert_eq!(get(&server, "job"), None);

    let (output, status) = run(client(&server, &["lock", "job", "--", "/no/such/program"]));
    assert!(output.contains("cannot start /no/such/program") && status == Some(127), "{output}");
    assert_eq!(get(&server, "job"), None);
}

/// The program ignores SIGTERM, and has a child that would keep the output open.
#[test]
fn a_program_is_stopped_when_its_lock_may_be_lost() {
    let server = Server::start(&[]).unwrap();
    let script = "trap '' TERM; sleep 1000 & echo ready; wait; sleep 1000";
    let mut holder = start(&server, &["lock", "job", "--ttl", "4", "--", "sh", "-c", script]);
    expect(&holder, &["ready"]);
    server.signal("STOP").unwrap();
    let line = holder.next_line().unwrap().unwrap();
    assert_eq!(line, "[WARN] [client.lock] the program was stopped: another client may acquire the lock job");
    assert_eq!(holder.wait().unwrap().code(), Some(137));
    server.signal("CONT").unwrap();
    wait::until("the lock passes on", || get(&server, "job").is_none().then_some(()));
}

/// The program ignores SIGTERM, and has an orphan in another process group. The output ends when all have.
#[test]
fn a_program_does_not_outlive_a_client_that_is_killed() {
    let server = Server::start(&[]).unwrap();
    let script = "trap '' TERM; (timeout 1000 sleep 1000 &); echo $PPID; sleep 1000";
    for kills_holder in [false, true] {
        let guard = start(&server, &["lock", "job", "--ttl", "4", "--", "sh", "-c", script]);
        let holder = guard.next_line().unwrap().unwrap().parse().unwrap();
        Process::signal_id(if kills_holder { holder } else { guard.id() }, "KILL").unwrap();
        assert_eq!(guard.next_line().unwrap(), None);
    }
}

#[test]
fn neither_the_holder_nor_the_program_shows_the_arguments_of_lock() {
    let server = Server::start(&[]).unwrap();
    let script = r#"echo "$(tr '\0' ' ' </proc/$PPID/cmdline | grep -c job) $(env | grep -c _ARGUMENT_)""#;
    expect(&start(&server, &["lock", "job", "--", "sh", "-c", script]), &["0 0"]);
}

#[test]
fn a_lock_is_kept_until_all_descendants_have_ended() {
    let server = Server::start(&[]).unwrap();
    // `timeout` makes a process group of its own. Its child outlives the program, and then SIGTERM.
    let child = "exec 2>/dev/null; trap 'echo ending; read line <&3; exit' TERM; while :; do sleep 0.1; done";
    let script = "exec 3<&0; timeout 1000 sh -c \"$0\" & exit 6";
    let mut first = client(&server, &["lock", "job", "--", "sh", "-c", script, child]);
    first.stdin(Stdio::piped());
    let mut first = Process::spawn(first).unwrap();
    let notice = first.next_line().unwrap().unwrap();
    assert!(notice.contains("job stays locked until the program's remaining processes"), "{notice}");
    first.signal("TERM").unwrap();
    expect(&first, &["ending"]);
    let attempt = || run(client(&server, &["lock", "job", "--wait", "0", "--", "echo", "next"]));
    assert_eq!(
        attempt(),
        ("timed out waiting for the lock job: the program was not started\n".to_owned(), Some(75))
    );
    assert_eq!(waiting(&server), 0, "who gives up leaves the queue");
    drop(first.take_stdin());
    assert_eq!(first.wait().unwrap().code(), Some(6));
    assert_eq!(attempt(), ("next\n".to_owned(), Some(0)));
}

#[test]
fn a_free_lock_that_is_not_granted_does_not_count_as_held() {
    let server = Server::start(&[]).unwrap();
    assert_eq!(call(&server, &Command::MaintenanceOn), Reply::Ok);
    let (output, status) = run(client(&server, &["lock", "job", "--wait", "0", "--", "true"]));
    assert!(status == Some(3) && output.contains("no server grants the lock job"), "{status:?} {output}");
}

#[test]
fn a_script_needs_no_line_with_its_shell() {
    let server = Server::start(&[]).unwrap();
    let script = tempfile::NamedTempFile::new().unwrap().into_temp_path();
    // A file that this process has open for writing cannot be executed, and other tests start processes
    // meanwhile.
    let mut write = isolated("sh");
    write.args(["-c", "echo 'echo got $1' > \"$0\"; chmod +x \"$0\""]).arg(&script);
    assert_eq!(run(write).1, Some(0));
    let words = ["lock", "job", "--", script.to_str().unwrap(), "it"];
    assert_eq!(run(client(&server, &words)), ("got it\n".to_owned(), Some(0)));
}

/// Runs a line of `sh` with job control at a terminal; `"$@"` in it is the client with these words.
fn in_shell(server: &Server, line: &str, words: &[&str]) -> (Process, impl FnMut(&str) + use<>) {
    let mut shell = isolated("sh");
    shell.args(["-m", "-c", line, "sh"]);
    let mut terminal = at_terminal(&run_under(shell, &client(server, words)));
    terminal.stdin(Stdio::piped());
    let mut terminal = Process::spawn(terminal).unwrap();
    let mut keyboard = terminal.take_stdin().unwrap();
    (terminal, move |keys: &str| keyboard.write_all(keys.as_bytes()).unwrap())
}

/// The rest of the next line that has this text.
#[track_caller]
fn after(terminal: &Process, text: &str) -> String {
    let mut lines = std::iter::from_fn(|| terminal.next_line().unwrap());
    lines.find_map(|line| Some(line.split_once(text)?.1.trim().to_owned())).expect(text)
}

#[test]
fn a_job_at_a_terminal_keeps_its_lock_while_it_is_suspended() {
    if !skip::can_run(skip::TERMINAL) {
        return;
    }
    let server = Server::start(&[]).unwrap();
    let script = "exec <>/dev/tty >&0; echo ready; read line; echo read $line";
    let line = "\"$@\" </dev/null >/dev/null 2>&1; echo suspended; read line; fg >/dev/null; echo status $?";
    let (terminal, mut press) =
        in_shell(&server, line, &["lock", "job", "--ttl", "4", "--", "sh", "-c", script]);
    after(&terminal, "ready");
    press("\x1a");
    after(&terminal, "suspended");
    assert_eq!(run(client(&server, &["lock", "job", "--wait", "5", "--", "true"])).1, Some(75));
    press("go on\nthe answer\n");
    assert_eq!(after(&terminal, "read "), "the answer");
    assert_eq!(after(&terminal, "status"), "0");
}

#[test]
fn an_interrupt_at_a_terminal_reaches_the_program_once() {
    if !skip::can_run(skip::TERMINAL) {
        return;
    }
    let server = Server::start(&[]).unwrap();
    let script = "n=0; trap 'n=$((n + 1)); echo interrupted' INT; trap 'echo count $n; exit' USR1; \
                  echo guard $(cut -d ' ' -f 4 /proc/$PPID/stat); while :; do sleep 0.05; done";
    let (terminal, mut press) = in_shell(&server, "\"$@\"; exit", &["lock", "job", "--", "sh", "-c", script]);
    let guard = after(&terminal, "guard").parse().unwrap();
    press("\x03");
    after(&terminal, "interrupted");
    // A second signal merges with one that the guard has not received yet.
    vaylix_testkit::wait::until("the guard has the signal", || {
        let status = std::fs::read_to_string(format!("/proc/{guard}/status")).unwrap();
        status.contains("ShdPnd:\t0000000000000000").then_some(())
    });
    Process::signal_id(guard, "INT").unwrap();
    after(&terminal, "interrupted");
    Process::signal_id(guard, "USR1").unwrap();
    assert_eq!(after(&terminal, "count"), "2");
}

/// Otherwise a shell goes on with its script.
#[test]
fn the_client_dies_of_the_signal_that_has_ended_its_program() {
    let server = Server::start(&[]).unwrap();
    let mut holder = start(&server, &["lock", "job", "--", "sh", "-c", "echo ready; exec sleep 1000"]);
    expect(&holder, &["ready"]);
    holder.signal("TERM").unwrap();
    assert_eq!(holder.wait().unwrap().signal(), Some(15));
    assert_eq!(get(&server, "job"), None);
    let by_itself = run(client(&server, &["lock", "job", "--", "sh", "-c", "kill $$"]));
    assert_eq!(by_itself, (String::new(), Some(143)));
}

#[test]
fn a_lost_lock_stops_the_children_of_a_program_at_a_terminal() {
    if !skip::can_run(skip::TERMINAL) {
        return;
    }
    let server = Server::start(&[]).unwrap();
    let script = "trap '' TERM HUP; sleep 1000 & echo child $!; wait";
    let (terminal, _keyboard) =
        in_shell(&server, "\"$@\"; read line", &["lock", "job", "--ttl", "4", "--", "sh", "-c", script]);
    let child = after(&terminal, "child");
    call(&server, &Command::Del { keys: vec!["job".into()] });
    after(&terminal, "the program was stopped");
    assert!(!Path::new("/proc").join(child).exists());
}

#[test]
fn a_program_is_stopped_when_its_lock_is_broken() {
    let server = Server::start(&[]).unwrap();
    let words = ["lock", "job", "--", "sh", "-c", "echo ready; exec sleep 1000"];
    let stopped = "[WARN] [client.lock] the program was stopped: another client may acquire the lock job";
    let mut first = start(&server, &words);
    expect(&first, &["ready"]);
    let mut second = start(&server, &words);
    wait::until("the second one waits", || (waiting(&server) == 1).then_some(()));
    // The key passes on.
    call(&server, &Command::Del { keys: vec!["job".into()] });
    expect(&second, &["ready"]);
    expect(&first, &[stopped]);
    assert!(!first.wait().unwrap().success());
    assert_eq!((second.take_lines(), waiting(&server)), (vec![], 0), "the next holder goes on");
    // The key is missing.
    call(&server, &Command::Clear);
    expect(&second, &[stopped]);
    assert!(!second.wait().unwrap().success());
}

#[test]
fn only_the_holder_deletes_under_a_lock() {
    let server = Server::start(&[]).unwrap();
    let say = |line: &str| run(client(&server, &line.split(' ').collect::<Vec<_>>())).0.trim_end().to_owned();
    let [late, holder] = [(); 2].map(|()| say("lease 3600"));
    let token =
        |lease: &str| say(&format!("lock job lease {lease}")).strip_prefix("token=").unwrap().to_owned();
    let late_token = token(&late);
    assert_eq!(say(&format!("drop lease {late}")), "1");
    let token = token(&holder);
    put(&server, "data", "1");
    assert_eq!(say(&format!("delif data lock job {late_token}")), "false");
    assert!(get(&server, "data").is_some());
    assert_eq!(say(&format!("delif data lock job {token}")), "true\n1");
    assert!(get(&server, "data").is_none() && get(&server, "job").is_some());
}

/// A client with several servers registers before its first write.
#[test]
fn a_new_client_gives_a_lock_back_in_maintenance_mode() {
    let server = Server::start(&[]).unwrap();
    let url = format!("vaylix://vaylix:vaylix@{0},{0}", server.address());
    let say = |line: &str| {
        let words = [&["--url", &url], &*line.split(' ').collect::<Vec<_>>()].concat();
        run(session::command(&words).unwrap()).0.trim_end().to_owned()
    };
    let lease = say("lease 3600");
    assert!(say(&format!("lock job lease {lease}")).starts_with("token="));
    assert_eq!(call(&server, &Command::MaintenanceOn), Reply::Ok);
    assert!(say("set a 1").contains("SRV-033"));
    assert_eq!(say(&format!("unlock job lease {lease}")), "true");
    assert_eq!(say(&format!("drop lease {lease}")), "1");
}

/// Keys and values may have the names of commands, and both forms of a command line do what they did.
#[test]
fn older_command_lines_mean_the_same() {
    let server = Server::start(&[]).unwrap();
    for (words, expected) in [
        (&["--", "set", "lock", "--"][..], ("OK\n", 0)),
        (&["set", "watch", "lock"], ("OK\n", 0)),
        (&["mget", "lock", "watch"], ("--, lock\n", 0)),
        (&["--", "get", "nothing"], ("NOT_FOUND\n", 0)),
        (&["set", "a", "1", "if", "lock", "lock", "5"], ("false\n", 1)),
    ] {
        assert_eq!(run(client(&server, words)), (expected.0.to_owned(), Some(expected.1)), "{words:?}");
    }
    let (output, status) = run(client(&server, &["lock", "job", "--ttl", "5", "true"]));
    assert!(output.contains("lock NAME -- PROGRAM") && status == Some(2), "{output}");
    for (word, expected) in [("watch", "--exec <PROGRAM>"), ("lock", "--ttl <SECONDS>")] {
        let (output, status) = run(client(&server, &[word, "--help"]));
        assert!(output.contains(expected) && status == Some(0), "{output}");
        // Shell completions and manual pages read this list.
        let (output, _) = run(client(&server, &["--help"]));
        let commands = output.split_once("\nCommands:\n").unwrap().1.split_once("\n\n").unwrap().0;
        assert!(commands.lines().any(|line| line.starts_with(&format!("  {word} "))), "{commands}");
    }

    // In a script the lines after a watch would never run.
    let (mut session, _) = session::Session::open(server.address(), &[]).unwrap();
    let session::Answer::Lines(lines) = session.type_line("watch *").unwrap() else { panic!() };
    assert!(lines.len() == 1 && lines[0].contains("watch cannot be used in a script"), "{lines:?}");
    let answer = session.type_line("set b 1 if lock lock 5").unwrap();
    assert_eq!(answer, session::Answer::Lines(vec!["false".to_owned()]));
}

#[test]
fn ctrl_c_leads_from_a_watch_back_to_the_prompt() {
    if !skip::can_run(skip::TERMINAL) {
        return;
    }
    let server = Server::start(&[]).unwrap();
    put(&server, "app/city", "Rome");
    // The shells in between get Ctrl-C too, and would end with a status of their own.
    let mut shell = isolated("sh");
    shell.args(["-c", "trap : INT; \"$@\"; echo status $?", "sh"]);
    let mut terminal = at_terminal(&run_under(shell, &client(&server, &[])));
    let terminal = terminal.env("TERM", "xterm").stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut terminal = terminal.spawn().unwrap();
    let (mut input, mut output) = (terminal.stdin.take().unwrap(), terminal.stdout.take().unwrap());
    let mut read_to = |end: &str| {
        let (mut shown, mut byte) = (Vec::new(), [0]);
        while !shown.ends_with(end.as_bytes()) {
            assert_eq!(output.read(&mut byte).unwrap(), 1, "{}", String::from_utf8_lossy(&shown));
            shown.push(byte[0]);
        }
    };
    // The second round is that after an interrupt.
    for value in ["Oslo", "Bonn"] {
        read_to("vaylix> ");
        input.write_all(b"watch app/*\r").unwrap();
        read_to("every change from now on");
        put(&server, "app/city", value);
        read_to(&format!("app/city = {value} (was "));
        input.write_all(b"\x03").unwrap();
    }
    read_to("vaylix> ");
    input.write_all(b"get app/city\r").unwrap();
    read_to("\nBonn");
    read_to("vaylix> ");
    input.write_all(b"exit\r").unwrap();
    let mut rest = String::new();
    output.read_to_string(&mut rest).unwrap();
    terminal.wait().unwrap();
    assert!(rest.contains("status 0"), "{rest}");
}

/// The job of docs/coordination.md, started on three hosts at the same time.
#[test]
fn a_periodic_job_runs_once() {
    let server = Server::start(&[]).unwrap();
    let folder = tempfile::tempdir().unwrap();
    let write = |name: &str, content: &str| {
        let path = folder.path().join(name);
        fs::write(&path, content).unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).unwrap();
    };
    let recipe = PAGE.split_once("## A periodic job").unwrap().1;
    let job = recipe.split_once("```sh\n").unwrap().1.split_once("```").unwrap().0;
    write("report-once", job);
    write("make-report", "#!/bin/sh\necho done >> reports\n");
    let programs = binary::CLIENT.path().unwrap();
    let path = format!("{}:{}", Path::parent(&programs).unwrap().display(), std::env::var("PATH").unwrap());
    let url = format!("vaylix://vaylix:vaylix@{}", server.address());
    let hosts = [(); 3].map(|()| {
        let mut host = session::command(&["lock", "jobs/report", "--", "./report-once"]).unwrap();
        host.current_dir(folder.path()).env("PATH", &path).env("VAYLIX_URL", &url);
        Process::spawn(host).unwrap()
    });
    for mut host in hosts {
        let status = host.wait().unwrap();
        assert!(status.success(), "{:?}", host.take_lines());
    }
    assert_eq!(fs::read_to_string(folder.path().join("reports")).unwrap(), "done\n");
}

#[test]
fn a_quiet_watch_gets_signs_of_life() {
    let server = Server::start(&[]).unwrap();
    let mut watcher = Connection::login_to_watch(server.address(), TIMEOUT).unwrap();
    let watch = Command::Watch { pattern: "k".into(), after: None, options: WatchOptions::default() };
    assert_eq!(watcher.call(&watch).unwrap(), Ok(Reply::Ok));
    assert!(matches!(watcher.receive_push().unwrap().content, Ok(Push::Synced { .. })));
    assert!(matches!(watcher.receive_push().unwrap().content, Ok(Push::Progress { .. })));
}

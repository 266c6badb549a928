//! Traces of system calls: no reply is sent before the write that it answers is on disk.

use tempfile::{NamedTempFile, TempDir};
use vaylix_proto::{Command, Reply};
use vaylix_testkit::process::{Process, isolated};
use vaylix_testkit::wire::{Connection, set_command};
use vaylix_testkit::{server, skip};

use crate::support::run_under;

const WRITES: usize = 40;

#[test]
fn every_write_is_synced_once_and_before_its_reply() {
    if !skip::can_run(skip::STRACE) {
        return;
    }
    let server = Traced::start(&[]);
    let mut connection = server.login();
    // Whatever the first write sets in motion is over when it is answered.
    assert_eq!(connection.call(&set_command("warm", "up")).unwrap(), Ok(Reply::Ok));

    mark(&mut connection, BEGIN);
    for n in 0..WRITES {
        assert_eq!(connection.call(&set_command("k", n.to_string())).unwrap(), Ok(Reply::Ok));
    }
    mark(&mut connection, END);
    let text = server.finish();
    let (mut synced, mut replies) = (0, 0);
    for event in events(&text) {
        match event {
            Event::Logged(_) => {}
            Event::Synced => synced += 1,
            Event::Reply(_) => {
                replies += 1;
                assert!(synced >= replies, "reply {replies} left after {synced} syncs:\n{text}");
            }
        }
    }
    assert_eq!(replies, WRITES, "{text}");
    // One sync per commit; a rotation or the like may add a few of its own.
    assert!(synced <= WRITES + 5, "{synced} syncs for {WRITES} writes:\n{text}");
}

/// Connections that write at once, requests that each sends before it reads an answer, and how often they do so.
const CONNECTIONS: usize = 16;
const DEPTH: usize = 8;
const ROUNDS: usize = 5;
/// So large that the length of a write tells how many of them are in it.
const VALUE_BYTES: usize = 4096;

#[test]
fn many_writers_share_a_sync_and_are_answered_after_it() {
    if !skip::can_run(skip::STRACE) {
        return;
    }
    let server = Traced::start(&["--requests-per-second", "1000000", "--request-burst", "1000000"]);
    let mut connections: Vec<Connection> = (0..CONNECTIONS).map(|_| server.login()).collect();
    let set = set_command("key", vec![b'v'; VALUE_BYTES]);
    assert_eq!(connections[0].call(&set).unwrap(), Ok(Reply::Ok));

    mark(&mut connections[0], BEGIN);
    for _ in 0..ROUNDS {
        for connection in &mut connections {
            (0..DEPTH).for_each(|_| connection.send(&set).unwrap());
            connection.flush().unwrap();
        }
        for connection in &mut connections {
            (0..DEPTH).for_each(|_| assert_eq!(connection.receive(&set).unwrap(), Ok(Reply::Ok)));
        }
    }
    mark(&mut connections[0], END);
    let text = server.finish();

    let writes = CONNECTIONS * DEPTH * ROUNDS;
    let events = events(&text);
    let reply_bytes: usize =
        events.iter().map(|event| if let Event::Reply(bytes) = event { *bytes } else { 0 }).sum();
    assert_eq!(reply_bytes % writes, 0, "{reply_bytes} bytes for {writes} equal answers:\n{text}");
    let answer_bytes = reply_bytes / writes;
    let (mut logged, mut on_disk, mut answered, mut batches) = (0, 0, 0, 0);
    let mut is_synced = true;
    for event in events {
        match event {
            Event::Logged(bytes) => {
                assert!(is_synced, "two writes to the log without a sync between them:\n{text}");
                logged += bytes / VALUE_BYTES;
                is_synced = false;
                batches += 1;
            }
            Event::Synced => {
                assert!(!is_synced, "a sync of the log for nothing:\n{text}");
                is_synced = true;
                on_disk = logged;
            }
            Event::Reply(bytes) => {
                answered += bytes / answer_bytes;
                assert!(answered <= on_disk, "{answered} answered with {on_disk} on disk:\n{text}");
            }
        }
    }
    assert_eq!(answered, writes);
    assert!(batches * 2 <= writes, "{batches} batches for {writes} writes");
}

/// What happens to the log and to the clients, in order.
enum Event {
    /// So many bytes were written to the log's segment.
    Logged(usize),
    /// A sync of the segment has succeeded.
    Synced,
    /// So many bytes begin to leave to a client.
    Reply(usize),
}

/// Calls of several threads overlap: a sync counts from its end, a reply from its beginning.
fn events(text: &str) -> Vec<Event> {
    let mut begun = std::collections::HashMap::new();
    let mut events = Vec::new();
    for line in text.lines() {
        let Some((thread, call)) = line.split_once(' ') else { continue };
        let call = call.trim_start();
        if ["<TCP:", "<socket:"].iter().any(|kind| call.contains(kind)) && !call.starts_with("<...") {
            events.push(Event::Reply(announced_len(call)));
            continue;
        }
        let whole = match call.split_once(" resumed>") {
            Some((_, end)) => begun.remove(thread).map(|start: String| start + end),
            None => Some(call.to_owned()),
        };
        let Some(whole) = whole.filter(|whole| whole.contains(".wal>")) else { continue };
        if let Some(start) = whole.strip_suffix(" <unfinished ...>") {
            begun.insert(thread.to_owned(), start.to_owned());
        } else if whole.starts_with("fdatasync(") || whole.starts_with("fsync(") {
            assert!(whole.ends_with("= 0"), "{whole}");
            events.push(Event::Synced);
        } else {
            let len = whole.rsplit("= ").next().and_then(|len| len.trim().parse().ok());
            events.push(Event::Logged(len.unwrap_or_else(|| panic!("a write that failed: {whole}"))));
        }
    }
    events
}

/// The length of a `sendto` or `write`, which follows the text of what is sent.
fn announced_len(call: &str) -> usize {
    let rest =
        call.rsplit_once('"').expect("a traced buffer").1.trim_start_matches('.').trim_start_matches(',');
    let digits: String = rest.trim_start().chars().take_while(char::is_ascii_digit).collect();
    digits.parse().unwrap_or_else(|_| panic!("no length in {call}"))
}

/// Messages whose answers mark the beginning and the end of the relevant part of a trace.
const BEGIN: &str = "here-it-begins";
const END: &str = "here-it-ends";

/// Has the server answer with this text, which marks a position in the trace.
fn mark(connection: &mut Connection, text: &'static str) {
    let ping = Command::Ping { message: Some(text.into()) };
    assert_eq!(connection.call(&ping).unwrap(), Ok(Reply::Value(text.into())));
}

/// A server with a trace of some of its system calls.
///
/// It is traced from its start: a tracer that comes later needs rights that not every user has.
struct Traced {
    server: Process,
    log: Vec<String>,
    trace: NamedTempFile,
    _dir: TempDir,
}

impl Traced {
    fn start(flags: &[&str]) -> Self {
        const CALLS: &str = "trace=fdatasync,fsync,pwrite64,pwritev,sendto,sendmsg,write,writev";
        let (dir, trace) = (TempDir::new().unwrap(), NamedTempFile::new().unwrap());
        let flags: Vec<String> = flags.iter().map(ToString::to_string).collect();
        let mut strace = isolated("strace");
        // The server is our child, and the tracer is not in between.
        strace.args(["-D", "-f", "--seccomp-bpf", "-y", "-s", "80", "-e", CALLS, "-o"]).arg(trace.path());
        let program = server::command(&dir.path().join("data"), &flags).unwrap();
        let server = Process::spawn(run_under(strace, &program)).unwrap();
        let mut log = Vec::new();
        while server::address_after(&log, READY).is_none() {
            let line = server.next_line().unwrap();
            log.push(line.unwrap_or_else(|| panic!("it ended: {log:?}")));
        }
        Self { server, log, trace, _dir: dir }
    }

    fn login(&self) -> Connection {
        Connection::login(server::address_after(&self.log, READY).unwrap()).unwrap()
    }

    /// Stops the server. Returns the trace between the marks.
    fn finish(mut self) -> String {
        self.server.signal("TERM").unwrap();
        // The tracer has the same output, so it has ended too.
        assert!(self.server.wait().unwrap().success());
        let text = std::fs::read_to_string(self.trace.path()).unwrap();
        let lines = text.lines().skip_while(|line| !line.contains(BEGIN)).skip(1);
        lines.take_while(|line| !line.contains(END)).map(|line| format!("{line}\n")).collect()
    }
}

/// The text before the address of a server that takes connections.
const READY: &str = "listener ready on ";

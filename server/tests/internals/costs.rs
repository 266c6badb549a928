//! The costliest requests that the limits allow, of every command that a user with `read` and `write` may
//! send, over a million keys. Each is refused or stays within its budget, and the server stays below its
//! memory limit.

use std::collections::HashSet;
use std::time::{Duration, Instant};

use bytes::Bytes;
use vaylix_engine::state::budget::{BYTES_COPIED_MAX, KEYS_CHANGED_MAX, KEYS_EXAMINED_MAX};
use vaylix_proto::frame::FRAME_LEN_MAX;
use vaylix_proto::table::{Needs, Rules};
use vaylix_proto::text::{Line, parse_line};
use vaylix_proto::watch::{Push, WatchOptions};
use vaylix_proto::{Command, Compare, Opcode, Operand, Permission, RangeOutput, Relation, Reply, Text};
use vaylix_testkit::measurement::print_measurement;
use vaylix_testkit::process::TIMEOUT;
use vaylix_testkit::server::REAL_HASHES;
use vaylix_testkit::wire::{Connection, set_command};
use vaylix_testkit::{Mount, Server, http};

const MEMORY_LIMIT: u64 = 512 << 20;
const KEYS: usize = 1_000_000;
/// Keys of the greatest length.
const LONG_KEYS: usize = 10_000;
/// The defaults of the server.
const KEY_BYTES: usize = 1024;
const VALUE_BYTES: usize = 256 << 10;
const BATCH: usize = 256;
const STEPS: usize = 1024;
const QUEUED: usize = 127;

const READING_TRANSACTION: &str = "127 scans that only read";

const REFUSED: Option<&str> = Some("SRV-013");
const TOO_LARGE: Option<&str> = Some("TRN-006");

fn line(line: &str) -> Command {
    let Ok(Line::Command(command)) = parse_line(line) else { panic!("{line}") };
    command
}

fn txn(then: Vec<Command>) -> Command {
    Command::Txn { compares: vec![], then, otherwise: vec![] }
}

fn delrange(pattern: &str) -> Command {
    Command::DelRange { pattern: pattern.into(), limit: 0 }
}

fn scan(cursor: u64, pattern: &str) -> Command {
    Command::Scan { cursor, pattern: Some(pattern.into()), count: Some(u16::MAX) }
}

/// Each of the ten prefixes `k0` to `k9` has a tenth of the keys.
fn key(number: usize) -> Text {
    format!("k{number:06}").into()
}

fn long_key(number: usize) -> Text {
    format!("long/{number:05}{}", "a".repeat(KEY_BYTES - 10)).into()
}

fn msets(keys: impl Iterator<Item = Text>) -> Vec<Command> {
    let pairs: Vec<_> = keys.map(|key| (key, Bytes::from_static(b"1"))).collect();
    pairs.chunks(BATCH).map(|pairs| Command::MSet { pairs: pairs.to_vec() }).collect()
}

struct Trial {
    user: Connection,
    sent: HashSet<Opcode>,
    /// The write that took longest.
    slowest: (Duration, String),
}

impl Trial {
    /// Sends a command, which must be refused with this code or executed.
    #[track_caller]
    fn send(&mut self, what: &str, command: &Command, refusal: Option<&str>) -> Reply {
        self.sent.insert(command.opcode());
        self.user.send(command).unwrap();
        let begun = Instant::now();
        self.user.flush().unwrap();
        let answer = self.user.receive(command).unwrap();
        // The scans of a transaction that only reads do not pass the log.
        if command.rules().leader_only && what != READING_TRANSACTION {
            self.slowest = self.slowest.clone().max((begun.elapsed(), what.to_owned()));
            if begun.elapsed() > Duration::from_millis(30) {
                print_measurement(what, begun.elapsed().as_secs_f64() * 1000.0, "ms");
            }
        }
        assert_eq!(
            answer.as_ref().err().map(|error| &*error.code),
            refusal,
            "{what}: {:?}",
            answer.as_ref().err()
        );
        let reply = answer.unwrap_or(Reply::NotFound);
        assert!(reply.encoded_len() < FRAME_LEN_MAX as usize, "{what}");
        reply
    }

    #[track_caller]
    fn line(&mut self, text: &str, refusal: Option<&str>) -> Reply {
        self.send(&text[..text.len().min(40)], &line(text), refusal)
    }

    /// Sends a transaction of `MULTI` and `EXEC`.
    #[track_caller]
    fn exec(&mut self, what: &str, steps: &[Command], refusal: Option<&str>) {
        self.line("multi", None);
        for step in steps {
            self.user.call_queued(step).unwrap();
        }
        self.send(what, &Command::Exec, refusal);
    }

    fn count(&mut self) -> usize {
        let Reply::Count(count) = self.line("count", None) else { panic!("no count") };
        usize::try_from(count).unwrap()
    }

    fn fill(&mut self, keys: impl Iterator<Item = Text>, steps_at_once: usize) {
        for steps in msets(keys).chunks(steps_at_once) {
            self.send("a full request of new keys", &txn(steps.to_vec()), None);
        }
    }

    fn patterns(&mut self) {
        let (stars, gaps) = ("*a".repeat(500), format!("*a{}b*", "?a".repeat(31)));
        for pattern in ["*x", "k*x", &format!("long/{stars}b*"), &format!("long/{}*b*", "*a?".repeat(330))] {
            self.send("delrange over all keys", &delrange(pattern), REFUSED);
            self.send("1,024 scans", &txn(vec![scan(0, pattern); 900]), REFUSED);
            self.exec("127 delranges", &vec![delrange(pattern); QUEUED], REFUSED);
            self.exec(READING_TRANSACTION, &vec![scan(0, pattern); QUEUED], REFUSED);
        }
        for pattern in ["*x", &format!("long/{gaps}"), &format!("long/{stars}b*")] {
            self.send("scan", &scan(0, pattern), None);
            for output in [RangeOutput::Count, RangeOutput::Entries] {
                self.send(
                    "range",
                    &Command::Range { pattern: pattern.into(), output, after: None, limit: 0 },
                    None,
                );
            }
        }
        self.send("delrange with gaps", &txn(vec![delrange(&format!("long/{gaps}")); STEPS]), REFUSED);
        self.send("a quadratic pattern", &delrange(&format!("*a{}b*", "?a".repeat(400))), REFUSED);
        self.send("a scan to a far cursor", &txn(vec![scan(u64::MAX, "*")]), REFUSED);
        let within = KEYS_EXAMINED_MAX / (KEYS / 10);
        self.send("all examined keys", &txn(vec![delrange("k1*x"); within]), None);
        self.send("more examined keys", &txn(vec![delrange("k1*x"); within + 1]), REFUSED);
    }

    fn answers(&mut self) {
        let large = || vec![Text::from("large"); BATCH];
        self.line("list", TOO_LARGE);
        self.line("dbsize", None);
        self.line("range *", None);
        self.line("range long/*", None);
        self.send("mget", &Command::MGet { keys: large() }, TOO_LARGE);
        self.send("1,024 gets", &txn(vec![line("get large"); STEPS]), TOO_LARGE);
        self.send("scans of full pages", &txn(vec![scan(0, "long/*"); STEPS]), TOO_LARGE);
        self.send("a scan of a full frame", &txn(vec![scan(2200, "long/*")]), None);
        let missing = Command::MGet { keys: vec![Text::from("m"); BATCH] };
        self.send("1,024 mgets", &txn(vec![missing; STEPS]), None);
        self.send("ping", &Command::Ping { message: Some("p".repeat(1_000_000).into()) }, None);
        let operand = Operand::Value(vec![b'v'; VALUE_BYTES].into());
        let compares = vec![Compare { key: "large".into(), relation: Relation::Equal, operand }; 3];
        self.send("conditions", &Command::Txn { compares, then: vec![], otherwise: vec![] }, None);
    }

    fn copies(&mut self) {
        let within = BYTES_COPIED_MAX / VALUE_BYTES;
        for pair in [["expire large 1000", "persist large"], ["rename large other", "renamenx other large"]] {
            let steps = |count| pair.map(line).into_iter().cycle().take(count).collect();
            self.send("all copied bytes", &txn(steps(within)), None);
            self.send("more copied bytes", &txn(steps(STEPS)), REFUSED);
            for text in pair {
                self.line(text, None);
            }
        }
        let value = "v".repeat(VALUE_BYTES);
        self.exec("127 values", &vec![set_command("large", value.clone()); QUEUED], None);
        for text in [
            "get large",
            "exists large",
            "ttl large",
            "show key large",
            "getex large ex 1000",
            "getdel large",
        ] {
            self.line(text, None);
        }
        for text in
            ["setnx large V", "set large V get", "set large V if revision 1 get", "mset large V b V c V"]
        {
            self.line(&text.replace('V', &value), None);
        }
        self.line("delif large revision 1", None);
        self.line("incr large", Some("ENG-015"));
        self.line("decr large", Some("ENG-015"));
    }

    fn leases(&mut self) {
        let mut grant = || match self.line("lease 3600", None) {
            Reply::Count(lease) => lease,
            other => panic!("{other:?}"),
        };
        let (holder, waiter) = (grant(), grant());
        let name = |number: usize| format!("lock/{number:04}{}", "a".repeat(900));
        let sets = (0..STEPS).map(|number| line(&format!("set {} 1 lease {holder}", name(number))));
        self.send("a full lease", &txn(sets.collect()), None);
        self.line(&format!("set more 1 lease {holder}"), REFUSED);
        let value = "w".repeat(20_000);
        for number in 0..STEPS {
            self.line(&format!("lock {} lease {waiter} value {value}", name(number)), None);
        }
        self.line(&format!("renew {holder}"), None);
        self.line(&format!("drop lease {holder}"), None);
        self.line(&format!("unlock {} lease {waiter}", name(0)), None);
        self.line(&format!("drop lease {waiter}"), None);
    }

    fn deletions(&mut self) {
        let before = self.count();
        let within = KEYS_CHANGED_MAX / 10_000;
        self.send("more deleted keys", &txn(vec![delrange("k*"); STEPS]), REFUSED);
        assert_eq!(self.count(), before);
        self.send("all deleted keys", &txn(vec![delrange("k*"); within]), None);
        assert_eq!(self.count(), before - KEYS_CHANGED_MAX);
        // The costliest of all: it spends each part of the budget.
        let mut steps = vec![delrange("k9*x"); 4];
        steps.extend(vec![line("expire large 1000"); BYTES_COPIED_MAX / VALUE_BYTES]);
        steps.extend(vec![delrange("k*"); within - 1]);
        self.send("the whole budget", &txn(steps), None);
        self.send("delrange", &delrange("long/*"), None);
        self.send("del", &Command::Del { keys: (KEYS - BATCH..KEYS).map(key).collect() }, None);
    }

    fn large_values(&mut self) {
        let keys: Vec<Text> = (0..BATCH).map(|number| format!("large/{number}").into()).collect();
        for key in &keys {
            self.send("set", &set_command(key, vec![b'v'; VALUE_BYTES]), None);
        }
        let undone = txn(vec![Command::Del { keys }, line("incr large")]);
        self.send("deletions of large values that are undone", &undone, Some("ENG-015"));
        self.send("delrange of 64 MiB", &delrange("large/*"), None);
    }

    /// Random mixes of steps. Each is refused if and only if their sum exceeds a part of the budget.
    fn mixes(&mut self, mut seed: u64) {
        let mut below = |bound: usize| {
            seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            usize::try_from(seed >> 33).unwrap() % bound
        };
        for _ in 0..20 {
            let (mut steps, mut examined, mut copied) = (Vec::new(), 0, 0);
            for _ in 0..below(40) {
                let digits = 1 + below(4);
                let prefix = format!("k{}", &(500_000 + below(400_000)).to_string()[..digits]);
                examined += KEYS / 10_usize.pow(u32::try_from(digits).unwrap());
                steps.push(delrange(&format!("{prefix}*x")));
                let copies = below(10);
                copied += copies * VALUE_BYTES;
                steps.extend(vec![line("expire large 1000"); copies]);
            }
            let is_over = examined > KEYS_EXAMINED_MAX || copied > BYTES_COPIED_MAX;
            self.send("a random mix", &txn(steps), REFUSED.filter(|_| is_over));
        }
    }

    fn watch(&mut self) {
        self.send("unwatch", &Command::Unwatch { watch: [0; 16] }, None);
        self.send(
            "watch",
            &Command::Watch { pattern: "*".into(), after: None, options: WatchOptions::default() },
            None,
        );
        while !matches!(self.user.receive_push().unwrap().content.unwrap(), Push::Synced { .. }) {}
    }
}

#[test]
#[ignore = "a million keys: tests/slow runs it against a release build"]
fn no_request_of_an_ordinary_user_exceeds_its_budget_or_the_memory_limit() {
    let mut server = Server::start(&["--memory-limit-bytes", &MEMORY_LIMIT.to_string()]).unwrap();
    let user = Connection::login_to_watch(server.address(), TIMEOUT).unwrap();
    let mut trial = Trial { user, sent: HashSet::new(), slowest: Default::default() };
    let rights = ["create role app", "grant permission read to app", "grant permission write to app"];
    let login = ["create user ann password abcdefghijk1", "grant role app to ann", "auth ann abcdefghijk1"];
    for text in rights.into_iter().chain(login) {
        trial.user.call(&line(text)).unwrap().unwrap();
    }
    trial.fill((0..KEYS).map(key), 250);
    trial.fill((0..LONG_KEYS).map(long_key), 3);
    trial.send("set", &set_command("large", vec![b'v'; VALUE_BYTES]), None);
    assert_eq!(trial.count(), KEYS + LONG_KEYS + 1);

    trial.patterns();
    trial.answers();
    trial.copies();
    trial.mixes(1);
    trial.leases();
    trial.deletions();
    trial.large_values();
    for text in
        ["auth ann abcdefghijk1", "multi", "discard", "whoami", "show grants", "maintenance status", "health"]
    {
        trial.line(text, None);
    }
    trial.send("register", &Command::RegisterWriter { writer: 1 }, None);
    trial.watch();
    let is_ordinary = |opcode: &&Opcode| !matches!(opcode.rules(), Rules { needs: Needs::Everywhere(needed), .. } if needed != Permission::Read);
    let left: Vec<_> =
        Opcode::ALL.iter().filter(is_ordinary).filter(|opcode| !trial.sent.contains(opcode)).collect();
    assert!(left.is_empty(), "this test needs the costliest form of {left:?}");

    let (took, what) = &trial.slowest;
    print_measurement(&format!("the slowest write ({what})"), took.as_secs_f64() * 1000.0, "ms");
    assert!(server.peak_resident_bytes().unwrap() < MEMORY_LIMIT, "{:?}", server.peak_resident_bytes());
    // The next start applies all of it again.
    server.kill().unwrap();
    server.restart().unwrap();
    assert!(server.peak_resident_bytes().unwrap() < MEMORY_LIMIT, "{:?}", server.peak_resident_bytes());
}

/// Many requests at once, each within its budget: their answers and copies do not add up, also not at the
/// next start.
#[test]
fn pipelined_requests_stay_below_the_memory_limit() {
    const LIMIT: u64 = 160 << 20;
    let mut server = Server::start(&["--disable-auth", "--memory-limit-bytes", &LIMIT.to_string()]).unwrap();
    let mut client = Connection::login_to_watch(server.address(), TIMEOUT).unwrap();
    for command in
        msets((0..7000).map(long_key)).into_iter().chain([set_command("large", vec![1; VALUE_BYTES])])
    {
        client.call(&command).unwrap().unwrap();
    }
    let get_a_copy = txn(vec![line("expire large 1000"), line("get large")]);
    for (command, count) in
        [(txn(vec![scan(0, "long/*")]), 30), (line("expire large 1000"), 1000), (get_a_copy, 800)]
    {
        (0..count).for_each(|_| client.send(&command).unwrap());
        client.flush().unwrap();
        (0..count).for_each(|_| drop(client.receive(&command).unwrap().unwrap()));
    }
    assert!(server.peak_resident_bytes().unwrap() < LIMIT, "{:?}", server.peak_resident_bytes());
    server.kill().unwrap();
    server.restart().unwrap();
    assert!(server.peak_resident_bytes().unwrap() < LIMIT, "{:?}", server.peak_resident_bytes());
}

#[test]
fn queues_count_towards_the_memory_limit_and_their_end_makes_room() {
    const LIMIT: u64 = 128 << 20;
    let server = Server::start(&["--memory-limit-bytes", &LIMIT.to_string()]).unwrap();
    let mut client = Connection::login_to_watch(server.address(), TIMEOUT).unwrap();
    let mut leases = Vec::new();
    let refusal = loop {
        assert!(leases.len() * VALUE_BYTES < usize::try_from(LIMIT).unwrap(), "the queue fills the limit");
        let queued = client.call(&line("lease 3600")).unwrap().and_then(|granted| {
            let Reply::Count(lease) = granted else { panic!("{granted:?}") };
            leases.push(lease);
            client
                .call(&Command::Lock { key: "job".into(), lease, value: vec![1; VALUE_BYTES].into() })
                .unwrap()
        });
        if let Err(refusal) = queued {
            break refusal;
        }
    };
    assert_eq!(refusal.code, "SRV-101");
    for lease in leases.into_iter().rev() {
        assert_eq!(client.call(&Command::DropLease { lease }).unwrap(), Ok(Reply::Count(1)));
    }
    vaylix_testkit::wait::until("writes go on", || client.call(&set_command("a", "1")).unwrap().ok());
}

#[test]
fn logins_leave_no_memory_behind() {
    /// Half of what one hash takes.
    const GROWTH_MAX: u64 = 10 << 20;
    let control = Server::start(&["--disable-auth"]).unwrap();
    let server = Server::start(&[REAL_HASHES]).unwrap();
    // A wrong password is never cached, so each request costs a hash.
    for number in 0..8 {
        let login = [("authorization", &*http::basic(&format!("user{number}"), "vaylix"))];
        let answer =
            http::request(server.admin_address().unwrap(), "GET", "/v1/whoami", &login, b"").unwrap();
        assert_eq!(answer.status, 401);
    }
    // On a busy machine an attempt at the lowest priority outlasts its login.
    vaylix_testkit::wait::until("the memory of the hashes is returned", || {
        (server.resident_bytes().unwrap() < control.resident_bytes().unwrap() + GROWTH_MAX).then_some(())
    });
}

#[test]
fn backups_leave_room_on_the_disk_of_the_log_and_fill_any_other() {
    const DISK_BYTES: u64 = 32 << 20;
    /// Makes a backup of this name, or says why not.
    type Way<'a> = &'a (dyn Fn(&str) -> Option<String> + Sync);
    let (Some(mount), Some(other)) = (Mount::new(32), Mount::new(2)) else { return };
    let start = |flags: &[&str]| {
        Server::start_in(
            &mount.data_dir(),
            &[&["--disable-auth", "--wal-segment-size-bytes", "1MiB"], flags].concat(),
        )
        .unwrap()
    };
    let free_bytes = |mount: &Mount| {
        let found = rustix::fs::statvfs(mount.data_dir()).unwrap();
        found.f_bavail * found.f_frsize
    };
    let back_up = |server: &Server, name: &str| {
        Connection::login(server.address()).unwrap().call(&Command::BackupTo { path: name.into() }).unwrap()
    };
    let mut server = start(&[]);
    let admin = server.admin_address().unwrap();
    let mut client = Connection::login(server.address()).unwrap();
    client.call(&set_command("large", vec![b'v'; 100_000])).unwrap().unwrap();
    back_up(&server, "first").unwrap();
    let document = std::fs::read(mount.data_dir().join("backups/first")).unwrap();
    let ballast = free_bytes(&mount) - DISK_BYTES / 10 - (1 << 20);
    std::fs::write(mount.ballast(), vec![0; usize::try_from(ballast).unwrap()]).unwrap();

    let command = |name: &str| back_up(&server, name).err().map(|refusal| refusal.message.to_string());
    let request = |method: &str, path: &str, kind: &str, body: &[u8]| {
        let answer = http::request(admin, method, path, &[("content-type", kind)], body).unwrap();
        (answer.status != 200).then(|| answer.text())
    };
    let create = |name: &str| {
        request("POST", "/v1/backups", "application/json", format!(r#"{{"name":"{name}"}}"#).as_bytes())
    };
    let upload = |name: &str| {
        request("PUT", &format!("/v1/backups/{name}/content"), "application/octet-stream", &document)
    };
    let ways: [Way<'_>; 3] = [&command, &create, &upload];
    std::thread::scope(|scope| {
        for (way, kind) in ways.into_iter().zip(["command", "create", "upload"]) {
            scope.spawn(move || {
                let refusal = (0..100).find_map(|number| way(&format!("{kind}-{number}"))).unwrap();
                assert!(refusal.contains("free for the log"), "{kind}: {refusal}");
            });
        }
    });
    assert!(free_bytes(&mount) > DISK_BYTES / 10 - 3 * document.len() as u64, "{}", free_bytes(&mount));
    client.call(&set_command("small", "1")).unwrap().unwrap();

    server.stop("TERM").unwrap();
    let server = start(&["--backup-dir", other.data_dir().to_str().unwrap()]);
    let refusal = (0..100).find_map(|number| back_up(&server, &number.to_string()).err()).unwrap();
    assert!(refusal.message.contains("No space left"), "{refusal:?}");
}

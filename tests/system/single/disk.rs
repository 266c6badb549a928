//! A disk that fills up, with real processes on a small file system in memory: writes are refused with a code, reads and
//! deletes work, snapshots free space, and when there is space again everything works without a restart. And
//! a data directory that is lost.
//!
//! Most tests need the right to mount; without it each says so and passes.

use std::net::SocketAddr;
use std::ops::Range;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use vaylix_proto::{Command, ErrorReply, Reply};
use vaylix_testkit::etcd::Etcd;
use vaylix_testkit::process::TIMEOUT;
use vaylix_testkit::wire::{Connection, set_command};
use vaylix_testkit::{Mount, Server, Stall, session, wait};

use crate::support::{entries, run};

const VALUE_BYTES: usize = 64 << 10;

/// Bytes that do not compress and tell their number.
fn value(number: u64) -> Vec<u8> {
    let mut state = number.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1;
    let mut bytes = number.to_be_bytes().to_vec();
    while bytes.len() < VALUE_BYTES {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        bytes.extend_from_slice(&state.to_be_bytes());
    }
    bytes
}

/// The files below a directory with their sizes.
fn tree(dir: &Path) -> String {
    let listing = std::process::Command::new("du").args(["-ab"]).arg(dir).output().unwrap();
    String::from_utf8(listing.stdout).unwrap()
}

fn call(connection: &mut Connection, command: &Command) -> Result<Reply, ErrorReply> {
    connection.call(command).unwrap()
}

fn put(connection: &mut Connection, key: &str, number: u64) -> Result<Reply, ErrorReply> {
    call(connection, &set_command(key, value(number)))
}

fn get(connection: &mut Connection, key: &str) -> Option<Vec<u8>> {
    match call(connection, &Command::Get { key: key.into() }).unwrap() {
        Reply::Value(value) => Some(value.to_vec()),
        Reply::NotFound => None,
        other => panic!("GET answered {other:?}"),
    }
}

/// One of the fields of `HEALTH`.
fn health(connection: &mut Connection, field: &str) -> String {
    entries(call(connection, &Command::Health).unwrap())[field].clone()
}

/// A refusal for want of space: nothing happened.
fn check_refusal(refusal: &ErrorReply) {
    assert_eq!(refusal.code, "ENG-002", "{refusal:?}");
    assert!(refusal.message.starts_with("engine failure: filesystem I/O failed: "), "{refusal:?}");
    assert!(refusal.message.contains("the write was not done"), "{refusal:?}");
}

fn until(what: &str, mut condition: impl FnMut() -> bool) {
    wait::until(what, || condition().then_some(()));
}

/// Writes keys 0, 1, … until one is refused.
fn write_until_refused(connection: &mut Connection, from: u64) -> u64 {
    for number in from.. {
        match put(connection, &format!("key:{number}"), number) {
            Ok(Reply::Ok) => {}
            Ok(other) => panic!("SET answered {other:?}"),
            Err(refusal) => {
                check_refusal(&refusal);
                return number;
            }
        }
    }
    unreachable!("the disk is small")
}

/// Writes keys until the disk stays full, and returns the number of the first that was refused.
fn fill_disk(mount: &Mount, connection: &mut Connection, mut written: u64) -> u64 {
    // The snapshots that the server takes to free space: other files take that too.
    until("the disk is full in spite of snapshots", || {
        mount.fill();
        written = write_until_refused(connection, written);
        let health = entries(call(connection, &Command::Health).unwrap());
        let named = |name: &str| health[name].as_str();
        (named("ready"), named("status"), named("reason")) == ("false", "degraded", "disk_full")
            && put(connection, "key:0", 0).is_err()
    });
    written
}

#[test]
fn on_a_full_disk_leases_are_renewed_and_locks_pass_on() {
    let Some(mount) = Mount::new(32) else { return };
    let mut server = Server::start_in(&mount.data_dir(), &[]).unwrap();
    let mut connection = Connection::login_to_watch(server.address(), TIMEOUT).unwrap();
    let mut wait_in_line = |name: &'static str, ttl_ms| {
        let Ok(Reply::Count(lease)) = call(&mut connection, &Command::GrantLease { ttl_ms }) else {
            panic!("no lease")
        };
        call(&mut connection, &Command::Lock { key: "job".into(), lease, value: name.into() }).unwrap();
        lease
    };
    let [first, second, third] = ["first", "second", "third"].map(|name| wait_in_line(name, 3_600_000));
    fill_disk(&mount, &mut connection, 0);

    assert_eq!(call(&mut connection, &Command::RenewLease { lease: first }), Ok(Reply::Ok));
    assert_eq!(get(&mut connection, "job").unwrap(), b"first");
    mount.fill();
    let unlocked = call(&mut connection, &Command::Unlock { key: "job".into(), lease: first });
    assert_eq!(unlocked, Ok(Reply::Bool(true)));
    assert_eq!(get(&mut connection, "job").unwrap(), b"second");
    // Small writes use up what the segment has left.
    until("small writes are refused too", || {
        mount.fill();
        (0..1000).any(|_| call(&mut connection, &set_command("k", "")).is_err())
    });
    // A client with several servers registers before its first write.
    let url = format!("vaylix://vaylix:vaylix@{0},{0}", server.address());
    let client = session::command(&["--url", &url, "drop", "lease", &second.to_string()]).unwrap();
    assert_eq!(run(client), ("1\n".to_owned(), Some(0)));

    mount.fill();
    server.kill().unwrap();
    server.restart().unwrap();
    let mut connection = Connection::login_to_watch(server.address(), TIMEOUT).unwrap();
    assert_eq!(call(&mut connection, &Command::RenewLease { lease: third }), Ok(Reply::Ok));
    assert_eq!(get(&mut connection, "job").unwrap(), b"third");
}

#[test]
fn on_a_full_disk_every_kind_of_delete_goes_on() {
    let Some(mount) = Mount::new(32) else { return };
    let server = Server::start_in(&mount.data_dir(), &[]).unwrap();
    let mut connection = Connection::login_to_watch(server.address(), TIMEOUT).unwrap();
    let command = |line: &str| match vaylix_proto::text::parse_line(line) {
        Ok(vaylix_proto::text::Line::Command(command)) => command,
        other => panic!("{line}: {other:?}"),
    };
    call(&mut connection, &command("mset a 1 b 1 c 1 d 1")).unwrap();
    fill_disk(&mount, &mut connection, 0);
    let txn = |steps: [&str; 2]| Command::Txn {
        compares: vec![],
        then: steps.map(command).to_vec(),
        otherwise: vec![],
    };
    until("a transaction that adds data is refused", || {
        mount.fill();
        (0..1000).any(|_| call(&mut connection, &txn(["del none", "set k 1"])).is_err())
    });
    for delete in [txn(["get a", "del a"]), txn(["delrange b*", "exists b"]), command("expire c 0")] {
        mount.fill();
        call(&mut connection, &delete).unwrap();
    }
    connection.call(&Command::Multi).unwrap().unwrap();
    ["get d", "del d"].iter().for_each(|line| connection.call_queued(&command(line)).unwrap());
    connection.call(&Command::Exec).unwrap().unwrap();
    assert_eq!(call(&mut connection, &command("mget a b c d")), Ok(Reply::Strings(vec![None; 4])));
}

#[test]
fn on_a_full_disk_a_lease_that_is_not_renewed_ends() {
    let Some(mount) = Mount::new(32) else { return };
    let server = Server::start_in(&mount.data_dir(), &[]).unwrap();
    let mut connection = Connection::login_to_watch(server.address(), TIMEOUT).unwrap();
    // On a busy machine the lease may end before the disk is full. Then it is granted again, for longer.
    let mut ttl_ms = 3_000;
    loop {
        let lease = wait::until("a lease", || match call(&mut connection, &Command::GrantLease { ttl_ms }) {
            Ok(Reply::Count(lease)) => Some(lease),
            _ => None,
        });
        fill_disk(&mount, &mut connection, 0);
        if call(&mut connection, &Command::RenewLease { lease }).is_ok() {
            break;
        }
        mount.free();
        ttl_ms *= 2;
    }
    until("the lease has ended", || {
        mount.fill();
        entries(call(&mut connection, &Command::ShowLeases).unwrap()).is_empty()
    });
    // A snapshot may have freed space since the last fill.
    let refusal = wait::until("a write is refused", || {
        mount.fill();
        put(&mut connection, "key:0", 0).err()
    });
    check_refusal(&refusal);
}

#[test]
fn on_a_full_disk_reads_and_deletes_work_and_writes_resume_with_free_space() {
    let Some(mount) = Mount::new(32) else { return };
    let mut server = Server::start_in(&mount.data_dir(), &[]).unwrap();
    let mut connection = Connection::login(server.address()).unwrap();
    for number in 0..40 {
        put(&mut connection, &format!("key:{number}"), number).unwrap();
    }
    let written = fill_disk(&mount, &mut connection, 40);
    for number in 0..written {
        assert_eq!(get(&mut connection, &format!("key:{number}")), Some(value(number)), "{number}");
    }
    assert_eq!(get(&mut connection, &format!("key:{written}")), None, "what was refused did not happen");
    mount.fill();
    for number in 0..10 {
        let deleted = call(&mut connection, &Command::Del { keys: vec![format!("key:{number}").into()] });
        assert_eq!(deleted, Ok(Reply::Count(1)), "{number}");
    }

    // A start finds the same, although there is no more space than before.
    mount.fill();
    server.kill().unwrap();
    server.restart().unwrap();
    let mut connection = Connection::login(server.address()).unwrap();
    for number in 0..written {
        let expected = (number >= 10).then(|| value(number));
        assert_eq!(get(&mut connection, &format!("key:{number}")), expected, "{number}");
    }
    let deleted = call(&mut connection, &Command::Del { keys: vec!["key:10".into()] });
    assert_eq!(deleted, Ok(Reply::Count(1)));

    mount.free();
    until("ready again", || health(&mut connection, "ready") == "true");
    put(&mut connection, "key:0", 8).unwrap();
    assert_eq!(get(&mut connection, "key:0"), Some(value(8)));
    assert!(server.stop("TERM").unwrap().success());
}

/// Writes the values with these numbers to `keys` keys in turn, and repeats those that are refused.
fn overwrite(server: &Server, keys: u64, numbers: Range<u64>) {
    let mut connection = Connection::login(server.address()).unwrap();
    for number in numbers.clone() {
        let begun = Instant::now();
        until("a write", || {
            let seen = || format!("{}{}", tree(server.data_dir()), server.take_log().join("\n"));
            assert!(begun.elapsed() < TIMEOUT / 2, "write {number} is refused: {}", seen());
            put(&mut connection, &format!("key:{}", number % keys), number).inspect_err(check_refusal).is_ok()
        });
    }
    for newest in numbers.end - keys..numbers.end {
        assert_eq!(get(&mut connection, &format!("key:{}", newest % keys)), Some(value(newest)));
    }
}

/// The state is larger than the reserve, and a segment larger than the disk.
#[test]
fn a_snapshot_is_taken_while_it_still_fits() {
    let Some(mount) = Mount::new(32) else { return };
    let mut server = Server::start_in(&mount.data_dir(), &[]).unwrap();
    overwrite(&server, 100, 0..500);
    server.kill().unwrap();
    server.restart().unwrap();
    overwrite(&server, 100, 500..800);
}

#[test]
fn the_log_leaves_space_for_a_snapshot_that_fails_for_a_while() {
    let Some(mount) = Mount::new(32) else { return };
    let server = Server::start_in(&mount.data_dir(), &["--etcd-port", "0"]).unwrap();
    let etcd = Etcd::of_admin(&server);
    let mut connection = Connection::login(server.address()).unwrap();
    let obstacle = mount.data_dir().join("snapshot.bin.tmp");
    std::fs::create_dir(&obstacle).unwrap();

    let refusal =
        (0..1_000).find_map(|number| put(&mut connection, &format!("key:{}", number % 60), number).err());
    check_refusal(&refusal.unwrap());
    assert_eq!(health(&mut connection, "reason"), "disk_failing");
    let refusal = etcd.put(b"refused", &"v".repeat(2 * VALUE_BYTES)).unwrap_err();
    assert!(refusal.contains("etcdserver: request timed out"), "{refusal}");
    assert_eq!(call(&mut connection, &Command::Del { keys: vec!["key:0".into()] }), Ok(Reply::Count(1)));

    std::fs::remove_dir(&obstacle).unwrap();
    until("ready again", || health(&mut connection, "ready") == "true");
    overwrite(&server, 60, 0..100);
}

#[test]
fn the_log_leaves_space_for_a_slow_snapshot() {
    let Some(mount) = Mount::new(20) else { return };
    if !Stall::is_allowed() {
        return;
    }
    let server = Server::start_in(&mount.data_dir(), &[]).unwrap();
    let snapshot = mount.data_dir().join("snapshot.bin.tmp");
    let stall = Stall::begin_slow_opens(server.id(), &snapshot, Duration::from_secs(600)).unwrap();
    let mut connection = Connection::login(server.address()).unwrap();

    let writer = std::thread::spawn(move || {
        (0..300)
            .try_for_each(|number| put(&mut connection, &format!("key:{}", number % 50), number).map(drop))
    });
    server.wait_for_log("writes wait for a snapshot").unwrap();
    stall.end().unwrap();

    // On a busy machine, the snapshot can outlast the write timeout.
    if let Err(refusal) = writer.join().unwrap() {
        assert!(refusal.message.contains("needed for a snapshot"), "{refusal:?}");
    }
    overwrite(&server, 50, 0..50);
}

#[test]
fn a_disk_without_room_for_two_snapshots_accepts_writes_until_it_is_full() {
    let Some(mount) = Mount::new(32) else { return };
    let server = Server::start_in(&mount.data_dir(), &[]).unwrap();
    // 27 MiB of distinct keys. The reserves take three more, and the framing of the log about one.
    overwrite(&server, 432, 0..432);
}

/// XFS, Btrfs and ZFS free a deleted file in the background. Here an open descriptor delays it.
#[test]
fn writes_do_not_wait_for_a_snapshot_that_cannot_fit_if_its_file_is_freed_late() {
    let Some(mount) = Mount::new(48) else { return };
    let server = Server::start_in(&mount.data_dir(), &[]).unwrap();
    overwrite(&server, 256, 0..256);

    // This leaves less than the 16 MiB that the snapshot needs.
    std::fs::write(mount.ballast(), vec![1; 20 << 20]).unwrap();

    let partial = mount.data_dir().join("snapshot.bin.tmp");
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| overwrite(&server, 96, 256..352));
        while !writer.is_finished() {
            if let Ok(_held) = std::fs::File::open(&partial) {
                until("the snapshot has ended", || !partial.exists());
                std::thread::sleep(Duration::from_millis(200));
            }
            std::thread::sleep(Duration::from_millis(1));
        }
    });
}

#[test]
fn a_hanging_disk_is_not_reported_as_full() {
    if !Stall::is_allowed() {
        return;
    }
    let server = Server::start(&["--etcd-port", "0"]).unwrap();
    let etcd = Etcd::of_admin(&server);
    let mut connection = Connection::login(server.address()).unwrap();
    let stall = Stall::begin(server.id()).unwrap();

    assert_eq!(put(&mut connection, "unknown", 0).unwrap_err().code, "SRV-036");
    let refusal = etcd.put(b"refused", "value").unwrap_err();
    assert!(refusal.contains("etcdserver: request timed out"), "{refusal}");
    assert_eq!(put(&mut connection, "refused", 0).unwrap_err().code, "ENG-002");
    assert_eq!(health(&mut connection, "reason"), "disk_failing");
    stall.end().unwrap();
}

#[test]
fn on_a_full_disk_snapshots_free_space_automatically_and_on_request() {
    let Some(mount) = Mount::new(32) else { return };
    let server = Server::start_in(&mount.data_dir(), &["--wal-segment-size-bytes", "4194304"]).unwrap();
    let mut connection = Connection::login(server.address()).unwrap();
    overwrite(&server, 10, 0..100);
    // A running server could purge its log meanwhile, and the ballast would take that space too.
    server.signal("STOP").unwrap();
    mount.fill();
    server.signal("CONT").unwrap();
    assert_eq!(call(&mut connection, &Command::Save), Ok(Reply::Ok));
    // Twice the space that the log had.
    overwrite(&server, 10, 100..400);
}

/// Loses the data directory of a running server, and checks everything up to its end.
fn check_loss(data_dir: &Path, lose: impl FnOnce()) {
    let mut server = Server::start_in(data_dir, &[]).unwrap();
    let mut connection = Connection::login(server.address()).unwrap();
    put(&mut connection, "before", 1).unwrap();
    lose();
    let before = tree(data_dir);
    until("it says so", || health(&mut connection, "reason") == "data_directory_gone");
    assert_eq!(health(&mut connection, "ready"), "false");
    assert!(server.wait_for_log("the data directory is gone").unwrap().contains("ENG-002"));
    for write in [set_command("after", "x"), Command::Del { keys: vec!["before".into()] }, Command::Save] {
        let refusal = call(&mut connection, &write).unwrap_err();
        assert!(refusal.code == "ENG-002" && refusal.message.contains("is gone"), "{refusal:?}");
    }

    // Its memory has the only copy.
    let mut connection = Connection::login(server.address()).unwrap();
    assert_eq!(get(&mut connection, "before"), Some(value(1)));
    let Ok(Reply::Value(backup)) = call(&mut connection, &Command::Backup) else { panic!("no backup") };
    assert!(String::from_utf8_lossy(&backup).contains("before"));

    assert_eq!(server.stop("TERM").unwrap().code(), Some(1));
    let log: Vec<_> = std::iter::from_fn(|| server.next_line().unwrap()).collect();
    assert!(log.iter().any(|line| line.starts_with("[ENG-002]") && line.contains("is gone")), "{log:#?}");
    assert!(!log.iter().any(|line| line.contains("the log is complete")), "{log:#?}");
    assert_eq!(tree(data_dir), before);
}

#[test]
fn a_server_whose_directory_is_deleted_rejects_writes_serves_reads_and_fails_at_its_stop() {
    let parent = tempfile::TempDir::new().unwrap();
    let data_dir = parent.path().join("data");
    // The server can create a new audit log while the directory is being emptied.
    check_loss(&data_dir, || {
        until("the directory is removed", || std::fs::remove_dir_all(&data_dir).is_ok())
    });
}

#[test]
fn a_server_whose_disk_is_unmounted_writes_nothing_to_the_directory_below() {
    let Some(mount) = Mount::new(32) else { return };
    let data_dir = mount.data_dir();
    check_loss(&data_dir, || {
        // It is unmounted lazily.
        drop(mount);
        std::fs::create_dir_all(&data_dir).unwrap();
    });
    std::fs::remove_dir(&data_dir).unwrap();
    std::fs::remove_dir(data_dir.parent().unwrap()).unwrap();
}

/// What the writer of the next test knows of each of its keys.
#[derive(Clone, Copy, Default)]
struct Slot {
    tried: u64,
    acknowledged: u64,
}

#[derive(Default)]
struct Counts {
    written: AtomicU64,
    refused: AtomicU64,
}

const SLOTS: usize = 8;

fn write_until_gone(address: SocketAddr, slots: &Mutex<[Slot; SLOTS]>, next: &AtomicU64, seen: &Counts) {
    let Ok(mut connection) = Connection::login(address) else { return };
    loop {
        let number = next.fetch_add(1, Ordering::SeqCst) + 1;
        let at = usize::try_from(number).unwrap() % SLOTS;
        let before = std::mem::replace(&mut slots.lock().unwrap()[at].tried, number);
        match connection.call(&set_command(&format!("slot:{at}"), value(number))) {
            Ok(Ok(Reply::Ok)) => {
                slots.lock().unwrap()[at].acknowledged = number;
                seen.written.fetch_add(1, Ordering::SeqCst);
            }
            Ok(Ok(other)) => panic!("SET answered {other:?}"),
            Ok(Err(refusal)) => {
                check_refusal(&refusal);
                slots.lock().unwrap()[at].tried = before;
                seen.refused.fetch_add(1, Ordering::SeqCst);
            }
            Err(_gone) => return,
        }
    }
}

/// When the process is killed.
const KILL_TIMES: [&str; 6] = [
    "while there is space",
    "while the disk fills up",
    "at the first refusal",
    "after many refusals",
    "as space comes back",
    "after writes work again",
];

#[test]
fn a_kill_while_the_disk_fills_up_loses_no_acknowledged_write() {
    let Some(mount) = Mount::new(32) else { return };
    let flags = ["--wal-segment-size-bytes", "2097152"];
    let mut server = Server::start_in(&mount.data_dir(), &flags).unwrap();
    let slots = Arc::new(Mutex::new([Slot::default(); SLOTS]));
    let next = Arc::new(AtomicU64::new(0));
    for stage in 0..KILL_TIMES.len() {
        let seen = Arc::new(Counts::default());
        let writer = {
            let (address, slots, next, seen) =
                (server.address(), Arc::clone(&slots), Arc::clone(&next), Arc::clone(&seen));
            std::thread::spawn(move || write_until_gone(address, &slots, &next, &seen))
        };
        let reach = |counter: &AtomicU64, more: u64| {
            let from = counter.load(Ordering::SeqCst);
            until(KILL_TIMES[stage], || {
                counter.load(Ordering::SeqCst) >= from + more || writer.is_finished()
            });
        };
        reach(&seen.written, 5);
        if stage == 1 {
            let fill = || mount.fill();
            std::thread::scope(|scope| {
                scope.spawn(fill);
                server.kill().unwrap();
            });
        }
        let refused_times = [0, 0, 1, 50, 50, 50][stage];
        until(KILL_TIMES[stage], || {
            // Snapshots free space again and again: the file system is filled again each time.
            if refused_times > 0 {
                mount.fill();
            }
            seen.refused.load(Ordering::SeqCst) >= refused_times || writer.is_finished()
        });
        if stage > 3 {
            mount.free();
        }
        if stage > 4 {
            reach(&seen.written, 5);
        }
        server.kill().unwrap();
        writer.join().unwrap();
        server.restart().unwrap_or_else(|error| panic!("killed {}: {error:#}", KILL_TIMES[stage]));
        let mut connection = Connection::login(server.address()).unwrap();
        for (at, slot) in slots.lock().unwrap().iter_mut().enumerate() {
            let found = get(&mut connection, &format!("slot:{at}"))
                .map_or(0, |value| u64::from_be_bytes(value[..8].try_into().unwrap()));
            assert!(
                found == slot.acknowledged || (found == slot.tried && found > slot.acknowledged),
                "killed {}: slot {at} holds {found}, acknowledged {}, tried {}",
                KILL_TIMES[stage],
                slot.acknowledged,
                slot.tried
            );
            *slot = Slot { tried: found, acknowledged: found };
        }
        if Path::exists(&mount.ballast()) {
            mount.free();
        }
        until("ready again", || health(&mut connection, "ready") == "true");
    }
}

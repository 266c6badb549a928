//! Writes as fast as the server takes them, for a while: the directory of the log and the memory of the process stay
//! below bounds that follow from the settings, and after a kill everything acknowledged is there.
//!
//! It writes as much as shows that, and at least for `VAYLIX_SOAK_SECONDS` (default 0; 600 for the long version).

#![allow(clippy::print_stdout, reason = "the developer who runs the long version reads the results")]

use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use vaylix_proto::{Command, Reply};
use vaylix_testkit::Server;
use vaylix_testkit::wire::{Connection, set_command};

use crate::support::info;

const MIB: u64 = 1 << 20;
const WRITERS: usize = 8;
/// Keys each writer goes around.
const KEYS: usize = 500;
/// Writes each writer has on the way at once.
const DEPTH: usize = 32;
const VALUE_BYTES: usize = 1024;

const SEGMENT_BYTES: u64 = 2 * MIB;
const SEGMENTS_RETAINED: u64 = 2;
/// Log after which a snapshot is due.
const SNAPSHOT_LOG_BYTES: u64 = 16 * MIB;
/// The log reaches back to what the last snapshot covers: what has come since, which calls for the next snapshot, and
/// what comes while that one is written; at most as much again, since 4 MiB of data are written faster than 16 MiB of log.
/// Then the retained segments, the active one, a spare one, and one more because only whole segments are deleted.
const LOG_BYTES_MAX: u64 = 2 * SNAPSHOT_LOG_BYTES + (SEGMENTS_RETAINED + 3) * SEGMENT_BYTES;
/// Values after which a log that nothing is taken from would be beyond its bound.
const WRITTEN_BYTES_MIN: u64 = LOG_BYTES_MAX + LOG_BYTES_MAX / 4;
/// The newest records that the log keeps in memory (`wal::Config::tail_bytes_max`).
const LOG_TAIL_BYTES: u64 = 16 * MIB;
/// What the writers' logins take at first: 19 MiB for each password, which the threads that hashed them keep for a while.
const LOGIN_BYTES: u64 = 64 * MIB;
/// Twice the live data, twice the tail of the log, since memory comes in blocks of its own sizes, the logins, and
/// 128 MiB.
const MEMORY_BYTES_MAX: u64 =
    2 * (WRITERS * KEYS * VALUE_BYTES) as u64 + 2 * LOG_TAIL_BYTES + LOGIN_BYTES + 128 * MIB;
/// Memory that the second half of a long run may take beyond the first: it does not grow with what is written.
const GROWTH_BYTES_MAX: u64 = 16 * MIB;

/// From here on the first half is long enough to warm up in.
const SECONDS_LONG: u64 = 60;

/// The interval between two checks of the sizes.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// What a writer knows of one of its keys.
#[derive(Clone, Copy, Default)]
struct Slot {
    sent: u64,
    acknowledged: u64,
}

fn key(writer: usize, at: usize) -> String {
    format!("w{writer}:{at}")
}

/// Writes increasing numbers until `end` is set or the connection breaks, and counts the acknowledged ones.
fn write(
    server: SocketAddr,
    writer: usize,
    slots: &mut [Slot],
    end: &AtomicBool,
    acknowledged: &AtomicU64,
) -> u64 {
    let mut connection = Connection::login(server).unwrap();
    let mut number = 0;
    let mut batch = Vec::with_capacity(DEPTH);
    while !end.load(Ordering::Relaxed) {
        for _ in 0..DEPTH {
            number += 1;
            let at = usize::try_from(number).unwrap() % KEYS;
            let command = set_command(&key(writer, at), format!("{number:0VALUE_BYTES$}"));
            slots[at].sent = number;
            connection.send(&command).unwrap();
            batch.push((at, number, command));
        }
        if connection.flush().is_err() {
            break;
        }
        for (at, number, command) in batch.drain(..) {
            match connection.receive(&command) {
                Ok(answer) => assert_eq!(answer, Ok(Reply::Ok)),
                Err(_) => return number,
            }
            slots[at].acknowledged = number;
            acknowledged.fetch_add(1, Ordering::Relaxed);
        }
    }
    number
}

/// The files of the log together.
fn log_bytes(data_dir: &Path) -> u64 {
    let entries = fs::read_dir(data_dir.join("wal")).unwrap();
    // A file that was deleted since it was listed takes no space.
    entries.filter_map(|entry| entry.unwrap().metadata().ok()).map(|metadata| metadata.len()).sum()
}

fn check(server: &Server, slots: &[Vec<Slot>]) {
    let mut connection = Connection::login(server.address()).unwrap();
    for (writer, slots) in slots.iter().enumerate() {
        for (at, slot) in slots.iter().enumerate() {
            let found = match connection.call(&Command::Get { key: key(writer, at).into() }).unwrap() {
                Ok(Reply::Value(value)) => std::str::from_utf8(&value).unwrap().parse().unwrap(),
                Ok(Reply::NotFound) => 0,
                other => panic!("GET answered {other:?}"),
            };
            assert!((slot.acknowledged..=slot.sent).contains(&found), "{}: {found}", key(writer, at));
        }
    }
}

#[test]
fn the_log_and_the_memory_are_bounded_however_long_it_writes() {
    let seconds = std::env::var("VAYLIX_SOAK_SECONDS").map_or(0, |n| n.parse().expect("a number of seconds"));
    let settings = [
        ("--wal-segment-size-bytes", SEGMENT_BYTES),
        ("--wal-retain-segments", SEGMENTS_RETAINED),
        ("--snapshot-log-bytes", SNAPSHOT_LOG_BYTES),
    ]
    .map(|(name, value)| [name.to_owned(), value.to_string()]);
    let mut flags: Vec<&str> = settings.as_flattened().iter().map(String::as_str).collect();
    // What is kept for restores has a bound of its own, which minutes of writing do not reach.
    flags.extend(["--pitr-retain-seconds", "0"]);
    let mut server = Server::start_on_disk(&flags).unwrap();
    let address = server.address();

    let (end, acknowledged) = (AtomicBool::new(false), AtomicU64::new(0));
    let mut slots = vec![vec![Slot::default(); KEYS]; WRITERS];
    let (mut log_max, mut memory_max, mut memory_max_halfway) = (0, 0, 0);
    let begun = Instant::now();
    std::thread::scope(|scope| {
        let writers: Vec<_> = slots
            .iter_mut()
            .enumerate()
            .map(|(writer, slots)| {
                let (end, acknowledged) = (&end, &acknowledged);
                scope.spawn(move || write(address, writer, slots, end, acknowledged))
            })
            .collect();
        let is_over = || {
            let written_bytes = acknowledged.load(Ordering::Relaxed) * VALUE_BYTES as u64;
            begun.elapsed() >= Duration::from_secs(seconds) && written_bytes >= WRITTEN_BYTES_MIN
        };
        while !is_over() && writers.iter().all(|writer| !writer.is_finished()) {
            log_max = log_max.max(log_bytes(server.data_dir()));
            memory_max = memory_max.max(server.resident_bytes().unwrap());
            if begun.elapsed() < Duration::from_secs(seconds) / 2 {
                memory_max_halfway = memory_max;
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        let is_complete = is_over();
        let snapshots = info(&server)["metrics.vaylix.persistence.snapshot.completed.count"].clone();
        // In the midst of it all, with writes on the way.
        server.kill().unwrap();
        end.store(true, Ordering::Relaxed);
        let writes: u64 = writers.into_iter().map(|writer| writer.join().unwrap()).sum();
        assert!(is_complete, "a writer ended before its time");
        println!("{writes} writes of {VALUE_BYTES} bytes in {:?}, {snapshots} snapshots", begun.elapsed());
    });
    println!("log: {log_max} bytes at most, of {LOG_BYTES_MAX}");
    println!(
        "memory: {memory_max} bytes at most, of {MEMORY_BYTES_MAX}; {memory_max_halfway} in the first half"
    );
    assert!(log_max <= LOG_BYTES_MAX, "{log_max} bytes of log, of {LOG_BYTES_MAX}");
    assert!(memory_max <= MEMORY_BYTES_MAX, "{memory_max} bytes of memory, of {MEMORY_BYTES_MAX}");
    if seconds >= SECONDS_LONG {
        let growth = memory_max - memory_max_halfway;
        assert!(growth <= GROWTH_BYTES_MAX, "memory grows: {growth} bytes");
    }
    server.restart().unwrap();
    check(&server, &slots);
}

//! Every file operation of the log counts as work in progress, and as progress once it returns.

use std::ops::ControlFlow;
use std::sync::Weak;

use super::*;
use crate::disk::{Operation, Probe};
use crate::scrub::Watch;

/// What a health check would see if the disk hung in one operation.
#[derive(Debug)]
struct Observation {
    operation: Operation,
    is_writing: bool,
    last_progress: Instant,
    is_state_readable: bool,
}

#[derive(Default)]
struct Observer {
    log: Mutex<Weak<Shared>>,
    observations: Mutex<Vec<Observation>>,
}

impl Probe for Observer {
    fn before(&self, operation: Operation, _: &Path) -> io::Result<()> {
        if let Some(log) = self.log.lock().upgrade() {
            self.observations.lock().push(Observation {
                operation,
                is_writing: log.progress.is_writing(),
                last_progress: log.progress.last_progress(),
                is_state_readable: log.state.try_lock_for(TIMEOUT).is_some(),
            });
        }
        Ok(())
    }

    fn after(&self, _: Operation, _: &Path) {}
}

#[test]
fn a_hang_in_any_operation_is_visible_and_long_work_makes_progress() {
    let mut fixture = Fixture::new();
    fixture.config.reserve_bytes = 4 << 10;
    let observer = Arc::new(Observer::default());
    let dir = DataDir::with_probe(fixture.path(), Arc::clone(&observer) as _).unwrap();
    let log = open(dir, &fixture.config).unwrap();
    *observer.log.lock() = Arc::downgrade(&log.wal.0.shared);

    for index in 1..=8 {
        log.append(vec![record(index, 3000)]);
    }
    log.wal.seal().unwrap();
    log.wal.renew().unwrap();
    log.wal.truncate_from(8).unwrap();
    log.wal.purge_to(id(1, 6)).unwrap();
    log.wal.close().unwrap();

    let observations = observer.observations.lock();
    assert!(observations.iter().filter(|seen| seen.operation == Operation::Remove).count() >= 7);
    for seen in observations.iter() {
        assert!(seen.is_writing && seen.is_state_readable, "{seen:?}");
    }
    for pair in observations.windows(2) {
        assert!(pair[0].last_progress < pair[1].last_progress, "{pair:?}");
    }
}

/// Ends a verification at its first finding.
struct UntilFinding(bool);

impl Watch for UntilFinding {
    fn begin(&mut self, _: u64) {}

    fn advance(&mut self, _: u64) -> ControlFlow<()> {
        if self.0 { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    }

    fn found(&mut self, _: StorageError) {
        self.0 = true;
    }
}

#[test]
fn the_state_is_readable_while_a_reader_opens_a_segment() {
    let fixture = Fixture::new();
    let log = fixture.open();
    log.append(records(1..=3));
    log.wal.close().unwrap();
    drop(log.dir);
    let log = fixture.open();

    // Opening a named pipe hangs until it has a writer.
    let path = log.wal.0.shared.state.lock().log.segments[0].path.clone();
    std::fs::remove_file(&path).unwrap();
    assert!(std::process::Command::new("mkfifo").arg(&path).status().unwrap().success());

    let read = || drop(log.wal.read(1, 2, 1));
    let verify = || _ = log.wal.scrub(&log.dir, &log.keyring, &mut |_| Ok(()), &mut UntilFinding(false));
    let results = [&read as &(dyn Fn() + Sync), &verify].map(|open| {
        std::thread::scope(|scope| {
            let reader = scope.spawn(open);
            let is_readable = (0..50).all(|_| {
                std::thread::sleep(Duration::from_millis(2));
                log.wal.0.shared.state.try_lock_for(TIMEOUT).is_some()
            });
            while !reader.is_finished() {
                drop(std::fs::File::options().read(true).write(true).open(&path).unwrap());
                std::thread::sleep(Duration::from_millis(2));
            }
            is_readable
        })
    });
    assert_eq!(results, [true, true]);
}

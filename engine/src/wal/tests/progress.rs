//! Every file operation of the log counts as work in progress, and as progress once it returns.

use std::sync::Weak;

use super::*;
use crate::disk::{Operation, Probe};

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

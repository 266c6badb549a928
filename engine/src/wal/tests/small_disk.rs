//! No allocation of the log takes the space of the next snapshot.

use std::path::PathBuf;
use std::sync::atomic::AtomicBool;

use super::*;
use crate::disk::{Operation, Probe, list_directory};
use crate::error::DiskErrorKind;
use crate::layout::Space;

const CAPACITY_BYTES: u64 = 16 << 20;
const SNAPSHOT_BYTES: u64 = 2 << 20;
const BODY_BYTES: usize = 100_000;

/// A disk that holds only a log, whose owner never completes a snapshot.
struct SmallDisk {
    directory: PathBuf,
    is_snapshot_requested: AtomicBool,
    is_quarantined: AtomicBool,
}

impl SmallDisk {
    fn free_bytes(&self) -> u64 {
        let files = list_directory(&self.directory).unwrap();
        let used = files.iter().filter_map(|path| path.metadata().ok()).map(|file| file.len()).sum();
        CAPACITY_BYTES.saturating_sub(used)
    }
}

impl Probe for SmallDisk {
    fn before(&self, _: Operation, _: &Path) -> io::Result<()> {
        Ok(())
    }

    fn after(&self, _: Operation, _: &Path) {}

    fn space(&self) -> Option<Space> {
        Some(Space { free_bytes: self.free_bytes(), total_bytes: CAPACITY_BYTES })
    }
}

impl SnapshotOwner for SmallDisk {
    fn last_snapshot(&self) -> Option<LastSnapshot> {
        let last = LastSnapshot { size_bytes: SNAPSHOT_BYTES, ..LastSnapshot::default() };
        (!self.is_quarantined.load(Ordering::SeqCst)).then_some(last)
    }

    fn request_snapshot(&self) {
        self.is_snapshot_requested.store(true, Ordering::SeqCst);
    }
}

fn request_space(wal: &Wal, purpose: Purpose) -> Result<()> {
    let (sender, receiver) = channel();
    let done = Box::new(move |found| sender.send(found).unwrap());
    wal.request_space(single_record_bytes(BODY_BYTES), purpose, done);
    receiver.recv_timeout(TIMEOUT).unwrap()
}

#[test]
fn the_log_stops_while_its_snapshot_fits_with_any_segment_size_and_after_a_restart() {
    for segment_mib in [0, 1, 3, 9] {
        let mut fixture = Fixture::new();
        let disk = Arc::new(SmallDisk {
            directory: fixture.path().join("wal"),
            is_snapshot_requested: AtomicBool::new(false),
            is_quarantined: AtomicBool::new(false),
        });
        fixture.config = Config {
            segment_size_bytes: segment_mib << 20,
            snapshot_owner: Some(Arc::clone(&disk) as _),
            ..Config::default()
        };

        let mut index = 0;
        for _start in 0..2 {
            let dir = DataDir::with_probe(fixture.path(), Arc::clone(&disk) as _).unwrap();
            let log = open(dir, &fixture.config).unwrap();
            let mut was_requested = disk.is_snapshot_requested.load(Ordering::SeqCst);
            let refusal = loop {
                log.wal.set_committed(index);
                if let Err(refusal) = request_space(&log.wal, Purpose::Write) {
                    break refusal;
                }
                was_requested = disk.is_snapshot_requested.load(Ordering::SeqCst);
                index += 1;
                log.append(vec![record(index, BODY_BYTES)]);
            };

            let stats = log.wal.stats();
            assert_eq!(refusal.trouble(), Some(DiskErrorKind::KeptForSnapshot), "{segment_mib}: {refusal}");
            assert!(
                was_requested && !stats.is_disk_full && stats.size_bytes > 3 << 20,
                "{segment_mib}: {stats:?}"
            );
            // A start allocates a little in any case, which the snapshot takes from the reserve file.
            let usable_bytes = disk.free_bytes() + fixture.config.reserve_bytes;
            assert!(
                usable_bytes >= SNAPSHOT_BYTES + stats.size_bytes,
                "{segment_mib}: {usable_bytes}, {stats:?}"
            );
            request_space(&log.wal, Purpose::Free).unwrap();

            disk.is_quarantined.store(true, Ordering::SeqCst);
            request_space(&log.wal, Purpose::Write).unwrap();
            disk.is_quarantined.store(false, Ordering::SeqCst);
        }
    }
}

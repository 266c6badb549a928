//! A file of the log is damaged, or a disk loses a write, while the cluster is at work.

use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use vaylix_proto::{Command, Reply};
use vaylix_testkit::failing_disk::BLOCK_BYTES;
use vaylix_testkit::noise::noise;
use vaylix_testkit::wire::set_command;
use vaylix_testkit::{Cluster, FailingDisk, wait};

use crate::trial::{Client, SLOW_ELECTIONS, TIMEOUT, Trial, WRITES_BETWEEN};

const SEGMENT_BYTES: &str = "4194304";

/// The closed segments of a log, the oldest first.
fn closed_segments(data_dir: &Path) -> Vec<PathBuf> {
    let files = std::fs::read_dir(data_dir.join("wal")).unwrap().map(|file| file.unwrap().path());
    let mut closed: Vec<(u64, PathBuf)> = files
        .filter_map(|path| {
            let first = path.file_name()?.to_str()?.strip_suffix(".wal")?.split_once('-')?.0.parse().ok()?;
            Some((first, path))
        })
        .collect();
    closed.sort();
    closed.into_iter().map(|(_, path)| path).collect()
}

fn change_byte_in_the_middle(path: &Path) {
    let file = std::fs::OpenOptions::new().read(true).write(true).open(path).unwrap();
    let middle = file.metadata().unwrap().len() / 2;
    let mut byte = [0];
    file.read_exact_at(&mut byte, middle).unwrap();
    file.write_all_at(&[!byte[0]], middle).unwrap();
}

/// A snapshot covers the damaged entries, so that only a follower that was away asks for them.
#[test]
fn old_segments_of_the_leader_are_damaged_while_a_follower_is_down() {
    let flags = [&SLOW_ELECTIONS[..], &["--wal-segment-size-bytes", SEGMENT_BYTES]].concat();
    let mut trial = Trial::start("old segments damaged", 3, &flags);
    let leader = trial.leader();
    let follower = (leader + 1) % 3;
    trial.interrupt(|cluster| cluster.kill(follower));
    let mut client = Client::default();
    for number in 0..320 {
        let write = set_command(&format!("large:{number}"), noise(64 << 10, number));
        assert_eq!(client.call(&trial.cluster, &write), Reply::Ok);
    }
    assert_eq!(client.call(&trial.cluster, &Command::Save), Reply::Ok);
    let segments = closed_segments(trial.cluster.data_dir(leader));
    assert!(segments.len() > 2, "{segments:?}");
    for segment in &segments[1..segments.len() - 1] {
        change_byte_in_the_middle(segment);
    }
    trial.cluster.start_node(follower).unwrap();
    trial.wait_until_recovered();
    assert_eq!(trial.leader(), leader, "it serves on");
    let last = client.call(&trial.cluster, &Command::Get { key: "large:319".into() });
    assert_eq!(last, Reply::Value(noise(64 << 10, 319)));
    // The check at the end compares backups, which have to fit into an answer.
    for half in [0..160, 160..320] {
        let keys = half.map(|number: u64| format!("large:{number}").into()).collect();
        assert_eq!(client.call(&trial.cluster, &Command::Del { keys }), Reply::Count(160));
    }
    trial.finish_and_check();
}

/// The alignment of records in the log, in bytes.
const SECTOR_BYTES: u64 = 512;

/// The file to which a node writes its log, and where its next record begins. The rest of the file is zero.
fn end_of_log(data_dir: &Path) -> (PathBuf, u64) {
    let files = std::fs::read_dir(data_dir.join("wal")).unwrap().map(|file| file.unwrap().path());
    let is_active =
        |path: &PathBuf| path.file_name().is_some_and(|name| name.to_string_lossy().starts_with("active"));
    let active = files.into_iter().find(is_active).unwrap();
    let content = std::fs::read(&active).unwrap();
    let end = content.iter().rposition(|byte| *byte != 0).map_or(0, |last| last as u64 + 1);
    (active, end.next_multiple_of(SECTOR_BYTES))
}

/// Whether no thread of a process runs any more, also not within the kernel.
fn is_suspended(process: u32) -> bool {
    let threads =
        std::fs::read_dir(format!("/proc/{process}/task")).unwrap().map(|thread| thread.unwrap().path());
    threads.into_iter().all(|thread| {
        let stat = std::fs::read_to_string(thread.join("stat")).unwrap_or_default();
        stat.rsplit_once(") ").is_some_and(|(_, rest)| rest.starts_with('T'))
    })
}

/// Suspends a node when the next record of its log begins a block of the disk, and returns the file and the block.
fn freeze_before_new_block(cluster: &mut Cluster, node: usize) -> (PathBuf, u64) {
    wait::within("a record ends with a block", TIMEOUT, || {
        cluster.freeze(node).unwrap();
        let process = cluster.server(node)?.id();
        wait::within("the node is suspended", TIMEOUT, || is_suspended(process).then_some(())).unwrap();
        let (file, end) = end_of_log(cluster.data_dir(node));
        if end % BLOCK_BYTES == 0 {
            return Some((file, end / BLOCK_BYTES));
        }
        cluster.thaw(node).unwrap();
        None
    })
    .unwrap()
}

/// The kernel goes on showing what a failed sync has not written. A node that trusted this at its next start would acknowledge writes
/// behind a gap, and lose them with the power.
#[test]
fn a_disk_loses_a_write_and_then_its_power() {
    let Some(mut disk) = FailingDisk::new() else { return };
    let mut trial = Trial::start("failed sync, then no power", 3, &SLOW_ELECTIONS);
    let leader = trial.leader();
    let [failing, other] = [1, 2].map(|next| (leader + next) % 3);
    assert!(trial.cluster.stop(failing).unwrap().success());
    disk.replace(trial.cluster.data_dir(failing)).unwrap();
    trial.cluster.start_node(failing).unwrap();
    trial.wait_until_recovered();

    let (file, block) = freeze_before_new_block(&mut trial.cluster, failing);
    disk.refuse(&file, block).unwrap();
    trial.cluster.thaw(failing).unwrap();
    // The disk says that it has no room, so the node writes the same entries to another place and goes on.
    trial.wait_until_recovered();
    trial.interrupt(|cluster| cluster.kill(failing));
    disk.mend();
    trial.cluster.start_node(failing).unwrap();
    trial.wait_until_recovered();

    // Each write is acknowledged by the leader and this node.
    trial.interrupt(|cluster| cluster.kill(other));
    trial.load.await_writes(WRITES_BETWEEN, TIMEOUT).unwrap();
    trial.interrupt(|cluster| {
        cluster.kill(leader);
        cluster.kill(failing);
        disk.lose_cache().unwrap();
        cluster.start_node(failing).unwrap();
        cluster.start_node(other).unwrap();
    });
    trial.cluster.start_node(leader).unwrap();
    trial.wait_until_recovered();
    trial.finish_and_check();
}

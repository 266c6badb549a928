//! Followers that have much to catch up with.

use std::os::unix::fs::FileExt;
use std::path::Path;

use vaylix_engine::wal;
use vaylix_proto::Reply;

use super::trio::{self, CALM, Trio, until};
use crate::limits::LOG_READ_BYTES_MAX;
use crate::snapshots::find_end_of_damage;

const VALUE_BYTES: usize = 100_000;

async fn write(trio: &Trio, leader: usize, count: usize) {
    for at in 0..count {
        let value = vec![u8::try_from(at % 251).unwrap(); VALUE_BYTES];
        assert_eq!(trio.propose(leader, trio::set(&format!("k{}", at % 10), value)).await, Ok(Reply::Ok));
    }
    assert_eq!(trio.propose(leader, trio::set("last", "written")).await, Ok(Reply::Ok));
}

async fn wait_for_last(trio: &Trio, node: usize) {
    until("the node has the last value", || {
        let view = trio.node(node).local();
        view.reader.get("last", view.now_ms).map(drop)
    })
    .await;
}

/// The leader sends the chunks that it reads ahead. After a restart, openraft applies the whole backlog in one
/// call, so the content of the entries is read in chunks.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_receives_a_long_log_and_applies_it_after_a_restart() {
    let mut trio = Trio::start([CALM; 3]).await;
    let leader = trio.leader().await;
    let follower = (leader + 1) % 3;
    let count = 3 * LOG_READ_BYTES_MAX / VALUE_BYTES;
    trio.await_applied(leader).await;
    trio.crash(follower);
    write(&trio, leader, count).await;
    trio.start_node(follower).await;
    trio.await_applied(leader).await;
    trio.restart(follower).await;
    wait_for_last(&trio, follower).await;
    let (one, other) = (trio.node(leader).local(), trio.node(follower).local());
    assert_eq!(one.reader.root().digest(), other.reader.root().digest());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_gets_a_snapshot_instead_of_damaged_entries() {
    let wal = wal::Config { segment_size_bytes: 1 << 20, tail_bytes_max: 1 << 20, ..wal::Config::default() };
    let mut trio = Trio::start_on([CALM; 3], wal).await;
    let leader = trio.leader().await;
    let behind = (leader + 1) % 3;
    trio.await_applied(leader).await;
    trio.crash(behind);
    write(&trio, leader, 60).await;
    damage_second_segment(&trio.data_dir(leader).join("wal"));
    trio.start_node(behind).await;
    wait_for_last(&trio, behind).await;
    assert!(trio.node(leader).is_leader(), "it serves on");
    assert_eq!(trio.propose(leader, trio::set("k", "v")).await, Ok(Reply::Ok));
    trio.stop().await;
}

/// The log is that of a follower, which reads nothing by itself.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn intact_entries_before_damage_are_skipped_in_one_step() {
    let wal = wal::Config { segment_size_bytes: 1 << 20, tail_bytes_max: 1 << 20, ..wal::Config::default() };
    let trio = Trio::start_on([CALM; 3], wal).await;
    for _ in 0..100 {
        assert_eq!(trio.propose(0, trio::set("small", "v")).await, Ok(Reply::Ok));
    }
    write(&trio, 0, 45).await;
    trio.await_applied(0).await;
    let segment_start = damage_second_segment(&trio.data_dir(1).join("wal"));
    let end =
        find_end_of_damage(trio.rpc_handler(1).0.local.log_store.wal(), 1, trio.node(1).applied_index());
    assert!(end >= segment_start, "a read after entry {end} reaches the damage again");
    trio.stop().await;
}

/// Changes a byte in the middle of the second closed segment that has large entries. Returns its first index.
fn damage_second_segment(wal: &Path) -> u64 {
    let files = std::fs::read_dir(wal).unwrap().map(|file| file.unwrap().path());
    let closed = files.filter_map(|path| {
        let name = path.file_name()?.to_str()?.strip_suffix(".wal")?.to_owned();
        let start: u64 = name.split_once('-')?.0.parse().ok()?;
        (path.metadata().unwrap().len() > 500_000).then_some((start, path))
    });
    let mut closed: Vec<_> = closed.collect();
    closed.sort();
    let (start, path) = &closed[1];
    let file = std::fs::OpenOptions::new().read(true).write(true).open(path).unwrap();
    let middle = file.metadata().unwrap().len() / 2;
    let mut byte = [0];
    file.read_exact_at(&mut byte, middle).unwrap();
    file.write_all_at(&[!byte[0]], middle).unwrap();
    *start
}

#[tokio::test]
async fn a_paused_follower_keeps_its_state_until_it_resumes() {
    let trio = Trio::start([CALM; 3]).await;
    let leader = trio.leader().await;
    let follower = (leader + 1) % 3;
    assert_eq!(trio.propose(leader, trio::set("k", "before")).await, Ok(Reply::Ok));
    trio.await_applied(leader).await;
    assert!(trio.node(leader).pause_replication().is_err(), "a leader cannot pause");
    trio.node(follower).pause_replication().unwrap();
    assert_eq!(trio.propose(leader, trio::set("k", "mistake")).await, Ok(Reply::Ok));
    let last = trio.node(leader).status().last_index;
    until("the log is stored", || (trio.node(follower).status().last_index >= last).then_some(())).await;
    let value = || {
        let view = trio.node(follower).local();
        view.reader.get("k", view.now_ms)
    };
    assert_eq!(value().as_deref(), Some(b"before".as_slice()));
    assert!(trio.node(follower).status().cluster.unwrap().is_paused);
    trio.node(follower).resume_replication().unwrap();
    until("it has caught up", || (value().as_deref() == Some(b"mistake")).then_some(())).await;
}

//! Quarantine and repair of a diverged state, and the bookkeeping of snapshots.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use openraft::{CommittedLeaderId, Membership};
use tempfile::TempDir;
use vaylix_engine::op::{RestoreEntry, When};
use vaylix_engine::state::Mark;

use super::*;
use crate::raft::EntryBody;
use crate::raft::codec::KIND_BATCH;

const ME: u64 = 1;
const LEADER: u64 = 2;

struct TestNode {
    temp: TempDir,
    applied_state: AppliedState,
}

fn recover(temp: &TempDir) -> AppliedState {
    let dir = DataDir::open_or_create(temp.path()).unwrap();
    let keyring = Arc::new(Keyring::open_or_create(&dir, 0).unwrap());
    AppliedState::recover(
        ME,
        Arc::new(LeadershipState::new(ME)),
        dir,
        keyring,
        PreviousSnapshot::Kept,
        u64::MAX,
    )
    .unwrap()
}

fn id(index: u64) -> LogId<u64> {
    LogId::new(CommittedLeaderId::new(1, LEADER), index)
}

fn entry(index: u64, ops: Vec<Op<'_>>) -> Entry {
    let mut bytes = vec![KIND_BATCH];
    bytes.extend(Batch { time_ms: 1_000 + index, access_revision: 0, ops }.encode());
    let body = EntryBody { time_ms: 1_000 + index, bytes: Bytes::from(bytes) };
    Entry { log_id: id(index), payload: EntryPayload::Normal(body) }
}

fn set(index: u64, value: &str) -> Entry {
    set_key(index, "k", value)
}

fn set_key(index: u64, key: &'static str, value: &str) -> Entry {
    let value = value.as_bytes();
    let (ttl_ms, if_version) = (None, None);
    let (keep_ttl, return_previous, when) = (false, false, When::Always);
    entry(
        index,
        vec![Op::Set { key, value, ttl_ms, when, keep_ttl, return_previous, if_version, if_revision: None }],
    )
}

/// The first entry: a membership with `ME` and `LEADER` as voters.
fn bootstrap() -> Entry {
    let nodes = BTreeMap::from([(ME, Member::default()), (LEADER, Member::default())]);
    let membership = Membership::new(vec![BTreeSet::from([ME, LEADER])], nodes);
    Entry { log_id: id(0), payload: EntryPayload::Membership(membership) }
}

impl TestNode {
    fn new() -> Self {
        let temp = TempDir::new().unwrap();
        Self { applied_state: recover(&temp), temp }
    }

    fn apply(&self, entries: &[Entry]) {
        for entry in entries {
            self.applied_state.apply(entry).unwrap();
        }
    }

    fn root(&self) -> StateView {
        self.applied_state.view().unwrap().root
    }

    fn mark(&self) -> Mark {
        self.applied_state.quarantine.mark().unwrap()
    }
}

/// Reads at most two entries at a time, as a log may.
fn reader(log: &[Entry]) -> impl Fn(u64, u64) -> Result<Vec<Entry>, openraft::StorageError<u64>> {
    move |from, to| {
        let wanted = log.iter().filter(|entry| (from..to).contains(&entry.log_id.index));
        Ok(wanted.take(2).cloned().collect())
    }
}

/// Returns a correct node, a diverged node with a snapshot of its wrong state, and their common log.
fn divergent() -> (TestNode, TestNode, Vec<Entry>) {
    let (right, wrong) = (TestNode::new(), TestNode::new());
    let mut log = vec![bootstrap(), set(1, "right"), set(2, "right"), entry(3, vec![Op::Mark])];
    right.apply(&log);
    wrong.apply(&[bootstrap(), set(1, "right"), set(2, "wrong")]);
    wrong.applied_state.store(&wrong.applied_state.view().unwrap(), || ()).unwrap();
    wrong.apply(&log[3..]);
    assert_eq!(right.mark().at, wrong.mark().at);
    assert_ne!(right.mark().digest, wrong.mark().digest);
    let mark = right.mark();
    log.push(entry(4, vec![Op::Check { at: mark.at.get(), digest: mark.digest.as_bytes() }]));
    right.apply(&log[4..]);
    wrong.apply(&log[4..]);
    (right, wrong, log)
}

#[test]
fn a_check_quarantines_a_node_whose_state_diverged() {
    let (right, wrong, _) = divergent();
    assert!(!right.applied_state.quarantine.is_imposed());
    assert_eq!(right.applied_state.quarantine.counts().agreed_index, 5);
    assert!(wrong.applied_state.quarantine.is_imposed());
    assert_eq!(wrong.applied_state.quarantine.counts().diverged, 1);

    // After a restart from the wrong snapshot, the same log imposes the quarantine again.
    let TestNode { temp, applied_state } = wrong;
    drop(applied_state);
    let again = recover(&temp);
    assert!(!again.quarantine.is_imposed());
    let (_, _, log) = divergent();
    for entry in &log[3..] {
        again.apply(entry).unwrap();
    }
    assert!(again.quarantine.is_imposed());
}

#[test]
fn a_repaired_state_replaces_the_wrong_one_in_memory_and_on_disk() {
    let (right, wrong, mut log) = divergent();
    // The diverged node applies further entries after the leader has taken the state to send.
    let received = right.root();
    for index in 5..9 {
        log.push(set_key(index, "later", &format!("value {index}")));
    }
    right.apply(&log[5..]);
    wrong.apply(&log[5..]);
    assert_ne!(wrong.root().digest(), right.root().digest());

    wrong.applied_state.repair_state(received, reader(&log)).unwrap();
    assert!(!wrong.applied_state.quarantine.is_imposed());
    assert_eq!(wrong.applied_state.quarantine.counts().repaired, 1);
    assert_eq!(wrong.root().digest(), right.root().digest());
    assert_eq!(wrong.applied_state.applied_record_index(), 9);
    assert_eq!(wrong.applied_state.reader().get("k", 0), Some("right".into()));
    assert_eq!(wrong.applied_state.reader().get("later", 0), Some("value 8".into()));
    assert_eq!(wrong.mark(), right.mark());

    let next = set(9, "next");
    right.apply(std::slice::from_ref(&next));
    wrong.apply(std::slice::from_ref(&next));
    assert_eq!(wrong.root().digest(), right.root().digest(), "it goes on from there");
    let TestNode { temp, applied_state } = wrong;
    drop(applied_state);
    let again = recover(&temp);
    again.apply(&next).unwrap();
    assert_eq!(again.view().unwrap().root.digest(), right.root().digest());
}

#[test]
fn a_received_state_that_does_not_fit_replaces_nothing() {
    let (right, wrong, mut log) = divergent();
    let before = wrong.root().digest();
    // The entry that follows the received state is missing from the log.
    let received = right.root();
    log.push(set(5, "more"));
    log.push(set(6, "more"));
    wrong.apply(&log[5..]);
    let refused = wrong.applied_state.repair_state(received, reader(&log[6..]));
    assert!(matches!(refused, Err(StateRepairError::Gap { last: 5 })), "{refused:?}");
    // The received state has diverged too, as the next check in the log shows.
    let other = TestNode::new();
    other.apply(&[bootstrap(), set(1, "right"), set(2, "also wrong"), log[3].clone()]);
    let refused = wrong.applied_state.repair_state(other.root(), reader(&log));
    assert!(matches!(refused, Err(StateRepairError::Diverged(5))), "{refused:?}");
    assert!(wrong.applied_state.quarantine.is_imposed());
    assert_ne!(wrong.root().digest(), before, "it has gone on with its own");
    assert_eq!(wrong.applied_state.quarantine.counts().repaired, 0);
}

#[test]
fn no_snapshot_is_due_for_the_log_of_a_restore_until_that_has_ended() {
    let value = [0; 2000];
    let staged = || {
        let entry = RestoreEntry { key: "k".into(), value: (&value).into(), expires_at_ms: None, version: 1 };
        Op::RestorePart { restore: 1, part: 0, entries: vec![entry], remaining: 0 }
    };
    let abandon = Op::RestorePart { restore: 2, part: 0, entries: Vec::new(), remaining: 0 };
    for end in [Op::RestoreCommit { restore: 1, parts: 1 }, abandon] {
        let mut node = TestNode::new();
        node.applied_state.log_bytes_max = 1000;
        node.apply(&[bootstrap(), entry(1, vec![staged()])]);
        assert!(node.applied_state.log_bytes_since_snapshot() > 1000);
        assert!(!node.applied_state.is_snapshot_due());
        node.apply(&[entry(2, vec![end])]);
        assert!(node.applied_state.is_snapshot_due());
    }
}

#[test]
fn costly_entries_make_no_snapshot_due_until_a_restore_has_ended() {
    let mut node = TestNode::new();
    node.applied_state.log_bytes_max = 1 << 20;
    node.apply(&[bootstrap(), set(1, "a")]);
    assert!(!node.applied_state.is_snapshot_due());
    node.applied_state.slow_apply_ms.store(SLOW_APPLY_MS_MAX, Ordering::Relaxed);
    assert!(node.applied_state.is_snapshot_due());

    let staged = RestoreEntry { key: "k".into(), value: b"v".into(), expires_at_ms: None, version: 1 };
    let part = Op::RestorePart { restore: 1, part: 0, entries: vec![staged], remaining: 0 };
    node.apply(&[entry(2, vec![part])]);
    assert!(!node.applied_state.is_snapshot_due());
    node.apply(&[entry(3, vec![Op::RestoreCommit { restore: 1, parts: 1 }])]);
    assert!(node.applied_state.is_snapshot_due());
}

/// A node with a snapshot of the first value, which has applied the others and lacks many more entries.
fn catching_up(keys: [&'static str; 5], value_of: fn(u64) -> String) -> TestNode {
    let mut node = TestNode::new();
    node.applied_state.log_bytes_max = 25_000;
    node.applied_state.leadership_state.advance_commit_index(6 + BUSY_LAG_MAX + 1);
    node.apply(&[bootstrap(), set_key(1, keys[0], &value_of(1))]);
    node.applied_state.store(&node.applied_state.view().unwrap(), || ()).unwrap();
    for (key, index) in keys[1..].iter().zip(2..) {
        node.apply(&[set_key(index, key, &value_of(index))]);
    }
    assert!(node.applied_state.log_bytes_since_snapshot() > node.applied_state.log_bytes_max);
    node
}

/// 10,000 characters that hardly compress.
fn noise(mut seed: u64) -> String {
    let next = || {
        seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        char::from(seed.to_be_bytes()[0] >> 1)
    };
    std::iter::repeat_with(next).take(10_000).collect()
}

#[test]
fn new_keys_make_no_snapshot_due_until_a_node_has_caught_up() {
    let node = catching_up(["a", "b", "c", "d", "e"], noise);
    assert!(!node.applied_state.is_snapshot_due());
    node.apply(&[entry(6, Vec::new())]);
    assert!(node.applied_state.is_snapshot_due());
}

#[test]
fn a_node_that_catches_up_takes_the_snapshots_that_are_smaller_than_their_log() {
    let overwritten = catching_up(["a"; 5], noise);
    assert!(overwritten.applied_state.is_snapshot_due());
    let compressible = catching_up(["a", "b", "c", "d", "e"], |_| "x".repeat(10_000));
    assert!(compressible.applied_state.is_snapshot_due());
}

#[test]
fn an_outgoing_snapshot_stays_the_same_until_it_has_arrived_or_is_of_no_use() {
    let node = TestNode::new();
    assert!(node.applied_state.outgoing_snapshot(0).is_none(), "there is nothing");
    node.apply(&[bootstrap(), set(1, "a")]);
    let last = |log_begins| node.applied_state.outgoing_snapshot(log_begins).unwrap().meta.last_log_id;
    node.apply(&[set(2, "b")]);
    assert_eq!(last(0), Some(id(2)), "a snapshot that was not sent is not kept");
    node.applied_state.keep_outgoing_snapshot(&node.applied_state.outgoing_snapshot(0).unwrap());
    node.apply(&[set(3, "c")]);
    assert_eq!(last(0), Some(id(2)));
    assert_eq!(last(4), Some(id(2)), "the log goes on behind it");
    node.applied_state.expire_outgoing_snapshot();
    assert_eq!(last(0), Some(id(2)));
    assert_eq!(last(5), Some(id(3)), "the log after it is purged");
    node.applied_state.keep_outgoing_snapshot(&node.applied_state.outgoing_snapshot(0).unwrap());
    node.apply(&[set(4, "d")]);
    assert_eq!(last(0), Some(id(3)));
    node.applied_state.drop_outgoing_snapshot();
    assert_eq!(last(0), Some(id(4)));
}

#[test]
fn a_snapshot_is_throttled_less_the_more_log_there_is() {
    let factor = |log_bytes| throttle_factor(log_bytes, 1000);
    assert!((factor(0) - 1.0).abs() < f64::EPSILON);
    assert!((factor(1000) - 1.0).abs() < f64::EPSILON);
    assert!((factor(1250) - 0.5).abs() < 0.001);
    assert!(factor(1500).abs() < f64::EPSILON);
    assert!(factor(u64::MAX).abs() < f64::EPSILON);
    // An unlimited log never ends the throttling, and a limit of 0 always does.
    assert!((super::throttle_factor(1 << 60, u64::MAX) - 1.0).abs() < f64::EPSILON);
    assert!(super::throttle_factor(1, 0).abs() < f64::EPSILON);
}

#[test]
fn the_snapshots_of_a_growing_state_take_bytes_in_proportion_to_it() {
    let mut state_bytes = 0;
    let mut written_bytes = 0;
    while state_bytes < 30 << 30 {
        state_bytes += super::scale_to_snapshot(crate::limits::SNAPSHOT_LOG_BYTES_DEFAULT, state_bytes);
        written_bytes += state_bytes;
    }
    assert!(written_bytes < 5 * state_bytes, "{written_bytes} bytes for a state of {state_bytes}");
    assert_eq!(super::scale_to_snapshot(1000, 300 << 20), 1000, "a usual state keeps the setting");
    assert_eq!(super::scale_to_snapshot(u64::MAX, 30 << 30), u64::MAX, "never stays never");
}

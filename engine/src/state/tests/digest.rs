//! Compares the digest that is updated with every change with one that is computed from the whole state.

use proptest::collection::vec;
use proptest::prelude::*;
use sha2::{Digest as _, Sha256};
use twox_hash::XxHash3_128;

use super::model::{history, key, op, stored};
use super::*;

/// The sum over the hashes of: a head, the hash of a content, a tail.
fn sum(parts: impl Iterator<Item = (Vec<u8>, Vec<u8>, Vec<u8>)>) -> Vec<u8> {
    let hash = |(head, content, tail): (Vec<u8>, Vec<u8>, Vec<u8>)| {
        XxHash3_128::oneshot(&[head, XxHash3_128::oneshot(&content).to_le_bytes().to_vec(), tail].concat())
    };
    parts.map(hash).fold(0, u128::wrapping_add).to_le_bytes().to_vec()
}

fn number(number: usize) -> [u8; 8] {
    u64::try_from(number).unwrap().to_le_bytes()
}

fn len(bytes: &[u8]) -> [u8; 4] {
    u32::try_from(bytes.len()).unwrap().to_le_bytes()
}

fn keys<'a>(entries: impl Iterator<Item = &'a Entry> + Clone) -> Vec<u8> {
    let hashed = |entry: &Entry| {
        let (version, deadline) = (entry.version(), entry.expires_at_ms().unwrap_or(0));
        let lease = entry.lease().map(|lease| lease.get().to_le_bytes().to_vec()).unwrap_or_default();
        let kind = match (entry.modified(), entry.lease()) {
            (0, _) if entry.age_at_base() > 0 => b"R",
            (0, _) => b"k",
            (_, None) => b"K",
            (_, Some(_)) => b"L",
        };
        let head = [&kind[..], &len(entry.key_bytes())[..], &version.to_le_bytes(), &deadline.to_le_bytes()];
        let revisions =
            [&entry.created().to_le_bytes()[..], &entry.modified().to_le_bytes(), &lease].concat();
        let revisions = match kind {
            b"k" => Vec::new(),
            b"R" => entry.age_at_base().to_le_bytes().to_vec(),
            _ => revisions,
        };
        (head.concat(), [entry.key_bytes(), entry.value()].concat(), revisions)
    };
    [number(entries.clone().count()).to_vec(), sum(entries.map(hashed))].concat()
}

/// The digest, computed from the whole state.
fn recomputed(view: &StateView) -> Vec<u8> {
    let records = view.system_iter("");
    let record = |(name, content): (&str, &Bytes)| {
        ([&b"r"[..], &len(name.as_bytes())[..]].concat(), [name.as_bytes(), &content[..]].concat(), vec![])
    };
    let has_revisions = view.feature_level() > FeatureLevel::BASE;
    let has_leases = view.feature_level() >= FeatureLevel::LEASES;
    let format = 2 + u8::from(has_revisions) + u8::from(has_leases);
    let mut hash = Sha256::new();
    hash.update(b"VXDIGEST");
    hash.update([format]);
    hash.update(view.applied().map_or(0, Sequence::get).to_le_bytes());
    hash.update(view.time_ms().to_le_bytes());
    hash.update(view.access_revision().to_le_bytes());
    hash.update(number(view.system_iter("").count()));
    hash.update(sum(records.map(record)));
    hash.update(keys(view.iter().collect::<Vec<_>>().into_iter()));
    match &view.staged {
        None => hash.update([0]),
        Some(staged) => {
            hash.update([1]);
            hash.update(staged.restore.to_le_bytes());
            hash.update(staged.parts.to_le_bytes());
            hash.update(staged.counted.to_le_bytes());
            hash.update(staged.touched_ms.to_le_bytes());
            hash.update(keys(staged.keys.iter().collect::<Vec<_>>().into_iter()));
        }
    }
    if has_revisions {
        hash.update([view.feature_level().get()]);
        hash.update(view.revision().to_le_bytes());
        hash.update(view.keys.base_revision().to_le_bytes());
        hash.update(writers(view));
    }
    if has_leases {
        hash.update(leases(view));
    }
    [&[format][..], &hash.finalize()].concat()
}

fn numbers(kind: u8, numbers: [u64; 3]) -> Vec<u8> {
    [&[kind][..], &numbers.map(u64::to_le_bytes).concat()].concat()
}

fn leases(view: &StateView) -> Vec<u8> {
    let leases = view
        .leases_from(0)
        .map(|(id, lease)| (numbers(b'l', [id, lease.ttl_ms, 0]), lease.owner.as_bytes().to_vec(), vec![]));
    let queue = view.keys.leases.queue().map(|(key, since, waiting)| {
        let head = numbers(b'q', [waiting.lease, since, u64::try_from(key.len()).unwrap()]);
        (head, [key.as_bytes().as_ref(), &waiting.value[..]].concat(), vec![])
    });
    sum(leases.chain(queue).collect::<Vec<_>>().into_iter())
}

fn writers(view: &StateView) -> Vec<u8> {
    let parts = view.writers.iter().flat_map(|(id, writer)| {
        let head = numbers(b'w', [id, writer.used_ms, writer.confirmed_below]);
        let answers = writer.answers.iter().map(move |answer| {
            (numbers(b'a', [id, answer.number, answer.revision]), answer.content.to_vec(), vec![])
        });
        std::iter::once((head, writer.owner.as_bytes().to_vec(), vec![])).chain(answers)
    });
    sum(parts.collect::<Vec<_>>().into_iter())
}

#[track_caller]
pub(super) fn check(view: &StateView) {
    assert_eq!(view.digest().as_bytes(), recomputed(view));
}

/// Operations that the model does not have: changes of records, and restores at once and in parts.
#[derive(Clone, Debug)]
pub(super) enum Other {
    Put(u8, Bytes),
    Delete(u8),
    Restore(Vec<(Text, Bytes)>),
    Part(u32, Vec<(Text, Bytes)>),
    Commit(u32),
}

pub(super) fn other() -> impl Strategy<Value = Other> {
    let entries = || vec((key(), stored()), 0..4);
    prop_oneof![
        (0..4_u8, stored()).prop_map(|(name, content)| Other::Put(name, content)),
        (0..4_u8).prop_map(Other::Delete),
        entries().prop_map(Other::Restore),
        (0..3_u32, entries()).prop_map(|(part, entries)| Other::Part(part, entries)),
        (0..3_u32).prop_map(Other::Commit),
    ]
}

fn restored(entries: &[(Text, Bytes)]) -> Vec<RestoreEntry<'_>> {
    let entry = |(at, (key, value)): (usize, &'_ (Text, Bytes))| (at, key.to_string(), value.to_vec());
    let owned = entries.iter().enumerate().map(entry);
    let entry = |(at, key, value): (usize, String, Vec<u8>)| RestoreEntry {
        key: key.into(),
        value: value.into(),
        // Some never expire, some expire later, and some have expired already.
        expires_at_ms: (at % 2 == 1).then_some(1_000_000 + 40 * at as u64),
        version: at as u64,
    };
    owned.map(entry).collect()
}

impl Other {
    pub(super) fn op(&self, expect_revision: u64) -> Op<'_> {
        let system = |change| Op::System { expect_revision, changes: vec![change] };
        match self {
            Self::Put(name, content) => {
                system(SystemChange::Put { key: format!("record/{name}").into(), value: content[..].into() })
            }
            Self::Delete(name) => system(SystemChange::Delete { key: format!("record/{name}").into() }),
            Self::Restore(entries) => Op::Restore { entries: restored(entries) },
            Self::Part(part, entries) => {
                Op::RestorePart { restore: 1, part: *part, entries: restored(entries), remaining: 0 }
            }
            Self::Commit(parts) => Op::RestoreCommit { restore: 1, parts: *parts },
        }
    }
}

proptest! {
    #![proptest_config(crate::random::cases(200))]

    #[test]
    fn the_maintained_digest_equals_the_recomputed_one(
        history in history(),
        others in vec(other(), 25),
        level in 0..2_u8,
        activated_after in 0..50_usize,
    ) {
        let mut fixture = Fixture::at_level(level);
        for (at, ((passed, events), other)) in history.iter().zip(&others).enumerate() {
            if at == activated_after {
                fixture.apply(vec![Op::Activate { level: 1 }]);
                check(&fixture.state.root());
            }
            fixture.now_ms = fixture.now_ms.saturating_add_signed(*passed);
            fixture.apply(events.iter().map(op).collect());
            check(&fixture.state.root());
            fixture.apply(vec![other.op(fixture.state.access_revision())]);
            check(&fixture.state.root());
        }
        let view = fixture.state.root();
        let mut image = Vec::new();
        view.encode(&mut image).unwrap();
        prop_assert_eq!(StateView::decode(&image[..]).unwrap().digest(), view.digest());
    }
}

#[test]
fn a_transaction_that_fails_half_way_leaves_no_trace() {
    let mut fixture = Fixture::new();
    fixture.run(&mset(&[("a", "1"), ("text", "no number")]));
    let before = fixture.state.root();
    let failed = fixture.exec(&[set("a", "2"), del(&["text"]), set("text", "x"), incr("text")]);
    assert!(matches!(failed, Outcome::Failed(_)));
    let after = fixture.state.root();
    check(&after);
    assert_eq!(
        keys(after.iter().collect::<Vec<_>>().into_iter()),
        keys(before.iter().collect::<Vec<_>>().into_iter())
    );
}

#[test]
fn every_part_of_the_state_counts() {
    let digest = |command: &Command, time_ms: u64, applied: usize| {
        let mut fixture = Fixture::new();
        fixture.now_ms = time_ms;
        fixture.run(command);
        (1..applied).for_each(|_| _ = fixture.apply(vec![]));
        fixture.state.root().digest()
    };
    let plain = digest(&set("k", "v"), 1000, 1);
    assert_eq!(plain, digest(&mset(&[("k", "v")]), 1000, 1), "the way there does not count");
    for (command, time_ms, applied) in [
        (set("k", "w"), 1000, 1),
        (set("l", "v"), 1000, 1),
        (set("kv", ""), 1000, 1),
        (set_px("k", "v", 5), 1000, 1),
        (mset(&[("k", "x"), ("k", "v")]), 1000, 1),
        (mset(&[("k", "v"), ("l", "v")]), 1000, 1),
        (set("k", "v"), 1001, 1),
        (set("k", "v"), 1000, 2),
    ] {
        assert_ne!(plain, digest(&command, time_ms, applied), "{command:?} at {time_ms}");
    }
}

#[test]
fn a_digest_check_shows_whether_the_state_had_that_digest() {
    let replied = |reply| vec![Outcome::Reply(reply)];
    let mut fixture = Fixture::new();
    fixture.run(&set("k", "v"));
    assert_eq!(fixture.state.root().mark(), None);
    let before = fixture.state.root();
    let outcomes = fixture.apply(vec![Op::Mark]);
    let [Outcome::Reply(Reply::Value(digest))] = &outcomes[..] else {
        panic!("a checkpoint returns the digest")
    };
    let checkpoint = fixture.state.root().mark().unwrap();
    assert_eq!((checkpoint.digest.as_bytes(), Some(checkpoint.at)), (&digest[..], fixture.at));
    assert_eq!(fixture.state.root().digest(), checkpoint.digest, "a checkpoint changes nothing else");
    assert_ne!(before.digest(), checkpoint.digest, "it is an entry all the same");

    // It concerns the checkpoint, whatever has happened since.
    fixture.run(&set("k", "w"));
    let (at, digest) = (checkpoint.at.get(), checkpoint.digest);
    assert_eq!(fixture.apply(vec![Op::Check { at, digest: digest.as_bytes() }]), replied(Reply::Bool(true)));
    let mut other = digest.as_bytes().to_vec();
    other[32] ^= 1;
    assert_eq!(fixture.apply(vec![Op::Check { at, digest: &other }]), replied(Reply::Bool(false)));
    for of_another_release in [&[7; 32][..], &[1; 33], b""] {
        let check = Op::Check { at, digest: of_another_release };
        assert_eq!(fixture.apply(vec![check]), replied(Reply::NotFound), "says nothing about this state");
    }
    assert_eq!(fixture.apply(vec![Op::Check { at: at + 1, digest: &other }]), replied(Reply::NotFound));
    fixture.apply(vec![Op::Mark]);
    assert_eq!(fixture.apply(vec![Op::Check { at, digest: &other }]), replied(Reply::NotFound));
    // Neither is a step of a transaction.
    assert!(!Op::Mark.is_step() && !Op::Check { at, digest: &other }.is_step());
}

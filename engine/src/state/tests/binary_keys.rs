//! Keys that are not UTF-8. The [model](super::model) shows that no command notices them.

use std::borrow::Cow;

use super::*;
use crate::etcd::{Answer, Change, Put, Refusal, Span, Step, Txn, Write};
use crate::glob::Pattern;
use crate::key::Key;
use crate::op::{Guard, KeyWrite};
use crate::prefixes::{HistoryLimits, PrefixRules};
use crate::quotas::{Quota, bytes_of};

pub(super) fn put(key: &[u8], lease: u64) -> Change {
    Change::Txn(Txn::of(Step::Put(Put {
        key: key.into(),
        value: Some("v".into()),
        lease: Some(lease),
        returns_previous: false,
    })))
}

pub(super) fn delete(key: &[u8]) -> Change {
    let span = Span { key: Bytes::copy_from_slice(key), end: Bytes::new() };
    Change::Txn(Txn::of(Step::Delete { span, returns_previous: false }))
}

fn op(change: Change) -> Op<'static> {
    Op::Etcd(Cow::Owned(Write { user: "ann".into(), change }))
}

fn try_write(fixture: &mut Fixture, change: Change) -> Result<Answer, Refusal> {
    match fixture.apply(vec![op(change)]).remove(0) {
        Outcome::Etcd(result) => *result,
        other => panic!("{other:?}"),
    }
}

#[track_caller]
pub(super) fn write(fixture: &mut Fixture, change: Change) {
    try_write(fixture, change).unwrap();
}

fn store_record(fixture: &mut Fixture, name: &str, content: Vec<u8>) {
    let changes = vec![SystemChange::Put { key: name.into(), value: content.into() }];
    fixture.apply(vec![Op::System { expect_revision: fixture.state.access_revision(), changes }]);
}

fn keys_of(view: &StateView) -> Vec<&[u8]> {
    view.iter().map(Entry::key_bytes).collect()
}

#[test]
fn only_an_operation_with_such_a_key_needs_the_new_level() {
    let ops = |key: &[u8]| {
        let restored =
            RestoreEntry { key: key.into(), value: Cow::default(), expires_at_ms: None, version: 1 };
        let planned = KeyWrite { key: key.into(), value: None, expires_at_ms: None };
        [
            op(put(key, 0)),
            Op::Attributed { user: "ann", token: "", message: "", op: Box::new(op(put(key, 0))) },
            Op::Restore { entries: vec![restored.clone()] },
            Op::RestorePart { restore: 1, part: 0, entries: vec![restored], remaining: 0 },
            Op::Apply { guard: Guard::Keys { revision: 1 }, writes: vec![planned] },
            Op::Forget { key: key.into() },
        ]
    };
    for (binary, text) in ops(b"a\xff").into_iter().zip(ops("aé".as_bytes())) {
        assert_eq!(binary.feature_level(), FeatureLevel::BINARY_KEYS, "{binary:?}");
        assert!(text.feature_level() <= FeatureLevel::ETCD, "{text:?}");
        let batch = Batch { time_ms: 1, access_revision: 0, ops: vec![binary] };
        assert_eq!(Batch::decode(&batch.encode()).unwrap(), batch);
    }
    assert_eq!(op(delete(b"a\xff")).feature_level(), FeatureLevel::ETCD, "release 0.12 takes any bounds");
}

#[test]
fn an_image_of_an_earlier_level_has_none() {
    let mut fixture = Fixture::activated(FeatureLevel::ETCD);
    write(&mut fixture, put(b"a\xff", 0));
    let mut image = Vec::new();
    fixture.state.root().encode(&mut image).unwrap();
    assert!(matches!(StateView::decode(&image[..]), Err(DecodeError::Malformed("a key is not UTF-8"))));
}

#[test]
fn an_image_keeps_them_with_their_leases_and_both_histories() {
    let mut fixture = Fixture::latest();
    fixture.state.reader().history().set_bytes_max(1 << 20);
    fixture.state.reader().history().set_durable(true);
    let history = Some(HistoryLimits { age_ms: 60_000, bytes: 1 << 20 });
    store_record(&mut fixture, "prefix/a/", PrefixRules { history, ..PrefixRules::default() }.encode());
    write(&mut fixture, Change::Grant { id: 0x4d, ttl_ms: 5000 });
    for change in [put(b"a/\xff", 0), put(b"a/\xfe", 0), delete(b"a/\xfe"), put(b"\xff/4d", 0x4d)] {
        write(&mut fixture, change);
    }
    let view = fixture.state.root().with_history(fixture.state.reader().history());
    let mut image = Vec::new();
    view.encode(&mut image).unwrap();
    let decoded = StateView::decode(&image[..]).unwrap();
    assert_eq!(decoded.digest(), view.digest());
    assert_eq!(decoded.past.as_ref().unwrap().events.len(), 4);
    assert_eq!(decoded.key_history().of_key(b"a/\xfe").count(), 2);
    assert!(decoded.contender_before(&Key::from(&b"\xff/"[..]), u64::MAX).is_some());

    let mut other = Fixture::from_view(decoded);
    assert_eq!(other.run(&Command::Count), Reply::Count(0));
    write(&mut other, Change::Revoke { id: 0x4d, of_any_user: false });
    assert_eq!(keys_of(&other.state.root()), [b"a/\xff"]);
}

#[test]
fn a_prefix_covers_the_keys_that_go_on_with_the_highest_byte() {
    let mut fixture = Fixture::latest();
    store_record(&mut fixture, "quota/a/", Quota::encode(2 * bytes_of(b"a/\xff\xff", b"v")));
    for key in [&b"a/\xff\xff"[..], b"a/\xff\0", b"a0"] {
        write(&mut fixture, put(key, 0));
    }
    assert!(matches!(try_write(&mut fixture, put(b"a/\xff\x01", 0)), Err(Refusal::OverQuota(_))));
    write(&mut fixture, put(b"\xff\xff", 0));
    assert_eq!(["a/", ""].map(|prefix| fixture.state.root().usage_under(prefix).key_count), [2, 4]);
}

#[test]
fn a_clear_is_recorded_once_for_a_key_under_nested_prefixes() {
    let mut fixture = Fixture::latest();
    let history = Some(HistoryLimits { age_ms: 60_000, bytes: 1 << 20 });
    for name in ["prefix/a/", "prefix/a/b/"] {
        store_record(&mut fixture, name, PrefixRules { history, ..PrefixRules::default() }.encode());
    }
    let keys = [&b"a/b/\xff\xff"[..], b"a/c", b"a/\xff"];
    keys.iter().for_each(|key| write(&mut fixture, put(key, 0)));
    fixture.run(&Command::Clear);
    assert_eq!(keys.map(|key| fixture.state.root().key_history().of_key(key).count()), [2; 3]);
}

#[test]
fn folders_are_text_and_deletion_by_pattern_leaves_them() {
    let mut fixture = Fixture::latest();
    for key in [&b"a/1"[..], b"a/\xff\xff", b"b/\xff", b"c", b"\xfe/x"] {
        write(&mut fixture, put(key, 0));
    }
    let view = fixture.state.root();
    let names =
        |with_binary_keys| Vec::from_iter(view.children("", "/", None, with_binary_keys, 0).map(Child::name));
    assert_eq!(names(true), [&b"a/"[..], b"b/", b"c", b"\xfe/x"]);
    assert_eq!(names(false), [&b"a/"[..], b"c"]);
    assert_eq!(fixture.run(&Command::DelRange { pattern: "*".into(), limit: 0 }), Reply::Count(2));
    assert_eq!(fixture.state.root().len(), 3);
}

#[test]
fn only_wildcards_match_a_byte_that_is_no_text() {
    let matches = |pattern| Pattern::new(pattern).matches_bytes(b"\xc3\xa9/\xff\xc3key");
    assert_eq!(["é/*", "?/??key", "*key"].map(matches), [true; 3]);
    assert_eq!(["é/?key", "é/\u{fffd}*", "é/ÿ*", "a*"].map(matches), [false; 4]);
}

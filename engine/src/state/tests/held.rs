//! Locks, maintenance mode and access rules when a state goes back in time.

use super::etcd::{change, put, steps};
use super::leases::{lock, set_leased, unlock};
use super::*;
use crate::key::Key;
use crate::prefixes::{HistoryLimits, PrefixRules};

/// Through an image, as between two nodes or across a restart.
pub(super) fn stored(view: &StateView) -> StateView {
    let mut image = Vec::new();
    view.encode(&mut image).unwrap();
    StateView::decode(&image[..]).unwrap()
}

/// The new cluster that has gone back from the state of `present` to `earlier`, and the locks that it lacks.
fn go_back(present: &Fixture, mut earlier: StateView) -> (Fixture, Vec<Key>) {
    let left_out = earlier.keep_held(&stored(&present.state.root().held()));
    earlier.begin_rebuilt(present.now_ms);
    (Fixture::from_view(stored(&earlier)), left_out)
}

pub(super) fn lease_of(fixture: &Fixture, key: &str) -> Option<u64> {
    fixture.state.root().get(key, fixture.now_ms).expect(key).lease().map(NonZeroU64::get)
}

pub(super) fn is_queued(reply: &Reply) -> bool {
    matches!(reply, Reply::Entries(entries) if entries[0].name == "place")
}

#[test]
fn a_later_lock_stays_taken_under_a_lease_that_its_holder_does_not_know() {
    for level in [FeatureLevel::LEASES, FeatureLevel::LATEST] {
        let mut old = Fixture::activated(level);
        old.run(&set("price", "right"));
        let earlier = old.state.root();
        let holder = old.grant("ann");
        old.run(&lock("job", holder));
        let token = old.state.root().revision();
        old.run(&set("price", "mistake"));

        let (mut new, left_out) = go_back(&old, earlier);
        assert!(left_out.is_empty());
        assert_eq!(new.run(&get("price")), value("right"));
        assert_eq!(new.run(&unlock("job", holder)), Reply::Bool(false));
        let root = new.state.root();
        assert_eq!(root.revisions_of(root.get("job", new.now_ms).unwrap()).0, token);
        let kept = lease_of(&new, "job").unwrap();
        assert_eq!(root.lease(kept).map(|lease| (&*lease.owner, lease.ttl_ms)), Some((ANONYMOUS, 5000)));

        let next = new.grant("bob");
        assert!(is_queued(&new.run(&lock("job", next))));
        new.apply(vec![Op::EndLeases { leases: vec![kept] }]);
        assert_eq!(lease_of(&new, "job"), Some(next));
        assert!(next > old.state.root().revision());
    }
}

#[test]
fn keys_of_the_earlier_time_stay_unless_another_lease_holds_them_now() {
    let mut old = Fixture::latest();
    let first = old.grant("ann");
    let second = old.grant("bob");
    for key in ["changed", "released", "passed-on"] {
        old.run(&set_leased(key, "earlier", first));
    }
    old.run(&set("plain", "earlier"));
    old.run(&set_px("expired", "earlier", 10));
    let earlier = old.state.root();

    old.now_ms += 20;
    old.run(&set_leased("changed", "later", first));
    old.run(&unlock("released", first));
    old.run(&unlock("passed-on", first));
    old.apply(vec![Op::Del { keys: vec!["plain"] }]);
    for key in ["passed-on", "plain", "expired"] {
        old.run(&set_leased(key, "later", second));
    }

    let (mut new, left_out) = go_back(&old, earlier);
    assert_eq!(left_out, [Key::from("plain")]);
    for (key, lease) in [("changed", Some(first)), ("released", Some(first)), ("plain", None)] {
        assert_eq!((new.run(&get(key)), lease_of(&new, key)), (value("earlier"), lease), "{key}");
    }
    for key in ["passed-on", "expired"] {
        assert_eq!(new.run(&get(key)), value("later"), "{key}");
        assert!(lease_of(&new, key).is_some_and(|lease| lease != first && lease != second), "{key}");
    }
}

#[test]
fn an_etcd_lock_keeps_its_queue_and_its_leases_are_inherited() {
    let mut old = Fixture::latest();
    let earlier = old.state.root();
    // The holder has the greater id.
    for id in [0xb0, 0xa0] {
        change(&mut old, "ann", Change::Grant { id, ttl_ms: 1000 }).unwrap();
        steps(&mut old, vec![put(&format!("job/{id:x}"), "", id)]).unwrap();
    }

    let (new, _) = go_back(&old, earlier);
    let root = new.state.root();
    assert!(root.is_inherited(0xa0) && root.is_inherited(0xb0));
    let is_waiter = |key| root.is_waiter(root.get(key, new.now_ms).unwrap());
    assert_eq!(["job/b0", "job/a0"].map(is_waiter), [false, true]);
}

#[test]
fn a_lease_from_before_that_time_cannot_be_renewed_once_it_lacks_a_later_lock() {
    let mut old = Fixture::latest();
    let [busy, idle] = ["ann", "bob"].map(|owner| old.grant(owner));
    old.run(&lock("first", busy));
    old.run(&lock("other", idle));
    let earlier = old.state.root();
    old.run(&lock("second", busy));

    let (new, _) = go_back(&old, earlier);
    assert_eq!([busy, idle].map(|id| new.state.root().is_inherited(id)), [true, false]);
    assert_eq!(lease_of(&new, "first"), Some(busy));
}

#[test]
fn after_an_undo_the_first_lease_of_a_kept_lock_cannot_be_renewed() {
    let mut old = Fixture::latest();
    let earlier = old.state.root();
    let holder = old.grant("ann");
    old.run(&lock("job", holder));

    let (new, _) = go_back(&old, earlier);
    let (undone, _) = go_back(&new, old.state.root());
    assert!(undone.state.root().is_inherited(holder));
    assert_ne!(lease_of(&undone, "job"), Some(holder));
}

#[test]
fn the_locks_of_a_cluster_with_lower_revisions_are_kept() {
    let mut other = Fixture::latest();
    other.apply(vec![Op::RaiseRevision { to: 1000 }]);
    let mut present = Fixture::latest();
    let holder = present.grant("ann");
    present.run(&lock("job", holder));

    let (new, _) = go_back(&present, other.state.root());
    assert!(lease_of(&new, "job").is_some());
}

#[test]
fn a_feature_level_without_leases_keeps_no_lock() {
    let mut old = Fixture::new();
    let earlier = old.state.root();
    old.apply(vec![Op::Activate { level: FeatureLevel::LATEST.get() }]);
    let holder = old.grant("ann");
    old.run(&lock("job", holder));

    let (new, left_out) = go_back(&old, earlier);
    assert_eq!((left_out, new.state.root().len()), (vec![Key::from("job")], 0));
}

#[test]
fn maintenance_mode_is_that_of_the_later_state() {
    let without = Fixture::latest().state.root();
    let mut with = without.clone();
    with.put_record(MAINTENANCE_RECORD.into(), Bytes::from_static(b"on"));

    for (earlier, later) in [(&without, &with), (&with, &without)] {
        let mut restored = earlier.clone();
        restored.keep_held(&stored(&later.held()));
        assert_eq!(stored(&restored).system_get(MAINTENANCE_RECORD), later.system_get(MAINTENANCE_RECORD));
        assert!(
            restored.access_revision() > earlier.access_revision(),
            "the rules are loaded by their revision"
        );
    }
}

fn put_record(fixture: &mut Fixture, name: &str, content: Vec<u8>) {
    let changes = vec![SystemChange::Put { key: name.into(), value: content.into() }];
    fixture.apply(vec![Op::System { expect_revision: fixture.state.root().access_revision(), changes }]);
}

fn with_access_of(present: &Fixture, mut earlier: StateView) -> StateView {
    earlier.keep_access(&stored(&present.state.root().held()));
    stored(&earlier)
}

#[test]
fn the_access_rules_and_the_feature_level_are_those_of_the_later_state() {
    for level in 0..=FeatureLevel::LATEST.get() {
        let mut old = Fixture::activated(FeatureLevel::new(level));
        old.run(&set("price", "right"));
        put_record(&mut old, "access/user/ann", b"leaked".into());
        let mut earlier = old.state.root();
        earlier.put_record("access/token/revoked".into(), Bytes::new());
        old.apply(vec![Op::Activate { level: FeatureLevel::LATEST.get() }]);
        for name in ["access/user/ann", "access/user/hired", MAINTENANCE_RECORD, "other"] {
            put_record(&mut old, name, b"new".into());
        }

        let restored = with_access_of(&old, earlier);
        let records: Vec<_> =
            restored.system_iter("access/").map(|(name, bytes)| (name, &bytes[..])).collect();
        assert_eq!(records, [("access/user/ann", &b"new"[..]), ("access/user/hired", b"new")]);
        assert_eq!(restored.system_get("other"), None);
        assert_eq!(restored.feature_level(), FeatureLevel::LATEST);
        assert!(restored.access_revision() > old.state.root().access_revision());
        assert_eq!(Fixture::from_view(restored).run(&get("price")), value("right"));
    }
}

#[test]
fn a_new_user_gets_no_lease_of_a_dropped_one_of_the_same_name() {
    // {"created_revision": N}, after the version of the record.
    let user = |created: u8| [&b"\x01\x81\xb0created_revision"[..], &[created]].concat();
    let mut old = Fixture::latest();
    put_record(&mut old, "access/user/ann", user(1));
    put_record(&mut old, "access/user/bob", user(2));
    let leases = ["ann", "bob"].map(|owner| old.grant(owner));
    old.run(&lock("job", leases[0]));
    let earlier = old.state.root();
    old.apply(vec![Op::EndLeases { leases: vec![leases[0]] }]);
    put_record(&mut old, "access/user/ann", user(4));

    let restored = with_access_of(&old, earlier);
    assert_eq!(leases.map(|id| &*restored.lease(id).unwrap().owner), [ANONYMOUS, "bob"]);
}

#[test]
fn later_secret_patterns_are_added_and_other_prefix_settings_go_back() {
    let history = Some(HistoryLimits { age_ms: u64::from(u32::MAX), bytes: 1 << 20 });
    let manage = |fixture: &mut Fixture, prefix: &str, history, patterns: &[String]| {
        let mut rules = PrefixRules { history, ..PrefixRules::default() };
        rules.add_secrets(patterns, true);
        put_record(fixture, &format!("prefix/{prefix}"), rules.encode());
    };
    let many = |word: &str| Vec::from_iter((10..40).map(|number| format!("{word}{number}")));
    let mut old = Fixture::latest();
    manage(&mut old, "shop/", history, &["early".into()]);
    manage(&mut old, "full/", None, &many("early"));
    old.run(&set("shop/db/pin", "1234"));
    let earlier = old.state.root();
    manage(&mut old, "shop/", None, &["late".into()]);
    manage(&mut old, "shop/db/", None, &["pin".into()]);
    manage(&mut old, "full/", None, &many("late"));
    manage(&mut old, "plain/", history, &[]);

    let restored = with_access_of(&old, earlier);
    let prefixes = restored.key_history().prefixes();
    for key in ["shop/early", "shop/LATE", "shop/db/pin"] {
        assert!(prefixes.is_secret(key) && prefixes.records(key), "{key}");
    }
    assert_eq!(restored.key_history().of_key(b"shop/db/pin").count(), 1);
    assert_eq!(prefixes.get("full/").unwrap().secrets, many("late"));
    assert_eq!(prefixes.get("plain/"), None);
}

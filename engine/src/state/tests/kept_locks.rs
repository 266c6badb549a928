//! Locks during the restore of a backup.

use std::borrow::Cow;

use super::etcd::{change, put, steps};
use super::held::{is_queued, lease_of, stored};
use super::leases::{lock, unlock};
use super::*;
use crate::op::import::{ImportedLease, ImportedLeases};

fn entry(key: &'static str) -> RestoreEntry<'static> {
    RestoreEntry { key: key.into(), value: b"restored"[..].into(), expires_at_ms: None, version: 1 }
}

fn stage(entries: Vec<RestoreEntry<'static>>) -> Op<'static> {
    Op::RestorePart { restore: 1, part: 0, entries, remaining: 0 }
}

const COMMIT: Op<'static> = Op::RestoreCommit { restore: 1, parts: 1 };

fn token_of(fixture: &Fixture, key: &str) -> u64 {
    let root = fixture.state.root();
    root.revisions_of(root.get(key, fixture.now_ms).expect(key)).0
}

/// Queues these leases of etcd's API for the lock `cron`.
fn contend(fixture: &mut Fixture, ids: &[u64]) {
    for &id in ids {
        change(fixture, "ann", Change::Grant { id, ttl_ms: 1000 }).unwrap();
        steps(fixture, vec![put(&format!("cron/{id:x}"), "", id)]).unwrap();
    }
}

#[test]
fn a_lock_keeps_its_holder_its_token_and_its_queue() {
    let import = Op::ImportCommit {
        restore: 1,
        parts: 1,
        leases: Cow::Owned(ImportedLeases { leases: Vec::new(), keys: Vec::new() }),
    };
    for last_step in [Op::Restore { entries: vec![entry("plain")] }, COMMIT, import] {
        let mut fixture = Fixture::latest();
        fixture.run(&set("dropped", "1"));
        // The locks are taken while the restore is under way.
        fixture.apply(vec![stage(vec![entry("plain")])]);
        let leases = ["ann", "eve", "bob"].map(|owner| fixture.grant(owner));
        for lease in leases {
            fixture.run(&lock("job", lease));
        }
        contend(&mut fixture, &[0xb0, 0xa0]);
        let tokens = |fixture: &Fixture| ["job", "cron/b0", "cron/a0"].map(|key| token_of(fixture, key));
        let earlier_tokens = tokens(&fixture);

        let mut from_snapshot = Fixture::from_view(stored(&fixture.state.root()));
        from_snapshot.apply(vec![last_step.clone()]);
        fixture.apply(vec![last_step]);
        assert_eq!(from_snapshot.state.root().digest(), fixture.state.root().digest());

        let restarted = Fixture::from_view(stored(&fixture.state.root()));
        for mut fixture in [fixture, from_snapshot, restarted] {
            assert_eq!(fixture.run(&get("dropped")), Reply::NotFound);
            assert_eq!(fixture.run(&get("plain")), value("restored"));
            assert_eq!(fixture.run(&get("job")), value(&format!("of {}", leases[0])));
            assert_eq!(tokens(&fixture), earlier_tokens);

            let root = fixture.state.root();
            let is_waiter = |key| root.is_waiter(root.get(key, fixture.now_ms).unwrap());
            assert_eq!(["cron/b0", "cron/a0"].map(is_waiter), [false, true]);
            assert!(fixture.state.reader().lease(0xb0).is_some());

            for pair in leases.windows(2) {
                assert_eq!(fixture.run(&unlock("job", pair[0])), Reply::Bool(true));
                assert_eq!(lease_of(&fixture, "job"), Some(pair[1]));
            }
        }
    }
}

#[test]
fn a_restore_in_one_entry_adds_no_key_to_a_staged_one() {
    let mut fixture = Fixture::latest();
    let holder = fixture.grant("ann");
    fixture.run(&lock("job", holder));
    fixture.apply(vec![stage(Vec::new()), Op::Restore { entries: Vec::new() }]);
    assert_eq!(fixture.run(&unlock("job", holder)), Reply::Bool(true));

    fixture.apply(vec![COMMIT]);
    assert_eq!(fixture.run(&get("job")), Reply::NotFound);
}

#[test]
fn a_permanent_key_of_the_backup_is_restored_and_gives_the_lock_to_nobody() {
    let mut fixture = Fixture::latest();
    let [holder, waiter] = ["ann", "bob"].map(|owner| fixture.grant(owner));
    for command in [lock("job", holder), lock("job", waiter), lock("brief", holder)] {
        fixture.run(&command);
    }
    contend(&mut fixture, &[0xb0, 0xa0]);

    let expiring = RestoreEntry { expires_at_ms: Some(fixture.now_ms + 1), ..entry("brief") };
    fixture.apply(vec![stage(vec![entry("job"), entry("cron/b0"), expiring]), COMMIT]);
    assert_eq!(lease_of(&fixture, "brief"), Some(holder));
    assert_eq!(fixture.fails(&lock("job", waiter)), ApplyError::NotALock { key: "job".to_owned() });
    assert!(token_of(&fixture, "cron/b0") < token_of(&fixture, "cron/a0"));

    fixture.apply(vec![Op::EndLeases { leases: vec![holder, 0xb0] }]);
    for key in ["job", "cron/b0"] {
        assert_eq!(fixture.run(&get(key)), value("restored"), "{key}");
    }
}

#[test]
fn an_import_shares_a_lease_only_with_its_owner() {
    let mut fixture = Fixture::latest();
    contend(&mut fixture, &[0xb0]);
    let token = token_of(&fixture, "cron/b0");
    let import = |owner: &str| {
        let id = 0xb0.try_into().unwrap();
        let leases = vec![ImportedLease { id, ttl_ms: 1000, owner: owner.to_owned() }];
        let keys = vec![("cron/b0".into(), id), ("session".into(), id)];
        vec![Op::ImportCommit { restore: 1, parts: 1, leases: Cow::Owned(ImportedLeases { leases, keys }) }]
    };
    fixture.apply(vec![stage(vec![entry("cron/b0"), entry("session")])]);

    assert_eq!(fixture.apply(import("bob")), [Outcome::Failed(ApplyError::LeaseExists { lease: 0xb0 })]);
    assert_eq!(fixture.apply(import("ann")), [Outcome::Reply(Reply::Count(2))]);
    assert_eq!(token_of(&fixture, "cron/b0"), token);
    assert_eq!(lease_of(&fixture, "session"), Some(0xb0));
    assert_eq!(stored(&fixture.state.root()).digest(), fixture.state.root().digest());
}

#[test]
fn a_disowned_lock_stays_taken_until_a_lease_of_nobody_ends() {
    let mut fixture = Fixture::latest();
    let [holder, lost_waiter, waiter] = ["ann", "ann", "bob"].map(|owner| fixture.grant(owner));
    fixture.run(&lock("job", holder));
    assert!(is_queued(&fixture.run(&lock("job", lost_waiter))));
    fixture.run(&lock("job", waiter));
    contend(&mut fixture, &[0xb0, 0xa0]);
    let tokens = |fixture: &Fixture| ["job", "cron/b0"].map(|key| token_of(fixture, key));
    let earlier_tokens = tokens(&fixture);

    let root = fixture.state.root();
    let grants = root.leases_of("ann").map(|id| root.lease(id).unwrap().granted).collect();
    assert_eq!(fixture.apply(vec![Op::DisownGrants { grants }]), [Outcome::Reply(Reply::Count(4))]);
    let root = stored(&fixture.state.root());
    assert_eq!(root.leases_of("ann").count(), 0);
    assert_eq!(tokens(&fixture), earlier_tokens);
    assert_eq!(root.revisions_of(root.get("job", fixture.now_ms).unwrap()).1, root.revision());
    assert_eq!(fixture.run(&get("cron/a0")), Reply::NotFound);

    let kept = lease_of(&fixture, "job").unwrap();
    assert_eq!(root.lease(kept).map(|lease| (&*lease.owner, lease.ttl_ms)), Some((ANONYMOUS, 5000)));
    fixture.apply(vec![Op::EndGrants { grants: vec![kept] }]);
    assert_eq!(lease_of(&fixture, "job"), Some(waiter));
}

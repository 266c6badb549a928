//! Leases, locks and their queues.

use std::collections::{BTreeMap, BTreeSet};

use proptest::collection::vec;
use proptest::prelude::*;
use vaylix_proto::{NamedValue, Operand, Relation};

use super::model::{key, stored};
use super::*;

impl Fixture {
    pub(super) fn grant(&mut self, owner: &str) -> u64 {
        match self.apply(vec![Op::GrantLease { ttl_ms: 5000, owner }]).remove(0) {
            Outcome::Reply(Reply::Count(id)) => id,
            other => panic!("{other:?}"),
        }
    }

    fn end(&mut self, leases: &[u64]) -> u64 {
        match self.apply(vec![Op::EndLeases { leases: leases.to_vec() }]).remove(0) {
            Outcome::Reply(Reply::Count(ended)) => ended,
            other => panic!("{other:?}"),
        }
    }
}

pub(super) fn lock(key: &str, lease: u64) -> Command {
    Command::Lock { key: text(key), lease, value: Bytes::from(format!("of {lease}")) }
}

pub(super) fn unlock(key: &str, lease: u64) -> Command {
    Command::Unlock { key: text(key), lease }
}

fn answer(name: &str, number: u64) -> Reply {
    Reply::Entries(vec![NamedValue { name: name.into(), value: number.to_string().into() }])
}

pub(super) fn set_leased(key: &str, value: &str, lease: u64) -> Command {
    let value = Bytes::copy_from_slice(value.as_bytes());
    Command::SetLease { key: text(key), lease, value, options: SetOptions::default() }
}

#[test]
fn a_lock_goes_from_lease_to_lease_with_rising_tokens() {
    let mut fixture = Fixture::latest();
    let (one, two, three) = (fixture.grant("ann"), fixture.grant("bob"), fixture.grant("eve"));
    assert_eq!((one, two, three), (2, 3, 4), "the revision of the grant");
    assert_eq!(fixture.run(&lock("job", one)), answer("token", 5));
    assert_eq!(fixture.run(&lock("job", two)), answer("place", 1));
    assert_eq!(fixture.run(&lock("job", three)), answer("place", 2));
    // A lost answer can be asked for again, and that changes nothing.
    let revision = fixture.state.root().revision();
    assert_eq!(fixture.run(&lock("job", one)), answer("token", 5));
    assert_eq!(fixture.run(&lock("job", three)), answer("place", 2));
    assert_eq!(fixture.state.root().revision(), revision);
    assert_eq!(fixture.run(&unlock("job", one)), Reply::Bool(true));
    assert_eq!(fixture.run(&unlock("job", one)), Reply::Bool(false));
    assert_eq!(fixture.run(&get("job")), value("of 3"));
    assert_eq!(fixture.run(&lock("job", two)), answer("token", revision + 2), "its end has one, too");
    // The next one is gone when the lock is free again.
    assert_eq!(fixture.end(&[two, three, 99]), 2);
    assert_eq!(fixture.run(&get("job")), Reply::NotFound);
    assert!(matches!(fixture.fails(&lock("job", two)), ApplyError::UnknownLease { lease: 3 }));
}

#[test]
fn no_lease_has_the_number_0() {
    let mut fixture = Fixture::latest();
    fixture.run(&set("plain", "1"));
    assert!(matches!(fixture.fails(&lock("plain", 0)), ApplyError::UnknownLease { lease: 0 }));
    assert!(matches!(fixture.fails(&set_leased("plain", "2", 0)), ApplyError::UnknownLease { lease: 0 }));
}

#[test]
fn only_the_holder_of_a_lock_can_write_while_it_is_his() {
    let mut fixture = Fixture::latest();
    let (one, two) = (fixture.grant("ann"), fixture.grant("bob"));
    fixture.run(&lock("job", one));
    fixture.run(&lock("job", two));
    let guarded = |token| Command::Txn {
        compares: vec![vaylix_proto::Compare {
            key: text("job"),
            relation: Relation::Equal,
            operand: Operand::Lock(token),
        }],
        then: vec![set("data", "new")],
        otherwise: vec![],
    };
    let did = |holds: &[Reply]| Reply::Exec(holds.to_vec());
    assert_eq!(fixture.run(&guarded(4)), did(&[Reply::Bool(true), Reply::Ok]));
    fixture.end(&[one]);
    assert_eq!(fixture.run(&guarded(4)), did(&[Reply::Bool(false)]), "the late holder");
    let next = fixture.state.reader().record("job", 0).unwrap().created;
    assert!(next > 4);
    assert_eq!(fixture.run(&guarded(next)), did(&[Reply::Bool(true), Reply::Ok]));
    // Writing the value of the lock keeps the token, and its lease.
    fixture.run(&set("job", "still his"));
    assert_eq!(fixture.run(&guarded(next)), did(&[Reply::Bool(true), Reply::Ok]));
    assert_eq!(fixture.run(&guarded(0)), did(&[Reply::Bool(false)]));
}

#[test]
fn a_token_belongs_to_one_lease() {
    let token = |fixture: &Fixture| fixture.state.reader().record("job", 0).unwrap().created;
    let mut fixture = Fixture::latest();
    let (one, two, three) = (fixture.grant("ann"), fixture.grant("ann"), fixture.grant("ann"));
    fixture.run(&lock("job", one));
    let first = token(&fixture);
    fixture.run(&set_leased("job", "the same holder", one));
    assert_eq!(token(&fixture), first);
    fixture.run(&set_leased("job", "another holder", two));
    assert_eq!(token(&fixture), fixture.state.root().revision());
    // No lease passes a queue.
    fixture.run(&lock("job", three));
    assert_eq!(fixture.fails(&set_leased("job", "late", one)), ApplyError::Awaited { key: "job".into() });

    let mut fixture = Fixture::activated(FeatureLevel::LEASES);
    let (one, two) = (fixture.grant("ann"), fixture.grant("ann"));
    fixture.run(&lock("job", one));
    fixture.run(&set_leased("job", "as the log of that level has it", two));
    assert_eq!(token(&fixture), fixture.state.root().revision() - 1);
}

#[test]
fn a_key_has_a_deadline_or_a_lease() {
    let mut fixture = Fixture::latest();
    let lease = fixture.grant("ann");
    fixture.run(&set_px("k", "1", 9000));
    fixture.run(&set_leased("k", "2", lease));
    assert_eq!(fixture.run(&ttl("k")), Reply::Integer(-1));
    for command in [expire("k", 5), set_px("k", "3", 5), rename("k", "l")] {
        assert!(matches!(fixture.fails(&command), ApplyError::Leased { .. }), "{command:?}");
    }
    fixture.run(&set("other", "1"));
    assert!(matches!(fixture.fails(&rename("other", "k")), ApplyError::Leased { .. }));
    assert!(matches!(fixture.fails(&lock("other", lease)), ApplyError::NotALock { .. }));
    // Half a transaction leaves nothing behind.
    let failing = [set_leased("m", "1", lease), del(&["k"]), expire("m", 5)];
    assert!(matches!(fixture.exec(&failing), Outcome::Failed(ApplyError::Step { position: 3, .. })));
    assert_eq!((fixture.run(&get("m")), fixture.run(&get("k"))), (Reply::NotFound, value("2")));
    fixture.run(&incr("n"));
    fixture.run(&set("k", "4"));
    fixture.end(&[lease]);
    assert_eq!(fixture.run(&Command::Count), Reply::Count(2), "the key kept its lease");
}

#[test]
fn clear_and_a_restore_below_level_9_take_locks_and_queues_and_leave_leases() {
    for (clear, level) in [(true, FeatureLevel::LATEST), (false, FeatureLevel::CREATION_ORDER)] {
        let mut fixture = Fixture::activated(level);
        let (one, two) = (fixture.grant("ann"), fixture.grant("bob"));
        fixture.run(&lock("job", one));
        fixture.run(&lock("job", two));
        if clear {
            fixture.run(&Command::Clear);
        } else {
            fixture.apply(vec![Op::Restore { entries: vec![] }]);
        }
        assert_eq!(fixture.run(&Command::Count), Reply::Count(0));
        assert!(
            matches!(fixture.run(&lock("job", two)), Reply::Entries(entries) if entries[0].name == "token")
        );
        assert_eq!(fixture.run(&unlock("job", two)), Reply::Bool(true));
    }
}

#[derive(Clone, Debug)]
enum Step {
    Grant,
    End(Vec<usize>),
    Lock(Text, usize),
    Unlock(Text, usize),
    SetLeased(Text, Bytes, usize),
    Command(Command),
    Exec(Vec<Command>),
}

fn step() -> impl Strategy<Value = Step> {
    let command = || {
        prop_oneof![
            (key(), stored()).prop_map(|(key, value)| Command::Set {
                key,
                value,
                options: SetOptions::default()
            }),
            key().prop_map(|key| Command::Del { keys: vec![key] }),
            (key(), 0..2_u64).prop_map(|(key, seconds)| Command::Expire { key, seconds }),
            (key(), key()).prop_map(|(source, destination)| Command::Rename { source, destination }),
            key().prop_map(|key| Command::Incr { key }),
            Just(Command::Clear),
        ]
    };
    prop_oneof![
        2 => Just(Step::Grant),
        1 => vec(0..6_usize, 1..3).prop_map(Step::End),
        8 => (key(), 0..6_usize).prop_map(|(key, lease)| Step::Lock(key, lease)),
        3 => (key(), 0..6_usize).prop_map(|(key, lease)| Step::Unlock(key, lease)),
        2 => (key(), stored(), 0..6_usize).prop_map(|(key, value, lease)| Step::SetLeased(key, value, lease)),
        3 => command().prop_map(Step::Command),
        1 => vec(command(), 1..4).prop_map(Step::Exec),
    ]
}

proptest! {
    #![proptest_config(crate::random::cases(300))]

    #[test]
    fn locks_are_exclusive_and_nothing_waits_for_a_key_that_is_free(steps in vec(step(), 1..60)) {
        let mut fixture = Fixture::latest();
        let mut leases: Vec<u64> = vec![fixture.grant("ann")];
        let mut tokens: BTreeMap<String, u64> = BTreeMap::new();
        for step in steps {
            let lease = |at: &usize| leases[at % leases.len()];
            match step {
                Step::Grant => {
                    let granted = fixture.grant("bob");
                    leases.push(granted);
                }
                Step::End(which) => {
                    let ended: Vec<u64> = which.iter().map(lease).collect();
                    fixture.end(&ended);
                }
                Step::Lock(key, at) => drop(fixture.outcome(&lock(&key, lease(&at)))),
                Step::Unlock(key, at) => drop(fixture.outcome(&unlock(&key, lease(&at)))),
                Step::SetLeased(key, value, at) => {
                    let (lease, options) = (lease(&at), SetOptions::default());
                    drop(fixture.outcome(&Command::SetLease { key, lease, value, options }));
                }
                Step::Command(command) => drop(fixture.outcome(&command)),
                Step::Exec(commands) => drop(fixture.exec(&commands)),
            }
            let view = fixture.state.root();
            let living: BTreeSet<u64> = view.leases_from(0).map(|(id, _)| id).collect();
            let mut leased = 0;
            for entry in view.iter() {
                let Some(lease) = entry.lease() else { continue };
                leased += 1;
                prop_assert!(living.contains(&lease.get()) && entry.expires_at_ms().is_none());
                prop_assert!(view.keys_of_lease(lease.get()).any(|held| held.key_text().unwrap() == entry.key_text().unwrap()));
                let (token, _) = view.revisions_of(entry);
                let last = tokens.insert(entry.key_text().unwrap().to_owned(), token).unwrap_or(0);
                prop_assert!(token >= last, "tokens of {} never go back", entry.key_text().unwrap());
            }
            prop_assert_eq!(living.iter().map(|lease| view.keys_of_lease(*lease).count()).sum::<usize>(), leased);
            for name in ["", "a", "ab", "b", "key:1", "key:2", "é"] {
                let waiting: Vec<u64> = view.waiting_for(name.as_bytes()).collect();
                prop_assert!(waiting.iter().all(|lease| living.contains(lease)));
                prop_assert!(waiting.is_empty() || view.iter().any(|entry| entry.key_text().unwrap() == name));
            }
            // The image has everything, and the digest that was kept is the digest of the content.
            let mut bytes = Vec::new();
            view.encode(&mut bytes).unwrap();
            let decoded = StateView::decode(&bytes[..]).unwrap();
            super::digest::check(&view);
            prop_assert_eq!(decoded.digest(), view.digest());
            // The counts that each change updates are those of the content.
            prop_assert_eq!(decoded.usage_by_owner(), view.usage_by_owner());
            prop_assert_eq!(decoded.keys.leases.usage(), fixture.state.reader().usage());
            let waiters: usize = view.usage_by_owner().values().map(|usage| usage.waiters).sum();
            prop_assert_eq!(waiters, view.keys.leases.queue().len());
            let mut again = Vec::new();
            decoded.encode(&mut again).unwrap();
            prop_assert_eq!(again, bytes);
        }
    }
}

#[test]
fn a_transaction_that_cannot_fail_changes_the_tree_in_place() {
    let mut fixture = Fixture::latest();
    let lease = fixture.grant("ann");
    fixture.run(&set_leased("job", "v", lease));
    // A copy of its leaf has the entry at another address.
    let address = |fixture: &Fixture| fixture.state.root().keys.get("job").map(std::ptr::from_ref);
    let before = address(&fixture);
    let keep_ttl = SetOptions { keep_ttl: true, ..SetOptions::default() };
    let steps = [
        set("job", "w"),
        set_with("job", "x", keep_ttl),
        persist("job"),
        mset(&[("other", "v")]),
        del(&["other"]),
    ];
    assert!(matches!(fixture.exec(&steps), Outcome::Reply(_)));
    assert_eq!(address(&fixture), before);
}

#[test]
fn a_step_that_conflicts_with_a_lease_undoes_its_transaction() {
    let mut fixture = Fixture::latest();
    let lease = fixture.grant("ann");
    fixture.run(&set_leased("job", "v", lease));
    for step in [
        set_px("job", "w", 5),
        get_ex("job", Some(Expiration::Millis(5)), false),
        expire("job", 5),
        rename("job", "other"),
        rename_nx("other", "job"),
    ] {
        let error = Box::new(ApplyError::Leased { key: "job".to_owned() });
        let failed = Outcome::Failed(ApplyError::Step { position: 2, error });
        assert_eq!(fixture.exec(&[set("other", "v"), step]), failed);
        assert_eq!(fixture.run(&get("other")), Reply::NotFound);
    }
}

//! Quotas against a state without them.

use proptest::collection::vec;
use proptest::prelude::*;

use super::leases::{lock, set_leased, unlock};
use super::*;
use crate::quotas::{OverQuota, Quota, bytes_of};

impl Fixture {
    fn set_quota(&mut self, prefix: &str, bytes: u64) {
        let key = format!("{}{prefix}", crate::quotas::RECORD_PREFIX).into();
        let changes = vec![SystemChange::Put { key, value: Quota::encode(bytes).into() }];
        self.apply(vec![Op::System { expect_revision: self.state.access_revision(), changes }]);
    }

    pub(super) fn reloaded(&self) -> Self {
        let mut image = Vec::new();
        self.state.root().encode(&mut image).unwrap();
        Self::from_view(StateView::decode(&mut &image[..]).unwrap())
    }
}

fn over(prefix: &str, quota_bytes: u64) -> ApplyError {
    ApplyError::OverQuota(OverQuota { prefix: prefix.to_owned(), quota_bytes })
}

/// What a prefix takes, key by key and place by place.
fn added_up(root: &StateView, prefix: &str) -> PrefixUsage {
    let keys = || root.iter().filter(|entry| entry.key_text().unwrap().starts_with(prefix));
    let places = root.keys.leases.queue().filter(|(key, ..)| key.starts_with(prefix));
    let queued_bytes: usize = places.map(|(key, _, waiting)| key.len() + waiting.value.len() + 384).sum();
    let key_bytes: u64 = keys().map(|entry| bytes_of(entry.key_text().unwrap(), entry.value())).sum();
    PrefixUsage { key_count: keys().count() as u64, bytes: key_bytes + queued_bytes as u64 }
}

#[test]
fn a_quota_holds_to_the_byte_within_one_batch() {
    let mut fixture = Fixture::latest();
    fixture.set_quota("a/", 200);
    let commands =
        [set("a/1", "123456789"), set("a/2", "1234567890"), set("a/2", "123456789"), set("b", "1")];
    let outcomes = fixture.apply(commands.iter().map(|command| Op::from_command(command).unwrap()).collect());
    let done = Outcome::Reply(Reply::Ok);
    assert_eq!(outcomes, [done.clone(), Outcome::Failed(over("a/", 200)), done.clone(), done]);
    assert_eq!(fixture.state.root().usage_under("a/"), PrefixUsage { key_count: 2, bytes: 200 });
    assert_eq!(fixture.reloaded().fails(&set("a/3", "")), over("a/", 200));
}

#[test]
fn a_prefix_above_its_quota_takes_what_adds_nothing_and_its_locks_pass_on() {
    let mut fixture = Fixture::latest();
    let [one, two, three] = ["ann", "bob", "eve"].map(|owner| fixture.grant(owner));
    for command in [set("a/1", "12345"), set("a/n", "8"), lock("a/lock", one), lock("a/lock", two)] {
        fixture.run(&command);
    }
    fixture.set_quota("a/", 1);
    assert_eq!(fixture.fails(&lock("a/lock", three)), over("a/", 1));
    for command in [set("a/1", "54321"), set("a/1", "1"), incr("a/n"), rename("a/1", "a/2"), expire("a/2", 9)]
    {
        fixture.run(&command);
    }
    assert_eq!(fixture.fails(&incr("a/n")), over("a/", 1), "10 is longer than 9");
    assert!(matches!(fixture.exec(&[set("a/3", "1"), del(&["a/2"])]), Outcome::Reply(_)));
    fixture.run(&unlock("a/lock", one));
    assert_eq!(fixture.run(&get("a/lock")), value(&format!("of {two}")));
}

#[test]
fn a_record_of_a_quota_means_nothing_below_its_feature_level() {
    let mut fixture = Fixture::activated(FeatureLevel::new(4));
    fixture.set_quota("a/", 1);
    assert_eq!(fixture.run(&set("a/1", "1")), Reply::Ok);
    assert_eq!(fixture.reloaded().run(&set("a/2", "1")), Reply::Ok);
    fixture.apply(vec![Op::Activate { level: FeatureLevel::QUOTAS.get() }]);
    assert_eq!(fixture.fails(&set("a/3", "1")), over("a/", 1));
}

/// A state whose prefix `a/` has exactly its quota of 32,000 bytes, and a lease.
fn full(level: FeatureLevel) -> (Fixture, u64) {
    let mut fixture = Fixture::activated(level);
    fixture.set_quota("a/", 32_000);
    fixture.run(&set("a/pod", ""));
    let left_bytes = 32_000 - bytes_of("a/pod", b"") - bytes_of("a/rest", b"");
    fixture.run(&set("a/rest", &"v".repeat(usize::try_from(left_bytes).unwrap())));
    let lease = fixture.grant("ann");
    (fixture, lease)
}

#[test]
fn a_full_quota_has_a_margin_for_locks_and_small_updates() {
    let (mut fixture, lease) = full(FeatureLevel::QUOTA_MARGIN);
    let pod = |len| set("a/pod", &"v".repeat(len));
    for refused in [set("a/new", ""), set_leased("a/event", "", lease), rename("a/pod", "a/pods"), pod(1025)]
    {
        assert_eq!(fixture.fails(&refused), over("a/", 32_000), "{refused:?}");
    }
    let waiter = fixture.grant("bob");
    let contender = set_leased(&format!("a/mutex/{lease:x}"), "", lease);
    for accepted in [pod(1024), lock("a/lock", lease), lock("a/lock", waiter), contender] {
        fixture.run(&accepted);
    }
    let left_bytes = 34_000 - fixture.state.root().usage_under("a/").bytes;
    let longest = 1024 + usize::try_from(left_bytes).unwrap();
    fixture.run(&pod(longest));
    for refused in [pod(longest + 1), lock("a/other", lease)] {
        assert_eq!(fixture.fails(&refused), over("a/", 32_000), "{refused:?}");
    }
}

#[test]
fn a_quota_has_no_margin_until_the_upgrade_is_finalized() {
    let (mut fixture, lease) = full(FeatureLevel::new(6));
    let writes = [set("a/pod", "v"), lock("a/lock", lease)];
    for write in &writes {
        assert_eq!(fixture.fails(write), over("a/", 32_000));
    }
    fixture.apply(vec![Op::Activate { level: 7 }]);
    let mut fixture = fixture.reloaded();
    for write in &writes {
        fixture.run(write);
    }
}

const PREFIXES: [&str; 4] = ["a", "a/", "a/b/", "b/"];

#[derive(Clone, Debug)]
enum Step {
    Run(Command),
    Exec(Vec<Command>),
    SetQuota(&'static str, u64),
    Reload,
}

fn step() -> impl Strategy<Value = Step> {
    let key = || "(a|a/|a/b/|b/|c/)[xy]{0,1}";
    let value = || prop::sample::select(vec![0, 1, 150, 1100]).prop_map(|len| "9".repeat(len));
    // The ids of the three leases.
    let lease = || 2..5_u64;
    let plain = || {
        prop_oneof![
            6 => (key(), value()).prop_map(|(key, value)| set(&key, &value)),
            2 => (key(), key(), value()).prop_map(|(one, two, value)| mset(&[(&one, &value), (&two, "1")])),
            4 => key().prop_map(|key| del(&[&key])),
            3 => (key(), key()).prop_map(|(from, to)| rename(&from, &to)),
            2 => key().prop_map(|key| incr(&key)),
            1 => (key(), value(), lease()).prop_map(|(key, value, lease)| set_leased(&key, &value, lease)),
        ]
    };
    prop_oneof![
        20 => plain().prop_map(Step::Run),
        8 => vec(plain(), 1..4).prop_map(Step::Exec),
        8 => ("a/b/lock|b/", lease()).prop_map(|(key, lease)| Step::Run(lock(&key, lease))),
        3 => ("a/b/lock|b/", lease()).prop_map(|(key, lease)| Step::Run(unlock(&key, lease))),
        1 => Just(Step::Run(Command::Clear)),
        5 => (prop::sample::select(&PREFIXES[..]), 1..3000_u64).prop_map(|(prefix, bytes)| Step::SetQuota(prefix, bytes)),
        1 => Just(Step::Reload),
    ]
}

proptest! {
    #![proptest_config(crate::random::cases(48))]

    #[test]
    fn exactly_the_writes_that_grow_beyond_a_quota_are_refused_and_change_nothing(steps in vec(step(), 1..80), level in 5..=7_u8) {
        let mut fixture = Fixture::activated(FeatureLevel::new(level));
        prop_assert_eq!(["ann", "bob", "eve"].map(|owner| fixture.grant(owner)), [2, 3, 4]);
        for step in &steps {
            let op = match step {
                Step::Run(command) => Op::from_command(command).unwrap(),
                Step::Exec(commands) => Op::Exec(commands.iter().map(|step| Op::from_command(step).unwrap()).collect()),
                Step::SetQuota(prefix, bytes) => {
                    fixture.set_quota(prefix, *bytes);
                    continue;
                }
                Step::Reload => {
                    fixture = fixture.reloaded();
                    continue;
                }
            };
            let before = fixture.state.root();
            let unlimited = before.after(&op, fixture.now_ms);
            let creates_key = unlimited.iter().any(|entry| before.keys.get(entry.key_bytes()).is_none());
            let has_margin = level == 7 && (matches!(op, Op::Lock { .. }) || !creates_key);
            let exceeds = before.quotas().iter().any(|quota| {
                let [old, new] = [&before, &unlimited].map(|state| added_up(state, &quota.prefix).bytes);
                let margin_bytes = if has_margin && new <= old + 1024 { quota.bytes / 16 } else { 0 };
                new > old.max(quota.bytes + margin_bytes)
            });
            prop_assert_eq!(before.check_quotas(&op, fixture.now_ms).is_err(), exceeds);
            let outcome = fixture.apply(vec![op]).remove(0);
            prop_assert_eq!(matches!(outcome, Outcome::Failed(ApplyError::OverQuota(_))), exceeds);
            let after = fixture.state.root();
            let expected = if exceeds { &before } else { &unlimited };
            prop_assert_eq!((after.revision(), after.keys.sum()), (expected.revision(), expected.keys.sum()));
            prop_assert_eq!(after.keys.leases.sum(), expected.keys.leases.sum());
            for prefix in PREFIXES {
                prop_assert_eq!(after.usage_under(prefix), added_up(&after, prefix));
            }
            prop_assert_eq!(after.key_bytes(), after.iter().map(|entry| bytes_of(entry.key_text().unwrap(), entry.value())).sum::<u64>());
        }
    }
}

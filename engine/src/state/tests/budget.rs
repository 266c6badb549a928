//! An operation stays within its budget to the key and the byte, or changes nothing. Earlier levels have
//! none.

use super::*;
use crate::op::Pair;
use crate::state::budget::{
    BYTES_COPIED_MAX, COMPARED_BYTES_PER_KEY, KEYS_CHANGED_MAX, KEYS_EXAMINED_MAX, NUMBER_BYTES_MAX,
    OverBudget,
};

fn filled(level: FeatureLevel, keys: usize, key_len: usize) -> Fixture {
    let mut fixture = Fixture::activated(level);
    let names: Vec<String> =
        (0..keys).map(|number| format!("k/{number:0width$}", width = key_len - 2)).collect();
    fixture.apply(vec![Op::MSet { pairs: names.iter().map(|key| Pair { key, value: b"v" }).collect() }]);
    fixture
}

fn delrange(pattern: &str, limit: u32) -> Command {
    Command::DelRange { pattern: text(pattern), limit }
}

impl Fixture {
    /// Checks that the last step exceeds this part of the budget, and that nothing has changed.
    #[track_caller]
    fn refuses(&mut self, steps: &[Command], part: OverBudget) {
        let before = self.state.root();
        let error = Box::new(ApplyError::OverBudget(part));
        assert_eq!(self.exec(steps), Outcome::Failed(ApplyError::Step { position: steps.len(), error }));
        let after = self.state.root();
        assert_eq!((after.keys.sum(), after.revision()), (before.keys.sum(), before.revision()));
        assert!(
            before.iter().step_by(1000).all(|entry| self
                .state
                .reader()
                .get(entry.key_text().unwrap(), 0)
                .is_some())
        );
    }

    #[track_caller]
    fn admits(&mut self, steps: &[Command]) {
        let outcome = self.exec(steps);
        assert!(matches!(outcome, Outcome::Reply(_)), "{outcome:?}");
    }
}

#[test]
fn the_steps_of_a_transaction_share_the_keys_that_it_may_examine() {
    const KEYS: usize = 10_000;
    for step in [delrange("k/*x", 0), scan(0, Some("k/*x"), None)] {
        let all = vec![step; KEYS_EXAMINED_MAX / KEYS];
        let one_more = [&[set("a", "1")], &all[..], &[Command::MGet { keys: vec![text("a")] }]].concat();
        let mut fixture = filled(FeatureLevel::BUDGETS, KEYS, 10);
        fixture.admits(&all);
        fixture.refuses(&one_more, OverBudget::KeysExamined);
        filled(FeatureLevel::LEASES, KEYS, 10).admits(&one_more);
    }
}

#[test]
fn long_keys_and_patterns_count_several_times_unless_the_pattern_is_a_prefix() {
    let mut fixture = filled(FeatureLevel::BUDGETS, 4000, 1000);
    // Each key counts 1 + (1000 + 1003) / 128 + 500 / 4 times.
    let costly = delrange(&format!("k/{}x", "*0".repeat(500)), 0);
    assert_eq!(fixture.fails(&costly), ApplyError::OverBudget(OverBudget::KeysExamined));
    assert_eq!(fixture.run(&Command::Count), Reply::Count(4000));
    fixture.admits(&vec![scan(u64::MAX, Some("k/*"), None); KEYS_EXAMINED_MAX / 4000]);
}

#[test]
fn a_transaction_changes_a_hundred_thousand_keys_and_not_one_more() {
    let all = vec![delrange("k/*", 0); KEYS_CHANGED_MAX / 10_000];
    let one_more = [&all[..], &[delrange("k/*", 1)]].concat();
    let mut fixture = filled(FeatureLevel::BUDGETS, KEYS_CHANGED_MAX + 1, 10);
    fixture.refuses(&one_more, OverBudget::KeysChanged);
    let named = Command::MSet { pairs: vec![(text("a"), Bytes::new()); KEYS_CHANGED_MAX] };
    fixture.refuses(&[named, set("a", "1")], OverBudget::KeysChanged);
    fixture.admits(&all);
    assert_eq!(fixture.run(&Command::Count), Reply::Count(1));
    filled(FeatureLevel::LEASES, KEYS_CHANGED_MAX + 1, 10).admits(&one_more);
}

#[test]
fn a_transaction_copies_a_limited_number_of_bytes_and_always_one_value() {
    const VALUE_BYTES: usize = 1 << 20;
    let cycle =
        [expire("a", 9), persist("a"), get_ex("a", Some(Expiration::Seconds(9)), false), rename("a", "b")];
    let cycle = [&cycle[..], &[expire("b", 8), persist("b"), expire("b", 7), rename_nx("b", "a")]].concat();
    let steps: Vec<_> = cycle.into_iter().cycle().take(BYTES_COPIED_MAX / VALUE_BYTES + 1).collect();
    let with_value = |level, bytes| {
        let mut fixture = Fixture::activated(level);
        fixture.run(&set("a", &"v".repeat(bytes)));
        fixture
    };
    let mut fixture = with_value(FeatureLevel::BUDGETS, VALUE_BYTES);
    fixture.refuses(&steps, OverBudget::BytesCopied);
    fixture.admits(&steps[..steps.len() - 1]);
    with_value(FeatureLevel::LEASES, VALUE_BYTES).admits(&steps);
    with_value(FeatureLevel::BUDGETS, BYTES_COPIED_MAX + 1).admits(&steps[..1]);
}

#[test]
fn a_batch_keeps_no_more_changes_than_the_history_takes() {
    let mut fixture = Fixture::latest();
    let reader = fixture.state.reader();
    reader.history().set_bytes_max(100_000);
    fixture.run(&set("a", &"v".repeat(10_000)));
    let HistoryEnd { position, revision, .. } = reader.history().end();
    fixture.apply((1..=100).map(|ttl_ms| Op::Expire { key: "a", ttl_ms }).collect());
    let HistoryExtent { event_count: kept, floor, .. } = reader.history().extent();
    assert_eq!((kept, floor, reader.history().end().position), (4, revision + 96, position + 100));
    assert_eq!(reader.history().read(position, 1, |_| true), Err(ResyncReason::HistoryLost));
    assert_eq!(reader.history().position_after(floor), Ok(position + 96));
}

#[test]
fn from_level_5_on_long_keys_count_several_times_also_for_a_prefix() {
    let steps = |count| vec![scan(u64::MAX, Some("k/*"), None); count];
    let within = KEYS_EXAMINED_MAX / 1000 / (1 + 1000 / COMPARED_BYTES_PER_KEY);
    let mut fixture = filled(FeatureLevel::WEIGHED_BUDGETS, 1000, 1000);
    fixture.admits(&steps(within));
    fixture.refuses(&steps(within + 1), OverBudget::KeysExamined);
    filled(FeatureLevel::BUDGETS, 1000, 1000).admits(&steps(within + 1));
}

#[test]
fn from_level_5_on_a_long_value_is_no_number() {
    for (level, len, is_number) in [
        (FeatureLevel::BUDGETS, NUMBER_BYTES_MAX + 1, true),
        (FeatureLevel::WEIGHED_BUDGETS, NUMBER_BYTES_MAX, true),
        (FeatureLevel::WEIGHED_BUDGETS, NUMBER_BYTES_MAX + 1, false),
    ] {
        let mut fixture = Fixture::activated(level);
        fixture.run(&set("n", &"0".repeat(len)));
        let outcome = fixture.outcome(&Command::Incr { key: text("n") });
        assert_eq!(outcome == Outcome::Reply(Reply::Integer(1)), is_number, "{outcome:?}");
    }
}

#[test]
fn the_work_of_a_copy_follows_from_the_stored_value() {
    let mut fixture = Fixture::latest();
    fixture.run(&set("large", &"v".repeat(640_000)));
    let reader = fixture.state.reader();
    let expire = |key| Op::Expire { key, ttl_ms: 1 };
    assert_eq!([expire("large").work(&reader), expire("none").work(&reader)], [1000, 400]);
    let get = Op::GetDel { key: "large" };
    let numbered = get.clone().numbered(WriteId { writer: 1, number: 1, confirmed_below: 0 });
    assert_eq!([get.work(&reader), numbered.work(&reader)], [0, 1000], "the state keeps that answer");
    assert_eq!([get.has_work(), numbered.has_work()], [false, true]);
}

//! The history: a watcher that follows it has the state, or is told that it does not.

use std::collections::BTreeMap;

use proptest::collection::vec;
use proptest::prelude::*;
use vaylix_proto::watch::{Cause, ResyncReason};

use super::digest::{Other, other};
use super::model::{history, op};
use super::*;

/// The events after a revision, as text.
fn events(fixture: &Fixture, revision: u64) -> Result<Vec<String>, ResyncReason> {
    let reader = fixture.state.reader();
    let history = reader.history();
    let position = history.position_after(revision)?;
    let mut events = Vec::new();
    let value = |entry: &Option<Entry>| {
        entry.as_ref().map_or("-".to_owned(), |entry| String::from_utf8_lossy(entry.value()).into_owned())
    };
    let stretch = history.read(position, usize::MAX, |event| {
        let Event { revision, cause, current, previous } = event;
        events.push(format!(
            "{revision} {} {} {} {}",
            cause.name(),
            event.entry().key_text().unwrap(),
            value(previous),
            value(current)
        ));
        true
    })?;
    assert!(stretch.is_end && stretch.complete == fixture.state.root().revision());
    Ok(events)
}

fn watched() -> Fixture {
    let fixture = Fixture::new();
    fixture.state.reader().history().set_bytes_max(1 << 20);
    let mut fixture = fixture;
    fixture.apply(vec![Op::Activate { level: FeatureLevel::LATEST.get() }]);
    fixture
}

#[test]
fn each_change_has_its_cause_and_what_was_there_before() {
    let mut fixture = watched();
    fixture.run(&set("a", "1"));
    fixture.run(&set("a", "2"));
    fixture.run(&expire("a", 1));
    fixture.run(&del(&["a"]));
    fixture.run(&set_px("b", "3", 5));
    fixture.now_ms += 5;
    fixture.run(&set("b", "4"));
    fixture.run(&rename("b", "c"));
    let expected = [
        "2 created a - 1",
        "3 updated a 1 2",
        "4 expiry-changed a 2 2",
        "5 deleted a 2 -",
        "6 created b - 3",
        "7 expired b 3 -",
        "8 created b - 4",
        "9 deleted b 4 -",
        "9 created c - 4",
    ];
    assert_eq!(events(&fixture, 1), Ok(expected.map(str::to_owned).to_vec()));
    assert_eq!(events(&fixture, 7), Ok(expected[6..].iter().copied().map(str::to_owned).collect()));
}

#[test]
fn a_transaction_has_its_net_effect() {
    let mut fixture = watched();
    fixture.run(&mset(&[("a", "1"), ("b", "1")]));
    fixture.exec(&[set("a", "2"), set("a", "3"), set("new", "x"), del(&["new"]), del(&["b"]), set("b", "5")]);
    assert_eq!(events(&fixture, 2), Ok(vec!["3 updated a 1 3".to_owned(), "3 created b 1 5".to_owned()]));
    fixture.exec(&[set("a", "4"), incr("b"), set("c", "text"), incr("c")]);
    assert_eq!(events(&fixture, 3), Ok(vec![]), "a transaction that fails changes nothing");
}

#[test]
fn what_replaces_all_keys_leaves_a_gap_with_its_reason() {
    let mut fixture = watched();
    fixture.run(&set("a", "1"));
    let position = fixture.state.reader().history().position_after(2).unwrap();
    fixture
        .apply(vec![Op::from_command(&Command::Clear).unwrap(), Op::from_command(&set("b", "1")).unwrap()]);
    assert_eq!(events(&fixture, 2), Err(ResyncReason::Cleared));
    assert_eq!(events(&fixture, 3), Ok(vec!["4 created b - 1".to_owned()]));
    let reader = fixture.state.reader();
    assert_eq!(reader.history().read(position, 9, |_| true), Err(ResyncReason::Cleared));
    fixture.apply(vec![Op::Restore { entries: vec![] }]);
    assert_eq!(events(&fixture, 4), Err(ResyncReason::Restored));
    let view = fixture.state.root();
    fixture.state.replace(view);
    assert_eq!(reader.history().read(position, 9, |_| true), Err(ResyncReason::HistoryLost));
}

#[test]
fn the_history_stays_within_its_memory() {
    let mut fixture = watched();
    fixture.state.reader().history().set_bytes_max(10_000);
    for number in 0..1000 {
        fixture.run(&set("key", &number.to_string()));
        let bytes = fixture.state.reader().history().extent().bytes;
        assert!(bytes <= 10_000);
    }
    let HistoryExtent { event_count: count, floor, .. } = fixture.state.reader().history().extent();
    assert!(count > 10);
    assert_eq!(events(&fixture, floor - 1), Err(ResyncReason::HistoryLost));
    assert_eq!(events(&fixture, floor).unwrap().len(), count);
    // A value that exceeds it alone leaves nothing behind.
    fixture.run(&set("key", &"x".repeat(20_000)));
    assert_eq!(fixture.state.reader().history().extent().event_count, 0);
}

type Held = (Vec<u8>, u64, Option<u64>);

/// A copy of the state that only events change.
struct Copy {
    position: u64,
    complete: u64,
    keys: BTreeMap<String, Held>,
}

fn held(entry: &Entry) -> Held {
    (entry.value().to_vec(), entry.version(), entry.expires_at_ms())
}

impl Copy {
    fn of(state: &State) -> Self {
        let root = state.root();
        let position = state.reader().history().position_after(root.revision()).expect("the view is new");
        let keys = root.iter().map(|entry| (entry.key_text().unwrap().to_owned(), held(entry))).collect();
        Self { position, complete: root.revision(), keys }
    }

    fn read(&mut self, state: &State, events_max: usize) -> Result<bool, ResyncReason> {
        let mut last = self.complete;
        let mut seen = Vec::new();
        let keys = &mut self.keys;
        let stretch = state.reader().history().read(self.position, events_max, |event| {
            assert!(event.revision >= last, "revisions ascend");
            if event.revision > last {
                seen.clear();
            }
            last = event.revision;
            assert!(
                !seen.contains(&event.entry().key_text().unwrap().to_owned()),
                "one event for each key and revision"
            );
            seen.push(event.entry().key_text().unwrap().to_owned());
            let before = keys.remove(event.entry().key_text().unwrap());
            assert_eq!(before, event.previous.as_ref().map(held), "the previous entry");
            let is_new = event.current.is_some() && before.is_none();
            assert!(!is_new || event.cause == Cause::Created);
            if let Some(current) = &event.current {
                keys.insert(event.entry().key_text().unwrap().to_owned(), held(current));
            }
            true
        })?;
        assert!(stretch.complete >= self.complete && (stretch.is_end || stretch.complete <= last));
        (self.position, self.complete) = (stretch.next, stretch.complete);
        Ok(stretch.is_end)
    }
}

proptest! {
    #![proptest_config(crate::random::cases(300))]

    #[test]
    fn a_copy_that_follows_the_events_is_the_state(
        history in history(),
        others in vec(other(), 25),
        steps in vec(1..6_usize, 25),
        bytes_max in prop::sample::select(vec![600, 3000, 1 << 20]),
    ) {
        let mut fixture = Fixture::new();
        fixture.state.reader().history().set_bytes_max(bytes_max);
        fixture.apply(vec![Op::Activate { level: FeatureLevel::LATEST.get() }]);
        let mut copy = Copy::of(&fixture.state);
        for (((passed, events), other), step) in history.iter().zip(&others).zip(&steps) {
            fixture.now_ms = fixture.now_ms.saturating_add_signed(*passed);
            fixture.apply(events.iter().map(op).collect());
            if *step == 5 {
                fixture.apply(vec![Other::op(other, fixture.state.access_revision())]);
            }
            // Some batches are read in part, and then the next ones with them.
            match copy.read(&fixture.state, *step) {
                Ok(false) => continue,
                Ok(true) => {}
                Err(_) => copy = Copy::of(&fixture.state),
            }
            let root = fixture.state.root();
            let keys: BTreeMap<_, _> = root.iter().map(|entry| (entry.key_text().unwrap().to_owned(), held(entry))).collect();
            prop_assert_eq!(&copy.keys, &keys);
            prop_assert_eq!(copy.complete, root.revision());
        }
    }
}

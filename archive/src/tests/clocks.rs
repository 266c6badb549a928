//! The wall clock of the leader differs from the time of the log.

use vaylix_consensus::recover::{ArchiveChoice, Wanted};

use super::*;
use crate::folder::Meta;
use crate::moment::Setback;

const HOUR_MS: i64 = 3_600_000;

/// Writes the object with the change that led to `state` again, with other clocks.
fn redate(node: &Running<'_>, state: &StateView, clock_offset_ms: i64, setback: Option<Setback>) {
    let index = state.applied().unwrap().get();
    let object = node.log().into_iter().rfind(|object| object.number <= index).unwrap();
    let (head, records) = node.folder.read_log(&object).unwrap();
    fs::remove_file(node.site.path(&object)).unwrap();
    assert!(
        node.folder
            .write_log(&records, head.time_ms, Meta { clock_offset_ms, setback, ..head.meta })
            .unwrap()
    );
}

/// The number of keys without a clock, by the wall clock, and by the time of the log; `None` for a refusal.
fn keys_at(node: &Running<'_>, ms: u64) -> [Option<usize>; 3] {
    [None, Some(Clock::Wall), Some(Clock::Log)].map(|clock| {
        let restored = node.folder.restore(Some(Moment { ms, clock }), &ProgressTracker::default());
        assert!(restored.as_ref().err().is_none_or(|error| error.to_string().contains("restore-clock")));

        let choice = ArchiveChoice { clock, ..ArchiveChoice::default() };
        let wanted = Wanted { choice, at_ms: Some(ms), surveyed: None, unused: None };
        let planned = RecoverySource { archive: node.folder.archive.clone(), own: None }.describe(&wanted);
        assert_eq!(planned.err(), restored.as_ref().err().cloned(), "the plan of a recovery agrees");
        restored.ok().map(|restored| restored.state.len())
    })
}

#[test]
fn after_a_correction_of_the_clock_a_time_needs_its_clock() {
    let site = Site::new();
    let node = site.start("a");
    let states = ["before", "right", "mistake"].map(|key| node.step(key));
    states[1..].iter().for_each(|state| redate(&node, state, HOUR_MS, None));
    let wall_ms = |step: usize| states[step].time_ms().strict_add_signed(HOUR_MS);
    assert_eq!(keys_at(&node, wall_ms(1)), [None, Some(2), Some(3)]);
    assert_eq!(keys_at(&node, states[1].time_ms()), [None, Some(1), Some(2)]);
    // The clocks agree about these.
    assert_eq!(keys_at(&node, states[0].time_ms()), [Some(1); 3]);
    assert_eq!(keys_at(&node, wall_ms(2)), [Some(3); 3]);
}

#[test]
fn a_time_that_the_wall_clock_showed_twice_is_the_later_one() {
    let site = Site::new();
    let node = site.start("a");
    let states = ["before", "ahead", "right", "mistake"].map(|key| node.step(key));
    // The clock goes back to the time of the first step.
    let offset_ms = states[0].time_ms().checked_signed_diff(states[2].time_ms()).unwrap();
    let setback = Setback { index: states[1].applied().unwrap().get(), wall_ms: states[0].time_ms() };
    states[2..].iter().for_each(|state| redate(&node, state, offset_ms, Some(setback)));
    assert_eq!(keys_at(&node, states[0].time_ms()), [None, Some(3), Some(1)]);
}

#[test]
fn a_wall_clock_that_has_not_shown_a_time_again_restores_nothing_after_it() {
    let site = Site::new();
    let node = site.start("a");
    let states = ["right", "mistake", "behind"].map(|key| node.step(key));
    let wall_ms = states[2].time_ms().strict_add_signed(-HOUR_MS);
    redate(&node, &states[2], -HOUR_MS, Some(Setback { index: states[1].applied().unwrap().get(), wall_ms }));
    assert_eq!(keys_at(&node, states[0].time_ms() + 1), [None, None, Some(1)]);
}

#[test]
fn a_drill_from_the_future_postpones_none() {
    let site = Site::new();
    let node = site.start("a");
    let drill = node.drill();
    let future = Drill { ended_ms: drill.ended_ms + 9000 * HOUR_MS as u64, ..drill.clone() };
    let ledger = crate::drills::Ledger { ordinal: 2, ..Default::default() };
    node.folder.write_drill(&future, &ledger).unwrap();
    node.stop();
    let schedule = Schedule { drill_interval: Some(Duration::from_millis(1)), ..ON_REQUEST };
    let node = site.start_with(site.config("a"), &[1], schedule);
    let is_new = |passed_ms| drill.ended_ms < passed_ms && passed_ms < future.ended_ms;
    until("a drill passes", || node.archiver.status().drill_passed_ms.is_some_and(is_new));
    assert!(node.folder.drills(u64::MAX).unwrap().passed_ms.is_some_and(is_new));
}

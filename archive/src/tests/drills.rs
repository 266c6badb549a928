//! Drills, and the retention that follows them.

use super::*;
use crate::Range;

#[test]
fn the_first_drill_runs_by_itself_and_the_next_leader_knows_it() {
    let site = Site::new();
    let schedule = Schedule { drill_interval: Some(Duration::from_secs(3600)), ..ON_REQUEST };
    let node = site.start_with(site.config("a"), &[1], schedule);
    until("a drill passes", || node.archiver.status().drill_passed_ms.is_some());
    let drill = node.archiver.status().last_drill;
    node.stop();
    let node = site.start_with(site.config("a"), &[1], schedule);
    node.flush().unwrap();
    let status = node.archiver.status();
    assert_eq!((status.last_drill, status.drill_progress), (drill, None));
}

#[test]
fn a_failed_drill_deletes_nothing_and_starts_a_base_that_passes() {
    let site = Site::new();
    let node = site.start("a");
    node.step("one");
    let node = with_new_base(node, &[2, 1], Some(Duration::ZERO));
    let node = with_new_base(node, &[3, 2, 1], Some(Duration::ZERO));
    node.step("before");
    let before = node.state();
    node.step("two");
    let lost = node.log().pop().unwrap();
    let state = node.step("three");
    fs::remove_file(site.path(&lost)).unwrap();
    site.fail(Fault::RefusesBases);
    let drill = node.drill();
    assert!(drill.outcome == DrillOutcome::Failed && drill.reason.contains(&lost.name), "{drill:?}");
    assert_eq!(node.flush(), Err(Error::Store("no bases".into())), "only that base makes the writes safe");
    site.fail(Fault::None);
    node.flush().unwrap();
    node.assert_restores(None, &state);
    let (bases, status) = (node.folder.bases().unwrap(), node.archiver.status());
    let gap = (status.restorable[0].to_ms, status.restorable[1].from_ms);
    assert_eq!((bases.len(), status.gaps, gap), (4, 1, (before.time_ms(), bases[3].time_ms)));
    assert_eq!(node.folder.survey().unwrap().restorable, status.restorable);
    assert_eq!((node.drill().outcome, node.drill().keys), (DrillOutcome::Passed, 4));
}

#[test]
fn retention_keeps_its_times_the_proven_base_and_other_clusters() {
    let site = Site::new();
    let other = site.start("b");
    let of_other = other.step("other");
    let node = site.start("a");
    let first = node.step("one");
    let node = with_new_base(node, &[2, 1], None);
    let second = node.step("two");
    let node = with_new_base(node, &[3, 2, 1], None);
    let third = node.step("three");
    let node = with_new_base(node, &[4, 3, 2, 1], None);
    let bases = node.folder.bases().unwrap();
    assert_eq!(node.drill().outcome, DrillOutcome::Passed);
    assert_eq!(node.folder.expire(first.time_ms(), bases[2].number), Ok(0));
    node.assert_restores(Some(first.time_ms()), &first);

    // Its head is intact.
    let whole = fs::read(site.path(&bases[1])).unwrap();
    fs::write(site.path(&bases[1]), &whole[..whole.len() - 1]).unwrap();
    assert_eq!(node.folder.expire(second.time_ms(), bases[2].number), Ok(0));
    node.assert_restores(Some(second.time_ms()), &second);
    fs::write(site.path(&bases[1]), whole).unwrap();
    let bases = node.folder.bases().unwrap();

    assert!(node.folder.expire(second.time_ms(), bases[2].number).unwrap() > 1);
    assert_eq!(node.folder.bases().unwrap(), bases[1..]);
    node.assert_restores(Some(second.time_ms()), &second);
    node.stop();

    let node = site.start_with(
        site.config("a"),
        &[4, 3, 2, 1],
        Schedule { keep: Some(Duration::ZERO), ..ON_REQUEST },
    );
    assert_eq!(node.drill().outcome, DrillOutcome::Passed);
    node.flush().unwrap();
    assert_eq!(node.folder.bases().unwrap(), bases[2..], "the drill began with the base before the newest");
    assert_eq!(node.log().iter().filter(|object| object.number <= bases[2].number).count(), 1);
    assert_eq!(node.archiver.status().restorable[0].from_ms, bases[2].time_ms);
    node.assert_restores(Some(third.time_ms()), &third);
    other.assert_restores(None, &of_other);
}

#[test]
fn retention_frees_a_store_that_takes_no_more_objects() {
    let site = Site::new();
    let node = site.start("a");
    node.step("one");
    let node = with_new_base(node, &[2, 1], None);
    with_new_base(node, &[3, 2, 1], None).stop();
    site.fail(Fault::Full);
    let node =
        site.start_with(site.config("a"), &[3, 2, 1], Schedule { keep: Some(Duration::ZERO), ..ON_REQUEST });
    assert_eq!(node.flush(), Err(Error::Store("full".into())));
    let drill = node.drill();
    assert_eq!(node.folder.bases().unwrap().len(), 2);
    assert!(drill.outcome == DrillOutcome::Skipped && drill.reason.ends_with("full"), "{drill:?}");
    assert_eq!(node.archiver.status().drill_passed_ms, None, "the archive lacks the latest writes");
    site.fail(Fault::None);
    assert_eq!(node.drill().outcome, DrillOutcome::Passed);
}

/// A node with four bases, and the states of the two steps after each.
fn with_four_bases(site: &Site, keep: Option<Duration>) -> (Running<'_>, Vec<StateView>) {
    let mut node = site.start("a");
    let mut states = vec![node.step("0a"), node.step("0b")];
    for keys in [&[2, 1][..], &[3, 2, 1], &[4, 3, 2, 1]] {
        node = with_new_base(node, keys, keep);
        states.extend(["a", "b"].map(|step| node.step(&format!("{}{step}", keys.len()))));
    }
    (node, states)
}

#[test]
fn old_damage_fails_one_drill_stays_in_the_status_and_may_heal() {
    for mishap in [Mishap::Gone, Mishap::Cold, Mishap::Unreadable, Mishap::Changed] {
        let site = Site::new();
        let (node, states) = with_four_bases(&site, None);
        assert_eq!(node.drill().outcome, DrillOutcome::Passed);
        let index = states[1].applied().unwrap().get();
        let object = node.log().into_iter().rfind(|object| object.number <= index).unwrap();
        site.spoil(&object, mishap);
        let drill = node.drill();
        assert!(drill.outcome == DrillOutcome::Failed && drill.reason.contains(&object.name), "{drill:?}");
        assert_eq!(node.archiver.status().gaps, 1);
        assert_eq!(node.drill().outcome, DrillOutcome::Passed);
        node.stop();

        let node = site.start_with(site.config("a"), &[4, 3, 2, 1], ON_REQUEST);
        until("the next leader knows it", || {
            node.flush().is_ok() && node.archiver.status().damage.len() == 1
        });
        let bases = node.folder.bases().unwrap();
        let status = node.archiver.status();
        assert_eq!(bases.len(), 4, "no base can mend old damage");
        assert_eq!(status.unrestorable_ms(), bases[1].time_ms - states[0].time_ms(), "{mishap:?}");
        assert_eq!(node.folder.survey().unwrap().restorable, status.restorable);

        site.illness.lock().unwrap().mishaps.clear();
        assert_eq!(node.drill().outcome, DrillOutcome::Passed);
        let status = node.archiver.status();
        assert_eq!((status.damage.len(), status.unrestorable_ms()), (0, 0));
    }
}

#[test]
fn lost_bases_are_lost_times_but_those_that_the_retention_deletes_are_not() {
    let site = Site::new();
    let (node, _) = with_four_bases(&site, None);
    let bases = node.folder.bases().unwrap();
    node.drill();
    site.spoil(&bases[0], Mishap::Gone);
    node.flush().unwrap();
    let lost = Some(Range { from_ms: bases[0].time_ms, to_ms: bases[1].time_ms });
    assert_eq!(node.archiver.status().lost, lost);
    node.stop();

    // Another node knows it from the store.
    fs::remove_file(site.root.path().join("a/archive.state")).unwrap();
    let node = site.start_with(site.config("a"), &[4, 3, 2, 1], ON_REQUEST);
    until("it shows the loss", || node.flush().is_ok() && node.archiver.status().lost == lost);
    let node = with_new_base(node, &[5, 4, 3, 2, 1], Some(Duration::ZERO));
    node.drill();
    node.stop();
    let node = site.start_with(site.config("a"), &[5, 4, 3, 2, 1], ON_REQUEST);
    node.drill();
    assert_eq!((node.folder.bases().unwrap().len(), node.archiver.status().lost), (2, None));
}

#[test]
fn cold_bases_stop_neither_uploads_nor_the_retention() {
    let site = Site::new();
    let (node, _) = with_four_bases(&site, None);
    let bases = node.folder.bases().unwrap();
    node.stop();
    bases[..3].iter().for_each(|base| site.spoil(base, Mishap::Cold));
    let node = site.start_with(site.config("a"), &[4, 3, 2, 1], ON_REQUEST);
    node.assert_restores(None, &node.step("later"));
    assert_eq!(node.folder.survey().unwrap().restorable[0].from_ms, bases[3].time_ms);
    assert!(node.folder.expire(bases[2].time_ms, bases[3].number).unwrap() > 2);
    assert_eq!(node.folder.bases().unwrap(), bases[2..]);
}

#[test]
fn a_retention_that_fails_shows_until_it_succeeds() {
    let site = Site::new();
    let (node, _) = with_four_bases(&site, Some(Duration::ZERO));
    site.fail(Fault::RefusesDeletes);
    assert_eq!(node.drill().outcome, DrillOutcome::Passed);
    assert_eq!(node.archiver.status().retention_error.as_deref(), Some("no deletes"));
    site.fail(Fault::None);
    node.drill();
    assert_eq!(node.archiver.status().retention_error, None);
}

#[test]
fn a_drill_with_the_used_keys_reaches_the_digest_of_all_keys_and_finds_damage() {
    let site = Site::new();
    let node = site.start("a");
    for key in ["one", "two", "three"] {
        node.step(key);
    }
    let node = with_new_base(node, &[2, 1], None);
    let before = node.step("two");
    node.step("four");
    let lost = node.log().pop().unwrap();
    let state = node.step("five");
    let verify = || node.folder.verify(Held::UsedKeys, &ProgressTracker::default()).newest;

    let restored = verify().unwrap();
    assert_eq!(restored.state.digest(), state.digest());
    assert_eq!((restored.state.len(), restored.state.len_with_omitted()), (3, 5));
    assert_eq!(restored.digests, 4, "those of the base and of three log objects");

    fs::remove_file(site.path(&lost)).unwrap();
    let error = verify().err().unwrap();
    assert!(matches!(error, Error::Broken { reached_ms, .. } if reached_ms == before.time_ms()), "{error}");

    let base = site.path(node.folder.bases().unwrap().last().unwrap());
    let whole = fs::read(&base).unwrap();
    fs::write(&base, &whole[..whole.len() - 1]).unwrap();
    assert!(matches!(verify(), Err(Error::Damaged { .. })));
}

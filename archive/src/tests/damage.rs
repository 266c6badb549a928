//! A damaged, missing, swapped or foreign object never gives a wrong state.

use super::*;
use crate::folder::Meta;

/// What can happen to an object, as its new content; `None`: it is gone.
fn mishaps(content: &[u8], others: &[Vec<u8>]) -> Vec<Option<Vec<u8>>> {
    let flipped = (0..content.len()).step_by(23).chain([content.len() - 1]).map(|at| {
        let mut changed = content.to_vec();
        changed[at] ^= 1;
        changed
    });
    let cut = [0, 50, content.len() / 2, content.len() - 1].map(|len| content[..len].to_vec());
    let others = others.iter().filter(|other| *other != content).cloned();
    flipped.chain(cut).chain([[content, b"x"].concat()]).chain(others).map(Some).chain([None]).collect()
}

#[test]
fn each_mishap_of_each_object_gives_the_right_state_or_an_error() {
    let site = Site::new();
    let node = site.start("a");
    let mut states = vec![node.step("one"), node.step("two")];
    node.stop();
    let node = site.start_with(site.config("a"), &[2, 1], ON_REQUEST);
    node.await_bases(2);
    states.extend([node.step("three"), node.step("four")]);
    // Another cluster with the same key, and with objects of the same names.
    let stranger = site.start("b");
    ["un", "deux"].iter().for_each(|key| drop(stranger.step(key)));
    let (folder, bases, log) = (node.folder.clone(), node.folder.bases().unwrap(), node.log());
    drop((node, stranger));
    let all: Vec<_> =
        files(&site.root.path().join("archive")).iter().map(|file| fs::read(file).unwrap()).collect();
    let tracker = ProgressTracker::default();

    for object in bases.iter().chain(&log) {
        let (path, is_base) = (site.path(object), bases.contains(object));
        let content = fs::read(&path).unwrap();
        for mishap in mishaps(&content, &all) {
            match &mishap {
                Some(changed) => fs::write(&path, changed).unwrap(),
                None => fs::remove_file(&path).unwrap(),
            }
            // Nothing is left that tells of it.
            let is_unnoticed = mishap.is_none() && Some(object) == log.last();
            for (number, state) in states.iter().enumerate() {
                let at_ms = (number < 3).then(|| state.time_ms());
                let expected = if is_unnoticed && number == 3 { &states[2] } else { state };
                let is_needed = match is_base {
                    true => *object == bases[0] && number < 2,
                    false => {
                        object.number <= state.applied().unwrap().get()
                            && (number < 2 || object.number > bases[1].number)
                    }
                };
                match folder.restore(at(at_ms), &tracker) {
                    Ok(restored) => {
                        assert!(restored.state.iter().eq(expected.iter()), "{}: state {number}", object.name)
                    }
                    Err(error) => {
                        assert!(is_needed, "{} is not needed for state {number}: {error}", object.name)
                    }
                }
            }
            let may_pass = is_unnoticed || is_base && mishap.is_none();
            assert!(verify(&folder).is_err() || may_pass, "the drill passes without {}", object.name);
        }
        fs::write(&path, content).unwrap();
    }
    assert_eq!(verify(&folder).unwrap().base_index, bases[0].number);
}

#[test]
fn an_older_base_does_not_end_before_the_damaged_one() {
    let site = Site::new();
    let node = site.start_with(site.config("b"), &[1], ON_REQUEST);
    node.flush().unwrap();
    node.step("one");
    node.stop();
    let node = site.start_with(site.config("b"), &[2, 1], ON_REQUEST);
    node.await_bases(2);
    let (folder, newest, log) =
        (node.folder.clone(), node.folder.bases().unwrap().pop().unwrap(), node.log());
    drop(node);
    fs::write(site.path(&newest), "damaged").unwrap();
    log.iter().for_each(|object| fs::remove_file(site.path(object)).unwrap());
    let error = folder.restore(None, &ProgressTracker::default()).err().unwrap().to_string();
    assert!(error.contains(&newest.name) && error.contains("is missing"), "{error}");
}

#[test]
fn authentic_entries_that_lead_to_another_state_fail_the_digest() {
    let site = Site::new();
    let node = site.start("a");
    let (first, second) = (node.step("one"), node.step("two"));
    node.step("three");
    let object =
        node.log().into_iter().rfind(|object| object.number <= second.applied().unwrap().get()).unwrap();
    let (head, mut records) = node.folder.read_log(&object).unwrap();
    let body = &mut records.last_mut().unwrap().body;
    let at = body.windows(5).position(|window| window == b"value").unwrap();
    *body = [&body[..at], b"other", &body[at + 5..]].concat().into();
    // With its own digest, and as an object of a backlog, which has none.
    for digest in [head.meta.digest.clone(), Vec::new()] {
        fs::remove_file(site.path(&object)).unwrap();
        assert!(node.folder.write_log(&records, head.time_ms, Meta { digest, ..head.meta.clone() }).unwrap());
        for at_ms in [None, Some(second.time_ms())] {
            let error = node.restore(at_ms).err().unwrap().to_string();
            assert!(
                error.contains("a digest that does not match")
                    && error.ends_with(&shown_time(first.time_ms())),
                "{error}"
            );
        }
        node.assert_restores(Some(first.time_ms()), &first);
        let drilled = node.folder.verify(Held::UsedKeys, &ProgressTracker::default()).newest;
        assert!(matches!(drilled, Err(Error::Refused(why)) if why.contains("a digest that does not match")));
    }
}

#[test]
fn a_leader_continues_after_a_damaged_last_object_or_base() {
    for damages_base in [false, true] {
        let site = Site::new();
        let node = site.start("a");
        node.step("one");
        let object = if damages_base { node.folder.bases().unwrap() } else { node.log() }.pop().unwrap();
        node.stop();
        fs::write(site.path(&object), "damaged").unwrap();
        let node = site.start("a");
        node.assert_restores(None, &node.step("two"));
        assert_eq!(node.drill().outcome, DrillOutcome::Passed);
    }
}

#[test]
fn a_listing_a_flush_and_a_new_leader_find_a_missing_log_object() {
    for (lost, restarts) in [(1, false), (3, true), (4, false)] {
        let site = Site::new();
        let mut node = site.start("a");
        let states: Vec<_> = (0..6).map(|number| node.step(&format!("key{number}"))).collect();
        let index = states[lost].applied().unwrap().get();
        let object = node.log().into_iter().rfind(|object| object.number <= index).unwrap();
        fs::remove_file(site.path(&object)).unwrap();
        let (survey, before_ms) = (node.folder.survey().unwrap(), states[lost - 1].time_ms());
        assert_eq!(
            (survey.restorable[0].to_ms, survey.problems),
            (before_ms, vec![object.damaged("is missing")])
        );
        if restarts {
            node.stop();
            node = site.start_with(site.config("a"), &[1], ON_REQUEST);
            until("it has a new base", || node.archiver.status().phase == Phase::Archiving);
        } else {
            node.flush().unwrap();
        }
        node.assert_restores(None, &node.state());
        let status = node.archiver.status();
        assert_eq!((status.gaps, status.restorable.len(), status.restorable[0].to_ms), (1, 2, before_ms));
    }
}

#[test]
fn an_idle_mark_shows_that_the_last_object_is_missing() {
    let site = Site::new();
    let node = site.start("a");
    let before = node.step("one");
    node.step("two");
    node.flush().unwrap();
    fs::remove_file(site.path(&node.log().pop().unwrap())).unwrap();
    assert!(
        matches!(node.restore(None), Err(Error::Broken { reached_ms, .. }) if reached_ms == before.time_ms())
    );
}

#[test]
fn the_leader_replaces_a_base_that_the_store_cannot_read() {
    let site = Site::new();
    let node = site.start("a");
    node.step("one");
    site.spoil(&node.folder.bases().unwrap()[0], Mishap::Unreadable);
    node.await_bases(2);
    node.assert_restores(None, &node.step("two"));
}

#[test]
fn a_store_that_reads_nothing_has_no_damage() {
    let site = Site::new();
    let node = site.start("a");
    node.step("one");
    for object in node.folder.bases().unwrap().iter().chain(&node.log()) {
        site.spoil(object, Mishap::Cold);
    }
    assert!(matches!(node.restore(None), Err(Error::Denied(_))));
}

#[test]
fn a_folder_that_is_throttled_for_many_attempts_is_no_damage() {
    let site = Site::new();
    let node = site.start("a");
    node.step("one");
    let state = node.step("two");
    site.fail(Fault::ThrottlesLog(100));
    node.assert_restores(None, &state);
}

#[test]
fn a_flush_repairs_a_log_with_an_empty_or_cut_object() {
    for (from_end, len) in [(0, 0), (1, 0), (0, 100), (1, 100)] {
        let site = Site::new();
        let node = site.start("a");
        for key in ["one", "two", "three"] {
            node.step(key);
        }
        let path = site.path(node.log().iter().nth_back(from_end).unwrap());
        fs::write(&path, &fs::read(&path).unwrap()[..len]).unwrap();
        node.assert_restores(None, &node.step("four"));
    }
}

//! A server runs on a copy of a data directory, with the settings of the original.

use super::*;

fn copy_data(site: &Site) {
    copy_directory(&site.root.path().join("a"), &site.root.path().join("copy"));
}

fn start_copy(site: &Site) -> Running<'_> {
    site.start_with(site.config("copy"), &[1], ON_REQUEST)
}

#[test]
fn a_copy_stops_archiving_for_good() {
    for writes in [0, 1, 5] {
        let site = Site::new();
        site.start("a").stop();
        copy_data(&site);
        let node = site.start("a");
        let copy = start_copy(&site);
        (0..writes).for_each(|_| copy.set("foreign", "value"));
        let Err(conflict @ Error::Conflict(_)) = copy.flush() else { panic!("with {writes} writes") };
        assert!(conflict.to_string().contains("--from-archive"), "{conflict}");
        assert_eq!(copy.archiver.status().phase, Phase::Conflict);
        node.assert_restores(None, &node.step("one"));

        // Without its log, the copy could not compare any more.
        (0..5).for_each(|_| copy.set("foreign", "value"));
        copy.purge_log();
        copy.stop();
        assert!(matches!(start_copy(&site).flush(), Err(Error::Conflict(_))));
        node.assert_restores(None, &node.step("two"));
    }
}

#[test]
fn a_copy_without_its_log_does_not_continue_the_archive() {
    for remembers in [true, false] {
        let site = Site::new();
        site.start("a").stop();
        copy_data(&site);
        if !remembers {
            fs::remove_file(site.root.path().join("copy/archive.state")).unwrap();
        }
        let node = site.start("a");
        node.step("one");
        site.fail(Fault::Away);
        let copy = start_copy(&site);
        (0..20).for_each(|_| copy.set("foreign", "value"));
        copy.purge_log();
        site.fail(Fault::None);
        assert!(matches!(copy.flush(), Err(Error::Unproven(_))));
        assert_eq!(copy.archiver.status().phase, Phase::Conflict);
        node.assert_restores(None, &node.step("two"));
    }
}

#[test]
fn a_copy_of_an_idle_server_waits_and_finds_that_the_original_lives() {
    let site = Site::new();
    let node = site.start("a");
    node.step("one");
    copy_data(&site);
    let copy = start_copy(&site);
    copy.set("foreign", "value");
    assert!(copy.flush().unwrap_err().to_string().contains("was copied or moved"));
    node.let_time_pass();
    node.flush().unwrap();
    assert!(matches!(copy.flush(), Err(Error::Conflict(_))));
    node.assert_restores(None, &node.step("two"));
}

#[test]
fn a_clone_of_a_disk_waits_although_its_files_have_the_same_inodes() {
    let site = Site::new();
    site.start("a").stop();
    fs::rename(site.root.path().join("a"), site.root.path().join("copy")).unwrap();
    assert!(start_copy(&site).flush().unwrap_err().to_string().contains("was copied or moved"));
}

#[test]
fn a_moved_directory_continues_when_no_original_answers() {
    let site = Site::new();
    let node = site.start("a");
    let before = node.step("one");
    node.stop();
    copy_data(&site);
    let schedule = Schedule { idle_interval: Duration::from_millis(10), ..ON_REQUEST };
    let moved = site.start_with(site.config("copy"), &[1], schedule);
    until("it archives", || moved.flush().is_ok());
    moved.stop();
    let moved = site.start("copy");
    moved.assert_restores(None, &moved.step("two"));
    moved.assert_restores(Some(before.time_ms()), &before);
}

#[test]
fn the_base_that_an_earlier_release_took_of_a_copy_is_a_conflict_and_is_not_restored_unasked() {
    let site = Site::new();
    let (node, copy) = (site.start("a"), site.start("b"));
    let before = node.step("one");
    node.let_time_pass();
    (0..20).for_each(|_| copy.set("foreign", "value"));
    let (last, state) = copy.node.applied_state().unwrap();
    let chain = folder::Chain { after: last.index, gap_from_ms: Some(before.time_ms()) };
    let meta = folder::Meta { chain, ..folder::Meta::default() };
    node.folder.write_base((last, state.time_ms()), state, meta, limits::PART_BYTES, &|_| Ok(())).unwrap();
    copy.let_time_pass();

    // The request wakes the thread as its interval would: unlike a flush, that looks at no base first.
    node.set("two", "value");
    node.archiver.request_drill().unwrap();
    until("the restore refuses", || {
        node.restore(None).is_err_and(|error| error.to_string().contains("two copies"))
    });
    assert!(matches!(node.flush(), Err(Error::Conflict(_))));
    node.assert_restores(Some(before.time_ms()), &before);
}

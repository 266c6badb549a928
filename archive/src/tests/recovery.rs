//! The archive as the source of `vaylix recover`.

use vaylix_consensus::ClusterId;
use vaylix_consensus::recover::{ArchiveChoice, Archived, FromArchive, Wanted};

use super::*;

fn describe(site: &Site, own: Option<Archive>, at_ms: Option<u64>) -> Result<Archived> {
    let wanted = Wanted { choice: ArchiveChoice::default(), at_ms, surveyed: None };
    RecoverySource { archive: site.archive(&[1]), own }.describe(&wanted)
}

/// Restores the newest state with the pins of a plan that has seen `archived`.
fn restore(site: &Site, archived: &Archived, must_be_silent: bool) -> Result<StateView> {
    let from = FromArchive {
        location: archived.location.clone(),
        cluster: archived.cluster,
        last_index: archived.end.index,
        clock: None,
        silent_since_ms: must_be_silent.then_some(archived.uploaded_ms),
        replaces_unused: false,
    };
    let source = RecoverySource { archive: site.archive(&[1]), own: None };
    Ok(source.restore(&from, None, &ProgressTracker::default())?.state)
}

#[test]
fn a_restore_gives_up_if_the_archive_contradicts_the_plan() {
    let site = Site::new();
    let node = site.start("a");
    let first = node.step("one");
    let planned = describe(&site, None, None).unwrap();
    assert_eq!(Some(planned.end.index), first.applied().map(|applied| applied.get()));
    assert_eq!(restore(&site, &planned, true).unwrap().digest(), first.digest());

    node.step("two");
    assert!(restore(&site, &planned, true).err().unwrap().to_string().contains("may still be running"));
    assert_eq!(restore(&site, &planned, false).unwrap().len(), 2);

    let planned = describe(&site, None, None).unwrap();
    fs::remove_file(site.path(node.log().last().unwrap())).unwrap();
    assert!(restore(&site, &planned, false).err().unwrap().to_string().contains("when the plan was made"));
}

#[test]
fn a_copy_of_the_own_archive_counts_as_the_own_one() {
    let site = Site::new();
    let node = site.start("a");
    node.step("one");
    let at = |name: &str| site.root.path().join(name);
    fs::create_dir(at("empty")).unwrap();
    copy_directory(&at("archive"), &at("copy"));
    node.step("two");

    let wanted = Wanted {
        choice: ArchiveChoice::default(),
        at_ms: None,
        surveyed: Some(ClusterId::from_bytes([7; 16])),
    };
    let beside = |own: &str| {
        let source =
            RecoverySource { archive: site.archive_at("copy", &[1]), own: Some(site.archive_at(own, &[1])) };
        source.describe(&wanted).unwrap()
    };
    let archived = beside("archive");
    assert!(archived.is_own && archived.end_of_surveyed.is_none());
    assert!(archived.uploads.iter().any(|(_, uploaded_ms)| *uploaded_ms > archived.uploaded_ms));
    assert!(archived.warnings[0].contains("has later writes"), "{archived:?}");
    assert!(!beside("empty").is_own);
    assert!(beside("missing").warnings[0].contains("cannot be read"));
}

#[test]
fn a_plan_warns_of_an_idle_cluster_on_a_store_that_refuses_deletes() {
    let site = Site::new();
    let node = site.start("a");
    let warnings = || describe(&site, Some(site.archive(&[1])), None).unwrap().warnings.join("\n");
    let leave_mark = || {
        node.let_time_pass();
        node.flush().unwrap();
    };
    node.step("one");
    leave_mark();
    leave_mark();
    assert_eq!(warnings(), "");

    site.fail(Fault::RefusesDeletes);
    leave_mark();
    assert!(warnings().contains("may still be running"), "{}", warnings());

    node.step("two");
    assert_eq!(warnings(), "");
}

#[test]
fn a_plan_refuses_a_time_before_the_archive_and_a_store_that_is_away() {
    let site = Site::new();
    let time_ms = site.start("a").step("one").time_ms();
    describe(&site, None, Some(time_ms)).unwrap();
    assert!(describe(&site, None, Some(1)).unwrap_err().to_string().contains("the archive can restore"));

    site.fail(Fault::Away);
    assert_eq!(describe(&site, None, None).unwrap_err(), Error::Store("away".into()));
}

#[test]
fn an_earlier_cluster_lacks_the_writes_of_its_successor() {
    let site = Site::new();
    let first = site.start("a");
    first.step("one");
    let old = first.folder.cluster;
    first.stop();
    let second = origins::rebuild(&site, "b", origins::restore(&site, None, None).unwrap());
    let written_ms = second.step("two").time_ms();
    let new = second.folder.cluster;

    let describe = |cluster, surveyed| {
        let wanted =
            Wanted { choice: ArchiveChoice { cluster, ..ArchiveChoice::default() }, at_ms: None, surveyed };
        RecoverySource { archive: site.archive(&[1]), own: None }.describe(&wanted)
    };
    let earlier = describe(Some(old), Some(new)).unwrap();
    assert_eq!((earlier.end_of_surveyed, earlier.discards_until_ms), (None, written_ms));
    assert!(earlier.warnings[0].contains(&format!("lack the writes of cluster {new}")), "{earlier:?}");

    assert!(describe(None, Some(old)).unwrap_err().to_string().contains("choose one of them with --cluster"));
    assert_eq!(describe(Some(new), Some(old)).unwrap().end_of_surveyed, Some(earlier.end));

    // The newest base of the successor has a key that the operator lacks.
    second.stop();
    site.start_with(site.config("b"), &[2, 1], ON_REQUEST).await_bases(2);
    assert!(describe(Some(old), None).unwrap().warnings[0].contains("may have later writes"));
}

#[test]
fn a_plan_refuses_the_newest_state_behind_a_missing_object() {
    let site = Site::new();
    let node = site.start("a");
    let before_ms = node.step("one").time_ms();
    node.step("two");
    let missing = node.log().pop().unwrap();
    node.step("three");
    fs::remove_file(site.path(&missing)).unwrap();

    assert!(describe(&site, None, None).unwrap_err().to_string().contains("add --at"));
    describe(&site, None, Some(before_ms)).unwrap();
}

//! The archive as the source of `vaylix recover`.

use std::collections::BTreeSet;

use vaylix_consensus::ClusterId;
use vaylix_consensus::recover::{ArchiveChoice, Archived, FromArchive, Wanted};

use super::*;

fn describe(site: &Site, own: Option<Archive>, at_ms: Option<u64>) -> Result<Archived> {
    let wanted = Wanted { choice: ArchiveChoice::default(), at_ms, surveyed: None, unused: None };
    RecoverySource { archive: site.archive(&[1]), own }.describe(&wanted)
}

/// The pins of a plan that has seen `archived`.
fn pins(archived: &Archived) -> FromArchive {
    FromArchive {
        location: archived.location.clone(),
        cluster: archived.cluster,
        last_index: archived.end.index,
        clock: None,
        silent_since_ms: None,
        replaces_unused: false,
        unused: None,
    }
}

/// Restores the newest state.
fn restore(site: &Site, archived: &Archived, must_be_silent: bool) -> Result<StateView> {
    let from =
        FromArchive { silent_since_ms: must_be_silent.then_some(archived.uploaded_ms), ..pins(archived) };
    let source = RecoverySource { archive: site.archive(&[1]), own: None };
    Ok(source.restore(&from, None, true, &ProgressTracker::default())?.state)
}

/// Plans and restores each time of `cluster` with these keys, and checks that both refuse it, or that the restore has
/// the cluster and the last write that the plan has promised. `writes` has the cluster and the time of each write.
/// Returns how the outcome changes with the time: the cluster that served, or the kind of the refusal.
fn compare(
    site: &Site,
    keys: &[u8],
    cluster: ClusterId,
    writes: &[(ClusterId, u64)],
) -> Vec<Result<ClusterId, String>> {
    let source = RecoverySource { archive: site.archive(keys), own: None };
    // The outcome changes only at a write, at a base, or at the beginning or end of a cluster.
    let mut edges: Vec<_> = writes.iter().map(|(_, time_ms)| *time_ms).collect();
    for folder in site.archive(&[1, 2, 3]).folders().unwrap() {
        let life = folder.life().unwrap();
        edges.extend(folder.bases().unwrap().iter().map(|base| base.time_ms));
        edges.extend(life.origin.and_then(|origin| origin.rebuilt_ms).into_iter().chain([life.last_ms]));
    }
    let times: BTreeSet<_> = edges.into_iter().flat_map(|edge| [edge - 1, edge, edge + 1]).collect();

    let mut outcomes = Vec::new();
    for at_ms in times.into_iter().map(Some).chain([None]) {
        let choice = ArchiveChoice { cluster: Some(cluster), ..ArchiveChoice::default() };
        let planned = source.describe(&Wanted { choice, at_ms, surveyed: None, unused: None });
        let restored =
            source.archive.folder(cluster).restore_along_origins(at(at_ms), &ProgressTracker::default());
        outcomes.push(match (planned, restored) {
            (Ok(plan), Ok(restored)) => {
                assert_eq!(plan.serving, Some(restored.cluster), "{at_ms:?}");
                let promised_ms = plan.newest_ms.min(at_ms.unwrap_or(u64::MAX));
                let own = writes.iter().filter(|(cluster, _)| *cluster == restored.cluster);
                for (_, time_ms) in own {
                    let is_restored = restored
                        .state
                        .iter()
                        .any(|entry| entry.key_bytes() == key_of(writes, *time_ms).as_bytes());
                    assert_eq!(is_restored, *time_ms <= promised_ms, "the write of {time_ms} at {at_ms:?}");
                }
                let rebuilt = source.restore(&pins(&plan), at_ms, true, &ProgressTracker::default()).unwrap();
                assert_eq!(rebuilt.state.digest(), restored.state.digest());
                Ok(restored.cluster)
            }
            (Err(refusal), Err(_)) => Err(kind_of(&refusal.to_string())),
            (Ok(_), Err(error)) => panic!("the plan promises {at_ms:?}, but {error}"),
            (Err(refusal), Ok(_)) => panic!("{at_ms:?} can be restored, but {refusal}"),
        });
    }
    outcomes.dedup();
    outcomes
}

fn kind_of(refusal: &str) -> String {
    let kinds = ["add that key", "had started", "before the oldest base"];
    kinds.into_iter().find(|kind| refusal.contains(kind)).expect(refusal).to_owned()
}

/// Each write sets the key with its number.
fn key_of(writes: &[(ClusterId, u64)], time_ms: u64) -> String {
    writes.iter().position(|(_, written_ms)| *written_ms == time_ms).unwrap().to_string()
}

fn write(node: &Running<'_>, count: usize, writes: &mut Vec<(ClusterId, u64)>) {
    for _ in 0..count {
        writes.push((node.folder.cluster, node.step(&writes.len().to_string()).time_ms()));
    }
}

/// Stops the node, and forms the next cluster from this time of `cluster`.
fn recover<'a>(node: Running<'a>, name: &str, cluster: ClusterId, at_ms: Option<u64>) -> Running<'a> {
    let site = node.site;
    node.stop();
    let rebuild = site.archive(&[1]).folder(cluster).rebuild(at(at_ms), &ProgressTracker::default()).unwrap();
    let mut state = rebuild.restored.state;
    state.set_origin(rmp_serde::to_vec_named(&rebuild.origin).unwrap().into());
    origins::rebuild(site, name, state)
}

#[test]
fn the_plan_and_the_restore_agree_on_every_time_of_several_recoveries() {
    let site = Site::new();
    let mut writes = Vec::new();
    let node = site.start("first");
    write(&node, 3, &mut writes);
    let first = node.folder.cluster;
    let node = recover(node, "back", first, Some(writes[0].1));
    write(&node, 2, &mut writes);
    let back = node.folder.cluster;
    let node = recover(node, "undone", first, None);
    write(&node, 2, &mut writes);
    let undone = node.folder.cluster;
    let node = recover(node, "last", undone, Some(writes[5].1));
    write(&node, 2, &mut writes);
    let last = node.folder.cluster;
    node.stop();

    let between = Err("had started".to_owned());
    for (cluster, expected) in [
        (first, vec![Ok(first)]),
        (back, vec![Ok(first), Ok(back)]),
        (undone, vec![Ok(first), between.clone(), Ok(undone)]),
        (last, vec![Ok(first), between, Ok(undone), Ok(last)]),
    ] {
        let mut outcomes = compare(&site, &[1], cluster, &writes);
        // No cluster serves between a restore and the first base.
        outcomes.retain(|outcome| *outcome != Err("before the oldest base".to_owned()));
        assert_eq!(outcomes, expected);
    }
}

#[test]
fn the_plan_and_the_restore_agree_on_every_time_without_one_of_three_keys() {
    let site = Site::new();
    let mut writes = Vec::new();
    let node = site.start("a");
    // More objects than a dry run reads.
    write(&node, 36, &mut writes);
    let node = with_new_base(node, &[2, 1], None);
    write(&node, 2, &mut writes);
    let node = with_new_base(node, &[3, 2, 1], None);
    write(&node, 2, &mut writes);
    let cluster = node.folder.cluster;
    node.stop();

    let lacks_key = Err("add that key".to_owned());
    for (keys, expected) in [
        ([1, 2], vec![Ok(cluster), lacks_key.clone()]),
        ([1, 3], vec![Ok(cluster), lacks_key.clone(), Ok(cluster)]),
        ([2, 3], vec![lacks_key, Ok(cluster)]),
    ] {
        // The first outcome is that of the time before the first base.
        assert_eq!(compare(&site, &keys, cluster, &writes)[1..], expected, "{keys:?}");
    }
}

#[test]
fn the_nodes_own_empty_cluster_is_no_choice_and_eight_digits_name_a_cluster() {
    let site = Site::new();
    let [lost, empty] = ["lost", "empty"].map(|name| site.start(name).folder.cluster);
    let describe = |keys, cluster: Option<String>, unused| {
        let cluster = cluster.map(|text| parse_cluster_option(&text).unwrap());
        let wanted = Wanted {
            choice: ArchiveChoice { cluster, ..ArchiveChoice::default() },
            at_ms: None,
            surveyed: None,
            unused,
        };
        RecoverySource { archive: site.archive(keys), own: None }
            .describe(&wanted)
            .map(|archived| archived.cluster)
    };

    assert_eq!(describe(&[1], None, Some(empty)), Ok(lost));
    assert_eq!(describe(&[1], Some(lost.short()), None), Ok(lost));
    assert!(!describe(&[1], None, None).unwrap_err().to_string().contains("key"));
    assert!(describe(&[2], None, None).unwrap_err().to_string().contains("add that key"));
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
        unused: None,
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
fn an_idle_cluster_keeps_uploading_to_a_store_that_refuses_deletes() {
    let site = Site::new();
    let often = Duration::from_millis(10);
    let node = site.start_with(
        site.config("a"),
        &[1],
        Schedule { interval: often, idle_interval: often, ..ON_REQUEST },
    );
    node.step("one");
    site.fail(Fault::RefusesDeletes);

    let uploaded_ms = || describe(&site, None, None).unwrap().uploaded_ms;
    for _ in 0..5 {
        let before_ms = uploaded_ms();
        until("a rebuild sees that the cluster runs", || uploaded_ms() > before_ms);
    }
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
        let wanted = Wanted {
            choice: ArchiveChoice { cluster, ..ArchiveChoice::default() },
            at_ms: None,
            surveyed,
            unused: None,
        };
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

//! `--from-archive`: on empty nodes, beside survivors, on a working cluster, and as a rehearsal.

use std::fs;
use std::path::Path;

use vaylix_testkit::clocks::Clocks;
use vaylix_testkit::ctl::{admin_address, ctl};
use vaylix_testkit::outcome::outcome;
use vaylix_testkit::{Server, scratch, wire};

use super::archive::{flush, flush_at};
use super::steps::{
    REFUSED, SMALL_SEGMENTS, ask_for, assert_contains, assert_untouched, at_leader, audit_log, command_in,
    expect_one_cluster, last_change, pin_admin_address, recover, start, write,
};
use crate::archive::Place;
use crate::support::{Cluster, FAST_ELECTIONS, until};
use crate::upstream::await_value;

/// A cluster whose clock is an hour behind until the disaster, so that no test waits for its archive to fall silent.
pub(super) struct Production {
    pub(super) cluster: Cluster,
    pub(super) place: Place,
    clocks: Clocks,
}

impl Production {
    /// `k` is `old`, also in the archive. `None` if clocks cannot be set.
    pub(super) fn start() -> Option<Self> {
        Self::start_with(None)
    }

    /// The same with another program on n3.
    pub(super) fn start_with(program: Option<&Path>) -> Option<Self> {
        let place = Place::new();
        let clocks = Clocks::new(1)?;
        clocks.set(0, "-1h");
        let variables = clocks.variables(0);
        let flags: Vec<_> = variables.iter().map(String::as_str).chain(place.flags()).collect();

        let mut cluster = Cluster::prepare(3, &[&FAST_ELECTIONS[..], &SMALL_SEGMENTS, &flags].concat());
        cluster.use_program(2, program);
        cluster.start_all();
        cluster.settle();
        write(&cluster, b"old");
        flush(&cluster);
        Some(Self { cluster, place, clocks })
    }

    /// Kills the running nodes, and lets an hour pass.
    pub(super) fn fail(&mut self) {
        for node in self.cluster.nodes.iter_mut().filter(|node| node.server.is_some()) {
            node.kill();
        }
        self.clocks.set(0, "+0");
    }

    /// Starts these nodes, with empty directories.
    pub(super) fn start_empty(&mut self, nodes: &[usize]) {
        for &node in nodes {
            self.cluster.nodes[node].wipe();
            self.cluster.nodes[node].start();
        }
    }
}

#[test]
fn a_rebuild_of_an_earlier_time_keeps_the_locks_at_the_end_of_the_archive() {
    let Some(mut production) = Production::start() else { return };
    let at = last_change(&production.cluster);
    ask_for(&mut at_leader(&production.cluster), "job");
    write(&production.cluster, b"mistake");
    flush(&production.cluster);
    production.fail();
    production.start_empty(&[0, 1, 2]);

    let cluster = &production.cluster;
    recover(&cluster.nodes[1], &format!("--from-archive --at {at} --with-users --yes")).ok();
    cluster.expect_everywhere("k", b"old");
    assert_eq!(ask_for(&mut at_leader(cluster), "job").1, "place");
}

#[test]
fn empty_nodes_are_rebuilt_once_and_the_new_cluster_becomes_the_default() {
    let Some(mut production) = Production::start() else { return };
    let (_, _, old_token) = ask_for(&mut at_leader(&production.cluster), "old-job");
    production.fail();
    let endpoint = pin_admin_address(&mut production.cluster.nodes[0]);
    production.start_empty(&[0, 1]);
    recover(&production.cluster.nodes[1], "--from-archive --yes").fails(REFUSED, &["--lost n3"]);
    production.start_empty(&[2]);
    let Production { cluster, place, .. } = &production;
    recover(&cluster.nodes[1], "--yes").fails(REFUSED, &["no node that answers has data", "--from-archive"]);

    let output = recover(&cluster.nodes[1], "--from-archive --yes").ok();
    assert_contains(&output, "That was 1h");
    assert_contains(&output, "Voters: 3 (1 may fail)");
    assert_contains(&output, "are in replaced/empty");
    expect_one_cluster(cluster, b"old");
    let too_early = recover(&cluster.nodes[1], "--at 2020-01-01T00:00:00Z --dry-run");
    too_early.fails(REFUSED, &["that time is before the recovery"]);
    assert!(!too_early.stderr.contains("replaced/empty"), "{too_early:?}");
    assert!(ask_for(&mut at_leader(cluster), "new-job").2 > old_token);
    let [_, location, key_option, key] = place.flags();
    assert_contains(&audit_log(&cluster.nodes[1]), location);

    write(cluster, b"since");
    flush_at(&endpoint);
    ctl(&endpoint, &["archive", "drill"]).ok();
    assert_contains(&recover(&cluster.nodes[2], "--from-archive --yes").ok(), "Nothing is restored again");
    expect_one_cluster(cluster, b"since");
    await_value(&Server::start(&["--restore-from", location, key_option, key]).unwrap(), "since");
}

#[test]
fn a_survivor_gives_way_only_to_an_archive_that_has_its_entries() {
    let Some(mut production) = Production::start() else { return };
    let cluster = &mut production.cluster;
    let (leader, followers) = cluster.roles();
    let [behind, other] = followers[..] else { panic!("{followers:?}") };
    cluster.kill(behind);
    write(cluster, b"archived");
    flush(cluster);

    let away = production.place.directory().with_extension("away");
    fs::rename(production.place.directory(), &away).unwrap();
    write(cluster, b"not archived");
    production.fail();
    fs::rename(away, production.place.directory()).unwrap();

    production.cluster.nodes[leader].start();
    let lost = [behind, other].map(|node| production.cluster.nodes[node].name.clone()).join(",");
    recover(&production.cluster.nodes[leader], &format!("--from-archive --lost {lost} --yes"))
        .fails(REFUSED, &["has entries that the archive lacks", "--at 20"]);
    assert_untouched(&production.cluster);

    production.cluster.kill(leader);
    production.cluster.nodes[behind].start();
    production.start_empty(&[leader, other]);
    let cluster = &production.cluster;
    recover(&cluster.nodes[other], "--yes").fails(REFUSED, &["add --from-archive"]);
    assert_contains(&recover(&cluster.nodes[other], "--from-archive --yes").ok(), "set its data aside");
    expect_one_cluster(cluster, b"archived");
}

#[test]
fn a_working_cluster_goes_back_to_an_archived_time_and_keeps_its_locks() {
    let place = Place::new();
    let cluster = start(3, &place.flags());
    flush(&cluster);
    write(&cluster, b"good");
    let at = last_change(&cluster);
    write(&cluster, b"mistake");
    ask_for(&mut at_leader(&cluster), "job");
    cluster.expect_everywhere("job", b"holder");
    flush(&cluster);

    let node = &cluster.nodes[cluster.followers()[0]];
    recover(node, "--at 2020-01-01T00:00Z --yes").fails(REFUSED, &["not retained", "--from-archive"]);
    recover(node, "--from-archive --yes").fails(REFUSED, &["add --at TIME"]);
    recover(node, "--from-archive --at 2020-01-01T00:00Z --yes").fails(REFUSED, &["the archive can restore"]);
    assert_untouched(&cluster);

    let arguments = format!("--from-archive --at {at} --yes");
    assert_contains(&recover(node, &arguments).ok(), "with a lease now (1): job.");
    expect_one_cluster(&cluster, b"good");
    cluster.expect_everywhere("job", b"holder");

    write(&cluster, b"since");
    assert_contains(&recover(&cluster.nodes[0], &arguments).ok(), "Nothing is restored again");
    expect_one_cluster(&cluster, b"since");
}

#[test]
fn a_rehearsal_leaves_production_and_its_archive_alone() {
    let place = Place::new();
    let [_, location, key_option, key] = place.flags();
    let production = Server::start(&place.flags()).unwrap();
    wire::set(production.address(), "k", b"real").unwrap();
    flush_at(&admin_address(&production));

    let mut with_archive = Cluster::prepare(2, &[&place.flags()[..], &SMALL_SEGMENTS].concat());
    with_archive.start_all();
    recover(&with_archive.nodes[1], "--from-archive --yes").fails(REFUSED, &["run this command again in"]);
    assert_untouched(&with_archive);
    drop(with_archive);

    // Without that setting, the nodes bootstrap an empty cluster.
    let rehearsal = Cluster::start(3, &[&FAST_ELECTIONS[..], &SMALL_SEGMENTS, &[key_option, key]].concat());
    recover(&rehearsal.nodes[0], "--from-archive --yes").fails(REFUSED, &["pass the location"]);
    let output = recover(&rehearsal.nodes[0], &format!("--from-archive {location} --yes")).ok();
    assert_contains(&output, "still writes to the archive");
    expect_one_cluster(&rehearsal, b"real");
    write(&rehearsal, b"rehearsed");

    assert_eq!(fs::read_dir(place.directory()).unwrap().count(), 1);
    await_value(&production, "real");
}

#[test]
fn a_new_archive_needs_no_cluster_id_and_other_archive_keys_are_named() {
    let (old, new) = (Place::new(), Place::new());
    let lost = Server::start(&old.flags()).unwrap();
    wire::set(lost.address(), "k", b"real").unwrap();
    flush_at(&admin_address(&lost));
    drop(lost);

    let keys = scratch::directory().unwrap();
    let key_file = keys.path().join("key");
    let mut cluster = Cluster::prepare(2, &[&FAST_ELECTIONS[..], &SMALL_SEGMENTS, &new.flags()].concat());
    let endpoint = pin_admin_address(&mut cluster.nodes[0]);
    let right_key = fs::read(new.flags()[3]).unwrap();
    fs::write(&key_file, &right_key).unwrap();
    cluster.nodes[1].replace_flag("--archive-key-file", key_file.to_str().unwrap());
    cluster.start_all();
    cluster.settle();
    flush_at(&endpoint);

    let rebuild = |answer: &str| {
        recover(&cluster.nodes[0], &format!("--from-archive {} {answer}", old.flags()[1])).ok()
    };
    fs::write(&key_file, "fedcba9876543210".repeat(4)).unwrap();
    assert_contains(&rebuild("--dry-run"), "the archive keys of n2 differ from those of n1");
    fs::write(&key_file, right_key).unwrap();
    let output = rebuild("--yes");
    assert!(!output.contains("archive keys"), "{output}");

    write(&cluster, b"since");
    flush_at(&endpoint);
    assert_eq!(fs::read_dir(new.directory()).unwrap().count(), 2);
    await_value(&super::archive::rebuild(&new, &[]).unwrap(), "since");
}

#[test]
fn a_standalone_server_is_rebuilt_before_or_after_its_first_start() {
    let Some(clocks) = Clocks::new(1) else { return };
    let place = Place::new();
    let variables = clocks.variables(0);
    let flags: Vec<_> =
        variables.iter().map(String::as_str).chain(place.flags()).chain(SMALL_SEGMENTS).collect();
    clocks.set(0, "-2h");
    let mut server = Server::start(&flags).unwrap();

    let directories = [(); 2].map(|()| scratch::directory().unwrap());
    for (dir, offset) in directories.iter().zip(["-1h", "+0"]) {
        wire::set(server.address(), "k", offset.as_bytes()).unwrap();
        flush_at(&admin_address(&server));
        server.kill().unwrap();
        clocks.set(0, offset);

        if offset == "+0" {
            let refusal = Server::start_in(dir.path(), &flags).unwrap_err().to_string();
            assert!(refusal.contains("exit status: 1") && refusal.contains("--from-archive"), "{refusal}");
        }
        let plan = outcome(command_in(dir.path(), &flags, "--from-archive --yes")).ok();
        assert_contains(&plan, "it replaces the archived password");

        // A failed restore must not leave an empty server that accepts writes.
        let away = place.directory().with_extension("away");
        fs::rename(place.directory(), &away).unwrap();
        fs::create_dir(place.directory()).unwrap();
        for _ in 0..3 {
            let failure = Server::start_in(dir.path(), &flags).unwrap_err().to_string();
            assert!(failure.contains("has no base snapshot"), "{failure}");
        }
        fs::rename(away, place.directory()).unwrap();

        server = Server::start_in(dir.path(), &flags).unwrap();
        await_value(&server, offset);
    }
    until("a drill passes", || {
        (ctl(&admin_address(&server), &["archive", "drill"]).status == 0).then_some(())
    });
}

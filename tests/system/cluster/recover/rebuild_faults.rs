//! A rebuild that fails leaves the old state intact, and another run of the command finishes it.

use std::fs;
use std::path::PathBuf;

use vaylix_testkit::Mount;
use vaylix_testkit::noise::noise;
use vaylix_testkit::process::Process;

use super::archive::flush;
use super::crashes::Breakpoint;
use super::rebuild::Production;
use super::steps::{
    REFUSED, assert_contains, await_line, command, expect_one_cluster, last_change, recover, write,
};
use crate::support::Node;

const REBUILD: &str = "--from-archive --yes";

fn lose_all_nodes() -> Option<Production> {
    let mut production = Production::start()?;
    production.fail();
    production.start_empty(&[0, 1, 2]);
    Some(production)
}

/// The objects of one kind, oldest first.
fn objects(production: &Production, kind: &str) -> Vec<PathBuf> {
    let cluster = fs::read_dir(production.place.directory()).unwrap().next().unwrap().unwrap().path();
    let mut objects: Vec<_> =
        fs::read_dir(cluster.join(kind)).unwrap().map(|file| file.unwrap().path()).collect();
    objects.sort();
    objects
}

#[test]
fn a_wrong_key_and_a_corrupt_object_leave_a_working_cluster_as_it_was() {
    let Some(production) = Production::start() else { return };
    let Production { cluster, place, .. } = &production;
    write(cluster, b"good");
    let arguments = format!("--at {} {REBUILD}", last_change(cluster));
    write(cluster, b"mistake");
    flush(cluster);

    let [.., key_file] = place.flags();
    let key = fs::read(key_file).unwrap();
    fs::write(key_file, "fedcba9876543210".repeat(4)).unwrap();
    recover(&cluster.nodes[0], &arguments).fails(REFUSED, &["nothing was changed", "add that key"]);
    fs::write(key_file, key).unwrap();

    // The plan reads only the head of a base.
    let base = objects(&production, "base").pop().unwrap();
    let intact = fs::read(&base).unwrap();
    let mut corrupt = intact.clone();
    *corrupt.last_mut().unwrap() ^= 1;
    fs::write(&base, corrupt).unwrap();
    recover(&cluster.nodes[0], &arguments).fails(REFUSED, &["has failed on n1", "All nodes keep their data"]);
    expect_one_cluster(cluster, b"mistake");

    fs::write(&base, intact).unwrap();
    recover(&cluster.nodes[0], &arguments).ok();
    expect_one_cluster(cluster, b"good");
}

#[test]
fn the_command_waits_for_nodes_that_are_just_starting() {
    let Some(mut production) = Production::start() else { return };
    production.fail();
    let cluster = &mut production.cluster;
    cluster.nodes.iter_mut().for_each(Node::wipe);

    let mut operator = Process::spawn(command(&cluster.nodes[0], REBUILD)).unwrap();
    await_line(&operator, "Waiting for the server");
    cluster.nodes.iter_mut().for_each(Node::start);
    assert!(operator.wait().unwrap().success(), "{:#?}", operator.take_lines());
    expect_one_cluster(cluster, b"old");
}

#[test]
#[ignore = "run by `tests/slow recover`"]
fn the_command_or_a_server_is_killed_at_each_step() {
    let steps = [
        (1, "rename", "recovery.request.tmp"),
        (1, "rename", "recovery.staging/snapshot.bin.tmp"),
        (1, "rename", "recovery.commit.tmp"),
        (1, "rename", "recovery.staging/snapshot.bin"),
        (0, "rename", "recovery.request.tmp"),
        (2, "rename", "manifest.bin.tmp"),
    ];
    for (suspended, call, path) in steps {
        for victims in [&[][..], &[1], &[0], &[0, 1, 2]] {
            println!("killing {victims:?} after {call} {path} on node {suspended}");
            let Some(mut production) = lose_all_nodes() else { return };
            let cluster = &mut production.cluster;
            let Some(breakpoint) = Breakpoint::set(&cluster.nodes[suspended], call, path) else { return };
            let mut operator = Process::spawn(command(&cluster.nodes[1], REBUILD)).unwrap();
            breakpoint.wait();

            if victims.is_empty() {
                operator.kill().unwrap();
            }
            victims.iter().for_each(|victim| cluster.kill(*victim));
            if cluster.is_running(suspended) {
                cluster.nodes[suspended].signal("CONT");
            }
            victims.iter().for_each(|victim| cluster.nodes[*victim].start());

            let ended = operator.wait();
            println!("{}", operator.take_lines().join("\n"));
            if !ended.unwrap().success() {
                println!("{}", recover(&cluster.nodes[1], REBUILD).ok());
            }
            expect_one_cluster(cluster, b"old");
        }
    }
}

#[test]
#[ignore = "run by `tests/slow recover`"]
fn two_operators_on_different_nodes_create_one_cluster() {
    for _ in 0..5 {
        let Some(production) = lose_all_nodes() else { return };
        let cluster = &production.cluster;
        let operators = [1, 2].map(|node| Process::spawn(command(&cluster.nodes[node], REBUILD)).unwrap());
        let successes = operators.map(|mut operator| operator.wait().unwrap().success());
        assert!(successes.contains(&true));
        expect_one_cluster(cluster, b"old");
    }
}

#[test]
#[ignore = "run by `tests/slow recover`"]
fn progress_is_shown_and_a_store_that_goes_away_ends_the_restore() {
    let Some(production) = lose_all_nodes() else { return };
    let Production { cluster, place, .. } = &production;
    let source = &cluster.nodes[1];
    let Some(breakpoint) = Breakpoint::set(source, "rename", "recovery.request.tmp") else { return };
    let mut operator = Process::spawn(command(source, REBUILD)).unwrap();
    breakpoint.wait();
    let away = place.directory().with_extension("away");
    fs::rename(place.directory(), &away).unwrap();
    source.signal("CONT");
    assert!(!operator.wait().unwrap().success());
    fs::rename(away, place.directory()).unwrap();

    let Some(breakpoint) = Breakpoint::set(source, "rename", "recovery.staging/snapshot.bin.tmp") else {
        return;
    };
    let mut operator = Process::spawn(command(source, REBUILD)).unwrap();
    breakpoint.wait();
    await_line(&operator, "n2 is storing the restored state.");
    source.signal("CONT");
    assert!(operator.wait().unwrap().success());
    expect_one_cluster(cluster, b"old");
}

#[test]
#[ignore = "run by `tests/slow recover`"]
fn a_disk_that_is_too_small_for_the_archive_keeps_the_node_empty() {
    let (Some(mount), Some(mut production)) = (Mount::new(24), Production::start()) else { return };
    for number in 0..64 {
        production.cluster.set(&format!("large-{number}"), &noise(200_000, number));
    }
    flush(&production.cluster);
    production.fail();
    production.cluster.nodes[1].move_to(mount.data_dir());
    production.cluster.nodes[1].start();
    production.start_empty(&[0, 2]);

    let cluster = &mut production.cluster;
    recover(&cluster.nodes[1], REBUILD).fails(REFUSED, &["has failed on n2", "space"]);
    assert!(!cluster.data_dir(1).join("recovery.staging").exists());

    cluster.kill(1);
    assert_contains(&recover(&cluster.nodes[0], &format!("{REBUILD} --lost n2")).ok(), "Voters: 2");
    expect_one_cluster(cluster, b"old");
}

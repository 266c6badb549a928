//! A recovery does not bring back a password that the operator has replaced in the settings.

use super::steps::{SMALL_SEGMENTS, lose_disks, now, old_files, recover};
use crate::support::{Cluster, FAST_ELECTIONS, Node, until};

const OLD: &str = "sample-old-111";
const NEW: &str = "sample-new-222";

fn await_password(cluster: &Cluster, password: &str) {
    for node in cluster.nodes.iter().filter(|node| node.server.is_some()) {
        until(password, || node.try_login_as("vaylix", password));
    }
}

/// A cluster in which only n3 still has the old password in its settings, and a time before the change.
fn rotated() -> (Cluster, String) {
    let login = ["--user", "vaylix", "--password", OLD, "--auth-failure-limit", "100000"];
    let mut cluster = Cluster::prepare(3, &[&login[..], &FAST_ELECTIONS, &SMALL_SEGMENTS].concat());
    cluster.start_all();
    await_password(&cluster, OLD);
    let before = now();

    cluster.nodes.iter_mut().for_each(Node::kill);
    for node in &mut cluster.nodes[..2] {
        node.replace_flag("--password", NEW);
        node.start();
    }
    await_password(&cluster, NEW);
    cluster.nodes[2].start();
    await_password(&cluster, NEW);
    (cluster, before)
}

fn expect_new_password(cluster: &Cluster) {
    await_password(cluster, NEW);
    assert!(cluster.nodes.iter().all(|node| node.try_login_as("vaylix", OLD).is_none()));
}

#[test]
fn outdated_settings_of_the_source_have_no_effect() {
    let (mut cluster, _) = rotated();
    lose_disks(&mut cluster, &[0, 1]);
    recover(&cluster.nodes[2], "--yes").ok();
    expect_new_password(&cluster);

    let output = recover(&cluster.nodes[2], &format!("--from n3 --at {} --yes", now())).ok();
    expect_new_password(&cluster);
    recover(&cluster.nodes[2], &format!("--from {} --yes", old_files(&output))).ok();
    expect_new_password(&cluster);
}

#[test]
#[ignore = "run by `tests/slow recover`"]
fn a_state_from_before_the_change_gets_the_configured_password() {
    let (cluster, before) = rotated();
    // The node records its new settings in the background.
    let record = cluster.data_dir(0).join("administrator.bin");
    let other = cluster.data_dir(1).join("administrator.bin");
    until("equal records", || (std::fs::read(&record).ok()? == std::fs::read(&other).ok()?).then_some(()));

    recover(&cluster.nodes[0], &format!("--from n1 --at {before} --yes")).ok();
    expect_new_password(&cluster);
}

#[test]
#[ignore = "run by `tests/slow recover`"]
fn outdated_settings_have_no_effect_in_an_undo_from_a_node_that_was_reset() {
    let (cluster, _) = rotated();
    let output = recover(&cluster.nodes[0], &format!("--from n1 --at {} --yes", now())).ok();
    let (_, folder) = old_files(&output).split_once(':').unwrap();

    recover(&cluster.nodes[0], &format!("--from n3:{folder} --yes")).ok();
    expect_new_password(&cluster);
}

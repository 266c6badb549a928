//! A recovery compares its source with the archive, and the new cluster archives to the same place.

use std::fs;
use std::time::Duration;

use vaylix_testkit::Server;
use vaylix_testkit::ctl::ctl;
use vaylix_testkit::wait::within;

use super::steps::{
    REFUSED, assert_contains, assert_untouched, expect_one_cluster, last_change, lose_disks,
    pin_admin_address, recover, start, write,
};
use crate::archive::Place;
use crate::support::{Cluster, until};
use crate::upstream::await_value;

pub(super) fn flush_at(endpoint: &str) {
    until("a flush", || (ctl(endpoint, &["archive", "flush"]).status == 0).then_some(()));
}

/// The leader must not have restarted itself, which changes the port of its control plane.
pub(super) fn flush(cluster: &Cluster) {
    flush_at(&cluster.admin_address(cluster.leader()).unwrap().to_string());
}

/// A standalone server with the newest state in the archive.
pub(super) fn rebuild(place: &Place, flags: &[&str]) -> anyhow::Result<Server> {
    let [_, location, key_option, key] = place.flags();
    Server::start(&[&["--restore-from", location, key_option, key], flags].concat())
}

#[test]
#[ignore = "run by `tests/slow recover`"]
fn later_writes_in_the_archive_need_consent_and_the_new_cluster_can_be_rebuilt() {
    let place = Place::new();
    let mut cluster = start(3, &place.flags());
    cluster.kill(2);
    write(&cluster, b"archived");
    flush(&cluster);
    lose_disks(&mut cluster, &[0, 1]);
    let endpoint = pin_admin_address(&mut cluster.nodes[2]);
    cluster.nodes[2].start();

    let survivor = &cluster.nodes[2];
    recover(survivor, "--yes")
        .fails(REFUSED, &["the archive has later writes", "--from-archive", "--from n3"]);
    let [_, location, _, key_file] = place.flags();
    let key = fs::read(key_file).unwrap();
    fs::write(key_file, "fedcba9876543210".repeat(4)).unwrap();
    recover(survivor, "--yes").fails(REFUSED, &["cannot be read"]);
    fs::write(key_file, key).unwrap();

    let directory = location.strip_prefix("file://").unwrap();
    let away = format!("{directory}.away");
    fs::rename(directory, &away).unwrap();
    recover(survivor, "--yes").fails(REFUSED, &["cannot be read"]);
    fs::rename(away, directory).unwrap();
    assert_untouched(&cluster);

    assert_contains(&recover(survivor, "--from n3 --yes").ok(), "Warning: the archive has later writes");
    expect_one_cluster(&cluster, b"old");
    write(&cluster, b"recovered");
    flush_at(&endpoint);

    // Until the old cluster has been silent for two minutes, the new one could be a rehearsal.
    let refusal = rebuild(&place, &[]).unwrap_err().to_string();
    let (before, _) = refusal.split_once(" was the last to write").expect(&refusal);
    let id = before.rsplit(' ').next().unwrap();
    await_value(&rebuild(&place, &["--restore-cluster", id]).unwrap(), "recovered");

    let rebuilt = within("the archive has one current cluster", Duration::from_secs(300), || {
        std::thread::sleep(Duration::from_secs(5));
        rebuild(&place, &[]).ok()
    });
    await_value(&rebuilt.unwrap(), "recovered");
}

#[test]
#[ignore = "run by `tests/slow recover`"]
fn the_writes_of_an_earlier_recovery_count_as_later_writes() {
    let place = Place::new();
    let mut cluster = start(3, &place.flags());
    flush(&cluster);
    for node in 0..3 {
        cluster.kill(node);
    }
    recover(&cluster.nodes[2], "--lost n1,n2 --from n3 --yes").ok();
    cluster.nodes[2].start();
    write(&cluster, b"recovered");
    flush(&cluster);
    cluster.kill(2);

    recover(&cluster.nodes[0], "--lost n2,n3 --yes").fails(REFUSED, &["which was restored from this one"]);
}

#[test]
#[ignore = "run by `tests/slow recover`"]
fn writes_that_were_discarded_on_purpose_are_not_offered_again() {
    let place = Place::new();
    let mut cluster = start(3, &place.flags());
    let at = last_change(&cluster);
    write(&cluster, b"mistake");
    flush(&cluster);
    cluster.nodes[2].stop();
    let endpoint = pin_admin_address(&mut cluster.nodes[2]);
    cluster.nodes[2].start();

    recover(&cluster.nodes[2], &format!("--at {at} --from n3 --yes")).ok();
    flush_at(&endpoint);
    let status = ctl(&endpoint, &["archive", "status"]);
    assert!(!format!("{}{}", status.stdout, status.stderr).contains("later writes"), "{}", status.stdout);
}

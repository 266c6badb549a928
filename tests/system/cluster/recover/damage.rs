//! A restart would discard the source's memory, which may hold the only intact copy of the data.

use vaylix_testkit::ctl;

use super::steps::{REFUSED, assert_contains, expect_one_cluster, lose_disks, recover, start};
use crate::healing::flip;
use crate::support::until;

#[test]
#[ignore = "run by `tests/slow recover`"]
fn a_survivor_with_a_damaged_snapshot_keeps_running_until_it_is_repaired() {
    let mut cluster = start(3, &[]);
    // The survey reads the beginning of a snapshot, so the damage must lie far behind that.
    let mut noise = 1_u64;
    for number in 0..12 {
        let next = |_| {
            noise = noise.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            noise.to_be_bytes()[0]
        };
        let value: Vec<u8> = (0..200_000).map(next).collect();
        cluster.set(&format!("large{number}"), &value);
    }
    expect_one_cluster(&cluster, b"old");
    let (leader, followers) = cluster.roles();
    ctl::run(cluster.nodes[leader].server.as_ref().unwrap(), "snapshot").ok();
    lose_disks(&mut cluster, &followers);

    let survivor = &cluster.nodes[leader];
    let snapshot = survivor.dir().join("snapshot.bin");
    flip(&snapshot, snapshot.metadata().unwrap().len() - 1000);
    recover(survivor, "--yes").fails(REFUSED, &["could not start on its files", "vaylixctl storage verify"]);

    let server = survivor.server.as_ref().unwrap();
    until("the repair", || (ctl::run(server, "storage verify").status == 0).then_some(()));
    assert_contains(&recover(survivor, "--yes").ok(), "Voters: 3");
    expect_one_cluster(&cluster, b"old");
}

//! No automatic action does harm when its trigger is a false alarm.

use std::fs;
use std::path::{Path, PathBuf};

use vaylix_proto::Command;
use vaylix_testkit::noise::noise;
use vaylix_testkit::wire::{self, set_command};
use vaylix_testkit::{Mount, Server, Stall, binary};

use crate::archive::ctl;
use crate::disks::stop_and_move;
use crate::healing::{expect_refusal, flip};
use crate::support::{Cluster, Node, SLOW_ELECTIONS, TIMEOUT, until};

const SMALL_SEGMENTS: [&str; 2] = ["--wal-segment-size-bytes", "1048576"];

/// Each row of the manual's table of automatic actions, with the file and the name of its test against a false alarm.
const ROWS: &str = "\
Delete expired restore points | consensus/tests/recovery/false_alarms.rs | retention_keeps_unreadable_snapshots_and_stray_files
Delete all earlier restore points | consensus/tests/recovery/false_alarms.rs | a_failed_write_and_an_unknown_disk_size_are_no_lack_of_space
Rewrite a file | tests/system/cluster/false_alarms.rs | a_device_error_in_a_verification_costs_no_snapshot
Delete a corrupt log | consensus/tests/recovery/false_alarms.rs | a_failed_read_during_a_verification_deletes_no_history
Truncate the log | consensus/tests/recovery/false_alarms.rs | a_failed_read_at_startup_is_no_damage_and_changes_no_file
Move the data aside | tests/system/cluster/false_alarms.rs | a_member_that_cannot_read_its_snapshot_does_not_rejoin
Replace the state | consensus/src/raft/cluster/recovery/state_check.rs | no_state_is_right_without_a_majority
Remove a member | consensus/src/raft/cluster/tests/false_alarms.rs | an_empty_node_does_not_replace_a_member_that_responds
Transfer leadership | tests/system/cluster/false_alarms.rs | findings_neither_cause_nor_prevent_a_failover
Step down | consensus/src/raft/cluster/tests/gray_failures.rs | a_follower_that_cannot_connect_to_its_leader_is_stalled
Turn clients away | consensus/src/raft/cluster/health/stall.rs | a_node_that_is_not_behind_is_never_stalled
Stop writing | engine/src/wal/tests/presence.rs | a_failed_lookup_of_the_directory_is_no_loss
Delay a shutdown | tests/system/cluster/false_alarms.rs | findings_delay_no_shutdown
Exit on a disk error | engine/src/disk.rs | a_directory_is_opened_once_and_failing_to_open_it_is_no_failed_sync
Exit as an old copy | tests/system/cluster/false_alarms.rs | a_member_that_has_only_missed_writes_is_no_old_copy
Exit with other writes | consensus/src/raft/cluster/tests/false_alarms.rs | uncommitted_entries_of_another_leader_end_no_node
Exit after a recovery | tests/system/cluster/recover/rehearsals.rs | a_recovered_copy_at_another_address_stops_no_node
Exit after an interrupted recovery | tests/system/cluster/recover/crashes.rs | the_source_is_killed_after_quorum_loss
Exit from a [second cluster](clustering.md#an-accidental-second-cluster) | tests/system/cluster/second_cluster.rs | a_restored_cluster_keeps_serving_at_the_address_of_a_member
";

#[test]
fn each_automatic_action_in_the_manual_has_a_test() {
    let read = |file: &str| {
        fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").join(file)).unwrap()
    };
    let page = read("docs/reference/storage.md");
    let section = page.split("\n## ").find(|section| section.starts_with("Automatic actions")).unwrap();
    let first_cells = section.lines().filter_map(|line| line.strip_prefix("| ")?.split(" | ").next());
    let mut tested = vec!["Action"];
    for row in ROWS.lines() {
        let [action, file, test] = row.split(" | ").collect::<Vec<_>>()[..] else { panic!("{row}") };
        assert!(read(file).contains(&format!("fn {test}()")), "{row}");
        tested.push(action);
    }
    assert_eq!(first_cells.collect::<Vec<_>>(), tested);
}

/// Gives the node one finding that is harmless, and one that only an operator can resolve.
fn add_findings(node: &Node) {
    let strays = ["snapshots/before-upgrade.bin", "wal/copy.wal"];
    fs::create_dir_all(node.dir().join("snapshots")).unwrap();
    for stray in strays {
        fs::write(node.dir().join(stray), "the operator's").unwrap();
    }
    let (_, report) = ctl(node.server.as_ref().unwrap(), &["storage", "verify"]);
    assert!(strays.iter().all(|stray| report.contains(stray)), "{report}");
}

#[test]
fn findings_neither_cause_nor_prevent_a_failover() {
    let Some(mount) = Mount::new(16) else { return };
    let mut cluster = Cluster::start(3, &[&SMALL_SEGMENTS[..], &SLOW_ELECTIONS].concat());
    let small = cluster.followers()[0];
    stop_and_move(&mut cluster.nodes[small], &mount);
    cluster.nodes[small].start();
    cluster.promote(small, TIMEOUT).unwrap();
    cluster.set("k", b"v");
    cluster.expect_everywhere("k", b"v");
    cluster.nodes.iter().for_each(add_findings);
    let mut client = cluster.nodes[small].login();
    assert_eq!(client.entries(&Command::Health).unwrap()["ready"], "true");

    let mut writes = (0..).map(|number| set_command(&format!("k{number}"), noise(200_000, number)));
    until("another node leads", || {
        mount.fill();
        client.call(&writes.next()?).unwrap().err().filter(|error| error.code == "SRV-037")
    });
    cluster.set("k", &noise(200_000, 0));
}

#[test]
fn findings_delay_no_shutdown() {
    let mut cluster =
        Cluster::start(3, &[&SLOW_ELECTIONS[..], &["--shutdown-wait-seconds", "3600"]].concat());
    cluster.set("k", b"v");
    cluster.expect_everywhere("k", b"v");
    add_findings(&cluster.nodes[0]);
    cluster.nodes[1].stop();
    assert!(cluster.log(1).iter().any(|line| line.contains("the other voters have a quorum")));
}

#[test]
fn a_member_that_cannot_read_its_snapshot_does_not_rejoin() {
    let mut cluster = Cluster::start(
        3,
        &[&SLOW_ELECTIONS[..], &SMALL_SEGMENTS[..], &["--cluster-rejoin-after-damage"]].concat(),
    );
    cluster.set("k", b"v");
    cluster.expect_everywhere("k", b"v");
    let node = &mut cluster.nodes[0];
    node.stop();
    let [snapshot, intact] = ["snapshot.bin", "intact"].map(|name| node.dir().join(name));
    fs::rename(&snapshot, &intact).unwrap();
    // A directory can be opened, and each read of it fails.
    fs::create_dir(&snapshot).unwrap();
    expect_refusal(node, "check the disk");
    fs::remove_dir(&snapshot).unwrap();
    fs::rename(intact, snapshot).unwrap();
    node.start();
    node.expect("k", b"v");
}

#[test]
fn a_member_that_has_only_missed_writes_is_no_old_copy() {
    let mut cluster = Cluster::start(3, &["--cluster-rejoin-after-damage"]);
    cluster.set("k", b"v");
    cluster.expect_everywhere("k", b"v");
    let away = cluster.followers()[0];
    // The leader sends it entries that it never stores.
    cluster.freeze(away).unwrap();
    cluster.set("k", b"missed");
    cluster.kill(away);
    cluster.nodes[away].start();
    cluster.nodes[away].expect("k", b"missed");
    assert!(["old-copy", "damaged"].iter().all(|name| !cluster.nodes[away].dir().join(name).exists()));
}

/// A server with a write after each of its two snapshots. Also returns the older snapshot.
fn server_with_history() -> (Server, PathBuf) {
    let server = Server::start(&SMALL_SEGMENTS).unwrap();
    for value in [b"1", b"2"] {
        assert_eq!(ctl(&server, &["snapshot"]).0, Some(0));
        wire::set(server.address(), "k", value).unwrap();
    }
    let older = fs::read_dir(server.data_dir().join("snapshots")).unwrap().next().unwrap().unwrap().path();
    (server, older)
}

#[test]
fn a_device_error_in_a_verification_costs_no_snapshot() {
    if !Stall::is_allowed() {
        return;
    }
    let (server, older) = server_with_history();
    let last = server.data_dir().join("snapshot.bin");
    let intact = [&older, &last].map(|path| fs::read(path).unwrap());
    for path in [&older, &last] {
        let failing = Stall::begin_failing_reads(server.id(), path).unwrap();
        let (_, report) = ctl(&server, &["storage", "verify"]);
        assert!(report.contains("ENG-002") && !report.contains("delete"), "{report}");
        failing.end().unwrap();
        until("a clean verification", || (ctl(&server, &["storage", "verify"]).0 == Some(0)).then_some(()));
    }
    assert!(fs::read(&last).unwrap() != intact[1], "a bad sector would prevent the next start");
    let kept = fs::read_dir(server.data_dir().join("snapshots")).unwrap();
    let kept: Vec<_> = kept.map(|file| fs::read(file.unwrap().path()).unwrap()).collect();
    assert_eq!(intact.map(|snapshot| kept.contains(&snapshot)), [true, true]);
}

#[test]
fn a_restore_skips_a_corrupt_older_snapshot_with_a_warning() {
    let (mut server, older) = server_with_history();
    server.kill().unwrap();
    flip(&older, 200);
    let sequence = older.file_stem().unwrap();
    let target = tempfile::tempdir().unwrap();
    let mut restore = binary::SERVER.command().unwrap();
    restore.args(["pitr", "restore", "--source-dir"]).arg(server.data_dir());
    let output =
        restore.arg("--target-dir").arg(target.path()).arg("--to-sequence").arg(sequence).output().unwrap();
    let warnings = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && warnings.contains(older.to_str().unwrap()), "{output:?}");
}

//! A majority of the nodes is lost.

use std::fs;

use vaylix_testkit::noise::noise;
use vaylix_testkit::process::{Process, isolated};
use vaylix_testkit::{Mount, scratch};

use super::crashes::Breakpoint;
use super::steps::{
    REFUSED, assert_contains, audit_log, await_line, command, expect_one_cluster, last_change, lose_disks,
    now, recover, replaced_count, start, write,
};
use crate::disks::stop_and_move;
use crate::healing::flip;
use crate::support::until;

#[test]
fn the_newer_of_two_survivors_is_chosen() {
    let mut cluster = start(5, &[]);
    // Among equals, the first name would win.
    cluster.kill(1);
    write(&cluster, b"newer");
    cluster.kill(4);
    lose_disks(&mut cluster, &[0, 2]);
    cluster.nodes[1].start();

    let output = recover(&cluster.nodes[1], "--lost n5 --yes").ok();
    assert_contains(&output, "gets the data of n4");
    assert_contains(&output, "Start n5 with an empty data directory");
    expect_one_cluster(&cluster, b"newer");
    assert_eq!(cluster.nodes.iter().map(replaced_count).collect::<Vec<_>>(), [0, 1, 0, 1, 0]);
}

#[test]
#[ignore = "run by `tests/slow recover`"]
fn a_stopped_survivor_recovers_at_its_next_start() {
    let mut cluster = start(3, &[]);
    cluster.kill(2);
    lose_disks(&mut cluster, &[0, 1]);

    assert_contains(&recover(&cluster.nodes[2], "--yes").ok(), "Start this server");
    cluster.nodes[2].start();
    recover(&cluster.nodes[2], "--yes").ok();
    expect_one_cluster(&cluster, b"old");
}

#[test]
#[ignore = "run by `tests/slow recover`"]
fn damaged_files_are_the_last_resort() {
    let mut cluster = start(3, &["--cluster-rejoin-after-damage"]);
    cluster.kill(2);
    flip(&cluster.data_dir(2).join("vote.bin"), 60);
    cluster.nodes[2].start();
    write(&cluster, b"after the repair");
    lose_disks(&mut cluster, &[0, 1]);

    assert_contains(&recover(&cluster.nodes[0], "--dry-run").ok(), "--from n3:damaged");
    recover(&cluster.nodes[0], "--from n3:damaged --yes").ok();
    expect_one_cluster(&cluster, b"old");

    recover(&cluster.nodes[0], "--clean --yes").ok();
    assert!(cluster.data_dir(2).join("damaged/keyring.bin").exists());
}

#[test]
#[ignore = "run by `tests/slow recover`"]
fn two_operators_at_once_get_one_cluster() {
    let mut cluster = start(4, &[]);
    for round in 0..9 {
        let at = format!("--at {}", now());
        let arguments = [["", ""], ["--from n1", "--from n2"], [&at, &at]][round % 3];
        if round % 3 < 2 {
            lose_disks(&mut cluster, &[2, 3]);
        }

        let operators = [0, 1].map(|node| {
            Process::spawn(command(&cluster.nodes[node], &format!("{} --yes", arguments[node]))).unwrap()
        });
        let results = operators.map(|mut operator| (operator.wait().unwrap(), operator.take_lines()));
        println!("{arguments:?}: {results:#?}");
        assert!(results.iter().any(|(status, _)| status.success()));
        expect_one_cluster(&cluster, b"old");
        assert_eq!([0, 1].map(|node| replaced_count(&cluster.nodes[node])), [round + 1; 2]);
    }
}

#[test]
#[ignore = "run by `tests/slow recover`"]
fn a_disk_without_room_for_the_restore_leaves_the_old_cluster_intact() {
    let Some(mount) = Mount::new(96) else { return };
    let mut cluster = start(3, &[]);
    stop_and_move(&mut cluster.nodes[0], &mount);
    cluster.nodes[0].start();
    for number in 0..40 {
        cluster.set(&format!("large{number}"), &noise(200_000, number));
    }
    // A node may delete its history on a full disk, so each attempt needs a time of its own.
    let prepare_attempt = || {
        write(&cluster, b"old");
        let arguments = format!("--from n1 --at {} --yes", last_change(&cluster));
        write(&cluster, b"later");
        arguments
    };

    // The disk is full before the request, and then fills up during the restore.
    let arguments = prepare_attempt();
    mount.fill();
    let refusal = recover(&cluster.nodes[0], &arguments).failed(REFUSED, "SRV-030");
    // The plan refuses for lack of space, unless the node has just freed some of its own files, or its history.
    let causes = ["has no room", "No space left", "not retained"];
    assert!(causes.iter().any(|cause| refusal.contains(cause)), "{refusal}");
    mount.free();
    expect_one_cluster(&cluster, b"later");

    let arguments = prepare_attempt();
    let Some(breakpoint) = Breakpoint::set(&cluster.nodes[0], "mkdir", "recovery.staging") else { return };
    let operator = Process::spawn(command(&cluster.nodes[0], &arguments)).unwrap();
    breakpoint.wait();
    mount.fill();
    cluster.nodes[0].signal("CONT");
    await_line(&operator, "All nodes keep their data");
    mount.free();
    expect_one_cluster(&cluster, b"later");
    assert!(!cluster.data_dir(0).join("recovery.staging").exists());
    until("the audit event", || audit_log(&cluster.nodes[1]).contains("recovery_abandoned").then_some(()));

    recover(&cluster.nodes[0], &prepare_attempt()).ok();
    expect_one_cluster(&cluster, b"old");
}

#[test]
#[ignore = "run by `tests/slow recover`"]
fn a_server_with_its_key_from_a_pipe_exits_and_continues_at_its_next_start() {
    let keys = scratch::directory().unwrap();
    let file = keys.path().join("file");
    let pipe = keys.path().join("pipe");
    fs::write(&file, "0123456789abcdef".repeat(4)).unwrap();
    assert!(isolated("mkfifo").arg(&pipe).status().unwrap().success());
    let feed_pipe = || {
        let mut copy = isolated("cp");
        copy.args([&file, &pipe]);
        Process::spawn(copy).unwrap()
    };

    let mut cluster = start(3, &["--kek-file", file.to_str().unwrap()]);
    cluster.nodes[2].stop();
    cluster.nodes[2].replace_flag("--kek-file", pipe.to_str().unwrap());
    let _writer = feed_pipe();
    cluster.nodes[2].start();
    lose_disks(&mut cluster, &[0, 1]);

    let operator = Process::spawn(command(&cluster.nodes[2], "--yes")).unwrap();
    assert_eq!(cluster.wait_until_stopped(2).unwrap().code(), Some(1));
    assert_contains(&cluster.log(2).join("\n"), "start the server again");
    let _writer = feed_pipe();
    cluster.nodes[2].start();
    await_line(&operator, "Voters: 3");
    expect_one_cluster(&cluster, b"old");
}

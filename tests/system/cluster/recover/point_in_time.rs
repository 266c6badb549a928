//! `--at`, another time, undoing a recovery, and `--clean`.

use vaylix_proto::{Command, Reply};
use vaylix_testkit::Server;
use vaylix_testkit::noise::noise;
use vaylix_testkit::outcome::outcome;
use vaylix_testkit::wire::{self, set_command};

use super::steps::{
    REFUSED, SMALL_SEGMENTS, assert_contains, command_in, expect_one_cluster, last_change, lose_disks, now,
    old_files, recover, replaced_count, start, write,
};
use crate::support::{TIMEOUT, until};
use crate::upstream::await_value;

#[test]
fn a_cluster_goes_back_once_and_keeps_its_old_files_until_they_are_cleaned() {
    let mut cluster = start(3, &[]);
    let earlier = last_change(&cluster);
    write(&cluster, b"good");
    let arguments = format!("--at {} --yes", last_change(&cluster));
    write(&cluster, b"mistake");

    let output = recover(&cluster.nodes[1], &arguments).ok();
    expect_one_cluster(&cluster, b"good");
    write(&cluster, b"since");
    assert_contains(&recover(&cluster.nodes[2], &arguments).ok(), "Nothing is restored again");
    let folder = old_files(&output);
    recover(&cluster.nodes[0], &format!("--at {earlier} --yes")).fails(REFUSED, &[folder]);
    expect_one_cluster(&cluster, b"since");

    recover(&cluster.nodes[0], &format!("--at {earlier} --from {folder} --yes")).ok();
    expect_one_cluster(&cluster, b"old");

    recover(&cluster.nodes[0], "--clean").fails(REFUSED, &["no terminal"]);
    assert_contains(&recover(&cluster.nodes[0], "--clean --dry-run").ok(), "nothing was changed");
    cluster.nodes[2].stop();
    recover(&cluster.nodes[0], "--clean --yes").fails(REFUSED, &["may need its old files"]);
    assert!(cluster.nodes.iter().all(|node| replaced_count(node) == 2));

    cluster.nodes[2].start();
    until("all voters are ready", || (recover(&cluster.nodes[0], "--clean --yes").status == 0).then_some(()));
    assert!(cluster.nodes.iter().all(|node| replaced_count(node) == 0));
    expect_one_cluster(&cluster, b"old");
}

#[test]
#[ignore = "run by `tests/slow recover`"]
fn undoing_a_recovery_under_writes_brings_back_every_acknowledged_write() {
    let cluster = start(3, &[]);
    for round in 0..6 {
        // The source is the leader, and then a follower. Each node has another place in the order of reservations.
        let leader = round % 3;
        let source = &cluster.nodes[(leader + round / 3) % 3];
        cluster.promote(leader, TIMEOUT).unwrap();
        write(&cluster, b"good");
        let arguments = format!("--at {} --from {} --yes", last_change(&cluster), source.name);
        write(&cluster, b"0");

        // The connection ends with its server's process, so it never writes to the new cluster.
        let mut connection = cluster.nodes[leader].login();
        let writer = std::thread::spawn(move || {
            let is_acknowledged =
                |number: &u64| matches!(connection.call(&set_command("k", number.to_string())), Ok(Ok(_)));
            (1..).take_while(is_acknowledged).last().unwrap()
        });
        let output = recover(source, &arguments).ok();
        let acknowledged = writer.join().unwrap();
        expect_one_cluster(&cluster, b"good");

        let (_, undo) = output.split_once("To undo").unwrap();
        recover(source, &format!("--from {} --yes", old_files(undo))).ok();
        let Reply::Value(value) = cluster.call_leader(&Command::Get { key: "k".into() }) else {
            panic!("k is missing")
        };
        let restored: u64 = str::from_utf8(&value).unwrap().parse().unwrap();
        assert!(restored >= acknowledged, "round {round}: {restored} of {acknowledged} writes\n{output}");
    }
}

#[test]
fn the_history_outlasts_the_replacement_of_every_node() {
    let mut cluster = start(3, &[]);
    write(&cluster, b"good");
    let arguments = format!("--at {} --yes", last_change(&cluster));
    write(&cluster, b"mistake");

    for replaced in 0..3 {
        cluster.promote((replaced + 1) % 3, TIMEOUT).unwrap();
        // The leader gets a snapshot that covers whole segments. If it sent that, the new node would lack the history.
        for seed in 0..40 {
            cluster.set("filler", &noise(200_000, seed));
        }
        cluster.call_leader(&Command::Save);
        let name = cluster.nodes[replaced].name.clone();
        let former = until("its ID", || cluster.id_of(&name));
        lose_disks(&mut cluster, &[replaced]);
        until("it has a vote again", || {
            let seen = cluster.nodes[cluster.find_leader()?].entries(&Command::ShowCluster);
            let has_vote =
                seen.get("member_count")? == "3" && seen.get(&format!("member.{name}.voter"))? == "true";
            (has_vote && cluster.id_of(&name)? != former).then_some(())
        });
        cluster.expect_everywhere("k", b"mistake");
    }

    recover(&cluster.nodes[0], &arguments).ok();
    expect_one_cluster(&cluster, b"good");
}

#[test]
fn a_standalone_server_goes_back_and_forth() {
    let mut server = Server::start(&SMALL_SEGMENTS).unwrap();
    let dir = server.data_dir().to_owned();
    let run = |arguments: &str| outcome(command_in(&dir, &SMALL_SEGMENTS, arguments));
    wire::set(server.address(), "k", b"good").unwrap();
    let arguments = format!("--at {} --yes", now());
    wire::set(server.address(), "k", b"mistake").unwrap();
    run(&arguments).fails(REFUSED, &["the server is running"]);

    server.kill().unwrap();
    run("--yes").fails(REFUSED, &["start this server instead"]);
    let output = run(&arguments).ok();
    server.restart().unwrap();
    await_value(&server, "good");

    server.kill().unwrap();
    run(&arguments).fails(REFUSED, &["already done"]);
    run("--clean --yes").fails(REFUSED, &["Start it first"]);
    run(&format!("--from {} --yes", old_files(&output))).ok();
    server.restart().unwrap();
    await_value(&server, "mistake");

    assert_eq!(run("--clean --yes").ok().matches("Deleted").count(), 2);
    assert_eq!(std::fs::read_dir(dir.join("replaced")).unwrap().count(), 0);
}

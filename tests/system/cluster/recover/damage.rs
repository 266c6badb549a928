//! A restart would discard the source's memory, which may hold the only intact copy of the data.

use vaylix_testkit::ctl;
use vaylix_testkit::noise::noise;

use super::steps::{
    REFUSED, assert_contains, assert_untouched, expect_one_cluster, last_change, lose_disks, recover, start,
    write,
};
use crate::healing::flip;
use crate::support::{Node, until};

fn repair(node: &Node) {
    let server = node.server.as_ref().unwrap();
    until("the repair", || (ctl::run(server, "storage verify").status == 0).then_some(()));
}

#[test]
#[ignore = "run by `tests/slow recover`"]
fn a_survivor_with_damaged_files_keeps_running_until_it_is_repaired() {
    let mut cluster = start(3, &[]);
    // The survey reads the beginning of a snapshot, so the damage must lie far behind that.
    for number in 0..12 {
        cluster.set(&format!("large{number}"), &noise(200_000, number));
    }
    expect_one_cluster(&cluster, b"old");
    let (leader, followers) = cluster.roles();
    ctl::run(cluster.nodes[leader].server.as_ref().unwrap(), "snapshot").ok();
    lose_disks(&mut cluster, &followers);

    let survivor = &cluster.nodes[leader];
    let vote = survivor.dir().join("vote.bin");
    // A leader without a quorum writes its vote once more when it steps down.
    recover(survivor, "--dry-run").ok();
    std::fs::remove_file(vote).unwrap();
    recover(survivor, "--yes").fails(REFUSED, &["could not start on its files", "vote.bin"]);
    repair(survivor);

    let snapshot = survivor.dir().join("snapshot.bin");
    flip(&snapshot, snapshot.metadata().unwrap().len() - 1000);
    recover(survivor, "--yes").fails(REFUSED, &["could not start on its files", "vaylixctl storage verify"]);

    repair(survivor);
    assert_contains(&recover(survivor, "--yes").ok(), "Voters: 3");
    expect_one_cluster(&cluster, b"old");
}

#[test]
#[ignore = "run by `tests/slow recover`"]
fn no_node_is_reserved_while_one_could_not_start_again() {
    let mut cluster = start(3, &[]);
    let time = last_change(&cluster);
    write(&cluster, b"mistake");
    let dir = cluster.nodes[0].dir().to_owned();
    let expect_refusal = |cause| {
        for source in ["n1", "n2"] {
            recover(&cluster.nodes[1], &format!("--at {time} --from {source} --yes"))
                .fails(REFUSED, &["n1 cannot", "could not start again", cause]);
        }
    };

    let backups = dir.join("backups");
    std::fs::remove_dir_all(&backups).unwrap();
    std::fs::write(&backups, "").unwrap();
    expect_refusal("backup directory");
    std::fs::remove_file(backups).unwrap();

    let audit_log = dir.join("audit.log");
    let edited = format!("edited{}", std::fs::read_to_string(&audit_log).unwrap());
    std::fs::write(&audit_log, edited + "\n").unwrap();
    expect_refusal("audit.log* aside");
    assert_untouched(&cluster);
    expect_one_cluster(&cluster, b"mistake");

    for entry in std::fs::read_dir(&dir).unwrap() {
        let name = entry.unwrap().file_name().into_string().unwrap();
        if name.starts_with("audit.log") {
            std::fs::rename(dir.join(&name), dir.join(format!("kept-{name}"))).unwrap();
        }
    }
    cluster.nodes[0].stop();
    cluster.nodes[0].start();
    write(&cluster, b"another mistake");
    recover(&cluster.nodes[1], &format!("--at {time} --from n1 --yes")).ok();
    expect_one_cluster(&cluster, b"old");
}

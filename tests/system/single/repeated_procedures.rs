//! The manual's procedures that move a data directory never pick up the directory of an earlier run.

#![cfg(target_os = "linux")]

use vaylix_proto::{Command, Reply};
use vaylix_testkit::Server;
use vaylix_testkit::wire::{self, Connection};

use crate::page_shell::{Shell, section};

const CLUSTERING: &str = include_str!("../../../docs/clustering.md");
const RECOVERY: &str = include_str!("../../../docs/reference/recovery.md");

/// The commands of a section that need no root, for the directory `data`. The script stops at a failure.
fn script(page: &str, heading: &str) -> String {
    let commands = section(page, heading).lines().filter_map(|line| line.trim().strip_prefix("$ "));
    let unprivileged = commands.filter(|line| !line.starts_with("systemctl") && !line.starts_with("chown"));
    unprivileged.collect::<Vec<_>>().join(" && ").replace("/var/lib/vaylix", "data")
}

fn write(shell: &Shell, value: &str) {
    let mut server = Server::start_in(&shell.file("data"), &[]).unwrap();
    wire::set(server.address(), "price", value.as_bytes()).unwrap();
    assert!(server.stop("TERM").unwrap().success());
}

#[track_caller]
fn assert_holds(shell: &Shell, directory: &str, value: &'static str) {
    let mut server = Server::start_in(&shell.file(directory), &[]).unwrap();
    let reply = Connection::login(server.address()).unwrap().call(&Command::Get { key: "price".into() });
    assert_eq!(reply.unwrap(), Ok(Reply::Value(value.into())));
    assert!(server.stop("TERM").unwrap().success());
}

/// Recovers twice. The value of `field` in `pitr inspect` replaces the page's `example`.
fn recover_twice(heading: &str, example: &str, field: &str) {
    let mut shell = Shell::start();
    let recover = script(RECOVERY, heading).replace(example, "$point");
    let make_mistake_after = |shell: &mut Shell, value| {
        write(shell, value);
        shell.run(&format!("point=$(vaylix pitr inspect --data-dir data | sed -n s/^{field}=//p)"));
        write(shell, "mistake");
    };

    make_mistake_after(&mut shell, "march");
    shell.run(&recover);
    assert_holds(&shell, "data", "march");

    make_mistake_after(&mut shell, "june");
    shell.run_expecting(1, &recover);
    assert_holds(&shell, "data", "mistake");

    shell.run("mv data.old data.march");
    let summary = shell.run(&recover);
    assert_holds(&shell, "data", "june");
    assert!(summary.contains("\nrestored_at=20"), "{summary}");
}

#[test]
fn a_second_point_in_time_recovery_restores_the_current_directory() {
    recover_twice("Manual steps for point-in-time recovery", "2026-12-28T09:04:18Z", "newest_restorable_at");
}

#[test]
fn a_second_recovery_from_quorum_loss_restores_the_current_directory() {
    recover_twice("Manual steps for quorum loss", "18", "newest_restorable_sequence");
}

#[test]
fn the_steps_for_quorum_loss_keep_the_record_of_the_administrator() {
    let mut shell = Shell::start();
    write(&shell, "march");
    shell.run("echo record > data/administrator.bin");

    shell.run(&script(RECOVERY, "Manual steps for quorum loss").replace("18", "1"));
    shell.run("cmp data.old/administrator.bin data/administrator.bin");
}

#[test]
fn a_second_replacement_keeps_both_directories_apart() {
    let mut shell = Shell::start();
    for value in ["march", "june"] {
        write(&shell, value);
        shell.run(&script(CLUSTERING, "Replacing a node"));
        assert!(!shell.file("data").exists());
        assert_holds(&shell, "data.old", value);
    }
    assert_holds(&shell, "data.old.~1~", "march");
}

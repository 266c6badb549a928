//! Nothing changes without a reason, the cluster secret, and the operator's consent.

use std::io::Write as _;
use std::process::Stdio;

use vaylix_testkit::outcome::outcome;
use vaylix_testkit::process::{Process, isolated};
use vaylix_testkit::{Server, scratch, skip};

use super::steps::{
    REFUSED, assert_contains, assert_untouched, await_line, command, command_in, expect_one_cluster, now,
    recover, start, write,
};
use crate::support::{Node, until};

/// Runs the command on a terminal until it has shown its plan.
fn ask(node: &Node, arguments: &str) -> Process {
    let command = command(node, arguments);
    let words = [command.get_program()].into_iter().chain(command.get_args());
    let line: Vec<_> = words.map(|word| format!("'{}'", word.display())).collect();

    let mut script = isolated("script");
    script.args(["--quiet", "--return", "--command", &line.join(" "), "/dev/null"]).stdin(Stdio::piped());
    let terminal = Process::spawn(script).unwrap();
    await_line(&terminal, "Clients lose their locks");
    terminal
}

fn expect_refusal(mut terminal: Process, answer: &str, expected: &str) {
    let mut keyboard = terminal.take_stdin().unwrap();
    writeln!(keyboard, "{answer}").unwrap();
    await_line(&terminal, expected);
    assert_eq!(terminal.wait().unwrap().code(), Some(REFUSED));
}

#[test]
fn false_alarms_and_unconfirmed_plans_change_nothing() {
    let mut cluster = start(3, &[]);
    let at = format!("--at {}", now());
    write(&cluster, b"later");
    let node = &cluster.nodes[0];
    let output = recover(node, "--lost n2,n3 --from n1 --yes").ok();
    assert_contains(&output, "nothing to recover");
    assert_contains(&output, "--from n1 has no effect");
    assert_contains(&recover(node, &format!("{at} --dry-run --yes")).ok(), "nothing was changed");
    recover(node, &at).fails(REFUSED, &["no terminal"]);

    let wrong_secret = node.dir().with_file_name("wrong-secret");
    std::fs::write(&wrong_secret, "3f9a61c07be2d845a0c1e7b2946d58f3").unwrap();
    let mut flags = node.flags().to_vec();
    let option = flags.iter().position(|flag| flag == "--cluster-secret-file").unwrap();
    flags[option + 1] = wrong_secret.display().to_string();
    outcome(command_in(node.dir(), &flags, &format!("{at} --yes"))).fails(REFUSED, &["cluster secret"]);

    if skip::can_run(skip::TERMINAL) {
        expect_refusal(ask(node, &at), "n", "nothing was changed");

        cluster.kill(1);
        cluster.kill(2);
        let terminal = ask(&cluster.nodes[0], "--lost n2,n3");
        cluster.nodes[1].start();
        expect_refusal(terminal, "y", "has a leader now");
    }
    expect_one_cluster(&cluster, b"later");
    assert_untouched(&cluster);
}

#[test]
#[ignore = "run by `tests/slow recover`"]
fn a_stopped_node_drops_its_request_if_the_quorum_has_returned() {
    let mut cluster = start(3, &[]);
    cluster.nodes.iter_mut().for_each(Node::kill);
    recover(&cluster.nodes[0], "--lost n2,n3 --yes").ok();
    cluster.nodes[1..].iter_mut().for_each(Node::start);
    write(&cluster, b"later");

    cluster.nodes[0].start();
    // The cause is the leader, or during an election the later entries.
    assert_contains(&cluster.log(0).join("\n"), "the recovery has failed: starting with the data as it was");
    expect_one_cluster(&cluster, b"later");
    assert_untouched(&cluster);
}

#[test]
fn a_stopped_node_drops_its_request_if_the_old_cluster_has_gone_on_and_has_no_leader() {
    let mut cluster = start(3, &[]);
    cluster.nodes.iter_mut().for_each(Node::kill);
    recover(&cluster.nodes[0], "--lost n2,n3 --yes").ok();
    cluster.nodes[1..].iter_mut().for_each(Node::start);
    write(&cluster, b"later");
    cluster.nodes[1..].iter_mut().for_each(Node::kill);

    let survivor = &mut cluster.nodes[2];
    survivor.start();
    until("the node knows no leader", || {
        (recover(survivor, "--lost n1,n2 --dry-run").status == 0).then_some(())
    });
    cluster.nodes[0].start();
    assert_untouched(&cluster);
    expect_one_cluster(&cluster, b"later");
}

#[test]
fn a_start_keeps_the_copies_of_an_operator_in_the_data_directory() {
    let dir = scratch::directory().unwrap();
    let copies = ["restoring", "recovering", "recovered", "replacing"].map(|name| dir.path().join(name));
    for copy in &copies {
        std::fs::create_dir(copy).unwrap();
    }

    let _server = Server::start_in(dir.path(), &[]).unwrap();
    assert!(copies.iter().all(|copy| copy.is_dir()));
}

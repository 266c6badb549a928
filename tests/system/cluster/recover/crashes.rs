//! The command and each server are killed after every step. Another run of the command finishes the recovery.

use vaylix_testkit::Stall;
use vaylix_testkit::process::{Process, isolated};

use super::steps::{
    REFUSED, await_line, command, expect_one_cluster, last_change, lose_disks, recover, start, write,
};
use crate::support::{Cluster, Node};

const SOURCE: usize = 0;
const PARTICIPANT: usize = 1;
/// After quorum loss, this node and the next are empty.
const JOINER: usize = 2;

/// A node, a system call, and its path in the data directory.
const STEPS: [(usize, &str, &str); 14] = [
    // The nodes are reserved, and then the request is stored.
    (SOURCE, "open", "recovery.request.tmp"),
    (SOURCE, "rename", "recovery.request.tmp"),
    // The restore.
    (SOURCE, "rename", "recovery.staging/snapshot.bin.tmp"),
    // The swap.
    (SOURCE, "rename", "recovery.commit.tmp"),
    (SOURCE, "rename", "keyring.bin"),
    (SOURCE, "rename", "recovery.staging/snapshot.bin"),
    (SOURCE, "rename", "recovery.request"),
    (SOURCE, "unlink", "recovery.done"),
    // The reset.
    (PARTICIPANT, "open", "recovery.request.tmp"),
    (PARTICIPANT, "rename", "recovery.request.tmp"),
    (PARTICIPANT, "rename", "wal/origin.bin"),
    (PARTICIPANT, "unlink", "recovery.commit"),
    // The joins.
    (PARTICIPANT, "rename", "snapshot.bin.tmp"),
    (JOINER, "rename", "manifest.bin.tmp"),
];

/// Suspends a server after a system call, even if the server has executed itself again.
pub(super) struct Breakpoint(Process);

impl Breakpoint {
    /// `None` where tracing is not permitted.
    pub(super) fn set(node: &Node, call: &str, path: &str) -> Option<Self> {
        if !Stall::is_allowed() {
            return None;
        }

        let mut strace = isolated("strace");
        strace.args(["-f", "-p", &node.server.as_ref().unwrap().id().to_string()]);
        strace.arg("-P").arg(node.dir().join(path));
        strace.args(["-e", &format!("trace=/^{call}"), "-e", &format!("inject=/^{call}:signal=STOP")]);
        let tracer = Process::spawn(strace).unwrap();
        await_line(&tracer, "attached");
        Some(Self(tracer))
    }

    /// The server stays suspended until it gets SIGCONT.
    pub(super) fn wait(self) {
        await_line(&self.0, "stopped by SIGSTOP");
    }
}

/// Kills these servers at each step, or the command if there are none. `disaster` returns the command's arguments.
fn kill_at_each_step(mut cluster: Cluster, victims: &[usize], disaster: fn(&mut Cluster) -> String) {
    for (suspended, call, path) in STEPS {
        let step = format!("{call} {path} on {}", cluster.nodes[suspended].name);
        println!("killing {victims:?} after {step}");
        write(&cluster, step.as_bytes());
        let arguments = format!("{} --from n1 --yes", disaster(&mut cluster));

        let Some(breakpoint) = Breakpoint::set(&cluster.nodes[suspended], call, path) else { return };
        let mut operator = Process::spawn(command(&cluster.nodes[JOINER], &arguments)).unwrap();
        breakpoint.wait();
        if victims.is_empty() {
            operator.kill().unwrap();
        }
        for &victim in victims {
            cluster.kill(victim);
        }
        if cluster.is_running(suspended) {
            cluster.nodes[suspended].signal("CONT");
        }
        for &victim in victims {
            cluster.nodes[victim].start();
        }

        let ended = operator.wait();
        println!("{}", operator.take_lines().join("\n"));
        if !ended.unwrap().success() {
            println!("{}", recover(&cluster.nodes[JOINER], &arguments).ok());
        }
        expect_one_cluster(&cluster, step.as_bytes());
    }
}

fn lose_quorum(cluster: &mut Cluster) -> String {
    lose_disks(cluster, &[JOINER, JOINER + 1]);
    String::new()
}

fn write_by_mistake(cluster: &mut Cluster) -> String {
    let time = last_change(cluster);
    write(cluster, b"mistake");
    format!("--at {time}")
}

#[test]
#[ignore = "run by `tests/slow recover`"]
fn the_command_is_killed_after_quorum_loss() {
    kill_at_each_step(start(4, &[]), &[], lose_quorum);
}

#[test]
#[ignore = "run by `tests/slow recover`"]
fn the_source_is_killed_after_quorum_loss() {
    kill_at_each_step(start(4, &[]), &[SOURCE], lose_quorum);
}

#[test]
#[ignore = "run by `tests/slow recover`"]
fn a_participant_is_killed_after_quorum_loss() {
    kill_at_each_step(start(4, &[]), &[PARTICIPANT], lose_quorum);
}

#[test]
#[ignore = "run by `tests/slow recover`"]
fn an_empty_node_is_killed_after_quorum_loss() {
    kill_at_each_step(start(4, &[]), &[JOINER], lose_quorum);
}

#[test]
#[ignore = "run by `tests/slow recover`"]
fn the_command_is_killed_while_going_back() {
    kill_at_each_step(start(3, &[]), &[], write_by_mistake);
}

#[test]
#[ignore = "run by `tests/slow recover`"]
fn a_participant_is_killed_while_going_back() {
    kill_at_each_step(start(3, &[]), &[PARTICIPANT], write_by_mistake);
}

#[test]
#[ignore = "run by `tests/slow recover`"]
fn all_servers_are_killed_while_going_back() {
    kill_at_each_step(start(3, &[]), &[SOURCE, PARTICIPANT, JOINER], write_by_mistake);
}

/// The source dies after this system call, and the other nodes go on without it.
fn lose_source_after(call: &str, path: &str) -> Option<Cluster> {
    let mut cluster = start(3, &[]);
    let arguments = format!("{} --from n1 --yes", write_by_mistake(&mut cluster));
    let breakpoint = Breakpoint::set(&cluster.nodes[SOURCE], call, path)?;
    let operator = Process::spawn(command(&cluster.nodes[JOINER], &arguments)).unwrap();
    breakpoint.wait();
    drop(operator);
    cluster.kill(SOURCE);

    recover(&cluster.nodes[JOINER], &format!("{arguments} --lost n1"))
        .fails(REFUSED, &["restart the others"]);
    for node in &mut cluster.nodes[PARTICIPANT..] {
        node.stop();
        node.start();
    }
    write(&cluster, b"later");
    Some(cluster)
}

#[test]
#[ignore = "run by `tests/slow recover`"]
fn a_source_that_returns_late_with_replaced_files_stops_no_working_cluster() {
    let Some(mut cluster) = lose_source_after("rename", "keyring.bin") else { return };
    let expect_refusal = |source: &mut Node| {
        let error = source.try_start().unwrap_err().to_string();
        assert!(error.contains("exit status: 3") && error.contains("gone on without it"), "{error}");
    };
    expect_refusal(&mut cluster.nodes[SOURCE]);
    recover(&cluster.nodes[SOURCE], "--yes").fails(REFUSED, &["gone on without it"]);
    expect_one_cluster(&cluster, b"later");

    // After a reboot of all nodes, the source starts first.
    cluster.nodes[PARTICIPANT..].iter_mut().for_each(Node::kill);
    expect_refusal(&mut cluster.nodes[SOURCE]);
    cluster.nodes[PARTICIPANT..].iter_mut().for_each(Node::start);
    expect_one_cluster(&cluster, b"later");

    // The operator decides to finish the recovery, as the message describes.
    cluster.nodes[PARTICIPANT..].iter_mut().for_each(Node::kill);
    std::fs::remove_file(cluster.data_dir(SOURCE).join("recovery.request")).unwrap();
    cluster.nodes[SOURCE].start();
    expect_one_cluster(&cluster, b"old");
}

#[test]
#[ignore = "run by `tests/slow recover`"]
fn a_source_that_returns_late_gives_up_its_request() {
    let Some(mut cluster) = lose_source_after("mkdir", "recovery.staging") else { return };
    cluster.nodes[SOURCE].start();
    expect_one_cluster(&cluster, b"later");
}

#[test]
#[ignore = "run by `tests/slow recover`"]
fn the_other_nodes_serve_again_if_a_failed_source_cannot_start() {
    let mut cluster = start(3, &[]);
    let arguments = format!("{} --from n1 --yes", write_by_mistake(&mut cluster));
    let Some(breakpoint) = Breakpoint::set(&cluster.nodes[SOURCE], "mkdir", "recovery.staging") else {
        return;
    };
    let operator = Process::spawn(command(&cluster.nodes[JOINER], &arguments)).unwrap();
    breakpoint.wait();

    // Like a full disk, this fails both the restore and the rest of the start.
    let keyring = cluster.data_dir(SOURCE).join("keyring.bin");
    std::fs::remove_file(&keyring).unwrap();
    std::fs::create_dir(&keyring).unwrap();
    cluster.nodes[SOURCE].signal("CONT");
    cluster.wait_until_stopped(SOURCE).unwrap();
    await_line(&operator, "the recovery has failed on n1");
    expect_one_cluster(&cluster, b"mistake");
}

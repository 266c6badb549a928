//! Clients do not notice a restart of the leader or a transfer, and a joining node outlasts a failover.

use std::io::Write as _;
use std::process::{ChildStdin, Stdio};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::mpsc::RecvTimeoutError;
use std::time::Duration;

use vaylix_proto::hello::Capabilities;
use vaylix_proto::{Command, Reply};
use vaylix_testkit::etcd::Etcd;
use vaylix_testkit::process::{Process, isolated};
use vaylix_testkit::timeouts::NO_ELECTIONS;
use vaylix_testkit::wire::{DEFAULT_LOGIN, set_command};
use vaylix_testkit::{Link, Party, control, ctl, scratch, skip};

use crate::support::{Cluster, FAST_ELECTIONS, SLOW_ELECTIONS, free_port, until};

/// With this distance, requests are on their way to the leader whenever it changes.
const DISTANCE: Link = Link::Delay(Duration::from_millis(5));

/// One write through one listener. The error is one that a client must not see.
type Writer<'a> = Box<dyn FnMut() -> Result<(), String> + Send + 'a>;

/// Runs `change` while each writer writes without a pause. Each writes before and after it too.
fn expect_no_failure(writers: Vec<Writer<'_>>, change: impl FnOnce()) {
    let is_over = AtomicBool::new(false);
    let counts: Vec<_> = writers.iter().map(|_| AtomicUsize::new(0)).collect();
    let await_writes = || {
        for count in &counts {
            let before = count.load(Ordering::Relaxed);
            until("a write", || (count.load(Ordering::Relaxed) > before).then_some(()));
        }
    };

    let failures = std::thread::scope(|scope| {
        let is_over = &is_over;
        let run = |(mut write, count): (Writer<'_>, &AtomicUsize)| {
            let mut failures = Vec::new();
            while !is_over.load(Ordering::Relaxed) {
                failures.extend(write().err());
                count.fetch_add(1, Ordering::Relaxed);
            }
            failures
        };
        let threads: Vec<_> =
            writers.into_iter().zip(&counts).map(|writer| scope.spawn(move || run(writer))).collect();
        let changed = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
            await_writes();
            change();
            await_writes();
        }));
        is_over.store(true, Ordering::Relaxed);
        changed.unwrap_or_else(|panic| std::panic::resume_unwind(panic));
        threads.into_iter().flat_map(|thread| thread.join().unwrap()).collect::<Vec<_>>()
    });
    assert_eq!(failures, Vec::<String>::new());
}

fn ctl_writer(endpoints: String, arguments: &'static [&'static str]) -> Writer<'static> {
    Box::new(move || match ctl::ctl(&endpoints, arguments) {
        done if done.status == 0 => Ok(()),
        failed => Err(format!("vaylixctl {arguments:?}: {failed:?}")),
    })
}

/// The value of `--endpoint` for all nodes.
fn endpoints_from(cluster: &Cluster, first: usize) -> String {
    let others = (0..cluster.len()).filter(|other| *other != first);
    let endpoints =
        [first].into_iter().chain(others).map(|node| ctl::admin_address(cluster.server(node).unwrap()));
    endpoints.collect::<Vec<_>>().join(",")
}

/// Writers for all listeners of a node. `SRV-037` is no failure, because it says that nothing was written.
fn writers_at(cluster: &Cluster, node: usize) -> Vec<Writer<'static>> {
    let server = cluster.server(node).unwrap();

    let mut session = cluster.nodes[node].login_with(Capabilities::FORWARDING);
    let data_plane = move || match session.call(&set_command("data", "v")).unwrap() {
        Err(refusal) if refusal.code != "SRV-037" => Err(format!("data plane: {refusal}")),
        _ => Ok(()),
    };

    let client = Etcd::of_admin(server);
    let etcd = move || client.put(b"etcd", "v").map(drop).map_err(|message| format!("etcd: {message}"));

    let address = control::admin_address(server);
    let login = vaylix_testkit::http::basic("vaylix", "vaylix");
    let http = move || {
        let put = vaylix_testkit::http::exchange_json(
            address,
            "PUT",
            "/v1/keys/http",
            Some(&login),
            r#"{"text":"v"}"#,
        );
        match put.unwrap() {
            (status, body) if status != 200 && !body.to_string().contains("SRV-037") => {
                Err(format!("HTTP: {body}"))
            }
            _ => Ok(()),
        }
    };

    let command = ctl_writer(endpoints_from(cluster, node), &["key", "put", "ctl", "v"]);
    vec![Box::new(data_plane), Box::new(etcd), Box::new(http), command]
}

/// `VAYLIX_ROLLING_RESTARTS` sets the number of rounds. Each restarts all three nodes, the leader first.
#[test]
fn a_rolling_restart_gives_no_write_at_another_node_an_unknown_outcome() {
    let rounds = std::env::var("VAYLIX_ROLLING_RESTARTS").map_or(1, |count| count.parse().unwrap());
    let mut cluster = Cluster::start_with_proxies(3, &["--etcd-port", "0"]);
    cluster.network().set_between_nodes(DISTANCE);
    for _ in 0..rounds {
        let (leader, followers) = cluster.roles();
        for stopping in [leader].into_iter().chain(followers) {
            let others = (0..3).filter(|node| *node != stopping);
            let writers = others.flat_map(|node| writers_at(&cluster, node)).collect();
            expect_no_failure(writers, || cluster.nodes[stopping].stop());
            cluster.nodes[stopping].start();
            cluster.settle();
        }
    }
}

#[test]
fn vaylixctl_waits_out_a_transfer() {
    let cluster = Cluster::start_with_proxies(3, &[]);
    cluster.set("k", b"v");
    // The cluster then has no leader for a tenth of a second, which no command can miss.
    cluster.network().set_between_nodes(Link::Delay(Duration::from_millis(50)));
    let (leader, followers) = cluster.roles();
    let endpoint = ctl::admin_address(cluster.server(leader).unwrap());

    let commands: [&[&str]; 4] = [
        &["key", "put", "k", "v"],
        &["key", "get", "k"],
        &["prefix", "set", "shop/"],
        &["backup", "save", "-"],
    ];
    let writers = commands.map(|arguments| ctl_writer(endpoint.clone(), arguments)).into();
    expect_no_failure(writers, || {
        ctl::ctl(&endpoint, &["leader", "transfer", &cluster.nodes[followers[0]].name, "--yes"]).ok();
    });
}

#[test]
fn membership_changes_wait_out_transfers() {
    // With more than three voters, a transfer waits for the leader's lease, which is minutes long here.
    let mut cluster = Cluster::start_with_proxies(2, &[]);
    cluster.network().set_between_nodes(DISTANCE);
    let endpoints = endpoints_from(&cluster, 0);
    let new = cluster.add_unlisted("n3");
    cluster.nodes[new].start();

    let address = cluster.nodes[new].address.to_string();
    let add_and_remove = || {
        for arguments in [["member", "add", "n3", &address], ["member", "remove", "n3", "--yes"]] {
            match ctl::ctl(&endpoints, &arguments) {
                done if done.status == 0 => {}
                failed => return Err(format!("vaylixctl {arguments:?}: {failed:?}")),
            }
        }
        Ok(())
    };
    expect_no_failure(vec![Box::new(add_and_remove)], || {
        for name in ["n2", "n1", "n2", "n1"] {
            // A transfer is refused if the membership has changed since its plan.
            let transfer = || ctl::ctl(&endpoints, &["leader", "transfer", name, "--yes"]).status == 0;
            until("a transfer", || transfer().then_some(()));
        }
    });
}

/// Runs `vaylixctl` at a terminal, where it asks before it changes something.
pub(crate) fn at_terminal(endpoints: &str, arguments: &[&str]) -> Process {
    let command = ctl::program(endpoints, arguments);
    let words = [command.get_program()].into_iter().chain(command.get_args());
    let quoted: Vec<_> = words.map(|word| format!("'{}'", word.display())).collect();
    let line = format!("stty cols 80 rows 24 && exec {}", quoted.join(" "));

    let mut script = isolated("script");
    script.args(["--quiet", "--return", "--command", &line, "/dev/null"]).stdin(Stdio::piped());
    script.envs(command.get_envs().filter_map(|(name, value)| Some((name, value?))));
    Process::spawn(script).unwrap()
}

#[track_caller]
fn await_line(terminal: &Process, text: &str) {
    let mut lines = Vec::new();
    while !lines.last().is_some_and(|line: &String| line.contains(text)) {
        lines.push(terminal.next_line().unwrap().unwrap_or_else(|| panic!("no {text:?} in {lines:?}")));
    }
}

/// Waits for the question, which discards earlier input. It ends no line, but the terminal's echo of Ctrl-R does.
fn await_question(terminal: &Process, keyboard: &mut ChildStdin) {
    let (asked, is_asked) = std::sync::mpsc::channel::<()>();
    std::thread::scope(|scope| {
        scope.spawn(move || {
            while is_asked.recv_timeout(Duration::from_millis(50)) == Err(RecvTimeoutError::Timeout) {
                keyboard.write_all(b"\x12").unwrap();
            }
        });
        let _asked = asked;
        await_line(terminal, "[y/N]");
    });
}

#[test]
fn a_command_continues_at_another_endpoint_when_its_node_stops() {
    if !skip::can_run(skip::TERMINAL) {
        return;
    }
    let mut cluster = Cluster::start(3, &[]);
    cluster.set("shop/a", b"v");
    let leader = cluster.leader();
    let mut terminal =
        at_terminal(&endpoints_from(&cluster, leader), &["key", "delete", "--prefix", "shop/"]);
    let mut keyboard = terminal.take_stdin().unwrap();
    await_question(&terminal, &mut keyboard);

    cluster.nodes[leader].stop();
    writeln!(keyboard, "y").unwrap();
    await_line(&terminal, "deleted");
    assert_eq!(terminal.wait().unwrap().code(), Some(0));
    assert_eq!(cluster.call_leader(&Command::Get { key: "shop/a".into() }), Reply::NotFound);
}

#[test]
fn the_restore_of_a_file_starts_again_after_a_transfer_and_after_a_stop_of_the_leader() {
    if !skip::can_run(skip::TERMINAL) {
        return;
    }
    let mut cluster = Cluster::start(3, &[]);
    let (first, followers) = cluster.roles();
    let endpoints = endpoints_from(&cluster, first);
    let dir = scratch::directory().unwrap();
    let file = dir.path().join("backup").display().to_string();
    cluster.set("k", b"saved");
    ctl::ctl(&endpoints, &["backup", "save", &file]).ok();
    cluster.set("k", b"later");

    let mut terminal = at_terminal(&endpoints, &["backup", "restore", "--file", &file]);
    let mut keyboard = terminal.take_stdin().unwrap();
    await_question(&terminal, &mut keyboard);
    ctl::ctl(&endpoints, &["leader", "transfer", &cluster.nodes[followers[0]].name, "--yes"]).ok();
    writeln!(keyboard, "y").unwrap();
    await_line(&terminal, "starting again");

    await_question(&terminal, &mut keyboard);
    cluster.nodes[followers[0]].stop();
    writeln!(keyboard, "y").unwrap();
    await_line(&terminal, "starting again");

    await_question(&terminal, &mut keyboard);
    writeln!(keyboard, "y").unwrap();
    await_line(&terminal, "1 entry restored");
    assert_eq!(terminal.wait().unwrap().code(), Some(0));
    cluster.nodes[first].expect("k", b"saved");
}

#[test]
fn a_node_without_a_quorum_tells_vaylixctl_not_to_wait() {
    let mut cluster = Cluster::start(3, &FAST_ELECTIONS);
    for line in ["prefix set flags/ --flags shop", "flag create search"] {
        ctl::run(cluster.server(0).unwrap(), line).ok();
    }
    ctl::run(cluster.server(0).unwrap(), "flag get search").ok();
    cluster.kill(1);
    cluster.kill(2);
    let refused = until("the node has given up on an election", || {
        let put = ctl::run(cluster.server(0)?, "key put k v");
        put.stderr.contains("has had no leader for").then_some(put)
    });
    refused.fails(1, &["SRV-037"]);
    let server = cluster.server(0).unwrap();
    let (_, problem) = control::call_as(server, Some(DEFAULT_LOGIN), "PUT", "/v1/keys/k", r#"{"text":"v"}"#);
    assert_eq!(problem["reason"], "election_overdue", "{problem}");

    // This change begins with a read, which a former leader refuses with `SRV-036` instead.
    let switch = ctl::run(cluster.server(0).unwrap(), "flag on search");
    assert!(
        ["has had no leader for", "SRV-036"].iter().any(|text| switch.stderr.contains(text)),
        "{switch:?}"
    );
}

/// Starts a fourth node, which only a leader that is cut off adds. Returns when the other nodes have a new leader.
fn lose_addition() -> (Cluster, usize) {
    // The first leader keeps its leadership while it is cut off.
    let flags = |node| if node == 0 { NO_ELECTIONS } else { SLOW_ELECTIONS }.map(str::to_owned).into();
    let mut cluster = Cluster::start_each(3, &flags);
    cluster.promote(0, crate::support::TIMEOUT).unwrap();
    let seed = format!("{}@{}", cluster.nodes[0].name, cluster.nodes[0].address);
    let new = cluster.add("n4", free_port(), &seed);
    cluster.nodes[new].set_elections(FAST_ELECTIONS);
    cluster.nodes[new].add_flags(&["--cluster-join"]);

    // The leader admits no node once a member has been silent for two seconds. So the new node is already running,
    // and waits for the leader's answer, when the leader is cut off.
    cluster.network().set_both(Party::Clients, Party::Node(0), Link::Drop);
    cluster.nodes[new].start();
    for other in [1, 2] {
        cluster.network().set_both(Party::Node(0), Party::Node(other), Link::Drop);
    }
    cluster.network().set_both(Party::Clients, Party::Node(0), Link::Pass);
    until("the first leader has added the node, or has refused it on a slow machine", || {
        let is_decided = |line: &String| line.contains("following leader") || line.contains("is down");
        cluster.log(new).iter().any(is_decided).then_some(())
    });

    until("another node leads", || {
        [1, 2].into_iter().find(|node| cluster.nodes[*node].health()["role"] == "leader")
    });
    (cluster, new)
}

/// The new leader cannot tell this from a node that was removed while it was down.
#[test]
fn a_node_that_starts_with_a_log_does_not_ask_to_join() {
    let (mut cluster, new) = lose_addition();
    let has_logged = |cluster: &mut Cluster, text| cluster.log(new).iter().any(|line| line.contains(text));
    if !has_logged(&mut cluster, "following leader") {
        return println!("the first leader has refused the node, so it has no log");
    }
    until("it has the log", || cluster.nodes[new].try_login());
    cluster.kill(new);
    cluster.network().heal();
    cluster.nodes[new].start();
    until("it says that it is no member", || has_logged(&mut cluster, "was removed").then_some(()));
    assert_eq!(cluster.nodes[cluster.leader()].entries(&Command::ShowCluster)["member_count"], "3");
}

#[test]
fn a_joining_node_whose_addition_is_lost_asks_the_next_leader() {
    let (mut cluster, new) = lose_addition();
    cluster.network().heal();
    until("the new node has a vote", || {
        (cluster.nodes[new].try_login()?.entries(&Command::Health).ok()?["reason"] == "none").then_some(())
    });
    assert_eq!(cluster.call_leader(&set_command("k", "v")), Reply::Ok);
    assert_eq!(cluster.nodes[cluster.leader()].entries(&Command::ShowCluster)["member_count"], "4");
    assert!(!cluster.log(new).iter().any(|line| line.contains("was removed")));
}

//! Distant nodes on lossy links: the leader has a full window of entries in flight while rights, members and
//! leaders change.

use std::time::Duration;

use vaylix_proto::Command;
use vaylix_testkit::cluster::node_name;
use vaylix_testkit::{Cluster, Link, wait};

use crate::counting::{BURST, Counting, KEY, counter};
use crate::members::change;
use crate::trial::{SLOW_ELECTIONS, TIMEOUT, Trial, call, rounds};

const DISTANT: Link =
    Link::Lossy { delay: Duration::from_millis(40), one_in: 100, stall: Duration::from_millis(400) };

/// How long the links of a leader stall for its window to fill, before the next attempt.
const STALL_MAX: Duration = Duration::from_secs(3);

/// More than the clients can have had in flight during a stall.
const WRITES_FOR_PACE: u64 = 30;

/// The logs get snapshots, so that a former leader can get one over the end of its window.
const FLAGS: [&str; 3] = ["--snapshot-log-bytes", "262144", "RUST_LOG=info,server.window=debug"];

const USER: &str = "counting";
const PASSWORD: &str = "Counts-1-2-3-4-5";

fn create_user(cluster: &Cluster) {
    call(cluster, &Command::CreateUser { user: USER.into(), password: PASSWORD.into() });
    call(cluster, &Command::CreateRole { role: USER.into() });
    for permission in ["read", "write"] {
        let permission = permission.into();
        let pattern = KEY.into();
        let role = USER.into();
        call(cluster, &Command::GrantPermission { permission, pattern, role });
    }
    call(cluster, &Command::GrantRole { role: USER.into(), user: USER.into() });
}

/// Returns the leader as soon as it has filled its window once more. Its links stall until then: on a busy
/// machine it proposes so slowly that their own stalls are too short.
fn await_full_window(trial: &mut Trial) -> usize {
    wait::until("the window is full", || {
        // The leader measures its pace anew: the last commits may have waited for a stall.
        trial.load.await_writes(WRITES_FOR_PACE, TIMEOUT).unwrap();
        let leader = trial.leader();
        let times = |cluster: &mut Cluster| {
            cluster.log(leader).iter().filter(|line| line.contains("the window is full")).count()
        };
        let before = times(&mut trial.cluster);
        trial.cluster.network().isolate(leader, Link::Drop);
        let filled =
            wait::within("it fills", STALL_MAX, || (times(&mut trial.cluster) > before).then_some(leader));
        trial.cluster.network().set_between_nodes(DISTANT);
        filled.ok()
    })
}

/// No increment happens after the user has lost its role, whatever was in flight.
fn revoke_and_grant(trial: &mut Trial, counting: &Counting) {
    await_full_window(trial);
    call(&trial.cluster, &Command::RevokeRole { role: USER.into(), user: USER.into() });
    let value = counter(&trial.cluster);
    let denied = counting.denied();
    // The leader confirms each denial with a round of heartbeats, so a whole burst can outlast one wait.
    for count in denied..=denied + BURST {
        wait::until("a write is denied", || (counting.denied() > count).then_some(()));
    }
    assert_eq!(counter(&trial.cluster), value, "a user has written without the right to");
    call(&trial.cluster, &Command::GrantRole { role: USER.into(), user: USER.into() });
}

fn replace_a_follower(trial: &mut Trial) {
    let node = (await_full_window(trial) + 1) % 3;
    let remove = Command::ClusterRemove { node: node_name(node).into() };
    trial.interrupt(|cluster| change(cluster, &remove, node, false));
    trial.cluster.kill(node);
    trial.cluster.wipe(node).unwrap();
    trial.cluster.start_node(node).unwrap();
    await_full_window(trial);
    let address = trial.cluster.addresses()[node].to_string().into();
    let join = Command::ClusterJoin { node: node_name(node).into(), address };
    trial.interrupt(|cluster| change(cluster, &join, node, true));
}

fn change_leaders(trial: &mut Trial) {
    let leader = await_full_window(trial);
    trial.interrupt(|cluster| cluster.promote((leader + 1) % 3, TIMEOUT).unwrap());

    let leader = await_full_window(trial);
    trial.interrupt(|cluster| cluster.kill(leader));
    trial.cluster.start_node(leader).unwrap();

    // The window of this leader reaches no other node, and is replaced in its log.
    let leader = await_full_window(trial);
    trial.interrupt(|cluster| cluster.network().isolate(leader, Link::Drop));
    await_full_window(trial);
    trial.interrupt(|cluster| {
        cluster.network().set_between_nodes(Link::Reset);
        cluster.network().set_between_nodes(DISTANT);
    });
}

#[test]
fn a_full_window_loses_nothing_while_rights_members_and_leaders_change() {
    let mut trial = Trial::start("a full window", 3, &[&SLOW_ELECTIONS[..], &FLAGS].concat());
    create_user(&trial.cluster);
    let counting = Counting::start(&trial.cluster, (USER, PASSWORD));
    trial.cluster.network().set_between_nodes(DISTANT);
    for _ in 0..rounds() {
        revoke_and_grant(&mut trial, &counting);
        replace_a_follower(&mut trial);
        change_leaders(&mut trial);
    }
    await_full_window(&mut trial);
    trial.cluster.network().heal();
    trial.wait_until_recovered();
    counting.finish_and_check(&trial.cluster);
    trial.finish_and_check();
}

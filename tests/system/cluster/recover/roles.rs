//! A cluster of `--replication-role` and `--replication-upstream`, which has no seeds.

use vaylix_proto::Command;
use vaylix_testkit::outcome::outcome;
use vaylix_testkit::wire::{self, Connection};
use vaylix_testkit::{Server, scratch};

use super::steps::{assert_contains, command_in};
use crate::support::{free_port, until};
use crate::upstream::{SECRET, await_log, await_value};

#[test]
#[ignore = "run by `tests/slow recover`"]
fn an_empty_node_with_the_leader_role_joins_instead_of_bootstrapping() {
    let parent = scratch::directory().unwrap();
    let addresses = [free_port(), free_port(), free_port()];
    let settings = [0, 1, 2].map(|node| {
        let role = if node == 0 {
            "leader".to_owned()
        } else {
            format!("follower --replication-upstream {}", addresses[0])
        };
        let address = addresses[node];
        format!(
            "{SECRET} --node-id n{node} --bind {} --port {} --replication-role {role}",
            address.ip(),
            address.port()
        )
    });
    let flags = |node: usize| settings[node].split(' ').collect::<Vec<_>>();
    let start = |node, disk: &str| Server::start_in(&parent.path().join(disk), &flags(node)).unwrap();

    let lost = [start(0, "lost-0"), start(1, "lost-1")];
    let survivor = start(2, "survivor");
    until("three voters", || {
        let members = Connection::login(addresses[2]).ok()?.entries(&Command::ShowCluster).ok()?;
        (members.get("member.n1.voter")? == "true" && members.get("member.n2.voter")? == "true").then_some(())
    });
    until("a write", || wire::set(addresses[0], "k", b"old").ok());
    await_value(&survivor, "old");
    drop(lost);

    let recover = |arguments| outcome(command_in(survivor.data_dir(), &flags(2), arguments)).ok();
    recover("--lost n0,n1 --yes");
    let empty = [start(0, "empty-0"), start(1, "empty-1")];
    await_log(&empty[0], "n2 still has the data");
    assert_contains(&recover("--yes"), "Voters: 3");
    for server in &empty {
        await_value(server, "old");
    }
}

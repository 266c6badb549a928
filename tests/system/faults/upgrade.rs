//! The nodes of a cluster get another release under load, one by one, and back again. Then the upgrade is finalized.

use std::path::{Path, PathBuf};

use serde_json::Value;
use vaylix_proto::hello::{Capabilities, ClientHello};
use vaylix_proto::{Command, Compression};
use vaylix_testkit::cluster::Cluster;
use vaylix_testkit::wire::{Connection, DEFAULT_LOGIN};
use vaylix_testkit::{http, wait};

use crate::trial::{SLOW_ELECTIONS, TIMEOUT, Trial, WRITES_BETWEEN};

/// Names a folder with the programs of the earlier release.
const EARLIER_PROGRAMS: &str = "VAYLIX_EARLIER_PROGRAMS";

impl Trial {
    /// Kills a node and starts another release in its place, or this one.
    pub(crate) fn replace(&mut self, node: usize, program: Option<&PathBuf>) {
        self.interrupt(|cluster| {
            cluster.kill(node);
            cluster.use_program(node, program.map(PathBuf::as_path));
            cluster.start_node(node).unwrap();
        });
        self.wait_until_recovered();
    }

    /// A request to the control plane of a node of this release, as soon as one accepts it. Followers forward changes.
    pub(crate) fn upgrade(&self, method: &str, body: &[u8]) -> Value {
        let login = http::basic("vaylix", "vaylix");
        let headers = [("authorization", &*login), ("content-type", "application/json")];
        let ask = |node| {
            let admin = self.cluster.admin_address(node)?;
            let answer = http::request(admin, method, "/v1/cluster/upgrade", &headers, body).ok()?;
            let answer: Value = serde_json::from_slice(&answer.body).ok()?;
            answer.get("upgrade").cloned()
        };
        wait::until("a node answers", || (0..self.cluster.len()).find_map(ask))
    }

    fn feature_levels(&self) -> Vec<String> {
        let level = |node| Some(self.cluster.status(node)?.get("feature_level").to_owned());
        (0..self.cluster.len()).map(|node| wait::until("a node answers", || level(node))).collect()
    }
}

#[test]
#[ignore = "needs the programs of release 0.10.0 in VAYLIX_EARLIER_PROGRAMS"]
fn nodes_are_upgraded_one_by_one_under_load() {
    let earlier = std::env::var_os(EARLIER_PROGRAMS).expect(EARLIER_PROGRAMS);
    let earlier = std::path::absolute(PathBuf::from(earlier).join("vaylix")).unwrap();
    let mut trial = Trial::start_each("rolling upgrade", 3, &|_| {
        let program = format!("{}{}", vaylix_testkit::server::PROGRAM, earlier.display());
        SLOW_ELECTIONS.map(str::to_owned).into_iter().chain([program]).collect()
    });
    trial.replace(0, None);
    trial.replace(1, None);
    let mixed = trial.upgrade("GET", b"");
    assert!(mixed["obstacle"].as_str().is_some_and(|text| text.contains("0.10.0")), "{mixed}");
    // Before the upgrade is finalized, nodes can go back.
    trial.replace(1, Some(&earlier));
    trial.replace(1, None);
    trial.replace(2, None);
    assert!(
        trial.feature_levels().iter().all(|level| level.starts_with('0')),
        "{:?}",
        trial.feature_levels()
    );

    let address = trial.cluster.addresses()[trial.leader()];
    let offer = ClientHello {
        desired_compression: Compression::None,
        supported_capabilities: Capabilities::ALL.union(Capabilities::REVISIONS),
        ..ClientHello::new("vaylix-test", "0")
    };
    let mut client = Connection::open_as(address, &offer).unwrap();
    let (user, password) = DEFAULT_LOGIN;
    client.call(&Command::Auth { user: user.into(), password: password.into() }).unwrap().unwrap();
    let refusal = client.call(&Command::DelIf { key: "k".into(), revision: 1 }).unwrap().unwrap_err();
    assert_eq!(refusal.code, "SRV-104", "{refusal}");

    let finalized = trial.upgrade("POST", b"{}");
    assert_eq!(finalized["featureLevel"], finalized["nextFeatureLevel"], "{finalized}");
    assert_ne!(finalized["featureLevel"], 0, "{finalized}");
    trial.wait_until_recovered();
    assert_eq!(trial.feature_levels(), ["", "", ""], "a node at the latest level does not mention it");
    // Now they cannot, and nothing happens to their data.
    a_follower_that_goes_back_ends(&mut trial, &earlier);
    a_leader_that_goes_back_applies_nothing_new(&mut trial, &earlier);

    let leader = trial.leader();
    trial.interrupt(|cluster| cluster.kill(leader));
    trial.cluster.start_node(leader).unwrap();
    trial.cluster.await_caught_up(TIMEOUT).unwrap();
    trial.finish_and_check();
}

#[test]
#[ignore = "needs the programs of release 0.10.0 in VAYLIX_EARLIER_PROGRAMS"]
fn an_earlier_release_rejects_the_password_of_a_replaced_administrator() {
    let earlier = std::env::var_os(EARLIER_PROGRAMS).expect(EARLIER_PROGRAMS);
    let earlier = std::path::absolute(PathBuf::from(earlier).join("vaylix")).unwrap();
    let mut cluster =
        Cluster::prepare(2, &[&SLOW_ELECTIONS[..], &["--auth-failure-limit", "100000"]].concat());
    cluster.use_program(1, Some(&earlier));
    cluster.start_all();
    cluster.set("k", b"v");
    cluster.nodes[0].stop();
    cluster.nodes[0].add_flags(&["--user", "ops", "--password", "sample-ops-111"]);
    cluster.nodes[0].start();
    // Only a leader applies its credentials. The old login stops working at some point of this loop.
    wait::until("the new administrator", || {
        for (node, command) in [(1, Command::MaintenanceOn), (0, Command::PromoteFollower)] {
            drop(cluster.nodes[node].try_login().map(|mut session| session.call(&command)));
        }
        cluster.nodes[0].try_login_as("ops", "sample-ops-111")
    });
    wait::until("the earlier release has the change", || {
        cluster.nodes[1].try_login_as("ops", "sample-ops-111")
    });
    let login = Command::Auth { user: DEFAULT_LOGIN.0.into(), password: DEFAULT_LOGIN.1.into() };
    let refusal = Connection::open(cluster.nodes[1].address).unwrap().call(&login).unwrap().unwrap_err();
    assert_eq!(refusal.code, "SRV-008", "{refusal}");
}

/// Kills the last node and starts the earlier release on its data. Returns whether that became ready.
fn go_back(trial: &mut Trial, earlier: &Path) -> bool {
    trial.cluster.kill(2);
    trial.cluster.use_program(2, Some(earlier));
    let is_started = trial.cluster.start_node(2).is_ok();
    trial.cluster.use_program(2, None);
    is_started
}

/// It ends when it meets what it does not know, at its start or as soon as the leader says that it is committed.
fn a_follower_that_goes_back_ends(trial: &mut Trial, earlier: &Path) {
    trial.cluster.promote(0, TIMEOUT).unwrap();
    trial.wait_until_recovered();
    if go_back(trial, earlier) {
        assert!(!trial.cluster.wait_until_stopped(2).unwrap().success());
    }
    trial.cluster.start_node(2).unwrap();
    trial.wait_until_recovered();
}

/// It need not end. It refuses the entries with which the next leader looks for the end of their common log, and then never learns
/// what is committed.
fn a_leader_that_goes_back_applies_nothing_new(trial: &mut Trial, earlier: &Path) {
    let applied = |trial: &Trial| trial.cluster.status(2)?.get("last_applied_index").parse::<u64>().ok();
    trial.cluster.promote(2, TIMEOUT).unwrap();
    trial.wait_until_recovered();
    let finalized = wait::until("the leader says how far it is", || applied(trial));
    if go_back(trial, earlier) {
        trial.load.await_writes(WRITES_BETWEEN, TIMEOUT).unwrap();
        assert!(applied(trial) < Some(finalized), "the earlier release has applied a finalized log");
        trial.cluster.kill(2);
    }
    trial.cluster.start_node(2).unwrap();
    trial.wait_until_recovered();
}

//! A node whose state differs from that of the majority: it is detected, serves no client, and is repaired.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use vaylix_engine::op::{Batch, Op, Pair, SystemChange};
use vaylix_engine::progress::Progress;
use vaylix_engine::sequence::Sequence;
use vaylix_engine::state::State;
use vaylix_engine::{DataDir, Keyring, snapshot};
use vaylix_proto::{Command, Reply};
use vaylix_testkit::cluster::Cluster;
use vaylix_testkit::cluster::Node;
use vaylix_testkit::noise::noise;
use vaylix_testkit::process::TIMEOUT;
use vaylix_testkit::timeouts::{FAST_ELECTIONS, SLOW_ELECTIONS};
use vaylix_testkit::wait::until;
use vaylix_testkit::wire::set_command;
use vaylix_testkit::{Link, Party};

/// Compare the states often.
const FREQUENT_CHECKS: [&str; 2] = ["--replication-state-check-entries", "20"];

/// So slow that a node does not get the state of the leader before the network is healed.
const SLOW_LINK: Link = Link::Bandwidth(20_000);

/// Changes one byte of a value in the snapshot of a node that does not run, as a fault of its memory would have done before
/// the snapshot was taken: the file is encrypted and complete, and the state in it has the right digest for what it is.
fn corrupt_snapshot(dir: &Path, value: &[u8]) {
    let dir = DataDir::open_or_create(dir).unwrap();
    let keyring = Arc::new(Keyring::open_or_create(&dir, 0).unwrap());
    let reader = snapshot::load(&dir, &keyring).unwrap().expect("a node that was stopped has a snapshot");
    let head = reader.head();
    let (root, _) = snapshot::read_state(reader, &mut Progress::bytes("reading", 0)).unwrap();

    // The same users and keys, written by one entry in the place of the last.
    let last = root.applied().expect("it has entries");
    let mut state = State::new();
    loop {
        let next = state.applied().map_or(Sequence::FIRST, Sequence::next);
        if next == last {
            break;
        }
        state.skip(next);
    }
    let record = |(name, content): (&str, &Bytes)| SystemChange::Put {
        key: name.to_owned().into(),
        value: content.to_vec().into(),
    };
    let mut ops = vec![Op::Activate { level: root.feature_level().get() }];
    ops.extend((0..root.access_revision()).map(|expect_revision| Op::System {
        expect_revision,
        changes: root.system_iter("").map(record).collect(),
    }));
    let pairs: Vec<(&str, Vec<u8>)> =
        root.iter().map(|entry| (entry.key_text().unwrap(), entry.value().to_vec())).collect();
    let pairs: Vec<_> = pairs
        .into_iter()
        .map(|(key, mut found)| {
            found[0] ^= u8::from(found == value);
            (key, found)
        })
        .collect();
    ops.push(Op::MSet { pairs: pairs.iter().map(|(key, value)| Pair { key, value }).collect() });
    state.apply(last, &Batch { time_ms: root.time_ms(), access_revision: root.access_revision(), ops });
    let corrupt = state.root();
    snapshot::write(&dir, &keyring, &head, snapshot::Previous::Replaced, |mut sink| {
        corrupt.encode(&mut sink)
    })
    .unwrap();
}

fn metric(node: &Node, name: &str) -> Option<u64> {
    node.entries(&Command::Metrics).get(name)?.parse().ok()
}

fn repairs(node: &Node) -> Option<u64> {
    metric(node, "vaylix.replication.state.relearned.count")
}

/// A cluster with a key. One follower is stopped, and its snapshot is corrupt; its index is returned.
fn cluster_with_a_corrupt_snapshot() -> (Cluster, usize) {
    let mut cluster = Cluster::start(3, &[&SLOW_ELECTIONS[..], &FREQUENT_CHECKS].concat());
    cluster.set("precious", b"the right value");
    cluster.expect_everywhere("precious", b"the right value");
    let wrong = cluster.followers()[0];
    cluster.nodes[wrong].stop();
    corrupt_snapshot(cluster.nodes[wrong].dir(), b"the right value");
    (cluster, wrong)
}

/// Waits until the backups of all nodes have the same entries.
fn expect_same_state(cluster: &Cluster) {
    until("the same everywhere", || {
        let backup = |node: &Node| match node.try_login()?.call(&Command::Backup) {
            Ok(Ok(Reply::Value(document))) => {
                let document: serde_json::Value = serde_json::from_slice(&document).unwrap();
                Some(document["entries"].clone())
            }
            _ => None,
        };
        let backups: Vec<_> = cluster.nodes.iter().map(backup).collect::<Option<_>>()?;
        backups.windows(2).all(|pair| pair[0] == pair[1]).then_some(())
    });
}

#[test]
fn a_diverged_follower_serves_no_client_until_it_is_repaired() {
    let (mut cluster, wrong) = cluster_with_a_corrupt_snapshot();
    let leader = cluster.leader();
    cluster.nodes[wrong].start();
    let mut seen_reasons = std::collections::BTreeSet::new();
    let mut writer = cluster.nodes[leader].login();
    let mut written = 0;
    until("it has been detected and repaired", || {
        assert_eq!(writer.call(&set_command(&format!("k{}", written % 50), "v")).unwrap(), Ok(Reply::Ok));
        written += 1;
        let node = &cluster.nodes[wrong];
        seen_reasons.insert(node.health().get("reason")?.clone());
        (repairs(node)? > 0).then_some(())
    });
    println!("{written} writes; reasons seen: {seen_reasons:?}");
    let node = &cluster.nodes[wrong];
    assert!(metric(node, "vaylix.replication.state.check.diverged.count").is_some_and(|count| count > 0));
    assert_eq!(metric(node, "vaylix.replication.state.quarantined"), Some(0));
    node.expect("precious", b"the right value");
    expect_same_state(&cluster);
    let audit = std::fs::read_to_string(node.dir().join("audit.log")).unwrap();
    assert!(audit.contains("state_diverged") && audit.contains("state_relearned"), "{audit}");

    // It is a full member again: with it there is a majority, and it starts with the repaired state.
    cluster.kill(wrong);
    cluster.nodes[wrong].start();
    cluster.kill(leader);
    cluster.set("after", b"1");
    cluster.nodes[wrong].expect("precious", b"the right value");
    assert_eq!(repairs(&cluster.nodes[wrong]), Some(0), "it was right from the start");
}

#[test]
fn a_diverged_node_reports_it_and_refuses_requests_until_it_is_repaired() {
    let mut cluster = Cluster::start_with_proxies(3, &FREQUENT_CHECKS);
    let leader = cluster.leader();
    let mut writer = cluster.nodes[leader].login();
    let mut set = |key: &str, value: Vec<u8>| {
        assert_eq!(writer.call(&set_command(key, value)).unwrap(), Ok(Reply::Ok), "{key}");
    };
    set("precious", b"the right value".to_vec());
    // So much that the repair takes minutes on a slow link.
    for key in 0..20 {
        set(&format!("large{key}"), noise(100_000, key).to_vec());
    }
    cluster.await_caught_up(TIMEOUT).unwrap();
    let wrong = (0..3).find(|node| *node != leader).unwrap();
    cluster.nodes[wrong].stop();
    corrupt_snapshot(cluster.data_dir(wrong), b"the right value");
    cluster.network().set(Party::Node(leader), Party::Node(wrong), SLOW_LINK);
    cluster.nodes[wrong].start();
    let diverged_status = |cluster: &Cluster| {
        let status = cluster.status(wrong)?;
        (status.get("reason") == "state_diverged").then_some(status)
    };
    let mut key = 0;
    let status = until("it says that it is wrong", || {
        set(&format!("k{}", key % 50), b"v".to_vec());
        key += 1;
        diverged_status(&cluster)
    });
    assert_eq!((status.get("ready"), status.get("role")), ("false", "follower"));
    let get = Command::Get { key: "precious".into() };
    for refused in [get.clone(), Command::Backup, Command::List, Command::ShowUsers] {
        assert_eq!(cluster.nodes[wrong].call(&refused).unwrap_err().code, "SRV-005", "{refused:?}");
    }
    assert_eq!(cluster.nodes[wrong].call(&set_command("k", "v")).unwrap_err().code, "SRV-037");
    for answered in [Command::ShowReplication, Command::Info, Command::Metrics, Command::WhoAmI] {
        assert!(cluster.nodes[wrong].call(&answered).is_ok(), "{answered:?}");
    }

    // It is still known after a crash: the check is in its log.
    cluster.kill(wrong);
    cluster.nodes[wrong].start();
    until("it says so again", || diverged_status(&cluster));
    assert_eq!(cluster.nodes[wrong].call(&get).unwrap_err().code, "SRV-005");

    cluster.network().heal();
    cluster.nodes[wrong].expect("precious", b"the right value");
    assert_eq!(cluster.leader(), leader, "the leader has not changed");
}

#[test]
fn a_diverged_leader_steps_down_and_is_repaired() {
    let (mut cluster, wrong) = cluster_with_a_corrupt_snapshot();
    for node in &mut cluster.nodes {
        if node.server.is_some() {
            node.stop();
        }
    }
    // It starts an election long before the others.
    for (at, node) in cluster.nodes.iter_mut().enumerate() {
        if at == wrong {
            node.set_elections(FAST_ELECTIONS);
        }
        node.start();
    }
    until("it is repaired", || (repairs(&cluster.nodes[wrong])? > 0).then_some(()));
    let leader = cluster.leader();
    assert_ne!(leader, wrong, "it has stepped down");
    cluster.nodes[wrong].expect("precious", b"the right value");
    cluster.set("after", b"1");
    cluster.expect_everywhere("after", b"1");
    expect_same_state(&cluster);
}

//! What is replicated: values of every size and kind, entries that a node has missed, expiries.

use std::fs;

use bytes::Bytes;
use serde_json::Value;
use vaylix_proto::command::Dump;
use vaylix_proto::{Command, Expiration, Reply, SetOptions};
use vaylix_testkit::noise::noise;
use vaylix_testkit::wire::{Connection, set_command};
use vaylix_testkit::{Cluster, Link, Party, wait};

use crate::trial::{Client, SLOW_ELECTIONS, TIMEOUT, assert_same_state, call, entries, setting};

/// The largest value by default.
const VALUE_BYTES_MAX: usize = 262_144;

/// The largest request by default, less what an MSET of three values has beside them.
const MSET_VALUE_BYTES: usize = (1_048_576 - 4096) / 3;

/// The size of the backup that is restored.
const RESTORED_BYTES: usize = 10 << 20;

fn start() -> Cluster {
    start_with(&[])
}

fn start_with(flags: &[&str]) -> Cluster {
    Cluster::start_with_proxies(3, &[&SLOW_ELECTIONS[..], flags].concat())
}

/// Whether every running node has these values.
fn assert_everywhere(cluster: &Cluster, values: &[(String, Bytes)]) {
    cluster.await_caught_up(TIMEOUT).unwrap();
    for node in (0..cluster.len()).filter(|node| cluster.is_running(*node)) {
        let mut connection = Connection::login(cluster.addresses()[node]).unwrap();
        for (key, value) in values {
            let get = Command::Get { key: key.as_str().into() };
            // One that has just been started, or sent everything again, refuses reads until the next heartbeat has told it that
            // nothing is missing.
            let read = wait::within("a read is answered", TIMEOUT, || connection.call(&get).unwrap().ok());
            assert!(read.unwrap() == Reply::Value(value.clone()), "{key} on node {node}");
        }
    }
}

/// How many bytes the leader sends the others while a transaction of this length, about, is replicated to all.
fn sent_for(cluster: &Cluster, values: &[Bytes]) -> u64 {
    cluster.await_caught_up(TIMEOUT).unwrap();
    let leader = cluster.leader();
    let sent = || -> u64 {
        let others = (0..cluster.len()).filter(|node| *node != leader);
        others.map(|node| cluster.network().carried_bytes(Party::Node(leader), Party::Node(node))).sum()
    };
    let before = sent();
    let pairs = values.iter().enumerate().map(|(at, value)| (format!("large:{at}").into(), value.clone()));
    assert_eq!(call(cluster, &Command::MSet { pairs: pairs.collect() }), Reply::Ok);
    cluster.await_caught_up(TIMEOUT).unwrap();
    sent() - before
}

#[test]
fn repetitive_values_are_compressed_between_nodes() {
    // Nearby nodes compress only messages above 2 MiB, which eight values and their keys exceed.
    let cluster = start_with(&["--max-request-payload-bytes", "4194304"]);
    let length = 2 * 8 * VALUE_BYTES_MAX as u64;
    let noise: Vec<_> = (0..8).map(|at| noise(VALUE_BYTES_MAX, at)).collect();
    let sent = sent_for(&cluster, &noise);
    assert!(sent > length, "{sent} bytes were sent of {length} to two nodes");
    let sent = sent_for(&cluster, &vec![vec![b'v'; VALUE_BYTES_MAX].into(); 8]);
    assert!(sent < length / 4, "{sent} bytes were sent of {length} that say next to nothing");
}

fn restart_all(cluster: &mut Cluster) {
    (0..3).for_each(|node| cluster.kill(node));
    (0..3).for_each(|node| cluster.start_node(node).unwrap());
}

#[test]
fn the_largest_values_and_requests_are_on_all_nodes() {
    let mut cluster = start();
    let mut client = Client::default();

    let every_byte: Vec<u8> = (0..=u8::MAX).collect();
    let patterns: [Bytes; 5] = [
        vec![0x00; VALUE_BYTES_MAX].into(),
        vec![0x7F; VALUE_BYTES_MAX].into(),
        vec![0xFF; VALUE_BYTES_MAX].into(),
        every_byte.repeat(VALUE_BYTES_MAX / every_byte.len()).into(),
        noise(VALUE_BYTES_MAX, 1),
    ];
    let mut values: Vec<(String, Bytes)> =
        patterns.into_iter().enumerate().map(|(at, value)| (format!("pattern:{at}"), value)).collect();
    for (key, value) in &values {
        assert_eq!(client.call(&cluster, &set_command(key, value.clone())), Reply::Ok);
    }
    let pairs: Vec<_> = (0..3)
        .map(|at| (format!("mset:{at}"), noise(MSET_VALUE_BYTES.min(VALUE_BYTES_MAX), 10 + at)))
        .collect();
    let mset = Command::MSet {
        pairs: pairs.iter().map(|(key, value)| (key.as_str().into(), value.clone())).collect(),
    };
    assert_eq!(client.call(&cluster, &mset), Reply::Ok);
    values.extend(pairs);
    let many: Vec<_> = (0..256_u64).map(|at| (format!("many:{at}"), noise(4000, 100 + at))).collect();
    let mset = Command::MSet {
        pairs: many.iter().map(|(key, value)| (key.as_str().into(), value.clone())).collect(),
    };
    assert_eq!(client.call(&cluster, &mset), Reply::Ok);
    values.extend(many);
    assert_everywhere(&cluster, &values);

    let filling = (RESTORED_BYTES / VALUE_BYTES_MAX) as u64;
    for at in 0..filling {
        let (key, value) = (format!("filling:{at}"), noise(VALUE_BYTES_MAX, 1000 + at));
        assert_eq!(client.call(&cluster, &set_command(&key, value.clone())), Reply::Ok);
        values.push((key, value));
    }
    let file = "everything.json";
    assert_eq!(client.call(&cluster, &Command::BackupTo { path: file.into() }), Reply::Ok);
    let leader = cluster.leader();
    let len = fs::metadata(cluster.data_dir(leader).join("backups").join(file)).unwrap().len();
    assert!(len >= RESTORED_BYTES as u64, "{len} bytes");
    assert_eq!(client.call(&cluster, &Command::Clear), Reply::Ok);
    let gone = client.call(&cluster, &Command::Get { key: "pattern:0".into() });
    assert_eq!(gone, Reply::NotFound);
    let restored = client.call(&cluster, &Command::Restore(Dump::File(file.into())));
    assert!(!matches!(restored, Reply::NotFound), "{restored:?}");
    assert_everywhere(&cluster, &values);

    restart_all(&mut cluster);
    assert_everywhere(&cluster, &values);
}

/// Once the log still has what it missed, once only a snapshot has.
#[test]
fn a_node_that_missed_much_catches_up() {
    let mut cluster = start_with(&["--wal-retain-segments", "0", "--pitr-retain-seconds", "0"]);
    let megabytes = u64::from(setting("VAYLIX_FAULT_MEGABYTES", 8));
    for (round, is_pruned) in [false, true].into_iter().enumerate() {
        let leader = cluster.leader();
        let behind = (leader + 1) % 3;
        cluster.kill(behind);
        let mut writer = Connection::login(cluster.addresses()[leader]).unwrap();
        let len = 100_000;
        let values: Vec<_> = (0..megabytes * 10)
            .map(|at| (format!("missed:{round}:{at}"), noise(len, at + 1_000_000 * round as u64)))
            .collect();
        for (key, value) in &values {
            assert_eq!(writer.call(&set_command(key, value.clone())).unwrap(), Ok(Reply::Ok));
        }
        if is_pruned {
            let floor = |cluster: &Cluster| -> String {
                let Reply::Entries(entries) = Connection::login(cluster.addresses()[leader])
                    .unwrap()
                    .call(&Command::ShowReplication)
                    .unwrap()
                    .unwrap()
                else {
                    panic!("no entries")
                };
                let floor = entries.iter().find(|entry| entry.name == *"retention_floor_sequence").unwrap();
                String::from_utf8(floor.value.to_vec()).unwrap()
            };
            let before = floor(&cluster);
            assert_eq!(writer.call(&Command::Save).unwrap(), Ok(Reply::Ok));
            wait::within("the log is purged", TIMEOUT, || (floor(&cluster) != before).then_some(())).unwrap();
        }
        cluster.start_node(behind).unwrap();
        assert_everywhere(&cluster, &values);
        // It is a full member: with one other node it is a majority.
        cluster.kill(leader);
        cluster.await_other_leader(leader, TIMEOUT).unwrap();
        assert_eq!(call(&cluster, &set_command("after", round.to_string())), Reply::Ok);
        cluster.start_node(leader).unwrap();
        cluster.await_caught_up(TIMEOUT).unwrap();
    }
}

/// Longer than any test takes.
const AN_HOUR_MS: u64 = 3_600_000;

/// The leader decides once what has expired, also for a node that gets the entries much later.
#[test]
fn expiries_and_counters_are_the_same_on_all_nodes() {
    let cluster = start();
    let leader_node = cluster.leader();
    let mut leader = Connection::login(cluster.addresses()[leader_node]).unwrap();
    let mut call = |command: &Command| leader.call(command).unwrap().unwrap();
    let expiring = |key: &str, value: &str, millis: u64| Command::Set {
        key: key.into(),
        value: Bytes::copy_from_slice(value.as_bytes()),
        options: SetOptions { expiration: Some(Expiration::Millis(millis)), ..SetOptions::default() },
    };
    let isolated_node = (leader_node + 1) % 3;
    for round in 0..3 {
        let key = |name: &str| format!("{name}:{round}");
        // One node gets these entries only after the second key has expired.
        cluster.network().isolate(isolated_node, Link::Drop);
        call(&expiring(&key("counted-before"), "10", AN_HOUR_MS));
        call(&expiring(&key("gone"), "10", 300));
        let before = call(&Command::Incr { key: key("counted-before").into() });
        assert_eq!(before, Reply::Integer(11));
        wait::within("it has expired", TIMEOUT, || {
            (call(&Command::Get { key: key("gone").into() }) == Reply::NotFound).then_some(())
        })
        .unwrap();
        // Counted again after it has expired, by all clients.
        assert_eq!(call(&Command::Incr { key: key("gone").into() }), Reply::Integer(1));
        call(&Command::Incr { key: key("gone").into() });
        cluster.network().heal();
        cluster.await_caught_up(TIMEOUT).unwrap();
    }
    assert_same_state(&cluster);
    let dump = entries(&cluster, isolated_node);
    let entry = |key: &str| -> Value {
        dump.as_array().unwrap().iter().find(|entry| entry["key"] == key).cloned().unwrap()
    };
    assert_eq!(entry("gone:0")["version"], 2, "{}", entry("gone:0"));
    assert!(entry("gone:0")["expires_at_ms"].is_null(), "{}", entry("gone:0"));
    assert_eq!(entry("counted-before:2")["version"], 2, "{}", entry("counted-before:2"));
    assert!(entry("counted-before:2")["expires_at_ms"].is_u64(), "{}", entry("counted-before:2"));
}

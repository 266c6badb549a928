//! Watches through faults: whatever happens to the nodes and to the clients, each watcher gets every change in order, or is told that it missed
//! some and gets the state again.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use vaylix_checker::watch::{Written, judge};
use vaylix_client::protocol::{self as client, ClusterConfig, Config, Credentials, Endpoint};
use vaylix_proto::{Command, Dump, Reply, Text};
use vaylix_testkit::watcher::{LAST_KEY, Plan};
use vaylix_testkit::wire::{DEFAULT_LOGIN, set_command};
use vaylix_testkit::{Cluster, Link, Watcher, wait};

use crate::trial::{FAST_ELECTIONS, TIMEOUT, assert_same_state, await_count, call, rounds};

const WRITERS: u64 = 3;
const KEYS: u64 = 20;
const WRITES_BETWEEN: u64 = 300;

struct Shared {
    stop: AtomicBool,
    written: AtomicU64,
}

/// Writes until it is stopped, and returns the changes that it made.
async fn write(config: ClusterConfig, shared: Arc<Shared>, writer: u64) -> Vec<Written> {
    let mut cluster = client::Cluster::connect(config).await.unwrap();
    cluster.log_in().await.unwrap().unwrap();
    let mut record = Vec::new();
    for number in 0_u64.. {
        if shared.stop.load(Ordering::Relaxed) {
            break;
        }
        let key = |step: u64| format!("{}/{}", ["a", "b"][usize::try_from(step % 2).unwrap()], step % KEYS);
        let (one, two) = (key(number * 7 + writer), key(number * 7 + writer + 3));
        // A few values fill a frame, and the history is a few hundred changes long.
        let value = format!("{writer}.{number}{}", ".".repeat(if number % 23 == 1 { 40_000 } else { 50 }));
        let (command, changed) = match number % 5 {
            0 => (Command::Del { keys: vec![one.clone().into()] }, vec![(one, None)]),
            1 => {
                let pair = |key: &str| (Text::from(key), value.clone().into());
                let pairs = vec![pair(&one), pair(&two)];
                (Command::MSet { pairs }, vec![(one, Some(value.clone())), (two, Some(value))])
            }
            _ => (set_command(&one, value.clone()), vec![(one, Some(value))]),
        };
        let reply = cluster.call(&command).await.unwrap().unwrap();
        if reply != Reply::Count(0) {
            let revision = cluster.revision();
            record.extend(changed.into_iter().map(|(key, value)| (revision, key, value)));
        }
        shared.written.fetch_add(1, Ordering::Relaxed);
    }
    record
}

#[test]
fn watchers_get_every_change_in_order_or_the_state_again() {
    let mut cluster =
        Cluster::start_with_proxies(3, &[&FAST_ELECTIONS[..], &["--watch-history-bytes", "1MiB"]].concat());
    let plans = [
        ("", 0, false),
        ("a/", 0, true),
        ("b/1", 0, false),
        ("", 5, false),
        ("a/", 40, false),
        ("", 40, true),
    ];
    let watchers: Vec<Watcher> = (0..3)
        .flat_map(|first| {
            plans.map(|(prefix, pause_ms, is_latest)| Plan {
                prefix: prefix.into(),
                pause: Duration::from_millis(pause_ms),
                first,
                is_latest,
            })
        })
        .map(|plan| Watcher::start(&cluster.addresses(), plan))
        .collect();

    let credentials = Some(Credentials::new(DEFAULT_LOGIN.0, DEFAULT_LOGIN.1));
    let seeds = cluster.addresses().iter().copied().map(Endpoint::from).collect();
    let connection = Config { credentials, ..Config::default() };
    let config = ClusterConfig { deadline: TIMEOUT, ..ClusterConfig::new(seeds, connection) };
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let shared = Arc::new(Shared { stop: AtomicBool::new(false), written: AtomicU64::new(0) });
    let writers: Vec<_> = (0..WRITERS)
        .map(|writer| runtime.spawn(write(config.clone(), Arc::clone(&shared), writer)))
        .collect();
    let await_more = || await_count(&writers, &shared.written, WRITES_BETWEEN);

    for _ in 0..rounds() {
        await_more();
        let leader = cluster.leader();
        cluster.kill(leader);
        await_more();
        cluster.start_node(leader).unwrap();
        cluster.await_caught_up(TIMEOUT).unwrap();
        let leader = cluster.leader();
        cluster.freeze(leader).unwrap();
        cluster.await_other_leader(leader, TIMEOUT).unwrap();
        await_more();
        cluster.thaw(leader).unwrap();
        cluster.await_caught_up(TIMEOUT).unwrap();
        // Its watchers learn that it has no leader.
        let follower = (cluster.leader() + 1) % 3;
        cluster.network().isolate(follower, Link::Drop);
        await_more();
        cluster.network().heal();
        cluster.await_caught_up(TIMEOUT).unwrap();
        let Reply::Value(backup) = call(&cluster, &Command::Backup) else { panic!("no backup") };
        await_more();
        call(&cluster, &Command::Clear);
        await_more();
        call(&cluster, &Command::Restore(Dump::Inline(Text::try_from(backup).unwrap())));
        await_more();
    }
    shared.stop.store(true, Ordering::Relaxed);
    let written: Vec<Written> =
        writers.into_iter().flat_map(|writer| runtime.block_on(writer).unwrap()).collect();

    let last = ["", "a/", "b/1"].map(|prefix| (Text::from(format!("{prefix}{LAST_KEY}")), "end".into()));
    call(&cluster, &Command::MSet { pairs: last.to_vec() });
    // The sockets of the slow ones hold thousands of frames, whose pauses would exceed the timeout.
    watchers.iter().for_each(Watcher::hurry);
    wait::within("all watchers have the last change", TIMEOUT, || {
        watchers.iter().all(Watcher::is_finished).then_some(())
    })
    .unwrap();
    let records: Vec<_> = watchers.iter().map(Watcher::record).collect();
    let faults = judge(&records, &written);
    let (changes, resyncs) =
        watchers.iter().map(Watcher::counts).fold((0, 0), |sum, counts| (sum.0 + counts.0, sum.1 + counts.1));
    println!("{} writes, {changes} changes seen, {resyncs} times the state again", written.len());
    assert!(faults.is_empty(), "{}", faults.join("\n"));
    assert!(changes > WRITES_BETWEEN && resyncs > 0);
    assert_same_state(&cluster);
}

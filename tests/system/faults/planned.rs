//! A leader is stopped as planned, and transfers leadership first. No write of a client that retries once fails.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use vaylix_client::protocol::{self as client, ClusterConfig, Config, Credentials, Endpoint};
use vaylix_proto::Reply;
use vaylix_testkit::wire::{DEFAULT_LOGIN, set_command};
use vaylix_testkit::{Cluster, ContinuousWriters};

use crate::trial::{SLOW_ELECTIONS, TIMEOUT, assert_same_state, await_goal, rounds};

/// Writers, and writes that must be acknowledged to them before and after each move.
const WRITERS: usize = 4;
const WRITES_AROUND: u64 = 100;

/// Counts of the writers.
#[derive(Default)]
struct Tally {
    stop: AtomicBool,
    acknowledged: AtomicU64,
    repeated: AtomicU64,
    failed: AtomicU64,
}

/// Writes until `stop` is set. A write that fails is repeated once; only one that fails again counts as failed.
async fn write(config: ClusterConfig, number: usize, tally: Arc<Tally>) {
    let mut cluster = client::Cluster::connect(config).await.unwrap();
    cluster.log_in().await.unwrap().unwrap();
    let mut count = 0_u64;
    while !tally.stop.load(Ordering::Relaxed) {
        count += 1;
        let set = set_command(&format!("planned:{number}:{count}"), "x");
        let mut is_written = matches!(cluster.call(&set).await, Ok(Ok(Reply::Ok)));
        if !is_written {
            tally.repeated.fetch_add(1, Ordering::Relaxed);
            is_written = matches!(cluster.call(&set).await, Ok(Ok(Reply::Ok)));
        }
        let counter = if is_written { &tally.acknowledged } else { &tally.failed };
        counter.fetch_add(1, Ordering::Relaxed);
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
}

impl Tally {
    fn await_more(&self) {
        let goal = self.acknowledged.load(Ordering::Relaxed) + WRITES_AROUND;
        await_goal(&self.acknowledged, goal, || false);
    }
}

#[test]
fn no_write_fails_twice_when_the_leader_is_stopped() {
    let mut cluster = Cluster::start_with_proxies(3, &SLOW_ELECTIONS);
    let (user, password) = DEFAULT_LOGIN;
    let connection = Config { credentials: Some(Credentials::new(user, password)), ..Config::default() };
    let seeds = cluster.addresses().iter().copied().map(Endpoint::from).collect();
    let config = ClusterConfig { deadline: TIMEOUT, ..ClusterConfig::new(seeds, connection) };

    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let tally = Arc::new(Tally::default());
    let writers: Vec<_> =
        (0..WRITERS).map(|number| runtime.spawn(write(config.clone(), number, Arc::clone(&tally)))).collect();
    let continuous_writers = ContinuousWriters::start(&cluster.addresses());
    for _ in 0..rounds() {
        tally.await_more();
        let leader = cluster.leader();
        cluster.ask_to_stop(leader).unwrap();
        cluster.await_other_leader(leader, TIMEOUT).unwrap();
        assert!(cluster.wait_until_stopped(leader).unwrap().success());
        let mut since_signal = cluster.log(leader).iter().rev().take_while(|line| *line != "--- SIGTERM");
        let has_transferred = since_signal.any(|line| line.contains("leadership transferred"));
        assert!(has_transferred, "the followers had to wait for an election timeout");
        tally.await_more();
        cluster.start_node(leader).unwrap();
        cluster.await_caught_up(TIMEOUT).unwrap();
    }
    tally.stop.store(true, Ordering::Relaxed);
    for writer in writers {
        runtime.block_on(writer).unwrap();
    }
    let [acknowledged, repeated, failed] =
        [&tally.acknowledged, &tally.repeated, &tally.failed].map(|count| count.load(Ordering::Relaxed));
    println!(
        "  {acknowledged} writes acknowledged, {repeated} of them or of the failed made twice, {failed} failed"
    );
    let leader = cluster.leader();
    let (_, lost) = continuous_writers.finish(cluster.addresses()[leader]).unwrap();
    assert!(lost.is_empty(), "lost {lost:?}");
    assert_eq!(failed, 0);
    assert_same_state(&cluster);
}

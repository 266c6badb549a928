//! Leaders are killed under clients that repeat what got no answer. No call fails, and nothing happens twice.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use vaylix_client::protocol::{self as client, ClusterConfig, Config, Credentials, Endpoint};
use vaylix_proto::{Command, Reply};
use vaylix_testkit::Cluster;
use vaylix_testkit::wire::DEFAULT_LOGIN;

use crate::trial::{SLOW_ELECTIONS, TIMEOUT, assert_same_state, await_count, call, kill_leaders, rounds};

const CLIENTS: usize = 4;
/// Answers between two kills.
const ANSWERS_BETWEEN: u64 = 200;

fn counter(number: usize) -> Command {
    Command::Incr { key: format!("counter:{number}").into() }
}

/// Counts up until `stop` is set. Each answer must be the next number, so every call was executed exactly once.
async fn count(config: ClusterConfig, number: usize, stop: Arc<AtomicBool>, answered: Arc<AtomicU64>) -> i64 {
    let mut cluster = client::Cluster::connect(config).await.unwrap();
    cluster.log_in().await.unwrap().unwrap();
    let mut last = 0;
    while !stop.load(Ordering::Relaxed) {
        let answer = cluster.call(&counter(number)).await;
        let answer = answer.unwrap_or_else(|error| panic!("client {number}, after {last}: {error}"));
        last += 1;
        assert_eq!(answer, Ok(Reply::Integer(last)), "client {number}");
        answered.fetch_add(1, Ordering::Relaxed);
    }
    last
}

#[test]
fn every_write_happens_once_when_leaders_are_killed() {
    let mut cluster = Cluster::start_with_proxies(3, &SLOW_ELECTIONS);
    let (user, password) = DEFAULT_LOGIN;
    let connection = Config { credentials: Some(Credentials::new(user, password)), ..Config::default() };
    let seeds = cluster.addresses().iter().copied().map(Endpoint::from).collect();
    let config = ClusterConfig { deadline: TIMEOUT, ..ClusterConfig::new(seeds, connection) };

    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let (stop, answered) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicU64::new(0)));
    let clients: Vec<_> = (0..CLIENTS)
        .map(|number| runtime.spawn(count(config.clone(), number, Arc::clone(&stop), Arc::clone(&answered))))
        .collect();
    kill_leaders(&mut cluster, 2 * rounds(), || await_count(&clients, &answered, ANSWERS_BETWEEN));
    stop.store(true, Ordering::Relaxed);
    for (number, client) in clients.into_iter().enumerate() {
        let last = runtime.block_on(client).unwrap();
        let key = format!("counter:{number}").into();
        assert_eq!(call(&cluster, &Command::Get { key }), Reply::Value(last.to_string().into()));
    }
    assert_same_state(&cluster);
}

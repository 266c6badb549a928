//! Programs that use the Rust client while leaders are killed: none of their calls fails, and each write happens once.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use vaylix_client::{Client, Options};
use vaylix_testkit::Cluster;
use vaylix_testkit::wire::DEFAULT_LOGIN;

use crate::trial::{SLOW_ELECTIONS, TIMEOUT, assert_same_state, await_count, kill_leaders, rounds};

const TASKS: u64 = 16;
/// Rounds of all tasks between two kills.
const ROUNDS_BETWEEN: u64 = 400;

/// A client that was told these addresses.
async fn connect(addresses: &[String]) -> Client {
    let (user, password) = DEFAULT_LOGIN;
    let options = Options::new(&format!("vaylix://{}", addresses.join(","))).unwrap();
    options.login(user, password).timeout(TIMEOUT).connect().await.unwrap()
}

/// Counts and writes until `stop` is set. Returns how often.
async fn work(db: Client, task: u64, stop: Arc<AtomicBool>, rounds: Arc<AtomicU64>) -> u64 {
    let mut done = 0;
    while !stop.load(Ordering::Relaxed) {
        let own = db.increment(format!("own/{task}")).await.unwrap();
        done += 1;
        assert_eq!(own, i64::try_from(done).unwrap(), "task {task} counted twice, or not at all");
        db.increment("all").await.unwrap();
        let entry = format!("log/{task}/{done}");
        // If it happened twice, the second time would find the key.
        assert!(db.set(&entry, done).if_absent().await.unwrap(), "{entry} was written twice");
        assert_eq!(db.get(&entry).await.unwrap().unwrap().parse::<u64>().unwrap(), done, "{entry}");
        rounds.fetch_add(1, Ordering::Relaxed);
    }
    done
}

#[test]
fn no_call_fails_and_nothing_happens_twice_when_leaders_are_killed() {
    let mut cluster = Cluster::start_with_proxies(3, &SLOW_ELECTIONS);
    let addresses: Vec<_> = cluster.addresses().iter().map(ToString::to_string).collect();
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
    // The second client learns the other addresses from the first node, which leads at first and is killed first.
    let clients = [runtime.block_on(connect(&addresses)), runtime.block_on(connect(&addresses[..1]))];
    let (stop, finished) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicU64::new(0)));
    let tasks: Vec<_> = (0..TASKS)
        .zip(clients.iter().cycle())
        .map(|(task, db)| runtime.spawn(work(db.clone(), task, Arc::clone(&stop), Arc::clone(&finished))))
        .collect();
    kill_leaders(&mut cluster, 3 * rounds(), || await_count(&tasks, &finished, ROUNDS_BETWEEN));
    stop.store(true, Ordering::Relaxed);
    let done: Vec<u64> = tasks.into_iter().map(|task| runtime.block_on(task).unwrap()).collect();
    runtime.block_on(async {
        let [db, _] = &clients;
        let all = db.get("all").await.unwrap().unwrap();
        assert_eq!(all.parse::<u64>().unwrap(), done.iter().sum::<u64>());
        assert_eq!(db.range("log/").count().await.unwrap(), done.iter().sum::<u64>());
        for (task, done) in done.iter().enumerate() {
            let mut range = db.range(format!("log/{task}/")).page_size(100);
            let mut sum = 0;
            while let Some(entry) = range.next().await.unwrap() {
                assert_eq!(entry.version(), 1, "{}", entry.key());
                sum += entry.value().parse::<u64>().unwrap();
            }
            assert_eq!(sum, done * (done + 1) / 2);
        }
    });
    assert_same_state(&cluster);
}

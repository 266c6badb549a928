//! Clocks are set, and machines are suspended: a time to live is time that passes.

use std::time::{Duration, Instant};

use vaylix_proto::{Command, Expiration, Reply, SetOptions};
use vaylix_testkit::{Clocks, Cluster, wait};

use crate::trial::{Client, FAST_ELECTIONS, TIMEOUT, Trial, rounds};

const LOCK: &str = "lock";
/// More than any test takes, in seconds.
const LOCK_SECONDS: u64 = 3600;

/// Keys with a time to live, and when they were written.
struct Deadlines {
    written: Instant,
    short: Duration,
}

fn set(client: &mut Client, cluster: &Cluster, key: &str, ttl: Duration) {
    let expiration = Some(Expiration::Seconds(ttl.as_secs()));
    let options = SetOptions { expiration, ..SetOptions::default() };
    let set = Command::Set { key: key.into(), value: "x".into(), options };
    assert_eq!(client.call(cluster, &set), Reply::Ok);
}

impl Deadlines {
    fn write(client: &mut Client, cluster: &Cluster) -> Self {
        let short = Duration::from_secs(3);
        let written = Instant::now();
        set(client, cluster, "short", short);
        Self { written, short }
    }

    /// The lock is held, and the short key ends: not before its time, and without anything else that happens.
    fn check(&self, client: &mut Client, cluster: &Cluster, lock_written: Instant) {
        let get = |key: &str| Command::Get { key: key.into() };
        wait::within("the short key ends", TIMEOUT, || {
            (client.call(cluster, &get("short")) == Reply::NotFound).then_some(())
        })
        .unwrap();
        // Time may pass faster than it does by a hundredth, while it approaches a clock that is ahead.
        let age = self.written.elapsed();
        assert!(age + age / 50 >= self.short, "a key ended after {age:?}");
        let Reply::Integer(left) = client.call(cluster, &Command::Ttl { key: LOCK.into() }) else {
            panic!("the lock is gone");
        };
        let passed = lock_written.elapsed().as_secs();
        let left = u64::try_from(left).unwrap();
        assert!(left + passed + passed / 50 + 2 >= LOCK_SECONDS, "{left} s are left after {passed} s");
    }
}

#[test]
fn clocks_that_jump_end_no_key_early_and_none_late() {
    let Some(clocks) = Clocks::new(3) else { return };
    let mut trial = Trial::start_each("clocks set", 3, &|node| {
        clocks.variables(node).into_iter().chain(FAST_ELECTIONS.map(String::from)).collect()
    });
    let mut client = Client::default();
    let lock_written = Instant::now();
    set(&mut client, &trial.cluster, LOCK, Duration::from_secs(LOCK_SECONDS));
    for _ in 0..rounds() {
        for offset in ["+8h", "-8h"] {
            let leader = trial.leader();
            for wrong in [vec![leader], vec![0, 1, 2]] {
                let deadlines = Deadlines::write(&mut client, &trial.cluster);
                wrong.iter().for_each(|node| clocks.set(*node, offset));
                deadlines.check(&mut client, &trial.cluster, lock_written);
                wrong.iter().for_each(|node| clocks.set(*node, "+0"));
            }
            // The next leader has another clock, and the old one starts with a wrong one.
            let deadlines = Deadlines::write(&mut client, &trial.cluster);
            clocks.set(leader, offset);
            trial.interrupt(|cluster| cluster.kill(leader));
            trial.cluster.start_node(leader).unwrap();
            deadlines.check(&mut client, &trial.cluster, lock_written);
            clocks.set(leader, "+0");
            trial.wait_until_recovered();
        }
    }
    trial.finish_and_check();
}

#[test]
fn keys_end_while_all_nodes_are_suspended() {
    let mut trial = Trial::start("all nodes suspended", 3, &FAST_ELECTIONS);
    let mut client = Client::default();
    let lock_written = Instant::now();
    set(&mut client, &trial.cluster, LOCK, Duration::from_secs(LOCK_SECONDS));
    for _ in 0..rounds() {
        let deadlines = Deadlines::write(&mut client, &trial.cluster);
        trial.interrupt(|cluster| {
            (0..3).for_each(|node| cluster.freeze(node).unwrap());
            std::thread::sleep(deadlines.short);
            (0..3).for_each(|node| cluster.thaw(node).unwrap());
        });
        let answer = client.call(&trial.cluster, &Command::Get { key: "short".into() });
        assert_eq!(answer, Reply::NotFound, "its time has passed");
        deadlines.check(&mut client, &trial.cluster, lock_written);
        trial.wait_until_recovered();
    }
    trial.finish_and_check();
}

//! Locks through faults: a client that holds a lock and renews its lease keeps it, and one that was away too long writes nothing any more.
//!
//! Clients take one lock in turn, write under it, and give it back, or freeze until their lease is over and then try to write all the same. The
//! history is judged by the tokens: those of successful writes never go back, and a write that was answered within the TTL of the last
//! renewal has succeeded. [`lease_times`] judges when the leaders have ended the leases.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use vaylix_client::protocol::{self as client, ClusterConfig, Config, Credentials, Endpoint};
use vaylix_proto::{Command, Compare, Operand, Relation, Reply};
use vaylix_testkit::wire::{DEFAULT_LOGIN, set_command};
use vaylix_testkit::{Clocks, Cluster, Link, wait};

use crate::lease_times::{self, Violation};
use crate::trial::{FAST_ELECTIONS, TIMEOUT, assert_same_state, await_count, rounds};

const CLIENTS: u64 = 4;
const TTL_MS: u64 = 3_000;
const TTL: Duration = Duration::from_millis(TTL_MS);
const LOCK: &str = "job";
const TURNS_BETWEEN: u64 = 4;

struct Shared {
    stop: AtomicBool,
    turns: AtomicU64,
}

/// A write that demanded the lock.
#[derive(Debug)]
struct GuardedWrite {
    token: u64,
    /// The revision of the state after it.
    revision: u64,
    is_done: bool,
    /// Whether the answer came within the TTL of the last renewal.
    was_in_time: bool,
}

struct Client {
    cluster: client::Cluster,
    shared: Arc<Shared>,
    name: u64,
    /// When the last renewal was sent that the leader confirmed.
    renewed: Instant,
    writes: Vec<GuardedWrite>,
}

impl Client {
    async fn call(&mut self, command: &Command) -> Option<Reply> {
        match self.cluster.call(command).await.expect("an answer") {
            Ok(reply) => Some(reply),
            // The lease has ended.
            Err(refusal) if refusal.code == "SRV-105" => None,
            Err(refusal) => panic!("{command:?}: {refusal}"),
        }
    }

    async fn renew(&mut self, lease: u64) -> bool {
        let sent = Instant::now();
        let is_renewed = self.call(&Command::RenewLease { lease }).await.is_some();
        if is_renewed {
            self.renewed = sent;
        }
        is_renewed
    }

    /// Waits for the lock. `None`: the lease has ended meanwhile.
    async fn lock(&mut self, lease: u64) -> Option<u64> {
        loop {
            let lock = Command::Lock { key: LOCK.into(), lease, value: self.name.to_string().into() };
            let Reply::Entries(entries) = self.call(&lock).await? else { panic!("no entries") };
            if entries[0].name == "token" {
                return Some(std::str::from_utf8(&entries[0].value).unwrap().parse().unwrap());
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
            if self.renewed.elapsed() > TTL / 3 && !self.renew(lease).await {
                return None;
            }
        }
    }

    async fn write(&mut self, token: u64) {
        let operand = Operand::Lock(token);
        let write = Command::Txn {
            compares: vec![Compare { key: LOCK.into(), relation: Relation::Equal, operand }],
            then: vec![set_command("data", format!("{token}.{}", self.writes.len()))],
            otherwise: vec![],
        };
        let reply = self.call(&write).await;
        let was_in_time = self.renewed.elapsed() < TTL;
        let Some(Reply::Exec(results)) = reply else { panic!("{reply:?}") };
        let is_done = results[0] == Reply::Bool(true);
        let revision = self.cluster.revision();
        self.writes.push(GuardedWrite { token, revision, is_done, was_in_time });
    }

    async fn run(mut self) -> Vec<GuardedWrite> {
        for turn in 0_u64.. {
            if self.shared.stop.load(Ordering::Relaxed) {
                break;
            }
            self.renewed = Instant::now();
            let Some(Reply::Count(lease)) = self.call(&Command::GrantLease { ttl_ms: TTL_MS }).await else {
                panic!("no lease")
            };
            let Some(token) = self.lock(lease).await else { continue };
            for _ in 0..10 {
                self.write(token).await;
                if self.renewed.elapsed() > TTL / 3 {
                    self.renew(lease).await;
                }
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
            self.shared.turns.fetch_add(1, Ordering::Relaxed);
            if (turn + self.name).is_multiple_of(3) {
                // Frozen until well after the lease has ended, and unaware of it.
                tokio::time::sleep(TTL + Duration::from_secs(1)).await;
                self.write(token).await;
            } else {
                self.call(&Command::Unlock { key: LOCK.into(), lease }).await;
                self.call(&Command::DropLease { lease }).await;
            }
        }
        self.writes
    }
}

#[test]
fn a_lock_stays_with_its_holder_and_a_late_one_writes_nothing() {
    let clocks = Clocks::new(3);
    let variables = |node| clocks.as_ref().map_or_else(Vec::new, |clocks| clocks.variables(node));
    let flags = |node| {
        let common = lease_times::FLAGS.into_iter().chain(FAST_ELECTIONS).map(String::from);
        variables(node).into_iter().chain(common).collect()
    };
    let mut cluster = Cluster::start_each(3, &flags);
    let credentials = Some(Credentials::new(DEFAULT_LOGIN.0, DEFAULT_LOGIN.1));
    let seeds = cluster.addresses().iter().copied().map(Endpoint::from).collect();
    let connection = Config { credentials, ..Config::default() };
    let config = ClusterConfig { deadline: TIMEOUT, ..ClusterConfig::new(seeds, connection) };
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let shared = Arc::new(Shared { stop: AtomicBool::new(false), turns: AtomicU64::new(0) });
    let clients: Vec<_> = (0..CLIENTS)
        .map(|name| {
            let (config, shared) = (config.clone(), Arc::clone(&shared));
            runtime.spawn(async move {
                let mut cluster = client::Cluster::connect(config).await.unwrap();
                cluster.log_in().await.unwrap().unwrap();
                Client { cluster, shared, name, renewed: Instant::now(), writes: Vec::new() }.run().await
            })
        })
        .collect();
    let await_more = || await_count(&clients, &shared.turns, TURNS_BETWEEN);
    let mut operator = runtime.block_on(client::Cluster::connect(config)).unwrap();
    runtime.block_on(operator.log_in()).unwrap().unwrap();
    let mut call = |command| runtime.block_on(operator.call(&command)).unwrap().unwrap();
    // Before each fault, a lease whose client dies at once.
    let mut abandoned = Vec::new();
    for _ in 0..rounds() {
        await_more();
        abandoned.push(grant(&mut call));
        let leader = cluster.leader();
        cluster.kill(leader);
        await_more();
        cluster.start_node(leader).unwrap();
        cluster.await_caught_up(TIMEOUT).unwrap();
        abandoned.push(grant(&mut call));
        let leader = cluster.leader();
        cluster.freeze(leader).unwrap();
        cluster.await_other_leader(leader, TIMEOUT).unwrap();
        await_more();
        cluster.thaw(leader).unwrap();
        cluster.await_caught_up(TIMEOUT).unwrap();
        abandoned.push(grant(&mut call));
        let leader = cluster.leader();
        cluster.network().isolate(leader, Link::Drop);
        cluster.await_other_leader(leader, TIMEOUT).unwrap();
        await_more();
        cluster.network().heal();
        cluster.await_caught_up(TIMEOUT).unwrap();
        if let Some(clocks) = &clocks {
            let leader = cluster.leader();
            for (nodes, offset) in [(vec![leader], "+8h"), (vec![0, 1, 2], "-8h"), (vec![0, 1, 2], "+0")] {
                abandoned.push(grant(&mut call));
                nodes.into_iter().for_each(|node| clocks.set(node, offset));
                await_more();
            }
        }
    }
    await_more();
    shared.stop.store(true, Ordering::Relaxed);
    let writes: Vec<GuardedWrite> =
        clients.into_iter().flat_map(|client| runtime.block_on(client).unwrap()).collect();

    judge(&writes).unwrap();
    let done = writes.iter().filter(|write| write.is_done).count();
    let refused = writes.len() - done;
    println!("{done} writes under a lock, {refused} of late holders refused");
    assert!(refused > 0 && done > 20);
    check_lease_times(&mut cluster, &mut call, abandoned);
    assert_same_state(&cluster);
}

fn grant(call: &mut impl FnMut(Command) -> Reply) -> u64 {
    let Reply::Count(lease) = call(Command::GrantLease { ttl_ms: TTL_MS }) else { panic!("no lease") };
    lease
}

fn await_no_leases(call: &mut impl FnMut(Command) -> Reply) {
    wait::until("all leases have ended", || {
        matches!(call(Command::ShowLeases), Reply::Entries(leases) if leases.is_empty()).then_some(())
    });
}

/// Waits until all leases have ended, and judges their times.
fn check_lease_times(
    cluster: &mut Cluster,
    call: &mut impl FnMut(Command) -> Reply,
    mut abandoned: Vec<u64>,
) {
    await_no_leases(call);
    // No commit of another end excuses a delay of this one.
    abandoned.push(grant(call));
    await_no_leases(call);
    let (records, ended) = wait::until("the logs have the end of each abandoned lease", || {
        let records: Vec<_> = (0..cluster.len()).map(|node| lease_times::parse(cluster.log(node))).collect();
        let ended = lease_times::judge(&records, TTL_MS).unwrap();
        abandoned.iter().all(|lease| ended.all.contains(lease)).then_some((records, ended))
    });
    println!("{} leases ended in time, {} of them under a later leader", ended.all.len(), ended.inherited);
    // The same records are those of leaders that keep leases twice and half as long as they should.
    assert!(matches!(lease_times::judge(&records, TTL_MS / 2), Err(Violation::Late { .. })));
    assert!(matches!(lease_times::judge(&records, TTL_MS * 2), Err(Violation::Early { .. })));
}

/// Replays the writes in the order of their revisions. The error says what a lock must never allow.
fn judge(writes: &[GuardedWrite]) -> Result<(), String> {
    let done: BTreeMap<u64, &GuardedWrite> =
        writes.iter().filter(|write| write.is_done).map(|write| (write.revision, write)).collect();
    if !done.values().map(|write| write.token).is_sorted() {
        return Err(format!("a late holder has written: {done:?}"));
    }
    match writes.iter().find(|write| write.was_in_time && !write.is_done) {
        Some(early) => Err(format!("a lease ended early: {early:?}")),
        None => Ok(()),
    }
}

#[test]
fn planted_faults_of_locks_are_found() {
    let write = |token, revision| GuardedWrite { token, revision, is_done: true, was_in_time: true };
    let refused = |token, was_in_time| GuardedWrite { is_done: false, was_in_time, ..write(token, 0) };
    assert_eq!(judge(&[write(5, 6), write(8, 9), refused(5, false), write(8, 10)]), Ok(()));
    // The first holder writes after the second one has.
    assert!(judge(&[write(5, 6), write(8, 9), write(5, 10)]).is_err());
    // The holder has renewed its lease in time, and is refused all the same.
    assert!(judge(&[write(5, 6), refused(5, true)]).is_err());
}

//! Clients that must make progress *during* the faults of a minority: a writer, a reader, a watch on each node, and a
//! lock waiter. They record since when they have been waiting, and the judge decides whether that is too long.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{sleep, timeout};
use vaylix_proto::watch::WatchOptions;
use vaylix_proto::{Code, Command, ErrorReply, Reply};
use vaylix_services::{CallError, Execution, Listener, Services};

use super::{RETRY_INTERVAL, caller, execute, probe};
use crate::judge::check_stamp;
use crate::world::{World, name_of, seconds};

const PROBE_INTERVAL: Duration = seconds(1);
const PROBE_KEY: &str = "probe";
const FRAME_LEN_MAX: usize = 1 << 20;

/// How long the lock's clients wait for a response or a notification: a third of the default TTL.
const LOCK_PATIENCE: Duration = seconds(3);
const HANDOVER_INTERVAL: Duration = seconds(5);
/// Longer than a run, so that the leases need no renewal.
const LEASE_TTL_MS: u64 = 3_600_000;

/// What a client waits for.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Demand {
    Write,
    Read,
    /// The next frame or the end of the watch on this node, which lacks an acknowledged write.
    Watch(usize),
    /// The fencing token of a lock that its previous holder has released.
    Handover,
}

impl fmt::Display for Demand {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Write => write!(f, "a healthy majority has taken no write"),
            Self::Read => write!(f, "a healthy majority has answered no read"),
            Self::Watch(node) => write!(f, "the watch on {} has been silent", name_of(*node)),
            Self::Handover => write!(f, "a waiter has not learned of its lock"),
        }
    }
}

#[derive(Default)]
pub(crate) struct Demands {
    /// Since when each demand has been unmet.
    waiting: Mutex<BTreeMap<Demand, Duration>>,
    /// The revision that the open watch on each node has reached.
    watched: Mutex<BTreeMap<usize, u64>>,
}

impl Demands {
    pub(super) fn start(world: &Arc<World>) -> Arc<Self> {
        let demands = Arc::new(Self::default());
        tokio::spawn(Arc::clone(&demands).probe(world.clone()));
        tokio::spawn(Arc::clone(&demands).hand_lock_over(world.clone()));
        for node in world.nodes() {
            tokio::spawn(Arc::clone(&demands).watch(world.clone(), node));
        }
        demands
    }

    pub(crate) fn waiting(&self) -> BTreeMap<Demand, Duration> {
        self.waiting.lock().clone()
    }

    /// Writes to the leader and reads from the next node at every interval, without waiting for earlier calls.
    async fn probe(self: Arc<Self>, world: Arc<World>) {
        for node in world.nodes().cycle() {
            sleep(PROBE_INTERVAL).await;
            tokio::spawn(Arc::clone(&self).read(world.clone(), node));
            if let Some(leader) = *world.leader.lock() {
                tokio::spawn(Arc::clone(&self).write(world.clone(), leader));
            }
        }
    }

    async fn read(self: Arc<Self>, world: Arc<World>, node: usize) {
        if execute(&world, node, Command::Get { key: PROBE_KEY.into() }, Execution::default()).await.is_ok() {
            self.waiting.lock().insert(Demand::Read, world.now());
        }
    }

    async fn write(self: Arc<Self>, world: Arc<World>, leader: usize) {
        let sent = world.now();
        let watched_before = self.watched.lock().clone();
        let Ok(stamp_ms) = probe::write(&world, leader, PROBE_KEY, 1).await else { return };
        check_stamp(&world, stamp_ms, sent);
        let watched = self.watched.lock();
        let mut waiting = self.waiting.lock();
        waiting.insert(Demand::Write, world.now());
        for (node, revision) in watched_before {
            // Clients leave a frozen node by themselves, because it answers no ping.
            if world.machine(node).conditions.is_frozen {
                waiting.remove(&Demand::Watch(node));
            } else if watched.get(&node) == Some(&revision) {
                waiting.entry(Demand::Watch(node)).or_insert(world.now());
            }
        }
    }

    /// Keeps a watch open on one node, and never leaves that node by itself.
    async fn watch(self: Arc<Self>, world: Arc<World>, node: usize) {
        loop {
            sleep(PROBE_INTERVAL).await;
            let Some(process) = world.process(node) else { continue };
            let Some((_, services)) = process.server() else { continue };
            let mut watch = process.runtime.spawn(Arc::clone(&self).follow(services, node));
            drop(process);
            // The watch ends with an error or with its process, and a client moves on after either.
            drop(world.answer_of(&mut watch).await);
            self.watched.lock().remove(&node);
            self.waiting.lock().remove(&Demand::Watch(node));
        }
    }

    /// Runs on the node, until the watch or the process ends.
    async fn follow(self: Arc<Self>, services: Arc<Services>, node: usize) -> Result<(), ErrorReply> {
        let pattern = format!("{PROBE_KEY}*").into();
        let watch = Command::Watch { pattern, after: None, options: WatchOptions::default() };
        let mut caller = caller(&services, Listener::DataPlane);
        let mut watches = caller.watch(watch).await.map_err(|CallError { reply, .. }| reply)?;
        loop {
            let frame = watches.next_frame(FRAME_LEN_MAX).await;
            frame.content?;
            // A progress notification that repeats the revision does not help the client.
            if self.watched.lock().insert(node, frame.revision) != Some(frame.revision) {
                self.waiting.lock().remove(&Demand::Watch(node));
            }
        }
    }

    /// Passes locks from one lease to another. As in the client libraries, the waiter watches on one node, and asks the
    /// leader when that watch has reported nothing for a while.
    async fn hand_lock_over(self: Arc<Self>, world: Arc<World>) {
        let holder = grant(&world).await;
        let waiter = grant(&world).await;
        for round in 0..u64::MAX {
            sleep(HANDOVER_INTERVAL).await;
            // A command that has timed out may still be executed, so each round has a new key.
            let key = format!("{PROBE_KEY}/lock/{round}");
            let lock = |lease| Command::Lock { key: key.as_str().into(), lease, value: "x".into() };
            at_leader(&world, lock(holder)).await;
            at_leader(&world, lock(waiter)).await;
            let unlock = Command::Unlock { key: key.as_str().into(), lease: holder };
            let (_, released) = at_leader(&world, unlock).await;
            self.waiting.lock().insert(Demand::Handover, world.now());
            let node = world.any_node();
            let notified = async {
                while self.watched.lock().get(&node).copied() < released {
                    sleep(RETRY_INTERVAL).await;
                }
            };
            // The waiter asks in either case.
            drop(timeout(LOCK_PATIENCE, notified).await);
            let (reply, _) = at_leader(&world, lock(waiter)).await;
            if !matches!(&reply, Reply::Entries(entries) if entries.iter().any(|entry| entry.name == "token"))
            {
                world.fail(format_args!("a released lock has not passed to its waiter: {reply:?}"));
            }
            self.waiting.lock().remove(&Demand::Handover);
            world.count("lock handovers");
        }
    }
}

async fn grant(world: &World) -> u64 {
    match at_leader(world, Command::GrantLease { ttl_ms: LEASE_TTL_MS }).await {
        (Reply::Count(lease), _) => lease,
        (reply, _) => panic!("{reply:?}"),
    }
}

/// Repeats a command until the leader has executed it. Also returns the revision after it.
async fn at_leader(world: &World, command: Command) -> (Reply, Option<u64>) {
    loop {
        let leader = world.leader.lock().unwrap_or_default();
        match timeout(LOCK_PATIENCE, execute(world, leader, command.clone(), Execution::default())).await {
            Ok(Ok(outcome)) => return outcome,
            Ok(Err(failure)) if failure.is(Code::LeaseNotFound) => {
                world.fail(format_args!("a lease of the lock has ended early: {failure:?}"));
            }
            Ok(Err(_)) | Err(_) => {}
        }
        sleep(RETRY_INTERVAL).await;
    }
}

//! Clients that read and write a few keys concurrently, through faults, and record their operations.
//!
//! All of them use the same keys, so that their operations conflict. After a number of operations they switch to new
//! keys: an operation with an unknown outcome may take effect on its key at any later time, and too many of them would
//! explain any answer.
//!
//! One more client per node reads the same keys at this node, whichever node is leader.

mod class;
mod client;
mod reader;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use vaylix_checker::{History, Input, Operation, Outcome, Output};
use vaylix_client::protocol::{Cluster, ClusterConfig, Config, Credentials, Endpoint};
use vaylix_proto::{Command, Reply};

use crate::wait;
use crate::wire::DEFAULT_LOGIN;

pub use class::{Class, classify};

/// Keys of each kind that are in use at a time.
const SLOTS: u64 = 4;

/// Operations after which the clients switch to new keys: a hundred for each key in use.
const OPERATIONS_PER_GENERATION: u64 = 100 * SLOTS * 2;

/// How long one operation may take before its outcome counts as unknown.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);

/// The timeout of one attempt of a read or a login. Password hashes are expensive where many clients log in at once.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(4);

/// The client that reads all keys at the end.
const FINAL_READER: u32 = u32::MAX;

/// The settings of the clients.
#[derive(Clone, Debug)]
pub struct Workload {
    /// The nodes.
    pub addresses: Vec<SocketAddr>,
    /// Whether to request linearizable reads. Needed with several nodes: otherwise their followers return stale values,
    /// and the checker would report nothing else.
    pub linearizable_reads: bool,
    /// The number of clients that write.
    pub clients: u32,
    /// The pause of each client between two operations, which leaves processor time for the servers.
    pub pause: Duration,
    /// The random seed.
    pub seed: u64,
}

/// Running clients.
#[derive(Debug)]
pub struct Running {
    shared: Arc<Shared>,
    /// The configuration for reading all keys at the end.
    cluster: ClusterConfig,
    thread: JoinHandle<Result<Record>>,
    _stop: StopOnDrop,
}

/// Ends the clients when a test fails: another cluster may get these ports next.
#[derive(Debug)]
struct StopOnDrop(Arc<Shared>);

impl Drop for StopOnDrop {
    fn drop(&mut self) {
        self.0.stop.store(true, Ordering::Relaxed);
    }
}

/// The data that all clients share.
#[derive(Debug)]
struct Shared {
    epoch: Instant,
    stop: AtomicBool,
    /// Operations started.
    begun: AtomicU64,
    /// Writes acknowledged.
    acknowledged: AtomicU64,
    /// Invocation and return of the acknowledged writes, in nanoseconds.
    writes: Mutex<Vec<(u64, u64)>>,
}

/// What the clients recorded.
#[derive(Debug, Default)]
pub struct Record {
    /// All operations, for the checker.
    pub history: History,
    /// How many reads each node has answered to its own client.
    pub reads: BTreeMap<SocketAddr, u64>,
    /// The number of errors, by reason.
    pub errors: BTreeMap<String, u64>,
}

impl Record {
    fn merge(&mut self, other: Self) {
        self.history.merge(other.history);
        for (node, count) in other.reads {
            *self.reads.entry(node).or_default() += count;
        }
        for (reason, count) in other.errors {
            *self.errors.entry(reason).or_default() += count;
        }
    }
}

impl Shared {
    fn now(&self) -> u64 {
        u64::try_from(self.epoch.elapsed().as_nanos()).unwrap_or(u64::MAX)
    }

    fn record_write(&self, invoked: u64, returned: u64) {
        self.acknowledged.fetch_add(1, Ordering::Relaxed);
        self.writes.lock().unwrap_or_else(PoisonError::into_inner).push((invoked, returned));
    }
}

impl Workload {
    /// Eight clients for the cluster at `addresses`.
    #[must_use]
    pub fn new(addresses: &[SocketAddr]) -> Self {
        Self {
            addresses: addresses.to_vec(),
            linearizable_reads: addresses.len() > 1,
            clients: 8,
            pause: Duration::from_millis(2),
            seed: 1,
        }
    }

    /// Starts the clients.
    ///
    /// # Errors
    /// When no thread can be started.
    pub fn start(self) -> Result<Running> {
        let shared = Arc::new(Shared {
            epoch: Instant::now(),
            stop: AtomicBool::new(false),
            begun: AtomicU64::new(0),
            acknowledged: AtomicU64::new(0),
            writes: Mutex::new(Vec::new()),
        });
        let cluster = self.cluster_config();
        let work = Arc::clone(&shared);
        let thread = std::thread::Builder::new()
            .name("workload".to_owned())
            .spawn(move || runtime()?.block_on(self.run(&work)))
            .context("no thread for the clients")?;
        Ok(Running { _stop: StopOnDrop(Arc::clone(&shared)), shared, cluster, thread })
    }

    /// The configuration with which clients of this workload connect to the cluster.
    fn cluster_config(&self) -> ClusterConfig {
        let mut seeds: Vec<Endpoint> = self.addresses.iter().copied().map(Endpoint::from).collect();
        if seeds.len() == 1 {
            // A single seed is not retried, but the server may be restarted.
            seeds.push(seeds[0].clone());
        }
        let (user, password) = DEFAULT_LOGIN;
        let connection = Config {
            credentials: Some(Credentials::new(user, password)),
            compression: false,
            linearizable_reads: self.linearizable_reads,
            client_name: "vaylix-test".to_owned(),
            ..Config::default()
        };
        ClusterConfig {
            deadline: CALL_TIMEOUT,
            attempt_timeout: ATTEMPT_TIMEOUT,
            ..ClusterConfig::new(seeds, connection)
        }
    }

    async fn run(self, shared: &Arc<Shared>) -> Result<Record> {
        let start_client = |number| {
            let client = client::Client::new(number, &self, Arc::clone(shared));
            tokio::spawn(client.run())
        };
        let start_reader = |(number, address): (u32, &SocketAddr)| {
            let reader = reader::Reader::new(number, *address, &self, Arc::clone(shared));
            tokio::spawn(reader.run())
        };
        let clients: Vec<_> = (0..self.clients)
            .map(start_client)
            .chain((self.clients..).zip(&self.addresses).map(start_reader))
            .collect();
        let mut record = Record::default();
        for client in clients {
            record.merge(client.await.context("a client panicked")?);
        }
        Ok(record)
    }
}

impl Running {
    /// How many writes have been acknowledged so far.
    #[must_use]
    pub fn acknowledged(&self) -> u64 {
        self.shared.acknowledged.load(Ordering::Relaxed)
    }

    /// The current time, on the clock of the record.
    #[must_use]
    pub fn now(&self) -> u64 {
        self.shared.now()
    }

    /// Waits until `more` further writes are acknowledged.
    ///
    /// # Errors
    /// When there are fewer in time.
    pub fn await_writes(&self, more: u64, timeout: Duration) -> Result<()> {
        let goal = self.acknowledged() + more;
        wait::within(&format!("{more} more writes are acknowledged"), timeout, || {
            (self.acknowledged() >= goal).then_some(())
        })
    }

    /// Waits for an acknowledged write that was invoked after `start`. Returns the time from `start` to the first
    /// such acknowledgement.
    ///
    /// # Errors
    /// When there is none in time.
    pub fn await_write_after(&self, start: u64, timeout: Duration) -> Result<Duration> {
        wait::within("a write is acknowledged", timeout, || {
            let writes = self.shared.writes.lock().unwrap_or_else(PoisonError::into_inner);
            let later = writes.iter().rev().filter(|(invoked, _)| *invoked >= start);
            later.map(|(_, returned)| Duration::from_nanos(returned - start)).min()
        })
    }

    /// Ends the clients, and reads every key they wrote once more from the leader.
    ///
    /// # Errors
    /// When a client panicked, or the keys cannot be read within `timeout`.
    pub fn finish(self, timeout: Duration) -> Result<Record> {
        self.shared.stop.store(true, Ordering::Relaxed);
        let mut record = self.thread.join().map_err(|_| anyhow::anyhow!("the clients panicked"))??;
        let reads = runtime()?.block_on(read_all(
            &record.history,
            ClusterConfig { deadline: timeout, ..self.cluster },
            &self.shared,
        ))?;
        record.history.merge(reads);
        Ok(record)
    }
}

fn runtime() -> Result<tokio::runtime::Runtime> {
    tokio::runtime::Builder::new_current_thread().enable_all().build().context("no runtime for the clients")
}

/// Reads every key of `history` through the leader.
async fn read_all(history: &History, config: ClusterConfig, shared: &Shared) -> Result<History> {
    let mut cluster = Cluster::connect(config).await.context("cannot read the end")?;
    cluster.log_in().await?.context("cannot log in to read the end")?;
    // A write always reaches the leader, whose reads are linearizable.
    let end = Command::Del { keys: vec!["end".into()] };
    cluster.call(&end).await.context("no leader to read the end from")??;
    let mut reads = History::new();
    for (key, _) in history.keys() {
        let invoked = shared.now();
        let reply = cluster.call(&Command::Get { key: key.into() }).await??;
        let output = match reply {
            Reply::NotFound => Output::Value(None),
            Reply::Value(bytes) => Output::Value(Some(client::number(&bytes)?)),
            other => anyhow::bail!("GET answered {other:?}"),
        };
        let outcome = Outcome::Acknowledged { returned: shared.now(), output };
        reads.record(key, Operation { client: FINAL_READER, invoked, input: Input::Read, outcome });
    }
    ensure!(reads.len() == history.keys().count(), "not every key was read");
    Ok(reads)
}

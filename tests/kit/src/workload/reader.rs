//! A client that stays at one node, whether or not it is the leader: reads at a follower must be linearizable too.
//!
//! It pipelines its reads, with pauses between them, so that some arrive while an earlier one is being confirmed.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};
use vaylix_checker::{Input, Operation, Outcome};
use vaylix_client::protocol::{Config, Connection};
use vaylix_proto::Reply;

use super::client::{Dice, command, key, output};
use super::{ATTEMPT_TIMEOUT, OPERATIONS_PER_GENERATION, Record, SLOTS, Shared, Workload};

/// How much longer than the others it pauses: each of its reads costs the leader a round trip to the followers.
const PAUSE_FACTOR: u32 = 5;

/// The reads of one pipeline.
const PIPELINE_DEPTH: u32 = 3;

/// The longest pause between two pipelines, so that reads also reach a node soon after an outage.
const PAUSE_MAX: Duration = Duration::from_millis(500);

pub(super) struct Reader {
    number: u32,
    address: SocketAddr,
    config: Config,
    pause: Duration,
    shared: Arc<Shared>,
    dice: Dice,
    record: Record,
}

impl Reader {
    pub(super) fn new(number: u32, address: SocketAddr, workload: &Workload, shared: Arc<Shared>) -> Self {
        let connection = workload.cluster_config().connection;
        Self {
            number,
            address,
            config: Config { host: address.ip().to_string(), port: address.port(), ..connection },
            pause: workload.pause * PAUSE_FACTOR,
            shared,
            dice: Dice::new(workload.seed, number),
            record: Record::default(),
        }
    }

    /// Reads until the workload ends.
    pub(super) async fn run(mut self) -> Record {
        while !self.shared.stop.load(Ordering::Relaxed) {
            if let Some(connection) = self.open().await {
                self.read_on(connection).await;
            }
            sleep(self.pause).await;
        }
        self.record
    }

    /// Reads until the workload ends. Returns `None` if the connection fails first.
    async fn read_on(&mut self, mut connection: Connection) -> Option<()> {
        while !self.shared.stop.load(Ordering::Relaxed) {
            let begun = Instant::now();
            timeout(ATTEMPT_TIMEOUT, self.read_pipeline(&mut connection)).await.ok()??;

            // Slow responses lengthen the pause, so that the readers do not starve the writers on a busy machine.
            sleep((PIPELINE_DEPTH * begun.elapsed().max(self.pause)).min(PAUSE_MAX)).await;
        }
        Some(())
    }

    async fn read_pipeline(&mut self, connection: &mut Connection) -> Option<()> {
        let mut sent = Vec::new();
        for _ in 0..PIPELINE_DEPTH {
            sleep(Duration::from_millis(self.dice.roll(3))).await;
            let generation = self.shared.begun.load(Ordering::Relaxed) / OPERATIONS_PER_GENERATION;
            let kind = if self.dice.roll(2) == 0 { "counter" } else { "register" };
            let key = key(kind, generation, self.dice.roll(SLOTS));
            connection.send(&command(&key, Input::Read)).ok()?;
            sent.push((key, self.shared.now()));
            connection.flush().await.ok()?;
        }

        for (key, invoked) in sent {
            // A read without a result has changed nothing, so it is not recorded.
            if let Ok(reply) = connection.receive().await.ok()? {
                self.record_read(&key, invoked, &reply);
            }
        }
        Some(())
    }

    fn record_read(&mut self, key: &str, invoked: u64, reply: &Reply) {
        let output = output(Input::Read, reply).unwrap_or_else(|error| panic!("get {key}: {error:#}"));
        let outcome = Outcome::Acknowledged { returned: self.shared.now(), output };
        let read = Operation { client: self.number, invoked, input: Input::Read, outcome };
        self.record.history.record(key, read);
        *self.record.reads.entry(self.address).or_default() += 1;
    }

    async fn open(&self) -> Option<Connection> {
        let open = async {
            let mut connection = Connection::connect(&self.config).await.ok()?;
            connection.log_in(&self.config).await.ok()?.ok()?;
            Some(connection)
        };
        timeout(ATTEMPT_TIMEOUT, open).await.ok()?
    }
}

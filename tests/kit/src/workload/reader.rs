//! A client that stays at one node, whether or not it is the leader: reads at a follower must be linearizable too.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use vaylix_checker::{Input, Operation, Outcome, Output};
use vaylix_client::protocol::{Config, Connection};

use super::client::{Dice, command, key, output};
use super::{ATTEMPT_TIMEOUT, OPERATIONS_PER_GENERATION, Record, SLOTS, Shared, Workload};

/// How much longer than the others it pauses: each of its reads costs the leader a round trip to the followers.
const PAUSE_FACTOR: u32 = 5;

pub(super) struct Reader {
    number: u32,
    address: SocketAddr,
    config: Config,
    pause: Duration,
    shared: Arc<Shared>,
    dice: Dice,
    connection: Option<Connection>,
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
            connection: None,
            record: Record::default(),
        }
    }

    /// Reads until the workload ends.
    pub(super) async fn run(mut self) -> Record {
        while !self.shared.stop.load(Ordering::Relaxed) {
            let generation = self.shared.begun.load(Ordering::Relaxed) / OPERATIONS_PER_GENERATION;
            let kind = if self.dice.roll(2) == 0 { "counter" } else { "register" };
            let key = key(kind, generation, self.dice.roll(SLOTS));
            let invoked = self.shared.now();
            // A read without an answer has changed nothing, so it is not recorded.
            if let Some(output) = self.read(&key).await {
                let outcome = Outcome::Acknowledged { returned: self.shared.now(), output };
                let read = Operation { client: self.number, invoked, input: Input::Read, outcome };
                self.record.history.record(&key, read);
                *self.record.reads.entry(self.address).or_default() += 1;
            }
            tokio::time::sleep(self.pause).await;
        }
        self.record
    }

    async fn read(&mut self, key: &str) -> Option<Output> {
        let mut connection = match self.connection.take() {
            Some(connection) => connection,
            None => self.open().await?,
        };
        let get = command(key, Input::Read);
        let answer = tokio::time::timeout(ATTEMPT_TIMEOUT, connection.call(&get)).await.ok()?.ok()?;
        self.connection = Some(connection);
        let reply = answer.ok()?;
        Some(output(Input::Read, &reply).unwrap_or_else(|error| panic!("{get:?}: {error:#}")))
    }

    async fn open(&self) -> Option<Connection> {
        let open = async {
            let mut connection = Connection::connect(&self.config).await.ok()?;
            connection.log_in(&self.config).await.ok()?.ok()?;
            Some(connection)
        };
        tokio::time::timeout(ATTEMPT_TIMEOUT, open).await.ok()?
    }
}

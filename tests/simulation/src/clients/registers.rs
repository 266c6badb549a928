//! Reads and writes through both APIs at all nodes. Their history is linearizable, and no write is lost.

use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::task::JoinSet;
use tokio::time::sleep;
use vaylix_checker::watch::Written;
use vaylix_checker::{History, Input, Operation, Outcome, Output};
use vaylix_consensus::BoxFuture;
use vaylix_proto::{Command, Reply};
use vaylix_services::etcd::{self, Answer, Change, LeaderCall, Put, Range, Span, Step, Txn};
use vaylix_services::{Execution, Listener, PrefixUpdate, Services};

use super::{Failure, caller, execute, is_over, on_node, read_in_pipeline, set};
use crate::plan::pick;
use crate::world::{World, seconds};

pub(super) const PREFIX: &str = "register/";

const CLIENTS: u32 = 3;

/// The least size of a history, so that it overflows.
const HISTORY_BYTES: u64 = 64 << 10;

/// The clients go on to the next key after so many operations: each write without an answer makes the search for an
/// order longer.
const OPERATIONS_PER_KEY: i64 = 40;

#[derive(Default)]
pub(super) struct Registers(Mutex<State>);

#[derive(Default)]
struct State {
    history: History,
    written: Vec<Written>,
    operations: i64,
    /// The clock of the history. All runs on one thread, so the order of events is their order in time.
    events: u64,
}

impl Registers {
    pub(super) async fn run(self: Arc<Self>, world: Arc<World>) {
        let mut clients = JoinSet::new();
        for client in 0..CLIENTS {
            clients.spawn(Arc::clone(&self).work(world.clone(), client));
        }
        clients.join_all().await;
        let last_key = self.0.lock().operations / OPERATIONS_PER_KEY;
        for key in 0..=last_key {
            while !self.operate(&world, 0, key, Input::Read).await {
                sleep(super::RETRY_INTERVAL).await;
            }
        }
    }

    async fn work(self: Arc<Self>, world: Arc<World>, client: u32) {
        while !is_over(&world) {
            let number = {
                let mut state = self.0.lock();
                state.operations += 1;
                state.operations
            };
            let (read, write) = (Input::Read, Input::Write(number * 1_000));
            let input = pick(&mut world.rng(), [read, read, read, write, write, Input::Add(1), Input::Take]);
            self.operate(&world, client, number / OPERATIONS_PER_KEY, input).await;
            sleep(world.random_time(0..800)).await;
        }
    }

    /// Returns whether the operation was acknowledged.
    async fn operate(&self, world: &World, client: u32, key: i64, input: Input) -> bool {
        let key = format!("{PREFIX}{key}");
        let invoked = self.next_event();
        let result = call_any_node(world, &key, input).await;
        let outcome = match &result {
            Ok((output, _)) => Outcome::Acknowledged { returned: self.next_event(), output: *output },
            Err(failure) if input.is_read() || failure.is_refusal() => Outcome::Refused,
            Err(_) => Outcome::Unknown,
        };
        let mut state = self.0.lock();
        state.history.record(&key, Operation { client, invoked, input, outcome });
        if let (Input::Write(value), Ok((_, Some(revision)))) = (input, &result) {
            state.written.push((*revision, key, Some(value.to_string())));
        }
        result.is_ok()
    }

    fn next_event(&self) -> u64 {
        let mut state = self.0.lock();
        state.events += 1;
        state.events
    }

    pub(super) fn written(&self) -> Vec<Written> {
        self.0.lock().written.clone()
    }

    pub(super) fn last_revision(&self) -> u64 {
        self.0.lock().written.iter().map(|(revision, ..)| *revision).max().unwrap_or_default()
    }

    pub(super) fn judge(&self, world: &World) {
        let state = self.0.lock();
        world.note(format_args!("operations acknowledged, refused, unknown: {:?}", state.history.outcomes()));
        let report = vaylix_checker::check(&state.history, seconds(600));
        if !report.is_linearizable() {
            world.fail(format_args!("the history is not linearizable: {report}"));
        }
    }
}

/// Gives the registers a history of keys, which is part of the state that all nodes must agree on.
pub(super) async fn keep_history(world: Arc<World>) {
    let manage = |_, services: Arc<Services>| -> BoxFuture<'static, _> {
        Box::pin(async move {
            let update = PrefixUpdate { history_bytes: Some(HISTORY_BYTES), ..PrefixUpdate::default() };
            services
                .configuration
                .change_prefix(
                    &mut caller(&services, Listener::ControlPlane),
                    PREFIX.into(),
                    Some(update),
                    false,
                )
                .await?;
            Ok(())
        })
    };
    while on_node(&world, world.any_node(), manage).await.is_err() {
        sleep(super::RETRY_INTERVAL).await;
    }
}

/// Returns the output, and the revision if the API has one for it.
pub(super) async fn call_any_node(
    world: &World,
    key: &str,
    input: Input,
) -> Result<(Output, Option<u64>), Failure> {
    let node = world.any_node();
    let uses_etcd = matches!(input, Input::Read | Input::Write(_)) && world.rng().bool();
    if uses_etcd { call_etcd(world, node, key, input).await } else { call(world, node, key, input).await }
}

async fn call(world: &World, node: usize, key: &str, input: Input) -> Result<(Output, Option<u64>), Failure> {
    let command = match input {
        Input::Read => Command::Get { key: key.into() },
        Input::Write(value) => set(key, value),
        Input::Add(_) => Command::Incr { key: key.into() },
        Input::Take => Command::GetDel { key: key.into() },
        other => unreachable!("no client draws {other:?}"),
    };
    let is_pipelined = input.is_read() && world.rng().u8(..4) == 0;
    let (reply, revision) = if is_pipelined {
        (read_in_pipeline(world, node, command).await?, None)
    } else {
        execute(world, node, command, Execution::default()).await?
    };
    let output = match reply {
        Reply::Ok => Output::Done,
        Reply::NotFound => Output::Value(None),
        Reply::Value(value) => Output::Value(Some(number(&value))),
        Reply::Integer(sum) => Output::Integer(sum),
        other => panic!("{input:?} has the answer {other:?}"),
    };
    Ok((output, revision))
}

async fn call_etcd(
    world: &World,
    node: usize,
    key: &str,
    input: Input,
) -> Result<(Output, Option<u64>), Failure> {
    let key = key.to_owned();
    on_node(world, node, move |_, services| {
        Box::pin(async move {
            let mut caller = caller(&services, Listener::Etcd);
            let outcome = if let Input::Write(value) = input {
                let value = Some(value.to_string().into());
                let put = Put { key: key.into(), value, lease: Some(0), returns_previous: false };
                services
                    .etcd
                    .call(&mut caller, &LeaderCall::Change(Change::Txn(Txn::of(Step::Put(put)))))
                    .await
            } else {
                let range = Range { span: Span { key: key.into(), end: Bytes::new() }, ..Range::default() };
                services.etcd.read(&mut caller, Txn::of(Step::Range(range)), false, Box::pin(async {})).await
            };
            match outcome {
                Ok((answer, revision)) => Ok((output_of(&answer), Some(revision))),
                Err(etcd::Error::Failed(error) | etcd::Error::KeyTooLong(error)) => Err(error),
                Err(etcd::Error::Refused(refusal)) => panic!("{input:?} is refused: {refusal}"),
            }
        })
    })
    .await
}

fn output_of(answer: &Answer) -> Output {
    match answer {
        Answer::Txn { answers, .. } => output_of(&answers[0]),
        Answer::Put(_) => Output::Done,
        Answer::Range { keys, .. } => Output::Value(keys.first().map(|found| number(&found.value))),
        other => panic!("unexpected answer {other:?}"),
    }
}

fn number(value: &[u8]) -> i64 {
    std::str::from_utf8(value).unwrap().parse().unwrap()
}

//! A numbered write happens once, however often its client repeats it. No read of the counter goes back in time.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use tokio::time::sleep;
use vaylix_checker::{Input, Output};
use vaylix_proto::{Code, Command, Reply, WriteId};
use vaylix_services::Execution;

use super::registers::call_any_node;
use super::{RETRY_INTERVAL, execute, insist, is_over};
use crate::world::{World, seconds};

const KEY: &str = "counter";

/// A writer ends after this time without a write. A log that a wrong clock has held back leaps forward when all nodes
/// restart.
const WRITER_IDLE_MAX: Duration = seconds(3_600);

pub(super) async fn run(world: Arc<World>) {
    let writer = world.rng().u64(1..);
    insist(&world, Command::RegisterWriter { writer }, Execution::default()).await;
    for number in 1.. {
        let write = Some(WriteId { writer, number, confirmed_below: number });
        let highest = AtomicI64::new(number.cast_signed() - 1);
        let reply = tokio::select! {
            reply = increment(&world, Execution { write, ..Execution::default() }) => reply,
            never = read_in_a_row(&world, &highest) => match never {},
            never = read_in_a_row(&world, &highest) => match never {},
        };
        let Some(reply) = reply else { return };
        if reply != Reply::Integer(number.cast_signed()) {
            world.fail(format_args!("increment {number} has the answer {reply:?}"));
        }
        if is_over(&world) {
            return;
        }
        sleep(world.random_time(0..2_000)).await;
    }
}

/// Repeats the increment until a node has executed it. `None` if a leap of the log's time has ended the writer.
async fn increment(world: &World, execution: Execution) -> Option<Reply> {
    loop {
        match execute(world, world.any_node(), Command::Incr { key: KEY.into() }, execution).await {
            Ok((reply, _)) => return Some(reply),
            Err(failure)
                if failure.is(Code::WriterUnknown) && *world.log_lag_max.lock() >= WRITER_IDLE_MAX =>
            {
                return None;
            }
            Err(_) => sleep(RETRY_INTERVAL).await,
        }
    }
}

/// Asks one node after the other, without a pause. `highest` is the highest value that any client has seen.
async fn read_in_a_row(world: &World, highest: &AtomicI64) -> Infallible {
    loop {
        let seen = highest.load(Ordering::Relaxed);
        let Ok((Output::Value(value), _)) = call_any_node(world, KEY, Input::Read).await else {
            sleep(RETRY_INTERVAL).await;
            continue;
        };
        let value = value.unwrap_or(0);
        if value < seen {
            world.fail(format_args!("a read goes back in time: the counter is {value} after {seen}"));
        }
        highest.fetch_max(value, Ordering::Relaxed);
    }
}

//! A numbered write happens once, however often its client repeats it.

use std::sync::Arc;

use tokio::time::sleep;
use vaylix_access::Execution;
use vaylix_proto::{Command, Reply, WriteId};

use super::{insist, is_over};
use crate::world::World;

pub(super) async fn run(world: Arc<World>) {
    let writer = world.rng().u64(1..);
    insist(&world, Command::RegisterWriter { writer }, Execution::default()).await;
    for number in 1.. {
        let write = Some(WriteId { writer, number, confirmed_below: number });
        let increment = Command::Incr { key: "counter".into() };
        let reply = insist(&world, increment, Execution { write, ..Execution::default() }).await;
        if reply != Reply::Integer(number.cast_signed()) {
            world.fail(format_args!("increment {number} has the answer {reply:?}"));
        }
        if is_over(&world) {
            return;
        }
        sleep(world.random_time(0..2_000)).await;
    }
}

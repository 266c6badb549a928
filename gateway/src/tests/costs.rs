//! Counts the steps that watches take on the thread of a test.

use std::cell::Cell;

use crate::Gateway;

/// The steps of watches, by kind.
#[derive(Clone, Copy, Debug, Default)]
pub struct Costs {
    /// The watches that the hub has examined.
    pub examined: usize,
    /// How often a watch has looked for events.
    pub turns: usize,
    /// The events that watches have read from the history.
    pub events_read: usize,
}

thread_local! {
    static COSTS: Cell<Costs> = Cell::default();
}

pub(crate) fn count(add: impl FnOnce(&mut Costs)) {
    let mut costs = COSTS.get();
    add(&mut costs);
    COSTS.set(costs);
}

/// The costs since the last call, once the hub has examined all events.
pub async fn take_costs(gateway: &Gateway) -> Costs {
    while gateway.watches.examined() < gateway.reader.history().end().position {
        tokio::task::yield_now().await;
    }
    COSTS.take()
}

//! The budget of the evaluation on this thread. The library gives operators no state of their own.

use std::cell::Cell;

thread_local! {
    static LEFT: Cell<usize> = const { Cell::new(0) };
    static SEARCH_COST: Cell<usize> = const { Cell::new(0) };
}

/// Begins an evaluation. `search_cost` is that of a search for a property that the context lacks.
pub(crate) fn begin(budget: usize, search_cost: usize) {
    LEFT.set(budget);
    SEARCH_COST.set(search_cost);
}

pub(crate) fn left() -> usize {
    LEFT.get()
}

pub(crate) fn search_cost() -> usize {
    SEARCH_COST.get()
}

/// Takes a cost; none stands for one beyond all budgets.
///
/// # Errors
/// If the budget ends. It is 0 then.
pub(crate) fn take(cost: Option<usize>) -> datalogic_rs::Result<()> {
    let left = cost.and_then(|cost| LEFT.get().checked_sub(cost));
    LEFT.set(left.unwrap_or(0));
    left.map(drop).ok_or_else(|| datalogic_rs::Error::invalid_arguments("the budget has ended"))
}

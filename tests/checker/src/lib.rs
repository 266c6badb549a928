//! Checks whether the operations that clients recorded are linearizable, with one register per key.
//!
//! Clients record a [`History`]: for every operation when it was invoked, when its answer arrived, and the answer.
//! [`check`] then searches, key by key, for an order of the operations in which a single register would have given the
//! same answers, and which agrees with real time: an operation that returned before another was invoked comes before
//! it. If there is no such order, an acknowledged write was lost, a read was stale, an increment was applied twice, or
//! something else happened that a linearizable store never does; a [`Violation`] lists the operations that cannot be
//! explained.
//!
//! Operations have three outcomes ([`Outcome`]). *Acknowledged* ones must be in the order, *refused* ones must not,
//! and *unknown* ones may be anywhere after their invocation, however late, or nowhere.
//!
//! [`replay`] judges histories whose answers have revisions, also of operations on several keys. [`etcd`]
//! adds the writes without an answer and the watches of etcd's API.
//!
//! Keys are independent, so each is checked on its own, which makes this fast. The search for one key is that of Wing
//! and Gong with Lowe's cache of configurations: each combination of completed operations and state is examined once.

pub mod etcd;
mod explain;
mod history;
mod register;
pub mod replay;
mod report;
mod search;
pub mod watch;

pub use explain::Violation;
pub use history::{History, Input, Operation, Outcome, Output};
pub use register::State;
pub use report::{Report, check};

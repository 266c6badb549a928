//! The adapter to openraft: everything that names it is below this module.
//!
//! openraft counts log positions from 0 in plain integers; the engine counts [`Sequence`]s from 1 and its log
//! records likewise. [`codec`] converts between the two, and nothing else does.
//!
//! [`Sequence`]: vaylix_engine::sequence::Sequence

#![expect(clippy::result_large_err, reason = "openraft's error type is in the signatures of its traits")]

pub(crate) mod applied_state;
mod apply_pause;
pub(crate) mod cluster;
pub(crate) mod codec;
mod conflicting_log;
mod damaged_log;
pub(crate) mod hard_state;
pub(crate) mod log_store;
mod membership;
pub(crate) mod offline;
#[cfg(test)]
mod openraft_suite;
mod origin;
pub(crate) mod quarantine;
pub(crate) mod raft_status;
mod read_ahead;
#[cfg(test)]
pub(crate) mod recorded;
pub(crate) mod sent_snapshots;
mod snapshot_file;
mod space_request;
pub(crate) mod start;
pub(crate) mod state_machine;
mod storage_error;
mod types;

pub(crate) use raft_status::{
    current_status, is_leader, propose, purge, report_snapshot, wait_until_stopped,
};
pub(crate) use types::{Applied, Awaited, EntryBody, Image, Member, OpResult, TypeConfig};

/// A running openraft node with our types.
pub(crate) type Raft = openraft::Raft<TypeConfig>;

//! The continuous archive: the committed log and, now and then, the whole state, encrypted, in an object store.
//!
//! | Module | Job |
//! |---|---|
//! | `store` | objects in S3 or in a directory |
//! | `folder` | the objects of one cluster: names and formats |
//! | `archiver` | the handle of a running node: status, flush, drills |
//! | `uploader` | what the leader does, and why leaders need no lease |
//! | `follower` | what the other nodes check |
//! | `restore` | a state from a base and the log, checked against the digests |
//! | `survey` | what a folder can restore |
//! | `retention` | deletes what no restorable time needs |
//! | `origin` | what an empty node does before it forms a cluster |
//!
//! The archive only reads the node: it delays no write, and holds no log back. Everything here blocks, on
//! threads of its own, except the methods of [`Archiver`].

mod archiver;
mod error;
mod folder;
mod follower;
mod job;
mod limits;
mod location;
mod origin;
mod restore;
mod retention;
mod store;
mod survey;
#[cfg(test)]
mod tests;
mod uploader;

pub use archiver::{Archiver, DrillContext, Driller, Phase, Schedule, Status, Verdict};
pub use error::Error;
pub use folder::{Archive, Drill, DrillOutcome, Folder, RestoredFrom};
pub use location::{Location, parse_cluster};
pub use origin::{NewCluster, RestoreRequest};
pub use restore::Restored;
pub use store::{Credentials, S3Settings};
pub use survey::{Range, Survey};

/// A time in milliseconds since 1970, as messages show it and `--restore-at` takes it.
#[must_use]
pub fn shown_time(ms: u64) -> String {
    vaylix_settings::timestamp::rfc3339(ms).unwrap_or_else(|| ms.to_string())
}

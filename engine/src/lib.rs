//! The deterministic state of Vaylix and everything it keeps on disk.
//!
//! Synchronous throughout: no runtime, no sockets, and no clock except the times that callers pass in.

pub mod backups;
pub mod committed;
pub mod content;
#[cfg(test)]
mod crash_simulator;
mod cursor;
pub mod disk;
mod disk_progress;
pub mod dump;
pub mod error;
pub mod etcd;
#[cfg(test)]
mod failpoints;
pub mod feature_level;
pub mod histogram;
pub mod kek;
pub mod key;
pub mod keyring;
pub mod layout;
pub mod lock;
pub mod op;
pub mod pitr;
pub mod prefixes;
mod presence;
pub mod progress;
pub mod quotas;
#[cfg(test)]
#[path = "../../proto/tests/it/random.rs"]
mod random;
mod read_ahead;
pub mod replacement;
pub mod scrub;
mod sealed_file;
pub mod sequence;
pub mod set_aside;
pub mod shared_bytes;
pub mod snapshot;
pub mod state;
#[cfg(test)]
mod testing;
pub mod verify;
pub mod vote;
pub mod wal;

pub use backups::BackupDir;
pub use error::StorageError;
pub use feature_level::FeatureLevel;
pub use kek::Kek;
pub use key::Key;
pub use keyring::Keyring;
pub use layout::DataDir;
pub use read_ahead::read_ahead;
pub use vaylix_rules::glob;

//! The rules that a server enforces, and that `vaylixctl` must know to plan a change without making it.

pub mod flag_sets;
pub mod glob;
pub mod limits;
pub mod owners;
pub mod passwords;
pub mod pattern_set;
#[cfg(test)]
#[path = "../../../proto/tests/it/random.rs"]
mod random;
pub mod secrets;

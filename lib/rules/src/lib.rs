//! The rules that a server enforces, and that `vaylixctl` must know to plan a change without making it.

pub mod flag_sets;
pub mod glob;
pub mod limits;
#[cfg(test)]
#[path = "../../../proto/tests/it/random.rs"]
mod random;

//! The client as a process: what it prints where, and how it ends.

#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

mod cluster;
// The test kit reserves ports and suspends servers in ways that only Linux supports.
#[cfg(target_os = "linux")]
mod configuration;
mod mock_server;
mod output;
mod process;
mod startup;

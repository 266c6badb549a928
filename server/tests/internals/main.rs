//! Tests of real servers that also need the engine's code, to forge a file or to know a budget. All other
//! tests of real servers are in `tests/system`, which an edit of the server does not compile again.

// The test kit measures servers, and attributes their connections, through /proc.
#![cfg(target_os = "linux")]
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]
#![allow(clippy::print_stdout, reason = "what the servers said is of use when a test fails")]

mod costs;
mod divergence;

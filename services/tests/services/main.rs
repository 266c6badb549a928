//! The gateway and its services over a real node in a directory of its own.

#![expect(clippy::unwrap_used, reason = "a test that cannot go on has failed")]

mod access;
mod audit;
mod backlog;
mod bootstrap;
mod commands;
mod forwarding;
mod leases;
mod maintenance;
mod matrix;
mod open;
mod session;
mod status;
mod support;
mod users;
mod watching;

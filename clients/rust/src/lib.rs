//! The Rust client of Vaylix, a secure, consensus-backed key-value database for operational state.
//!
//! ```no_run
//! # async fn example() -> Result<(), vaylix_client::Error> {
//! let db = vaylix_client::connect("vaylix://user:password@db-1,db-2,db-3").await?;
//! db.set("app/city", "Rome").await?;
//! let city = db.get("app/city").await?;
//! # Ok(())
//! # }
//! ```
//!
//! | To | Call |
//! |---|---|
//! | read | [`get`](Client::get), [`get_many`](Client::get_many), [`entry`](Client::entry), [`range`](Client::range) |
//! | write | [`set`](Client::set) with its options, [`set_many`](Client::set_many), [`delete`](Client::delete), [`delete_prefix`](Client::delete_prefix) |
//! | count | [`increment`](Client::increment), [`decrement`](Client::decrement) |
//! | write if nothing has changed | [`Set::if_revision`], [`Set::if_absent`], [`compare_and_set`](Client::compare_and_set) |
//! | change several keys together | [`txn`](Client::txn) |
//! | follow changes | [`watch`](Client::watch), [`mirror`](Client::mirror) |
//! | let one program at a time do something | [`lock`](Client::lock) |
//! | have keys end with the program | [`lease`](Client::lease), [`Set::lease`] |
//! | send any other command | [`call`](Client::call) |
//!
//! # What the client promises
//!
//! - **One client is enough.** All tasks share three connections: for reads, for writes, and for watches.
//!   Dropping a call disturbs no other.
//! - **It finds the leader**, connects to another server when it loses one, and logs in again. One reachable
//!   address of a cluster is enough; with several it also begins when one server is down.
//! - **It stays in its cluster.** It uses another one only when most addresses of its URL lead there. Its
//!   locks are lost then, and its watches bring the whole state again.
//! - **Each write happens once.** A write whose answer was lost is sent again under its number, by which the cluster knows it.
//!   So the end of a leader is a pause and no error. There are two exceptions, and both are
//!   [`ErrorKind::OutcomeUnknown`]: no server answers until the [timeout](Options::timeout), and a cluster that still waits for
//!   `vaylixctl upgrade finalize`, which takes no numbers.
//! - **A read sees every write that was answered before it began**, of any client, unless the program asks for
//!   [stale reads](Options::stale_reads).
//!
//! # Features
//!
//! `serde`: values in JSON, with [`Client::get_json`], [`Client::set_json`] and [`Value::from_json`].
//!
//! Connections and losses are logged with `tracing`, without keys and values.

#![cfg_attr(
    not(feature = "serde"),
    allow(rustdoc::broken_intra_doc_links, reason = "JSON needs the feature")
)]

mod alarm;
mod call;
mod client;
mod dial;
mod entry;
mod error;
mod feed;
mod generation;
mod lane;
mod lease;
mod lock;
mod login;
mod members;
mod mirror;
mod options;
pub mod protocol;
mod range;
mod set;
mod txn;
mod value;
mod watch;

pub use call::Call;
pub use client::Client;
pub use entry::Entry;
pub use error::{Error, ErrorKind};
pub use lease::Lease;
pub use lock::{Lock, Locking};
pub use mirror::Mirror;
pub use options::Options;
pub use range::{Page, Range};
pub use set::Set;
pub use txn::{Key, Step, Txn, TxnResult, When, key};
pub use value::Value;
pub use watch::{Cause, Change, Event, ResyncReason, Watch};

/// Connects to the servers in `url` and logs in. [`Options`] has more to choose from.
///
/// # Errors
/// As [`Options::connect`].
pub async fn connect(url: &str) -> Result<Client, Error> {
    Options::new(url)?.connect().await
}

#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;

#[cfg(doctest)]
#[doc = include_str!("../../../docs/programming.md")]
struct Programming;

//! The server's side of VTP2: listener, connections and sessions.
//!
//! | Module | Is |
//! |---|---|
//! | `listener` | the accept loop |
//! | `registry` | the open connections, and which of them is closed when a limit is reached |
//! | `serve` | one connection from accept to close |
//! | `handshake` | the hello |
//! | `connection` | the loop between socket and session |
//! | `session` | identity, transaction, rate, and the order of checks; never waits |
//! | `transaction` | what is queued between MULTI and EXEC |
//! | `replies` | answers in the order of the requests |
//! | `reply_len` | how long a reply is, before it is encoded |
//! | `room` | the memory of large requests and open transactions |
//! | `shared_frame` | answers that share their values with the store |
//! | `limits` | every limit |

mod connection;
mod handshake;
mod limits;
mod listener;
mod read_ahead;
mod registry;
mod replies;
mod reply_len;
mod room;
mod serve;
mod session;
mod settings;
mod shared_frame;
mod transaction;

pub use listener::{BindError, Listener, ShutdownSummary, Socket, sessions_possible, sessions_within};
pub use settings::Settings;

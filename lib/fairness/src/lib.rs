//! Divides what a server has among its users. A user who is alone may have all of it.
//!
//! | What | Is divided by |
//! |---|---|
//! | the time of the threads that serve connections | [`Turns`] |
//! | the memory of unread responses | [`ResponseRoom`] |
//! | other memory, and places in a queue | [`Rooms`] |
//! | connections | [`Connections`] |
//! | requests, logins and audit events per second | [`Buckets`] |
//!
//! Each task of a listener works for one [`User`]. The listener names it with [`work_for`], and the queues
//! further down ask for it with [`current`]. So no path to a queue can forget the user.
//!
//! A client that stops reading loses its connection. [`ProbedSocket`] tells it from one that reads slowly.

mod busy_time;
mod by_user;
mod connections;
mod holders;
mod probed_socket;
mod rate_limit;
mod ready_tasks;
mod response_room;
mod turns;
mod user;

pub use busy_time::BusyTime;
pub use by_user::Rooms;
pub use connections::{Connections, Evicted, NoPlace};
pub use holders::{Claim, oldest_of_most_frequent};
pub use probed_socket::{ProbedSocket, READ_BYTES_PER_SECOND_MIN, Reset, read_pause_max};
pub use rate_limit::{Bucket, Buckets, Rate};
pub use ready_tasks::after_ready_tasks;
pub use response_room::{HeldRoom, Need, NoRoom, ResponseRoom, SMALL_RESPONSE_BYTES};
pub use turns::{Turns, current, inherit, spawn, work_for};
pub use user::{User, network};

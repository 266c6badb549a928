//! A connection whose requests run side by side, as those of HTTP do.

use std::net::SocketAddr;
use std::time::Instant;

use parking_lot::Mutex;

use crate::{Bucket, Gateway};

/// What the requests of one connection share.
#[derive(Debug)]
pub struct ClientConnection {
    /// The id of the connection.
    pub id: u64,
    /// The address of the client.
    pub peer: SocketAddr,
    rate: Mutex<Bucket>,
}

impl ClientConnection {
    /// A new connection, with the gateway's rate limit.
    #[must_use]
    pub fn new(gateway: &Gateway, id: u64, peer: SocketAddr) -> Self {
        let rate = Mutex::new(Bucket::new(gateway.limits().request_rate, Instant::now()));
        Self { id, peer, rate }
    }

    /// Counts a request towards the rate limit; false if it exceeds the limit.
    #[must_use]
    pub fn count_request(&self) -> bool {
        self.rate.lock().take(Instant::now())
    }
}

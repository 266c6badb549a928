//! What users hold in the state besides keys: leases, places in queues, and writers.

use std::ops::Add;

/// The holdings of one user, or of all.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// Leases.
    pub leases: usize,
    /// Places in the queues of locks.
    pub waiters: usize,
    /// Clients that number their writes.
    pub writers: usize,
    /// The memory that all of these take, estimated.
    pub bytes: usize,
}

impl Add for Usage {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self {
            leases: self.leases + other.leases,
            waiters: self.waiters + other.waiters,
            writers: self.writers + other.writers,
            bytes: self.bytes + other.bytes,
        }
    }
}

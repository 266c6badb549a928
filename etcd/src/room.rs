//! The memory of large messages. Each user has its own room for requests, and one connection has at most half of it.
//!
//! Responses are charged to the [room of the node](ResponseRoom). Slow readers can fill their user's share of that. So
//! each connection can also hold one *slice* of a response outside of it, and does not depend on how fast others read.

use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, sleep};
use vaylix_fairness::{HeldRoom, Need, ResponseRoom, Rooms, User};
use vaylix_http::Backlog;
use vaylix_services::UserTotals;

use crate::limits::{
    CONNECTION_WINDOW_BYTES, LARGE_MESSAGE_BYTES, LONG_READS_MAX, ROOM_WAIT_MAX, ROOM_WAIT_PAUSE,
    UNCHARGED_RESPONSE_BYTES,
};
use crate::listener::{Connection, Shared};

/// The rooms of all users. A call takes room for its request, then for a long read, then for its response.
pub(crate) struct UserRooms {
    request_bytes: usize,
    requests: Rooms,
    /// Reads of many keys, from their start until their response has room.
    long_reads: Rooms,
}

/// One connection's part of the rooms of its users.
pub(crate) struct ConnectionRooms {
    requests: Rooms,
    long_reads: Rooms,
    slice: Arc<Semaphore>,
    /// When a response has last waited for room in vain.
    waited_in_vain_at: Mutex<Option<Instant>>,
    /// Calls that wait for room for their requests.
    pub(crate) backlog: Backlog,
}

impl UserRooms {
    pub(crate) fn new(bytes: u32) -> Self {
        let request_bytes = bytes as usize;
        Self {
            request_bytes,
            requests: Rooms::new(request_bytes),
            long_reads: Rooms::new(2 * LONG_READS_MAX),
        }
    }

    pub(crate) fn for_connection(&self) -> ConnectionRooms {
        ConnectionRooms {
            requests: Rooms::new(self.request_bytes / 2),
            long_reads: Rooms::new(LONG_READS_MAX),
            slice: Arc::new(Semaphore::new(1)),
            waited_in_vain_at: Mutex::default(),
            backlog: Backlog::new(CONNECTION_WINDOW_BYTES),
        }
    }
}

/// The memory of one user, on one connection.
#[derive(Clone)]
pub(crate) struct Room {
    pub(crate) shared: Arc<Shared>,
    pub(crate) connection: Arc<Connection>,
    pub(crate) user: User,
    pub(crate) totals: Arc<UserTotals>,
}

/// The same amount of a connection's room and of its user's. Released when dropped.
pub(crate) struct Taken([OwnedSemaphorePermit; 2]);

impl Taken {
    /// Releases all but `bytes`.
    pub(crate) fn shrink_to(&mut self, bytes: usize) {
        for permit in &mut self.0 {
            drop(permit.split(permit.num_permits().saturating_sub(bytes)));
        }
    }

    /// Releases the user's amount, and returns the connection's.
    pub(crate) fn of_connection(self) -> OwnedSemaphorePermit {
        let [of_connection, _] = self.0;
        of_connection
    }
}

/// How much of a response may be in memory.
pub(crate) enum Grant {
    /// All of it.
    Whole(HeldRoom),
    /// One slice.
    Slice(OwnedSemaphorePermit),
}

impl Room {
    pub(crate) fn count_received(&self, bytes: usize) {
        self.shared.metrics.count_received(bytes);
        self.totals.count_received(bytes);
    }

    pub(crate) fn count_sent(&self, bytes: usize) {
        self.shared.metrics.count_sent(bytes);
        self.totals.count_sent(bytes);
    }

    /// Waits for the memory of a request of this length. A small one needs no permit.
    pub(crate) async fn for_request(&self, len: usize) -> Option<Taken> {
        if len <= LARGE_MESSAGE_BYTES {
            return None;
        }
        let all = &self.shared.rooms;
        // One request leaves room for others, however large it is.
        let bytes = u32::try_from(len.min(all.request_bytes / 2)).unwrap_or(u32::MAX);
        self.take([&self.connection.rooms.requests, &all.requests], bytes).await
    }

    pub(crate) fn responses(&self) -> &ResponseRoom {
        self.shared.gateway.response_room()
    }

    /// The memory of a response of this length that could also be sent in slices, if that takes no waiting.
    pub(crate) fn try_for_response(&self, len: usize) -> Option<HeldRoom> {
        if len <= UNCHARGED_RESPONSE_BYTES {
            return Some(HeldRoom::default());
        }
        self.responses().try_take(self.user, len, Need::Optional)
    }

    /// Waits for the memory of a response of this length, or else for the slice of the connection.
    pub(crate) async fn for_response(&self, len: usize) -> Grant {
        let ConnectionRooms { slice, waited_in_vain_at, .. } = &self.connection.rooms;
        let slice = async {
            let waits = waited_in_vain_at.lock().is_none_or(|at| at.elapsed() > ROOM_WAIT_PAUSE);
            if waits {
                sleep(ROOM_WAIT_MAX).await;
                *waited_in_vain_at.lock() = Some(Instant::now());
            }
            Arc::clone(slice).acquire_owned().await.expect("the semaphore is never closed")
        };
        tokio::select! {
            biased;
            held = self.responses().take(self.user, len, Need::Optional) => Grant::Whole(held),
            slice = slice => Grant::Slice(slice),
        }
    }

    /// Waits until the user may begin another read of many keys.
    pub(crate) async fn for_long_read(&self) -> Option<Taken> {
        self.take([&self.connection.rooms.long_reads, &self.shared.rooms.long_reads], 1).await
    }

    async fn take(&self, rooms: [&Rooms; 2], permits: u32) -> Option<Taken> {
        let [of_connection, of_user]: [Arc<Semaphore>; 2] = rooms.map(|rooms| rooms.of(self.user));
        let first = of_connection.acquire_many_owned(permits).await.ok()?;
        Some(Taken([first, of_user.acquire_many_owned(permits).await.ok()?]))
    }
}

//! The memory of large messages. Each user has its own room, so a client that reads slowly delays no other user. One
//! connection has at most half of it.
//!
//! Slow readers can still fill the room together. So each connection can also hold one *slice* of a response outside of
//! it, and never depends on how fast other connections read.

use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, sleep};
use vaylix_access::UserTotals;
use vaylix_fairness::{Rooms, User};
use vaylix_http::Backlog;

use crate::limits::{
    CONNECTION_WINDOW_BYTES, LARGE_MESSAGE_BYTES, LONG_READS_MAX, ROOM_WAIT_MAX, ROOM_WAIT_PAUSE,
    SMALL_RESPONSE_BYTES, WHOLE_LISTING_BYTES_MAX,
};
use crate::listener::{Connection, Shared};

/// What takes memory. A call takes room for its request, then for a long read, then for its response.
#[derive(Clone, Copy)]
pub(crate) enum Use {
    /// The bytes of requests.
    Request,
    /// The bytes of responses, until they have been sent.
    Response,
    /// The same for responses of middle size. They have their own room, and so never wait behind large ones.
    MiddleResponse,
    /// The same for responses that are too long for slices, and cannot be encoded in [pieces](crate::pieces).
    HugeResponse,
    /// The lists of keys from which pieces are encoded.
    Keys,
}

/// The size of each room by [`Use`], in quarters of the gateway's `room_bytes`.
const QUARTERS: [usize; 5] = [4, 2, 1, 4, 2];

/// The rooms of all users.
pub(crate) struct UserRooms {
    /// The size of each room by [`Use`].
    bytes: [usize; 5],
    messages: [Rooms; 5],
    /// Reads of many keys, from their start until their response has room.
    long_reads: Rooms,
}

/// One connection's part of the rooms of its users.
pub(crate) struct ConnectionRooms {
    messages: [Rooms; 5],
    long_reads: Rooms,
    slice: Arc<Semaphore>,
    /// When a response has last waited for room in vain.
    waited_in_vain_at: Mutex<Option<Instant>>,
    /// Calls that wait for room for their requests.
    pub(crate) backlog: Backlog,
}

impl UserRooms {
    pub(crate) fn new(bytes: u32) -> Self {
        let bytes = QUARTERS.map(|quarters| bytes as usize / 4 * quarters);
        Self { bytes, messages: bytes.map(Rooms::new), long_reads: Rooms::new(2 * LONG_READS_MAX) }
    }

    pub(crate) fn for_connection(&self) -> ConnectionRooms {
        ConnectionRooms {
            messages: self.bytes.map(|bytes| Rooms::new(bytes / 2)),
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
    /// All of it. A small one needs no permit.
    Whole(Option<Taken>),
    /// One slice.
    Slice(OwnedSemaphorePermit),
}

/// The user or the connection has no room now.
pub(crate) struct Full;

impl Room {
    pub(crate) fn count_received(&self, bytes: usize) {
        self.shared.metrics.count_received(bytes);
        self.totals.count_received(bytes);
    }

    pub(crate) fn count_sent(&self, bytes: usize) {
        self.shared.metrics.count_sent(bytes);
        self.totals.count_sent(bytes);
    }

    /// Whether a message is too long to be sent in slices. An event with its previous value is not.
    pub(crate) fn is_huge(&self, len: usize) -> bool {
        len > 2 * self.shared.request_bytes_max + WHOLE_LISTING_BYTES_MAX
    }

    /// Waits for the memory of a message of this length. A small one needs no permit.
    pub(crate) async fn for_message(&self, kind: Use, len: usize) -> Option<Taken> {
        let (rooms, bytes) = self.needed(kind, len)?;
        self.take(rooms, bytes).await
    }

    /// The memory of a response of this length, if that takes no waiting.
    pub(crate) fn try_for_response(&self, len: usize) -> Result<Option<Taken>, Full> {
        let Some(([of_connection, of_user], bytes)) = self.needed(Use::Response, len) else {
            return Ok(None);
        };
        let take = |rooms: &Rooms| rooms.of(self.user).try_acquire_many_owned(bytes).map_err(|_| Full);
        Ok(Some(Taken([take(of_connection)?, take(of_user)?])))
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
            taken = self.for_message(Use::Response, len) => Grant::Whole(taken),
            slice = slice => Grant::Slice(slice),
        }
    }

    /// Waits until the user may begin another read of many keys.
    pub(crate) async fn for_long_read(&self) -> Option<Taken> {
        self.take([&self.connection.rooms.long_reads, &self.shared.rooms.long_reads], 1).await
    }

    /// The rooms of the connection and of the user for a message, and what it takes of each.
    fn needed(&self, kind: Use, len: usize) -> Option<([&Rooms; 2], u32)> {
        let kind = match kind {
            _ if len > LARGE_MESSAGE_BYTES => kind,
            Use::Keys if len > SMALL_RESPONSE_BYTES => kind,
            Use::Response if len > SMALL_RESPONSE_BYTES => Use::MiddleResponse,
            _ => return None,
        } as usize;
        let all = &self.shared.rooms;
        // One message leaves room for others, however large it is.
        let bytes = u32::try_from(len.min(all.bytes[kind] / 2)).unwrap_or(u32::MAX);
        Some(([&self.connection.rooms.messages[kind], &all.messages[kind]], bytes))
    }

    async fn take(&self, rooms: [&Rooms; 2], permits: u32) -> Option<Taken> {
        let [of_connection, of_user]: [Arc<Semaphore>; 2] = rooms.map(|rooms| rooms.of(self.user));
        let first = of_connection.acquire_many_owned(permits).await.ok()?;
        Some(Taken([first, of_user.acquire_many_owned(permits).await.ok()?]))
    }
}

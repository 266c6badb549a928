//! The memory of large messages. Each user has its own, so a client that reads slowly delays no other user. One
//! connection has at most half of it, so that client delays no other client of its user either.

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use vaylix_fairness::{Rooms, User};
use vaylix_http::Backlog;

use crate::limits::{CONNECTION_WINDOW_BYTES, LARGE_MESSAGE_BYTES, LONG_READS_MAX, SMALL_RESPONSE_BYTES};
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
}

/// The rooms of all users.
pub(crate) struct UserRooms {
    /// The size of a room for messages.
    bytes: u32,
    /// By [`Use`].
    messages: [Rooms; 3],
    /// Reads of many keys, from their start until they are encoded.
    long_reads: Rooms,
}

/// One connection's part of the rooms of its users.
pub(crate) struct ConnectionRooms {
    messages: [Rooms; 3],
    long_reads: Rooms,
    /// Calls that wait for room for their requests.
    pub(crate) backlog: Backlog,
}

impl UserRooms {
    pub(crate) fn new(bytes: u32) -> Self {
        let messages = [bytes, bytes, bytes / 4].map(|bytes| Rooms::new(bytes as usize));
        Self { bytes, messages, long_reads: Rooms::new(2 * LONG_READS_MAX) }
    }

    pub(crate) fn for_connection(&self) -> ConnectionRooms {
        let messages = [self.bytes, self.bytes, self.bytes / 4].map(|bytes| Rooms::new(bytes as usize / 2));
        ConnectionRooms {
            messages,
            long_reads: Rooms::new(LONG_READS_MAX),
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
}

impl Room {
    /// Waits for the memory of a message of this length. A small one needs no permit.
    pub(crate) async fn for_message(&self, kind: Use, len: usize) -> Option<Taken> {
        let kind = match kind {
            _ if len > LARGE_MESSAGE_BYTES => kind,
            Use::Response if len > SMALL_RESPONSE_BYTES => Use::MiddleResponse,
            _ => return None,
        };
        let all = &self.shared.rooms;
        // One message leaves room for others, however large it is.
        let bytes = u32::try_from(len).unwrap_or(u32::MAX).min(all.bytes / 2);
        self.take([&self.connection.rooms.messages[kind as usize], &all.messages[kind as usize]], bytes).await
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

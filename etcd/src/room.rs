//! The memory of large messages. Each user has its own, so a client that reads slowly delays no other user.

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use vaylix_proto::Text;

use crate::limits::{LARGE_MESSAGE_BYTES, LONG_READS_MAX};
use crate::listener::Shared;

/// What takes memory. A call may wait for one kind while it has an earlier one, never the other way round.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Use {
    /// The bytes of requests.
    Request,
    /// Reads of many keys, from their start until they are encoded.
    LongRead,
    /// The bytes of responses, until they have been sent.
    Response,
}

/// The semaphores that are in use.
pub(crate) type Rooms = Mutex<HashMap<(Text, Use), Weak<Semaphore>>>;

/// The memory of one user.
#[derive(Clone)]
pub(crate) struct Room {
    pub(crate) shared: Arc<Shared>,
    pub(crate) user: Text,
}

impl Room {
    /// Waits for the memory of a message of this length. A small one needs no permit.
    pub(crate) async fn for_message(&self, kind: Use, len: usize) -> Option<OwnedSemaphorePermit> {
        if len <= LARGE_MESSAGE_BYTES {
            return None;
        }
        // One message leaves room for others, however large it is.
        let size = self.shared.room_bytes;
        let bytes = u32::try_from(len).unwrap_or(u32::MAX).min(size / 2);
        self.semaphore(kind, size).acquire_many_owned(bytes).await.ok()
    }

    /// Waits until the user may begin another read of many keys.
    pub(crate) async fn for_long_read(&self) -> Option<OwnedSemaphorePermit> {
        self.semaphore(Use::LongRead, LONG_READS_MAX).acquire_owned().await.ok()
    }

    fn semaphore(&self, kind: Use, size: u32) -> Arc<Semaphore> {
        let (mut rooms, key) = (self.shared.rooms.lock(), (self.user.clone(), kind));
        rooms.get(&key).and_then(Weak::upgrade).unwrap_or_else(|| {
            let semaphore = Arc::new(Semaphore::new(size as usize));
            rooms.retain(|_, other| other.strong_count() > 0);
            rooms.insert(key, Arc::downgrade(&semaphore));
            semaphore
        })
    }
}

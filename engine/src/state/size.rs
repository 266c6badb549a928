//! The size of some entries.

use std::iter::Sum;
use std::ops::{Add, Sub};

use super::entry::Entry;
use super::view::StateView;

/// Bytes of an entry in the latest [image](super::image), without its key and value.
const ENTRY_HEAD_BYTES: usize = 48;
/// Bytes of an event in an image, without its key and its previous entry.
const EVENT_HEAD_BYTES: usize = 14;

/// How many entries there are, and how long their keys and values are together.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Size {
    pub(super) keys: usize,
    pub(super) bytes: usize,
}

impl StateView {
    /// The approximate length of the image. The time it takes grows with the history of watches, not with the keys.
    #[must_use]
    pub fn estimated_image_bytes(&self) -> u64 {
        let keyspaces = std::iter::once(&self.keys).chain(self.staged.as_ref().map(|staged| &staged.keys));
        let keys = keyspaces.map(|keys| keys.tree().size().bytes + keys.len() * ENTRY_HEAD_BYTES);
        let events = self.past.iter().flat_map(|past| &past.events).map(|event| match &event.previous {
            Some(entry) => EVENT_HEAD_BYTES + ENTRY_HEAD_BYTES + entry.key_and_value().len(),
            None => EVENT_HEAD_BYTES + event.key_bytes().len(),
        });
        keys.chain(events).sum::<usize>() as u64 + self.key_history.bytes()
    }
}

impl Size {
    pub(super) fn of(entry: &Entry) -> Self {
        Self { keys: 1, bytes: entry.key_and_value().len() }
    }
}

impl Add for Size {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self { keys: self.keys + other.keys, bytes: self.bytes + other.bytes }
    }
}

impl Sub for Size {
    type Output = Self;

    fn sub(self, other: Self) -> Self {
        Self { keys: self.keys - other.keys, bytes: self.bytes - other.bytes }
    }
}

impl Sum for Size {
    fn sum<I: Iterator<Item = Self>>(sizes: I) -> Self {
        sizes.fold(Self::default(), Add::add)
    }
}

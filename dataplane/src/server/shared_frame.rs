//! A frame that shares its large values with the store instead of copying them, so that it needs less
//! [room](vaylix_fairness::ResponseRoom). In exchange, it is not compressed.

use bytes::Bytes;
use vaylix_proto::Reply;

use super::limits::SHARED_VALUE_BYTES_MIN;
use super::reply_len::{COUNT_LEN, NAME_PREFIX_LEN, SLOT_MARK_LEN, VALUE_PREFIX_LEN};

/// The memory of a shared value itself: its part, the part before it, and its reference to the store.
const VALUE_OVERHEAD_BYTES: usize = 128;

/// The values that the frame of a read can share.
#[derive(Default)]
pub(crate) struct SharedValues {
    /// Each with its offset in the payload of the response, in that order.
    values: Vec<(usize, Bytes)>,
    payload_len: usize,
}

impl SharedValues {
    pub(crate) fn of(reply: &Reply) -> Self {
        let mut shared = Self::default();
        match reply {
            Reply::Value(value) => shared.pass(0, value),
            Reply::Strings(slots) => {
                shared.payload_len = COUNT_LEN;
                for slot in slots {
                    match slot {
                        Some(value) => shared.pass(SLOT_MARK_LEN, value),
                        None => shared.payload_len += SLOT_MARK_LEN,
                    }
                }
            }
            Reply::Entries(entries) => {
                shared.payload_len = COUNT_LEN;
                for entry in entries {
                    shared.pass(NAME_PREFIX_LEN + entry.name.len(), &entry.value);
                }
            }
            // The values of a transaction may have left the store.
            Reply::Exec(_) => {}
            Reply::Ok
            | Reply::NotFound
            | Reply::Bool(_)
            | Reply::Count(_)
            | Reply::Integer(_)
            | Reply::Scan(_) => {}
        }
        shared
    }

    /// Goes past a value, and the `head_len` bytes before its length.
    fn pass(&mut self, head_len: usize, value: &Bytes) {
        let offset = self.payload_len + head_len + VALUE_PREFIX_LEN;
        self.payload_len = offset + value.len();
        // A unique value was made for this reply, as a backup is. One from the store never counts as unique.
        if value.len() >= SHARED_VALUE_BYTES_MIN && !value.is_unique() {
            self.values.push((offset, value.clone()));
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.values.is_empty()
    }

    /// The memory that a frame of `len` bytes owns if it shares these values.
    pub(crate) fn owned_len(&self, len: usize) -> usize {
        let shared_len: usize = self.values.iter().map(|(_, value)| value.len()).sum();
        len - shared_len + self.values.len() * VALUE_OVERHEAD_BYTES
    }

    /// The same bytes as `frame`, the uncompressed frame of the reply, in parts. Only what lies between the values is
    /// copied.
    pub(crate) fn into_parts(self, frame: &[u8]) -> Vec<Bytes> {
        let payload_start = frame.len() - self.payload_len;
        let mut parts = Vec::with_capacity(2 * self.values.len() + 1);
        let mut copied_from = 0;
        for (offset, value) in self.values {
            let value_start = payload_start + offset;
            parts.push(Bytes::copy_from_slice(&frame[copied_from..value_start]));
            copied_from = value_start + value.len();
            parts.push(value);
        }
        if copied_from < frame.len() {
            parts.push(Bytes::copy_from_slice(&frame[copied_from..]));
        }
        parts
    }
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;
    use vaylix_proto::NamedValue;
    use vaylix_proto::response::encode_reply_at;

    use super::*;

    #[test]
    fn the_parts_are_the_frame_and_share_only_large_values_of_the_store() {
        let stored = Bytes::from_owner(vec![7; SHARED_VALUE_BYTES_MIN]);
        let own = || Bytes::from(vec![8; SHARED_VALUE_BYTES_MIN]);
        let [long, short, empty] = [stored.clone(), stored.slice(1..), Bytes::new()].map(Some);
        let entry = |value| NamedValue { name: "name".into(), value };
        let replies = [
            (Reply::Value(stored.clone()), 1),
            (Reply::Value(own()), 0),
            (Reply::Strings(vec![long.clone(), empty, long.clone()]), 2),
            (Reply::Strings(vec![None, short, None, Some(own()), long, None]), 1),
            (Reply::Entries(vec![entry(own()), entry(stored.clone()), entry(Bytes::new())]), 1),
            (Reply::Exec(vec![Reply::Value(stored.clone())]), 0),
        ];
        for (reply, shared_count) in replies {
            let answer = Ok(reply);
            for revision in [None, Some(5)] {
                let mut frame = BytesMut::new();
                encode_reply_at([1; 16], revision, &answer, &mut frame).unwrap();
                let shared = SharedValues::of(answer.as_ref().unwrap());
                let saved_len = frame.len() - shared.owned_len(frame.len());
                assert_eq!(saved_len, shared_count * (stored.len() - VALUE_OVERHEAD_BYTES));

                let parts = shared.into_parts(&frame);
                assert_eq!(parts.concat(), frame);
                assert_eq!(
                    parts.iter().filter(|part| part.as_ptr() == stored.as_ptr()).count(),
                    shared_count
                );
            }
        }
    }
}

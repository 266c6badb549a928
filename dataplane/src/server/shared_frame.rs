//! A frame that shares its values with the store instead of copying them. It takes almost no memory while its client
//! reads it, and so needs no [room](super::room). In exchange, it is not compressed.

use bytes::Bytes;
use vaylix_proto::Reply;

use super::reply_len::{SLOT_MARK_LEN, VALUE_PREFIX_LEN};

/// Whether a reply consists of values, which the store has too.
pub(crate) fn shares_memory(reply: &Reply) -> bool {
    matches!(reply, Reply::Value(_) | Reply::Strings(_))
}

/// The same bytes as `frame`, the uncompressed frame of `reply`, in parts. Only what lies between the values is copied.
pub(crate) fn parts(frame: &[u8], reply: &Reply) -> Vec<Bytes> {
    let slots = match reply {
        Reply::Value(value) => &[Some(value.clone())][..],
        Reply::Strings(slots) => slots,
        _ => &[],
    };

    // The values are the end of the frame, so the last part is found first.
    let mut parts = Vec::new();
    let mut rest = frame;
    let mut between_len = 0;
    for slot in slots.iter().rev() {
        if let Some(value) = slot {
            let (with_value, between) = rest.split_at(rest.len() - between_len);
            rest = with_value.strip_suffix(&**value).expect("a value is where the protocol puts it");
            parts.extend([Bytes::copy_from_slice(between), value.clone()]);
            between_len = VALUE_PREFIX_LEN;
        }
        between_len += SLOT_MARK_LEN;
    }
    parts.push(Bytes::copy_from_slice(rest));
    parts.into_iter().rev().filter(|part| !part.is_empty()).collect()
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;
    use vaylix_proto::response::encode_reply_at;

    use super::*;

    #[test]
    fn the_parts_are_the_frame_and_share_its_values() {
        let value = Bytes::from(vec![7; 100]);
        let [long, short, empty] = [value.clone(), Bytes::from_static(b"v"), Bytes::new()].map(Some);
        let replies = [
            (Reply::Value(value.clone()), 1),
            (Reply::Strings(vec![long.clone(), empty, long.clone()]), 2),
            (Reply::Strings(vec![None, short, None, None, long, None]), 1),
            (Reply::Strings(vec![None]), 0),
        ];
        for (reply, shared_count) in replies {
            for revision in [None, Some(5)] {
                let mut frame = BytesMut::new();
                encode_reply_at([1; 16], revision, &Ok(reply.clone()), &mut frame).unwrap();
                let parts = parts(&frame, &reply);
                assert_eq!(parts.concat(), frame);
                assert_eq!(parts.iter().filter(|part| part.as_ptr() == value.as_ptr()).count(), shared_count);
            }
        }
    }
}

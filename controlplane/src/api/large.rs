//! Counts the items of a large request before it is decoded. An item of two bytes takes a hundred or more in
//! memory.

use prost::encoding::{DecodeContext, decode_key, skip_field};
use vaylix_proto::Code;

use crate::error::{ApiError, Result};
use crate::limits::{LARGE_ITEMS_MAX, VALUE_BODY_BYTES_MAX};

/// The fields of one item in JSON, at most.
const ITEM_FIELDS_MAX: usize = 4;
/// Room for the fields of the request that are no items.
const OTHER_FIELDS_MAX: usize = 16;

pub(super) fn check_protobuf(mut message: &[u8]) -> Result<()> {
    if message.len() <= VALUE_BODY_BYTES_MAX {
        return Ok(());
    }
    // The decoder reports a malformed field, and allocates nothing behind it.
    let fields = std::iter::from_fn(|| {
        let (tag, wire_type) = decode_key(&mut message).ok()?;
        skip_field(wire_type, tag, &mut message, DecodeContext::default()).ok()
    });
    check(fields.count())
}

pub(super) fn check_json(body: &[u8]) -> Result<()> {
    if body.len() <= VALUE_BODY_BYTES_MAX {
        return Ok(());
    }
    let (mut containers, mut commas, mut is_in_string) = (0, 0, false);
    let mut bytes = body.iter();
    while let Some(byte) = bytes.next() {
        match byte {
            b'"' => is_in_string = !is_in_string,
            b'\\' => _ = bytes.next(),
            b'{' | b'[' if !is_in_string => containers += 1,
            b',' if !is_in_string => commas += 1,
            _ => {}
        }
    }
    check(containers.max(commas / ITEM_FIELDS_MAX))
}

fn check(items: usize) -> Result<()> {
    if items <= LARGE_ITEMS_MAX + OTHER_FIELDS_MAX {
        return Ok(());
    }
    let message =
        format!("request exceeds configured quotas: a request can have at most {LARGE_ITEMS_MAX} entries");
    Err(ApiError::new(Code::QuotaExceeded, message))
}

#[cfg(test)]
mod tests {
    use prost::Message as _;
    use vaylix_admin_proto::v1::{ApplyEntry, ApplyRequest};

    use super::*;

    #[test]
    fn many_items_are_refused_and_what_looks_like_them_in_a_value_is_not() {
        let request = |count, text: &str| {
            let entry = ApplyEntry { key: "k".into(), text: Some(text.into()), ..ApplyEntry::default() };
            ApplyRequest { entries: vec![entry; count], ..ApplyRequest::default() }
        };
        let hard = r#"\",{[,\\"#.repeat(8);
        for (request, is_taken) in [(request(LARGE_ITEMS_MAX, &hard), true), (request(200_000, "v"), false)] {
            let (json, protobuf) = (serde_json::to_vec(&request).unwrap(), request.encode_to_vec());
            assert!(json.len().min(protobuf.len()) > VALUE_BODY_BYTES_MAX);
            assert_eq!((check_json(&json).is_ok(), check_protobuf(&protobuf).is_ok()), (is_taken, is_taken));
        }
    }
}

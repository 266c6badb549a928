//! Parses an entry in exactly the form that [`write`](crate::write) gives it, without a JSON parser.
//!
//! This is only a shortcut. Whatever else it meets, valid or not, it leaves to the JSON parser.

use base64::Engine as _;

use super::{Entry, base64};

/// Bytes that are searched for a quotation mark at once, which the compiler does with vector instructions.
const BLOCK_BYTES: usize = 32;

/// The entry after the comma at the start of `bytes`, and the length of both. Its value is decoded into `scratch`.
/// `bytes` must be UTF-8, except for an incomplete last character.
pub(super) fn next_entry<'a>(bytes: &'a [u8], scratch: &'a mut Vec<u8>) -> Option<(Entry<'a>, usize)> {
    let rest = bytes.strip_prefix(br#",{"key":""#)?;
    let (key, rest) = split_at_quote(rest)?;
    if key.iter().any(|byte| *byte == b'\\' || *byte < b' ') {
        return None;
    }

    let rest = rest.strip_prefix(br#"","value_base64":""#)?;
    let (encoded, rest) = split_at_quote(rest)?;
    let rest = rest.strip_prefix(br#"","expires_at_ms":"#)?;
    let (expires_at_ms, rest) = match rest.strip_prefix(b"null") {
        Some(rest) => (None, rest),
        None => split_number(rest).map(|(number, rest)| (Some(number), rest))?,
    };
    let rest = rest.strip_prefix(br#","version":"#)?;
    let (version, rest) = split_number(rest)?;
    let rest = rest.strip_prefix(b"}")?;

    let value_len_max = base64::decoded_len_estimate(encoded.len());
    if scratch.len() < value_len_max {
        scratch.resize(value_len_max, 0);
    }
    // Escapes and control characters are not base64.
    let value_len = base64().decode_slice(encoded, scratch).ok()?;
    let entry = Entry { key: key.into(), value: scratch[..value_len].into(), expires_at_ms, version };
    Some((entry, bytes.len() - rest.len()))
}

fn split_at_quote(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let has_quote =
        |block: &[u8; BLOCK_BYTES]| block.iter().fold(false, |found, byte| found | (*byte == b'"'));
    let skipped = bytes.as_chunks().0.iter().take_while(|block| !has_quote(block)).count() * BLOCK_BYTES;
    let within = bytes[skipped..].iter().position(|byte| *byte == b'"')?;
    Some(bytes.split_at(skipped + within))
}

/// A number that begins with another digit than 0.
fn split_number(bytes: &[u8]) -> Option<(u64, &[u8])> {
    bytes.first().filter(|first| matches!(first, b'1'..=b'9'))?;
    let (digits, rest) = bytes.split_at(bytes.iter().take_while(|byte| byte.is_ascii_digit()).count());
    let append = |number: u64, digit: &u8| number.checked_mul(10)?.checked_add(u64::from(digit - b'0'));
    Some((digits.iter().try_fold(0, append)?, rest))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::read::{Element, entry};

    #[test]
    fn what_it_accepts_the_json_parser_reads_alike() {
        let value = [0xfb; 50];
        for expires_at_ms in [None, Some(u64::MAX)] {
            let written =
                Entry { key: "ké".as_bytes().into(), value: (&value).into(), expires_at_ms, version: 10 };
            let mut whole = b",".to_vec();
            crate::append_entry(&written, &mut whole);
            assert_eq!(next_entry(&whole, &mut Vec::new()), Some((written, whole.len())));

            let whole = String::from_utf8(whole).unwrap();
            for (at, character) in whole.char_indices() {
                let before = &whole[..at];
                assert_eq!(next_entry(before.as_bytes(), &mut Vec::new()), None, "{before}");

                let after = &whole[at + character.len_utf8()..];
                for other in ["", "0", "9", "99", "A", "=", "\"", "\\", "\\/", "\n", " ", "-", ".", "}"] {
                    let text = format!("{before}{other}{after}");
                    if let Some((found, len)) = next_entry(text.as_bytes(), &mut Vec::new()) {
                        assert_eq!(entry(&Element::Json(&text[1..len]), 2, 1).expect(&text), found, "{text}");
                    }
                }
            }
        }
    }
}

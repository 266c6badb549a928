//! How people and JSON write a key that is not UTF-8.
//!
//! `\xNN` stands for the byte with these two hexadecimal digits, and any other character for its own bytes.
//! Every escaped key is also a key of text, so whatever carries one has to say that it is escaped.

use std::fmt::Write as _;

/// Stands before an escaped key where people read it.
pub const ESCAPED_MARK: &str = "(escaped) ";

/// A backslash that begins no escape.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(r"a backslash must begin \xNN, with two hexadecimal digits; the backslash itself is \x5c")]
pub struct EscapeError;

/// The bytes in visible ASCII, without spaces and quotes: the text can be copied from a table into a shell.
#[must_use]
pub fn escape(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(bytes.len());
    for &byte in bytes {
        if byte.is_ascii_graphic() && !matches!(byte, b'\\' | b'\'' | b'"') {
            text.push(byte.into());
        } else {
            write!(text, "\\x{byte:02x}").expect("a string takes every write");
        }
    }
    text
}

/// The bytes that a text with escapes stands for.
///
/// # Errors
/// [`EscapeError`].
pub fn unescape(text: &str) -> Result<Vec<u8>, EscapeError> {
    let mut parts = text.split('\\');
    let mut bytes = Vec::from(parts.next().unwrap_or_default());
    for part in parts {
        let escape = part.strip_prefix('x').and_then(|part| part.split_at_checked(2));
        let (digits, rest) = escape.ok_or(EscapeError)?;
        if digits.starts_with('+') {
            return Err(EscapeError);
        }
        bytes.push(u8::from_str_radix(digits, 16).map_err(|_| EscapeError)?);
        bytes.extend_from_slice(rest.as_bytes());
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_bytes_come_back() {
        let all: Vec<u8> = (0..=u8::MAX).chain(*br"\x41").collect();
        assert_eq!(unescape(&escape(&all)), Ok(all));
        assert_eq!(escape(b"a/\xfd\0 '\\"), r"a/\xfd\x00\x20\x27\x5c");
        assert_eq!(unescape(r"é \xFF0").unwrap(), b"\xc3\xa9 \xff0");
    }

    #[test]
    fn a_backslash_without_an_escape_is_refused() {
        for text in [r"\", r"a\\b", r"\n", r"\x", r"\xf", r"\x+f", r"\xfg", r"\xfé"] {
            assert_eq!(unescape(text), Err(EscapeError), "{text}");
        }
    }
}

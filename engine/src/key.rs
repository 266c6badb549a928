//! Keys of any bytes.
//!
//! Only [etcd's data model](crate::etcd) creates a *binary* key: one that is not UTF-8. It needs
//! [`FeatureLevel::BINARY_KEYS`](crate::FeatureLevel::BINARY_KEYS), and never has a deadline. The commands of the
//! native protocol neither return nor count it, and only `CLEAR` and the end of its lease remove it. Prefixes
//! and patterns are always text, and cover binary keys like others.

use std::borrow::Borrow;
use std::fmt;
use std::ops::Deref;

use bytes::Bytes;
use bytestring::ByteString;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use vaylix_settings::{ESCAPED_MARK, escape};

/// A key, ordered by its bytes. It is encoded as a string if it is UTF-8, which earlier releases read, and
/// otherwise as bytes.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Key(Bytes);

impl Key {
    /// The key as text; none if it is binary.
    #[must_use]
    pub fn text(&self) -> Option<&str> {
        str::from_utf8(self).ok()
    }

    /// Its bytes.
    #[must_use]
    pub fn into_bytes(self) -> Bytes {
        self.0
    }

    /// Its first bytes, in the same allocation.
    #[must_use]
    pub fn start(&self, len: usize) -> Self {
        Self(self.0.slice(..len.min(self.0.len())))
    }
}

/// Whether a key is not UTF-8.
#[must_use]
pub fn is_binary(key: &[u8]) -> bool {
    !key.is_ascii() && str::from_utf8(key).is_err()
}

/// The most bytes that a key takes where it is text: a binary one is [escaped](escape).
#[must_use]
pub fn text_len_max(key: &[u8]) -> usize {
    if is_binary(key) { r"\xff".len() * key.len() } else { key.len() }
}

/// The longest text with which a key begins.
#[must_use]
pub fn text_start(key: &[u8]) -> &str {
    str::from_utf8(key).unwrap_or_else(|_| key.utf8_chunks().next().map_or("", |chunk| chunk.valid()))
}

/// The least bytes after all keys with this prefix; none for the empty one, which all keys have.
#[must_use]
pub fn end_of(prefix: &str) -> Option<Vec<u8>> {
    let (last, start) = prefix.as_bytes().split_last()?;
    // No text has the byte 0xFF.
    Some([start, &[last + 1]].concat())
}

/// A key in a message. Text is shown as it is, and by `Debug` in quotes. A binary key is marked and escaped.
#[derive(Clone, Copy)]
pub struct Shown<'a>(pub &'a [u8]);

impl fmt::Display for Shown<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match str::from_utf8(self.0) {
            Ok(text) => f.write_str(text),
            Err(_) => write!(f, "{ESCAPED_MARK}{}", escape(self.0)),
        }
    }
}

impl fmt::Debug for Shown<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match str::from_utf8(self.0) {
            Ok(text) => write!(f, "{text:?}"),
            Err(_) => write!(f, "{self}"),
        }
    }
}

/// See [`Shown`].
impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", Shown(self))
    }
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", Shown(self))
    }
}

impl Deref for Key {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.0
    }
}

impl AsRef<[u8]> for Key {
    fn as_ref(&self) -> &[u8] {
        self
    }
}

impl Borrow<[u8]> for Key {
    fn borrow(&self) -> &[u8] {
        self
    }
}

impl From<Bytes> for Key {
    fn from(bytes: Bytes) -> Self {
        Self(bytes)
    }
}

impl From<Vec<u8>> for Key {
    fn from(bytes: Vec<u8>) -> Self {
        Self(bytes.into())
    }
}

impl From<&[u8]> for Key {
    fn from(bytes: &[u8]) -> Self {
        Self(Bytes::copy_from_slice(bytes))
    }
}

impl From<ByteString> for Key {
    fn from(text: ByteString) -> Self {
        Self(text.into_bytes())
    }
}

impl From<String> for Key {
    fn from(text: String) -> Self {
        Self(text.into())
    }
}

impl From<&str> for Key {
    fn from(text: &str) -> Self {
        text.as_bytes().into()
    }
}

impl Serialize for Key {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self.text() {
            Some(text) => serializer.serialize_str(text),
            None => serializer.serialize_bytes(self),
        }
    }
}

impl<'de> Deserialize<'de> for Key {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        // It takes strings too.
        serde_bytes::ByteBuf::deserialize(deserializer).map(|bytes| bytes.into_vec().into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_keeps_the_encoding_of_a_string() {
        assert_eq!(rmp_serde::to_vec(&Key::from("é/a")).unwrap(), rmp_serde::to_vec("é/a").unwrap());
        for key in [Key::from("é/a"), Key::from(b"a\xff\0".to_vec()), Key::default()] {
            assert_eq!(rmp_serde::from_slice::<Key>(&rmp_serde::to_vec(&key).unwrap()).unwrap(), key);
        }
    }

    #[test]
    fn a_binary_key_is_shown_unlike_any_text() {
        assert_eq!(format!("{:?}", Shown(b"a\xff")), r"(escaped) a\xff");
        assert_eq!(format!("{:?}", Shown(br"(escaped) a\xff")), r#""(escaped) a\\xff""#);
    }
}

//! Deserializes [`Bytes`] as slices of their source instead of copies.
//!
//! serde passes no context to a field, so the source is kept in a variable of the thread. A field opts in with
//! `deserialize_with`. Its value keeps the whole source in memory, so the state must copy what it stores.

use std::cell::RefCell;
use std::fmt;

use bytes::Bytes;
use serde::de::value::SeqAccessDeserializer;
use serde::de::{Error, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};

thread_local! {
    static SOURCE: RefCell<Bytes> = const { RefCell::new(Bytes::new()) };
}

/// Runs `decode`. The fields that it reads from `source` share its memory.
pub fn with_source<T>(source: &Bytes, decode: impl FnOnce() -> T) -> T {
    let outer = SOURCE.replace(source.clone());
    let decoded = decode();
    SOURCE.set(outer);
    decoded
}

/// Accepts the same input as [`Bytes`]. Copies it outside of [`with_source`].
///
/// # Errors
/// Those of `deserializer`.
pub fn deserialize<'de, D: Deserializer<'de>, T: From<Bytes>>(deserializer: D) -> Result<T, D::Error> {
    deserializer.deserialize_bytes(SharingVisitor).map(T::from)
}

/// As [`deserialize`], for an optional field.
pub(crate) fn deserialize_optional<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Option<Bytes>, D::Error> {
    #[derive(Deserialize)]
    #[serde(transparent)]
    struct Shared(#[serde(deserialize_with = "deserialize")] Bytes);

    let shared = Option::<Shared>::deserialize(deserializer)?;
    Ok(shared.map(|shared| shared.0))
}

struct SharingVisitor;

impl<'de> Visitor<'de> for SharingVisitor {
    type Value = Bytes;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("byte array")
    }

    fn visit_bytes<E: Error>(self, bytes: &[u8]) -> Result<Bytes, E> {
        Ok(SOURCE.with_borrow(|source| {
            let whole = source.as_ptr_range();
            let part = bytes.as_ptr_range();
            if whole.start <= part.start && part.end <= whole.end {
                source.slice_ref(bytes)
            } else {
                Bytes::copy_from_slice(bytes)
            }
        }))
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<Bytes, E> {
        self.visit_bytes(text.as_bytes())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, numbers: A) -> Result<Bytes, A::Error> {
        Bytes::deserialize(SeqAccessDeserializer::new(numbers))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::etcd::Put;

    #[test]
    fn fields_share_only_the_source_of_their_own_call() {
        let put =
            Put { key: "key".into(), value: Some("value".into()), lease: Some(0), returns_previous: false };
        let source = Bytes::from(rmp_serde::to_vec(&put).unwrap());
        let shared_fields = |encoded: &[u8]| {
            let decoded: Put = rmp_serde::from_slice(encoded).unwrap();
            assert_eq!(decoded, put);
            let starts = [decoded.key.as_ptr(), decoded.value.as_ref().unwrap().as_ptr()];
            starts.map(|start| encoded.as_ptr_range().contains(&start))
        };
        let other = source.to_vec();

        assert_eq!(with_source(&source, || shared_fields(&source)), [true, true]);
        assert_eq!(with_source(&source, || shared_fields(&other)), [false, false]);
        assert_eq!(shared_fields(&source), [false, false]);
    }
}

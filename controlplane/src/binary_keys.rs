//! Keys that are not UTF-8 in messages: the field `key` has their [escaped](escape) form, and `escaped` says so.

use vaylix_services::{Key, is_binary};
use vaylix_settings::{escape, unescape};

use crate::error::{ApiError, Result};

/// The fields `key` and `escaped` of a response.
pub(crate) fn fields_of(key: &[u8]) -> (String, bool) {
    match str::from_utf8(key) {
        Ok(text) => (text.to_owned(), false),
        Err(_) => (escape(key), true),
    }
}

/// The key that these fields of a request name.
pub(crate) fn key_of(key: String, is_escaped: bool) -> Result<Key> {
    if !is_escaped {
        return Ok(key.into());
    }
    let bytes = unescape(&key).map_err(|error| ApiError::field("key", error))?;
    if !is_binary(&bytes) {
        return Err(ApiError::field("escaped", "the key is valid UTF-8: specify it without escapes"));
    }
    Ok(bytes.into())
}

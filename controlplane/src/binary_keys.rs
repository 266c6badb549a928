//! Keys that are not UTF-8 in messages: the field `key` has their [escaped](escape) form, and `escaped` says so.

use std::any::Any;

use vaylix_access::{FeatureLevel, Key, is_binary};
use vaylix_admin_proto::v1::{ApplyRequest, BreakLockRequest, ForgetKeyRequest};
use vaylix_settings::{escape, unescape};

use crate::auth::RequestAuth;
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

/// Refuses to forward an escaped key to a leader that may be of release 0.12: it would take the key as text.
pub(crate) fn check_forwarded(request: &dyn Any, auth: &RequestAuth) -> Result<()> {
    let has_escapes = |apply: &ApplyRequest| apply.escaped || apply.entries.iter().any(|entry| entry.escaped);
    let is_escaped = request.downcast_ref::<ApplyRequest>().is_some_and(has_escapes)
        || request.downcast_ref::<ForgetKeyRequest>().is_some_and(|forget| forget.escaped)
        || request.downcast_ref::<BreakLockRequest>().is_some_and(|lock| lock.escaped);
    let is_early =
        || auth.lifecycle.gateway().is_none_or(|gateway| gateway.feature_level() < FeatureLevel::BINARY_KEYS);
    if is_escaped && auth.lifecycle.gateway().is_some_and(|gateway| gateway.is_feature_level_unknown()) {
        return Err(ApiError::feature_level_unknown());
    }
    if is_escaped && is_early() {
        return Err(ApiError::field("escaped", "keys that are not UTF-8 require feature level 5"));
    }
    Ok(())
}

//! The errors of this crate, each with its stable code.

use std::fmt::Display;

use vaylix_proto::api_token::redact;
use vaylix_proto::{Code, ErrorReply, Text};

/// The user lacks a permission.
#[must_use]
pub fn denied() -> ErrorReply {
    ErrorReply::new(Code::PermissionDenied, Text::from_static("permission denied"))
}

pub(crate) fn by_token() -> ErrorReply {
    let message =
        "permission denied: an API token cannot create tokens or change passwords; log in with a password";
    ErrorReply::new(Code::PermissionDenied, Text::from_static(message))
}

pub(crate) fn record_unwritable(reason: impl Display) -> ErrorReply {
    let message = format!("auth store serialization failed: {reason}");
    ErrorReply::new(Code::AuthStoreSerializationFailure, &*redact(&message))
}

pub(crate) fn record_unreadable(reason: impl Display) -> ErrorReply {
    let message = format!("auth store deserialization failed: {reason}");
    ErrorReply::new(Code::AuthStoreDeserializationFailure, &*redact(&message))
}

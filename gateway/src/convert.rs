//! Times as milliseconds, and bytes as hexadecimal digits.

use std::time::{SystemTime, UNIX_EPOCH};

pub use base16ct::lower::encode_string as hex;
pub use vaylix_settings::timestamp::{millis, now_ms};

pub(crate) fn unix_ms(time: SystemTime) -> u64 {
    millis(time.duration_since(UNIX_EPOCH).unwrap_or_default())
}

/// A time in unix milliseconds, for messages.
pub fn rfc3339(time_ms: u64) -> String {
    vaylix_settings::timestamp::rfc3339(time_ms).unwrap_or_else(|| format!("{time_ms} ms since 1970"))
}

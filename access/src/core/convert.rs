//! Times as milliseconds, and bytes as hexadecimal digits.

use std::time::{SystemTime, UNIX_EPOCH};

pub use vaylix_settings::timestamp::{millis, now_ms};

pub(crate) fn unix_ms(time: SystemTime) -> u64 {
    millis(time.duration_since(UNIX_EPOCH).unwrap_or_default())
}

/// Two digits of lower case for each byte.
#[must_use]
pub fn hex(bytes: &[u8]) -> String {
    let digits = bytes.iter().flat_map(|byte| [byte >> 4, byte & 0xf]);
    digits.map(|digit| char::from(b"0123456789abcdef"[usize::from(digit)])).collect()
}

/// A time in unix milliseconds, for messages.
pub(crate) fn rfc3339(time_ms: u64) -> String {
    vaylix_settings::timestamp::rfc3339(time_ms).unwrap_or_else(|| format!("{time_ms} ms since 1970"))
}

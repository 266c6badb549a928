//! Times as the tables show them, in RFC 3339 and UTC, and as options take them.

pub(crate) use vaylix_settings::timestamp::now_ms;
use vaylix_settings::timestamp::{TimeError, parse_time_or_date, rfc3339, rfc3339_seconds};

/// A time in seconds; `-` for 0, which means never.
pub(crate) fn timestamp(ms: u64) -> String {
    if ms == 0 { "-".to_owned() } else { rfc3339_seconds(ms).unwrap_or_else(|| ms.to_string()) }
}

/// A time in milliseconds.
pub(crate) fn timestamp_millis(ms: u64) -> String {
    rfc3339(ms).unwrap_or_else(|| ms.to_string())
}

/// The milliseconds since 1970 at which a listing starts or ends.
pub(crate) fn parse(text: &str) -> Result<u64, TimeError> {
    parse_time_or_date(text, now_ms())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_utc_and_0_is_never() {
        assert_eq!(timestamp(0), "-");
        assert_eq!(timestamp(1_700_000_000_000), "2023-11-14T22:13:20Z");
        assert_eq!(timestamp_millis(1_700_000_000_007), "2023-11-14T22:13:20.007Z");
    }
}

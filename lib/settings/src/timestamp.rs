//! Times in RFC 3339, in UTC.

use std::time::{Duration, UNIX_EPOCH};

use time::{Date, Month, OffsetDateTime, Time};

const MS_PER_SECOND: u64 = 1000;

/// The time of this machine in ms since 1970; 0 for a clock before that.
#[must_use]
pub fn now_ms() -> u64 {
    millis(UNIX_EPOCH.elapsed().unwrap_or_default())
}

/// Whole milliseconds.
#[must_use]
pub fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

/// A time in ms since 1970, such as `2026-11-21T09:00:00.000Z`; `None` after the year 9999.
#[must_use]
pub fn rfc3339(ms: u64) -> Option<String> {
    up_to_seconds(ms).map(|text| format!("{text}.{:03}Z", ms % MS_PER_SECOND))
}

/// The same without the milliseconds.
#[must_use]
pub fn rfc3339_seconds(ms: u64) -> Option<String> {
    up_to_seconds(ms).map(|text| format!("{text}Z"))
}

fn up_to_seconds(ms: u64) -> Option<String> {
    let at = OffsetDateTime::from_unix_timestamp(i64::try_from(ms / MS_PER_SECOND).ok()?).ok()?;
    let (year, month, day) = at.to_calendar_date();
    let (hour, minute, second) = at.to_hms();
    Some(format!("{year:04}-{:02}-{day:02}T{hour:02}:{minute:02}:{second:02}", u8::from(month)))
}

/// The milliseconds since 1970 of `2026-01-31`, `2026-01-31T08:00` or `2026-01-31T08:00:00Z`, all in UTC; `None` for any
/// other text, and for times before 1970.
#[must_use]
pub fn parse_rfc3339(text: &str) -> Option<u64> {
    let number = |part: &str| {
        part.bytes().all(|byte| byte.is_ascii_digit()).then(|| part.parse::<u16>().ok()).flatten()
    };
    let numbers = |text: &str, separator| text.split(separator).map(number).collect::<Option<Vec<_>>>();
    let (date, time) = text.split_once('T').unwrap_or((text, "00:00"));
    let [year, month, day] = numbers(date, '-')?[..] else { return None };
    let (hour, minute, second) = match numbers(time.strip_suffix('Z').unwrap_or(time), ':')?[..] {
        [hour, minute] => (hour, minute, 0),
        [hour, minute, second] => (hour, minute, second),
        _ => return None,
    };
    let small = |number: u16| u8::try_from(number).ok();
    let month = Month::try_from(small(month)?).ok()?;
    let date = Date::from_calendar_date(i32::from(year), month, small(day)?).ok()?;
    let time = Time::from_hms(small(hour)?, small(minute)?, small(second)?).ok()?;
    u64::try_from(date.with_time(time).assume_utc().unix_timestamp()).ok()?.checked_mul(MS_PER_SECOND)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_formatted_as_calendar_dates() {
        for (ms, text) in [
            (0, "1970-01-01T00:00:00.000Z"),
            (951_782_399_999, "2000-02-28T23:59:59.999Z"),
            (951_782_400_000, "2000-02-29T00:00:00.000Z"),
            (951_868_800_001, "2000-03-01T00:00:00.001Z"),
            (1_767_225_599_999, "2025-12-31T23:59:59.999Z"),
            (1_795_251_661_042, "2026-11-21T09:01:01.042Z"),
            (4_107_542_400_000, "2100-03-01T00:00:00.000Z"),
            (253_402_300_799_999, "9999-12-31T23:59:59.999Z"),
        ] {
            assert_eq!(rfc3339(ms).as_deref(), Some(text), "{ms}");
            let seconds = rfc3339_seconds(ms).unwrap();
            assert_eq!(parse_rfc3339(&seconds), Some(ms - ms % MS_PER_SECOND), "{seconds}");
        }
        assert_eq!(rfc3339(253_402_300_800_000), None);
        assert_eq!(rfc3339(u64::MAX), None);
    }

    #[test]
    fn a_time_may_be_short() {
        assert_eq!(parse_rfc3339("2023-11-14"), Some(1_699_920_000_000));
        assert_eq!(parse_rfc3339("2023-11-14T22:13"), Some(1_699_999_980_000));
    }

    #[test]
    fn invalid_times_are_refused() {
        for text in [
            "",
            "now",
            "2023-02-29",
            "2023-13-01",
            "2023-1-1T24:00",
            "2023-01-01T00:00:00Z+1",
            "1969-12-31",
            "1-+1-1",
            "10000-01-01",
            "2023-01-01T00:00:00:00",
        ] {
            assert_eq!(parse_rfc3339(text), None, "{text}");
        }
    }
}

//! Times as the programs print them, in RFC 3339 and UTC, and as users give them.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use crate::number::{Unit, number};
use crate::value::clean;

/// The first time that RFC 3339 cannot express, in ms since 1970.
const YEAR_10000_MS: u64 = 253_402_300_800_000;

/// What can stand between a date and its time of day.
const TIME_SEPARATORS: [char; 3] = ['T', 't', ' '];
/// What can begin the zone after a time of day.
const ZONE_STARTS: [char; 4] = ['Z', 'z', '+', '-'];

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
    system_time(ms).map(|time| humantime::format_rfc3339_millis(time).to_string())
}

/// A time in ms since 1970, as messages show it and options take it.
#[must_use]
pub fn shown_time(ms: u64) -> String {
    rfc3339(ms).unwrap_or_else(|| ms.to_string())
}

/// Like [`rfc3339`], without the milliseconds.
#[must_use]
pub fn rfc3339_seconds(ms: u64) -> Option<String> {
    system_time(ms).map(|time| humantime::format_rfc3339_seconds(time).to_string())
}

fn system_time(ms: u64) -> Option<SystemTime> {
    (ms < YEAR_10000_MS).then(|| UNIX_EPOCH + Duration::from_millis(ms))
}

/// Why a text is not a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TimeError {
    /// It could be in UTC or in the user's zone, which a container or a remote shell does not know.
    #[error(
        "the time has no zone: write it as 2026-01-31T08:00:00Z for UTC, or as 2026-01-31T08:00:00-05:00 with \
         your offset"
    )]
    NoZone,
    /// It has none of the accepted forms.
    #[error("expected a time such as 2026-01-31T08:00:00Z, or a duration before now such as 1h")]
    Invalid,
}

/// The milliseconds since 1970 of a time that a user gives: RFC 3339, a short form of it such as
/// `2026-01-31 08:00 -05`, or a duration before `now_ms`, such as `1h` or `90 min ago`.
///
/// # Errors
/// If it is no such time, or names no zone.
pub fn parse_time(text: &str, now_ms: u64) -> Result<u64, TimeError> {
    let text = clean(text);
    if let Some(ms) = parse_rfc3339(text) {
        return if has_zone(text) { Ok(ms) } else { Err(TimeError::NoZone) };
    }

    let duration = text.strip_suffix("ago").unwrap_or(text).trim_end();
    // A number without a unit could be a year, seconds, or a time since 1970.
    if !duration.ends_with(char::is_alphabetic) {
        return Err(TimeError::Invalid);
    }
    let duration_ms = number(duration, Unit::Milliseconds).map_err(|_| TimeError::Invalid)?;
    now_ms.checked_sub(duration_ms).ok_or(TimeError::Invalid)
}

/// Like [`parse_time`], for the start or end of a listing. A date such as `2026-01-31` means midnight in UTC,
/// the zone in which listings show their times.
///
/// # Errors
/// As [`parse_time`].
pub fn parse_time_or_date(text: &str, now_ms: u64) -> Result<u64, TimeError> {
    let text = clean(text);
    match parse_rfc3339(text) {
        Some(ms) if !text.contains(TIME_SEPARATORS) => Ok(ms),
        _ => parse_time(text, now_ms),
    }
}

fn has_zone(calendar_time: &str) -> bool {
    let time = calendar_time.split_once(TIME_SEPARATORS).map_or("", |(_, time)| time);
    calendar_time.ends_with("UTC") || time.contains(ZONE_STARTS)
}

/// A duration in whole seconds, such as `5h 2m 10s`.
#[must_use]
pub fn shown_duration(ms: u64) -> String {
    humantime::format_duration(Duration::from_secs(ms / 1000)).to_string()
}

/// Completes the short forms for the parser of RFC 3339. None for times before 1970, too.
fn parse_rfc3339(text: &str) -> Option<u64> {
    // With the name of the zone, an offset would be a contradiction, and fails below.
    let text = &text.strip_suffix("UTC").map_or_else(|| text.to_owned(), |time| format!("{time}Z"));
    let (date, time) = text.split_once(TIME_SEPARATORS).unwrap_or((text, "00:00"));
    let (clock, offset) = time.split_at(time.find(ZONE_STARTS).unwrap_or(time.len()));
    let padded = |parts: &str, separator| {
        parts.split(separator).map(|part| format!("{part:0>2}")).collect::<Vec<_>>().join(separator)
    };
    let seconds = if clock.matches(':').count() == 1 { ":00" } else { "" };
    let offset = match offset.split_at_checked(3) {
        _ if offset.is_empty() => "Z".to_owned(),
        Some((hours, minutes)) => format!("{hours}:{:0>2}", minutes.trim_start_matches(':')),
        None => offset.to_owned(),
    };
    let complete = format!("{}T{}{seconds}{offset}", padded(date, "-"), padded(clock.trim_end(), ":"));
    u64::try_from(OffsetDateTime::parse(&complete, &Rfc3339).ok()?.unix_timestamp_nanos() / 1_000_000).ok()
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
            assert_eq!(parse_time(text, 0), Ok(ms));
            let seconds = rfc3339_seconds(ms).unwrap();
            assert_eq!(parse_rfc3339(&seconds), Some(ms - ms % 1000), "{seconds}");
        }
        assert_eq!(rfc3339(253_402_300_800_000), None);
        assert_eq!(rfc3339(u64::MAX), None);
    }

    #[test]
    fn a_time_may_be_short() {
        assert_eq!(parse_rfc3339("2023-11-14"), Some(1_699_920_000_000));
        assert_eq!(parse_rfc3339("2023-11-14T22:13"), Some(1_699_999_980_000));
        assert_eq!(parse_rfc3339("2023-11-14 22:13:00 UTC"), Some(1_699_999_980_000));
        assert_eq!(parse_rfc3339("2023-11-14 22:13:00+01:00 UTC"), None);
        assert_eq!(parse_rfc3339("2023-1-2T3:04"), parse_rfc3339("2023-01-02T03:04:00Z"));
    }

    #[test]
    fn a_time_may_have_an_offset_or_count_back_from_now() {
        const AT: u64 = 1_700_000_000_000;
        for text in [
            "2023-11-14T23:13:20+01:00",
            "2023-11-14 23:13:20 +0100",
            "2023-11-14 17:13:20-05",
            "2023-11-14t22:13:20.000000001z",
            "1h",
            "60 min ago",
        ] {
            assert_eq!(parse_time(text, AT + 3_600_000), Ok(AT), "{text}");
        }
    }

    #[test]
    fn a_time_without_a_zone_is_refused() {
        for text in ["2023-11-14 22:13", " 2023-11-14T22:13:00.5 "] {
            assert_eq!(parse_time(text, 0), Err(TimeError::NoZone), "{text}");
            assert_eq!(parse_time_or_date(text, 0), Err(TimeError::NoZone), "{text}");
        }
        for text in ["2023-11-14T22:13Z", "2023-11-14 22:13 UTC", "2023-11-14 17:13:00 -05:00"] {
            assert_eq!(parse_time(text, 0), Ok(1_699_999_980_000), "{text}");
        }
    }

    #[test]
    fn only_a_listing_takes_a_date() {
        assert_eq!(parse_time("2023-11-14", 0), Err(TimeError::NoZone));
        assert_eq!(parse_time_or_date("2023-11-14", 0), Ok(1_699_920_000_000));
    }

    #[test]
    fn a_duration_is_shown_in_whole_seconds() {
        assert_eq!([999, 600_000, 3_723_004].map(shown_duration), ["0s", "10m", "1h 2m 3s"]);
    }

    #[test]
    fn a_time_after_the_year_9999_has_no_text() {
        assert_eq!(rfc3339(YEAR_10000_MS - 1).as_deref(), Some("9999-12-31T23:59:59.999Z"));
        assert_eq!([YEAR_10000_MS, u64::MAX].map(rfc3339), [None, None]);
    }

    #[test]
    fn invalid_times_are_refused() {
        for text in [
            "",
            "now",
            "3600",
            "01/02/2023",
            "2023-01-01T",
            "2023-02-29",
            "2023-13-01",
            "2023-1-1T24:00",
            "2023-01-01T00:00:00Z+1",
            "1969-12-31",
            "1-+1-1",
            "10000-01-01",
            "2023-01-01T00:00:00:00",
        ] {
            assert!(parse_time(text, 1_700_000_000_000).is_err(), "{text}");
        }
    }
}

//! The types that YAML or TOML gives to text without quotes.

use std::fmt;

/// A type other than string and null.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Boolean,
    Integer,
    Float,
    /// A date, a time of day, or both.
    Time,
}

/// The truth values of YAML 1.1, which most parsers still follow.
const BOOLEANS: [&str; 22] = [
    "true", "True", "TRUE", "false", "False", "FALSE", "yes", "Yes", "YES", "no", "No", "NO", "on", "On",
    "ON", "off", "Off", "OFF", "y", "Y", "n", "N",
];

impl Kind {
    /// The type of a text in some version of YAML. No such text needs quotes for its characters.
    pub(super) fn of(text: &str) -> Option<Self> {
        if BOOLEANS.contains(&text) {
            return Some(Self::Boolean);
        }
        let unsigned = text.strip_prefix(['-', '+']).unwrap_or(text);
        if !unsigned.starts_with(|c: char| c == '.' || c.is_ascii_digit()) {
            return None;
        }
        let number = unsigned.replace('_', "");
        let (digits, radix) = match number.split_at_checked(2) {
            Some(("0x", digits)) => (digits, 16),
            Some(("0o", digits)) => (digits, 8),
            Some(("0b", digits)) => (digits, 2),
            _ => (&*number, 10),
        };
        if !digits.is_empty() && digits.chars().all(|c| c.is_digit(radix)) {
            return Some(Self::Integer);
        }
        if number.parse::<f64>().is_ok()
            || [".inf", ".Inf", ".INF", ".nan", ".NaN", ".NAN"].contains(&unsigned)
        {
            return Some(Self::Float);
        }
        is_time(text).then_some(Self::Time)
    }
}

fn is_time(text: &str) -> bool {
    let has_only_digits = |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    let is_below_sixty = |text: &str| text.len() == 2 && has_only_digits(text) && text < "60";
    let is_date =
        |date: &str| date.split('-').map(str::len).eq([4, 2, 2]) && date.split('-').all(has_only_digits);
    let is_clock = |clock: &str| {
        let (whole, fraction) = clock.split_once('.').unwrap_or((clock, "0"));
        let Some((hours, rest)) = whole.split_once(':') else { return false };
        has_only_digits(hours) && rest.split(':').all(is_below_sixty) && has_only_digits(fraction)
    };
    let Some((date, time)) = text.split_once(['T', 't', ' ']) else { return is_date(text) || is_clock(text) };
    let time = time.strip_suffix(['Z', 'z']).unwrap_or(time);
    let (clock, offset) = time.split_once(['+', '-']).unwrap_or((time, "0"));
    is_date(date) && is_clock(clock) && (has_only_digits(offset) || is_clock(offset))
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Boolean => "a boolean",
            Self::Integer => "an integer",
            Self::Float => "a number",
            Self::Time => "a date or a time",
        })
    }
}

//! Numbers with units.

use crate::value::clean;

/// The unit of a setting: that of a number without one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unit {
    /// A count: it takes no unit.
    Count,
    /// Bytes; `kB`, `MB`, `GB`, `TB` are powers of 1000, `KiB`, `MiB`, `GiB`, `TiB` of 1024.
    Bytes,
    /// Milliseconds.
    Milliseconds,
    /// Seconds.
    Seconds,
    /// Days.
    Days,
}

/// Why a text is no number. What messages repeat of it are digits and short words.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NumberError {
    /// No digits, or more than digits.
    #[error("expected a whole number{}", .0.examples())]
    NoNumber(Unit),
    /// `1,000` and `1.000` are a thousand to some and one to others.
    #[error("a comma or decimal point is ambiguous here: use digits only")]
    Separator,
    /// `64M`.
    #[error(
        "{number}{letter} could mean {number}{letter}B (powers of 1000) or {number}{letter}iB (powers of \
         1024): specify which one"
    )]
    Ambiguous {
        /// The number.
        number: String,
        /// `K`, `M`, `G` or `T`.
        letter: char,
    },
    /// More exact than the setting.
    #[error("the value is not a whole number of {}", .0.name())]
    NotWhole(Unit),
    /// More than 64 bits.
    #[error("the number is too large")]
    TooLarge,
}

impl Unit {
    fn name(self) -> &'static str {
        match self {
            Self::Count => "units",
            Self::Bytes => "bytes",
            Self::Milliseconds => "milliseconds",
            Self::Seconds => "seconds",
            Self::Days => "days",
        }
    }

    fn examples(self) -> &'static str {
        match self {
            Self::Count => "",
            Self::Bytes => " of bytes, or a size with a unit, such as 64MiB",
            Self::Milliseconds => " of milliseconds, or a duration with a unit, such as 500ms or 30s",
            Self::Seconds => " of seconds, or a duration with a unit, such as 30s or 2h",
            Self::Days => " of days, or a duration with a unit, such as 7days or 12weeks",
        }
    }

    /// What a unit is worth: bytes, or milliseconds.
    fn worth(self, unit: &str) -> Option<u128> {
        // Elsewhere a capital M is a month.
        if self != Self::Bytes && unit == "M" {
            return None;
        }
        let unit = unit.to_ascii_lowercase();
        let worth = match (self, unit.as_str()) {
            (Self::Count, _) => return None,
            (Self::Bytes, "b" | "byte" | "bytes") => 1,
            (Self::Bytes, "kb") => 1_000,
            (Self::Bytes, "mb") => 1_000_000,
            (Self::Bytes, "gb") => 1_000_000_000,
            (Self::Bytes, "tb") => 1_000_000_000_000,
            (Self::Bytes, "kib" | "ki") => 1 << 10,
            (Self::Bytes, "mib" | "mi") => 1 << 20,
            (Self::Bytes, "gib" | "gi") => 1 << 30,
            (Self::Bytes, "tib" | "ti") => 1 << 40,
            (Self::Bytes, _) => return None,
            (_, "ms" | "msec" | "msecs" | "millis" | "millisecond" | "milliseconds") => 1,
            (_, "s" | "sec" | "secs" | "second" | "seconds") => 1_000,
            (_, "m" | "min" | "mins" | "minute" | "minutes") => 60_000,
            (_, "h" | "hr" | "hrs" | "hour" | "hours") => 3_600_000,
            (_, "d" | "day" | "days") => 86_400_000,
            (_, "w" | "week" | "weeks") => 604_800_000,
            _ => return None,
        };
        Some(worth)
    }

    /// What one of the setting's own units is worth.
    fn own_worth(self) -> u128 {
        match self {
            Self::Count | Self::Bytes | Self::Milliseconds => 1,
            Self::Seconds => 1_000,
            Self::Days => 86_400_000,
        }
    }
}

/// The number in `value`, in the unit of the setting: `64MiB`, `30s`, `7 days`, `1h30m`. A number without a unit is one
/// of that unit already.
///
/// # Errors
/// [`NumberError`].
pub fn number(value: &str, unit: Unit) -> Result<u64, NumberError> {
    let text = clean(value);
    let text = text.strip_prefix('+').unwrap_or(text).replace('_', "");
    if !text.starts_with(|c: char| c.is_ascii_digit()) {
        return Err(NumberError::NoNumber(unit));
    }
    if text.bytes().all(|byte| byte.is_ascii_digit()) {
        return text.parse().map_err(|_| NumberError::TooLarge);
    }
    let is_bare = text.chars().all(|c| c.is_ascii_digit() || ",.".contains(c) || c.is_whitespace());
    if text.contains(',') || is_bare {
        return Err(NumberError::Separator);
    }
    let (mut total, mut rest) = (0_u128, text.as_str());
    while !rest.is_empty() {
        let amount;
        (amount, rest) = split(rest, |c| c.is_ascii_digit() || c == '.');
        let word;
        (word, rest) = split(rest.trim_start(), char::is_alphabetic);
        rest = rest.trim_start();
        total = total.checked_add(part(amount, word, unit)?).ok_or(NumberError::TooLarge)?;
        if unit == Unit::Bytes && !rest.is_empty() {
            return Err(NumberError::NoNumber(unit));
        }
    }
    if !total.is_multiple_of(unit.own_worth()) {
        return Err(NumberError::NotWhole(unit));
    }
    u64::try_from(total / unit.own_worth()).map_err(|_| NumberError::TooLarge)
}

/// A number and its unit, in bytes or milliseconds.
fn part(amount: &str, word: &str, unit: Unit) -> Result<u128, NumberError> {
    let (whole, fraction) = amount.split_once('.').unwrap_or((amount, ""));
    if amount.is_empty() || word.is_empty() || whole.is_empty() || fraction.contains('.') {
        return Err(NumberError::NoNumber(unit));
    }
    // 1.500 GiB is more than a thousand to some.
    if fraction.len() > 2 {
        return Err(NumberError::Separator);
    }
    let Some(worth) = unit.worth(word) else {
        return Err(match word.to_ascii_uppercase().chars().next() {
            Some(letter) if unit == Unit::Bytes && word.len() == 1 && "KMGT".contains(letter) => {
                NumberError::Ambiguous { number: amount.to_owned(), letter }
            }
            _ => NumberError::NoNumber(unit),
        });
    };
    let digits: u128 = format!("{whole}{fraction}").parse().map_err(|_| NumberError::TooLarge)?;
    let scale = match fraction.len() {
        0 => 1,
        1 => 10,
        _ => 100,
    };
    let product = digits.checked_mul(worth).ok_or(NumberError::TooLarge)?;
    if product.is_multiple_of(scale) { Ok(product / scale) } else { Err(NumberError::NotWhole(unit)) }
}

/// The beginning of `text` whose characters are such, and the rest.
fn split(text: &str, belongs: impl Fn(char) -> bool) -> (&str, &str) {
    text.split_at(text.find(|c| !belongs(c)).unwrap_or(text.len()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_number_has_the_unit_of_its_setting_or_its_own() {
        for (value, unit, expected) in [
            ("9173", Unit::Count, 9173),
            ("+1_000\r", Unit::Count, 1000),
            ("\"9173\"", Unit::Count, 9173),
            ("67108864", Unit::Bytes, 67_108_864),
            ("64MiB", Unit::Bytes, 67_108_864),
            ("64 mib", Unit::Bytes, 67_108_864),
            ("64Mi", Unit::Bytes, 67_108_864),
            ("64MB", Unit::Bytes, 64_000_000),
            ("1.5 GiB", Unit::Bytes, 1_610_612_736),
            ("30", Unit::Milliseconds, 30),
            ("30s", Unit::Milliseconds, 30_000),
            ("30s", Unit::Seconds, 30),
            ("7 days", Unit::Seconds, 604_800),
            ("1h30m", Unit::Seconds, 5_400),
            ("1 h 30 min", Unit::Seconds, 5_400),
            ("2000ms", Unit::Seconds, 2),
            ("12 weeks", Unit::Days, 84),
            ("0", Unit::Bytes, 0),
        ] {
            assert_eq!(number(value, unit), Ok(expected), "{value}");
        }
    }

    #[test]
    fn what_can_mean_two_things_is_refused() {
        let error = |value, unit| number(value, unit).unwrap_err().to_string();
        for letter in ["64M", "64m"] {
            assert!(error(letter, Unit::Bytes).contains("64MB (powers of 1000) or 64MiB"), "{letter}");
        }
        for value in ["1,000", "1.000", "1 000", "1.500GiB"] {
            assert!(error(value, Unit::Bytes).contains("digits only"), "{value}");
        }
        assert!(error("1.5", Unit::Seconds).contains("digits only"));
        assert!(error("500ms", Unit::Seconds).contains("not a whole number of seconds"));
        assert!(error("0.5B", Unit::Bytes).contains("not a whole number of bytes"));
        for (value, unit) in [
            ("", Unit::Count),
            ("many", Unit::Count),
            ("5s", Unit::Count),
            ("-1", Unit::Count),
            ("1M", Unit::Seconds),
            ("1 year", Unit::Seconds),
            ("s", Unit::Seconds),
            ("1GiB1MiB", Unit::Bytes),
        ] {
            assert_eq!(number(value, unit), Err(NumberError::NoNumber(unit)), "{value}");
        }
        assert_eq!(number("99999999999999999999", Unit::Count), Err(NumberError::TooLarge));
        assert_eq!(number("99999999999TiB", Unit::Bytes), Err(NumberError::TooLarge));
    }
}

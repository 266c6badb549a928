//! The query of a URL.

use std::collections::BTreeMap;

use percent_encoding::percent_decode_str;
use vaylix_http::query::pairs;
pub(crate) use vaylix_http::query::{has, values};

use crate::error::{ApiError, Result};

/// The error for a parameter that the route does not take.
pub(crate) fn unknown(name: &str) -> ApiError {
    ApiError::field("query", format!("unknown parameter {name:?}"))
}

/// Checks that there are no more parameters.
pub(crate) fn refuse_rest(parameters: &BTreeMap<String, String>) -> Result<()> {
    parameters.keys().next().map_or(Ok(()), |name| Err(unknown(name)))
}

/// The number in a parameter.
pub(crate) fn number<N: std::str::FromStr<Err: std::fmt::Display>>(field: &str, text: &str) -> Result<N> {
    text.parse().map_err(|error| ApiError::field(field, format!("{text:?}: {error}")))
}

/// The value of a parameter that is a switch; its name alone turns it on.
pub(crate) fn switch(field: &str, text: &str) -> Result<bool> {
    match text {
        "" | "true" => Ok(true),
        "false" => Ok(false),
        _ => Err(ApiError::field(field, "expected true or false")),
    }
}

/// The query parameters, decoded.
pub(crate) fn parameters(query: Option<&str>) -> Result<BTreeMap<String, String>> {
    let mut parameters = BTreeMap::new();
    for (name, value) in pairs(query) {
        let value = decode_percent(value)
            .ok_or_else(|| ApiError::field("query", "expected percent-encoded UTF-8"))?;
        if parameters.insert(name.to_owned(), value).is_some() {
            return Err(ApiError::field("query", format!("the parameter {name:?} is specified twice")));
        }
    }
    Ok(parameters)
}

/// Decodes percent-encoding, and `+` as a space.
fn decode_percent(text: &str) -> Option<String> {
    // The library would pass a malformed escape on as text.
    let has_digits = |rest: &str| rest.bytes().take(2).filter(u8::is_ascii_hexdigit).count() == 2;
    if !text.split('%').skip(1).all(has_digits) {
        return None;
    }
    Some(percent_decode_str(&text.replace('+', " ")).decode_utf8().ok()?.into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parameters_are_decoded() {
        let found = parameters(Some("pageSize=5&pageToken=a%20b+c%2B%2525&x")).unwrap_or_default();
        assert_eq!(found["pageSize"], "5");
        assert_eq!(found["pageToken"], "a b c+%25");
        assert_eq!(found["x"], "");
        for wrong in ["x=%", "x=%4", "x=%zz", "x=%ff", "x=%+1", "x=%%41"] {
            assert!(parameters(Some(wrong)).is_err(), "{wrong}");
        }
    }
}

//! The parameters in the query of a URL.

/// Names and values, not decoded.
pub fn pairs(query: Option<&str>) -> impl Iterator<Item = (&str, &str)> {
    let pairs = query.unwrap_or_default().split('&').filter(|pair| !pair.is_empty());
    pairs.map(|pair| pair.split_once('=').unwrap_or((pair, "")))
}

/// The values of a parameter that needs no escapes.
pub fn values<'q>(query: Option<&'q str>, name: &str) -> impl Iterator<Item = &'q str> {
    pairs(query).filter(move |(found, _)| *found == name).map(|(_, value)| value)
}

/// Whether the query has such a parameter.
#[must_use]
pub fn has(query: Option<&str>, name: &str) -> bool {
    values(query, name).next().is_some()
}

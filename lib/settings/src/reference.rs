//! Values that stand for a secret which is kept elsewhere.

/// Whether a text is empty, or only refers to a value: `${DB_PASSWORD}` or `{{ .Values.password }}`.
#[must_use]
pub fn is_reference(text: &str) -> bool {
    let variable = text.strip_prefix("${").and_then(|rest| rest.strip_suffix('}'));
    // Behind `:?` stands a message. Behind another colon stands a default, which may be a password.
    let name = variable.map(|inner| inner.split_once(":?").map_or(inner, |(name, _)| name));
    let is_variable = name.is_some_and(|name| !name.trim_end_matches([':', '-']).contains([':', '}']));
    text.is_empty() || is_variable || text.starts_with("{{") && text.ends_with("}}")
}

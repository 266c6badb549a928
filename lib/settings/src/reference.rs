//! Values that stand for a secret which is kept elsewhere.

/// Whether a text is empty, or only refers to a value: `${DB_PASSWORD}` or `{{ .Values.password }}`.
#[must_use]
pub fn is_reference(text: &str) -> bool {
    let variable = text.strip_prefix("${").and_then(|rest| rest.strip_suffix('}'));
    // Behind a colon stands a default, which may be a password.
    let is_variable = variable.is_some_and(|name| !name.trim_end_matches([':', '-']).contains([':', '}']));
    text.is_empty() || is_variable || text.starts_with("{{") && text.ends_with("}}")
}

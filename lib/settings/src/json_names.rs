//! The names inside a value that is a list or a map of JSON. They tell whether the value holds a secret.

/// The names under which a list or a map of JSON holds values. Other text has none.
///
/// These are the names of members, `NAME` in `{"name": "NAME", "value": …}` as Kubernetes writes variables, and
/// `NAME` in the string `"NAME=…"` as Compose does. Escapes stay as they are. The text may be cut off.
pub fn names_in_json(value: &[u8]) -> impl Iterator<Item = &[u8]> {
    let is_json = matches!(value.trim_ascii_start().first(), Some(b'[' | b'{'));
    let mut rest = if is_json { value } else { &[] };
    let mut earlier: [&[u8]; 2] = [b"", b""];
    let strings = std::iter::from_fn(move || {
        let (string, after) = next_string(rest)?;
        rest = after;
        Some((string, after.trim_ascii_start().starts_with(b":")))
    });
    strings.flat_map(move |(string, is_member)| {
        let own = match is_member {
            true => Some(string),
            false => string.iter().position(|byte| *byte == b'=').map(|end| &string[..end]),
        };
        let is_variable = is_member && string == b"value" && earlier[0] == b"name";
        let variable = is_variable.then_some(earlier[1]);
        earlier = [earlier[1], string];
        own.into_iter().chain(variable)
    })
}

/// The content of the first string, and the text behind it.
fn next_string(text: &[u8]) -> Option<(&[u8], &[u8])> {
    let start = text.iter().position(|byte| *byte == b'"')? + 1;
    let mut end = start;
    loop {
        match text.get(end) {
            Some(b'"') => return Some((&text[start..end], &text[end + 1..])),
            Some(b'\\') => end += 2,
            Some(_) => end += 1,
            None => return Some((&text[start..], &[])),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_and_variables_are_names_and_other_strings_are_not() {
        for (value, expected) in [
            (r#" [{"a": "b\"c:", "d" : {"e": ["f"]}}]"#, "a d e"),
            (r#"[{"name":"A","value":"1"},{"name":"B"}]"#, "name value A name"),
            (r#"["A=1", "--b=2", "c"]"#, "A --b"),
            (r#"["A=cut of\"#, "A"),
            (r#"say "a": 1"#, ""),
        ] {
            let names: Vec<_> = names_in_json(value.as_bytes()).map(String::from_utf8_lossy).collect();
            assert_eq!(names.join(" "), expected, "{value}");
        }
    }
}

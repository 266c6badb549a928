//! What a program checks before it reads JSON from a client as a `serde_json::Value`.
//!
//! With its feature `raw_value`, serde_json takes a member of one special name for JSON text, and parses that
//! with a new limit of depth. Nested, a few kilobytes of this overflow the stack.

const RESERVED: &str = "$serde_json::private::RawValue";

/// Refuses JSON in which a member has that name, however it is escaped. It does not check the syntax.
///
/// # Errors
/// The problem, as text.
pub fn check_json_names(json: &[u8]) -> Result<(), &'static str> {
    let mut rest = json;
    while let Some(quote) = rest.iter().position(|byte| *byte == b'"') {
        let (mut expected, mut is_equal) = (RESERVED.bytes(), true);
        rest = &rest[quote + 1..];
        loop {
            let byte;
            (byte, rest) = match rest {
                [] => return Ok(()),
                [b'"', ..] => break,
                [b'\\', b'u', b'0', b'0', high, low, tail @ ..] => (from_hex(*high, *low), tail),
                [b'\\', _, tail @ ..] => (None, tail),
                [byte, tail @ ..] => (Some(*byte), tail),
            };
            is_equal &= byte.is_some() && byte == expected.next();
        }
        rest = rest[1..].trim_ascii_start();
        if is_equal && expected.next().is_none() && rest.starts_with(b":") {
            return Err("a JSON field must not be named $serde_json::private::RawValue");
        }
    }
    Ok(())
}

fn from_hex(high: u8, low: u8) -> Option<u8> {
    u8::try_from(char::from(high).to_digit(16)? * 16 + char::from(low).to_digit(16)?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_name_is_found_in_every_spelling_and_only_as_a_name() {
        let escaped = RESERVED.replace('$', r"\u0024").replace(':', r"\u003A");
        for name in [RESERVED, &escaped] {
            assert!(
                check_json_names(format!(r#"{{"a\"":"\\","b":[{{"{name}" :"1"}}]}}"#).as_bytes()).is_err()
            );
            for other in
                [r#"{"a":"NAME"}"#, r#"{"NAME2":1,"\nNAME":1}"#, r#"{"a":"{\"NAME\":1}"}"#, r#"{"NAME\"#]
            {
                assert_eq!(check_json_names(other.replace("NAME", name).as_bytes()), Ok(()), "{other}");
            }
        }
    }
}

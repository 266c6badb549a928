//! The form of a JSON Web Token (JWT), which clients send in the place of a password or an API token.

/// The longest JWT that a server accepts from a program.
pub const BYTES_MAX: usize = 12 * 1024;

/// `{"` in base64, followed by a letter.
const START: &str = "eyJ";

/// Whether the text has the form of a JWT: a JSON object and two more parts in base64url. A password can have it too.
#[must_use]
pub fn is_jwt(text: &str) -> bool {
    // `{` followed by whitespace encodes to `ey` or `ew` as well.
    let starts_with_object = text.starts_with("ey") || text.starts_with("ew");
    // Each request checks its token. Without the early exit of `all`, the compiler vectorizes the loop.
    starts_with_object
        && text.bytes().fold(true, |is_valid, byte| is_valid & is_token_byte(byte))
        && text.split('.').count() == 3
}

/// The text with `eyJ…` for each JWT in it; none if it has no JWT.
pub(crate) fn redacted(text: &str) -> Option<String> {
    if !text.contains(START) {
        return None;
    }
    let is_separator = |next: char| !u8::try_from(next).is_ok_and(is_token_byte);
    let mut shown = String::new();
    for part in text.split_inclusive(is_separator) {
        let word = part.trim_end_matches(is_separator);
        match word.split_once(START) {
            Some((before, rest)) if rest.contains(".eyJ") => {
                shown.extend([before, START, "…", part.strip_prefix(word).unwrap_or_default()]);
            }
            _ => shown.push_str(part),
        }
    }
    (shown != text).then_some(shown)
}

fn is_token_byte(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_' | b'.')
}

#[cfg(test)]
mod tests {
    use super::is_jwt;
    use crate::api_token::redact;

    const TOKEN: &str = "eyJhbGciOiJSUzI1NiJ9.eyJzdWIiOiJhIn0.c2ln-_";

    #[test]
    fn a_jwt_has_three_parts_of_base64url() {
        assert!(is_jwt(TOKEN) && is_jwt("eyJhbGciOiJub25lIn0.eyJzdWIiOiJhIn0."));
        for other in ["", "a.b.c", "eyJ.a", "eyJ.a.b.c", "eyJ.a.b c", "eyJ.é.b"] {
            assert!(!is_jwt(other), "{other}");
        }
    }

    #[test]
    fn logs_and_errors_do_not_repeat_a_jwt() {
        assert_eq!(redact(&format!("user \"{TOKEN}\", key/x{TOKEN}é")), "user \"eyJ…\", key/xeyJ…é");
        for plain in ["eyJ", "keyJ.a.b", "eyJhIjoxfQ"] {
            assert_eq!(redact(plain), plain);
        }
    }
}

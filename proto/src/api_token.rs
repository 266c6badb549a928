//! The text of an API token: `vxt_`, its id, `_`, its secret and a checksum, all in hexadecimal digits.
//!
//! Clients send a token in the place of a password. The checksum tells it from a password that begins alike,
//! also after the token was revoked. The id is public.

use std::borrow::Cow;

/// Random bytes of the id.
pub const ID_BYTES: usize = 8;
/// Random bytes of the secret.
pub const SECRET_BYTES: usize = 32;

/// Every token begins with this.
pub const PREFIX: &str = "vxt_";
const CHECKSUM_DIGITS: usize = 8;

/// The token with this id and secret, both in hexadecimal digits.
#[must_use]
pub fn compose(id: &str, secret: &str) -> String {
    let text = format!("{PREFIX}{id}_{secret}");
    format!("{text}{:08x}", crc32fast::hash(text.as_bytes()))
}

/// The id of a token; none for every other text.
#[must_use]
pub fn id_of(text: &str) -> Option<&str> {
    let (id, rest) = split_id(text.strip_prefix(PREFIX)?)?;
    let (secret, checksum) = rest.split_at_checked(2 * SECRET_BYTES)?;
    (checksum.len() == CHECKSUM_DIGITS && compose(id, secret).ends_with(checksum)).then_some(id)
}

/// The id with which a text begins like a token, also if the rest is damaged.
#[must_use]
pub fn claimed_id(text: &str) -> Option<&str> {
    split_id(text.strip_prefix(PREFIX)?).map(|(id, _)| id)
}

/// Whether the text has the form of an id.
#[must_use]
pub fn is_id(text: &str) -> bool {
    text.len() == 2 * ID_BYTES && text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
}

/// The text with `…` for the secret of each token in it, also of a mistyped one. For what logs and errors
/// repeat of a request: a client may put its token where a name belongs. A [JWT](crate::jwt) is hidden too.
#[must_use]
pub fn redact(text: &str) -> Cow<'_, str> {
    let text = redact_api_tokens(text);
    crate::jwt::redacted(&text).map_or(text, Cow::Owned)
}

/// As [`redact`], for API tokens only.
#[must_use]
pub fn redact_api_tokens(text: &str) -> Cow<'_, str> {
    let Some((before, after)) = text.split_once(PREFIX) else { return text.into() };
    let mut redacted = before.to_owned();
    for part in after.split(PREFIX) {
        redacted.push_str(PREFIX);
        match split_id(part) {
            Some((id, rest)) => {
                let rest = rest.trim_start_matches(|next: char| next.is_ascii_hexdigit() || next == '…');
                redacted.extend([id, "_…", rest]);
            }
            None => redacted.push_str(part),
        }
    }
    redacted.into()
}

/// The id at the start of the text, and what follows its `_`.
fn split_id(text: &str) -> Option<(&str, &str)> {
    let (id, rest) = text.split_at_checked(2 * ID_BYTES).filter(|(id, _)| is_id(id))?;
    Some((id, rest.strip_prefix('_')?))
}

#[cfg(test)]
mod tests {
    use super::{compose, id_of, redact};

    const ID: &str = "0123456789abcdef";

    #[test]
    fn only_a_whole_token_has_an_id() {
        let token = compose(ID, &"7e".repeat(32));
        assert_eq!(id_of(&token), Some(ID));
        let others = [token.replacen("7e", "7f", 1), format!("{token}0"), "é".repeat(60)];
        for other in
            others.iter().map(String::as_str).chain([&token[..92], &token[1..], "vxt_", "vxt_pass_1"])
        {
            assert_eq!(id_of(other), None, "{other}");
        }
    }

    #[test]
    fn secrets_are_redacted_and_nothing_else() {
        let token = compose(ID, &"7e".repeat(32));
        let shown = format!("vxt_{ID}_…");
        assert_eq!(redact(&format!("user {token}, {}/x", &token[..60])), format!("user {shown}, {shown}/x"));
        for plain in ["", "vxt_", "vxt_key_1 vxt_vxt_é", &shown] {
            assert_eq!(redact(plain), plain);
        }
    }
}

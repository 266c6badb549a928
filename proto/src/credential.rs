//! The kinds of secrets that a client can send as a password or a bearer token.

use crate::{Text, api_token, jwt};

/// A password or bearer token, classified by its form alone. Has no `Debug`: it is a secret.
///
/// Match it without a wildcard, so that a new kind does not compile until every listener handles it.
#[derive(Clone)]
pub enum Credential {
    /// An API token with a valid checksum, of a program or of a single sign-on.
    ApiToken {
        /// The public id.
        id: Text,
        /// The whole token.
        text: Text,
    },
    /// A truncated or mistyped API token, or a password that begins like one.
    MalformedApiToken(Text),
    /// A JWT, or a password of that form.
    Jwt(Text),
    /// A password, or the token that a node has issued for a login.
    Opaque(Text),
}

impl Credential {
    /// Classifies a secret without verifying it.
    pub fn parse(text: impl Into<Text>) -> Self {
        let text = text.into();
        match api_token::id_of(&text).map(Text::from) {
            Some(id) => Self::ApiToken { id, text },
            None if text.starts_with(api_token::PREFIX) => Self::MalformedApiToken(text),
            None if jwt::is_jwt(&text) => Self::Jwt(text),
            None => Self::Opaque(text),
        }
    }

    /// The secret as the client sent it.
    #[must_use]
    pub fn text(&self) -> &str {
        let (Self::ApiToken { text, .. }
        | Self::MalformedApiToken(text)
        | Self::Jwt(text)
        | Self::Opaque(text)) = self;
        text
    }
}

//! Why a request is denied.

use vaylix_proto::{ErrorReply, Permission};

use crate::{EVERYWHERE, Identity, Keys, errors};

/// The first requirement of a request that a login does not meet.
///
/// It converts into an `SRV-017` that names neither the permission nor the keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Denial<'a> {
    /// The user lacks this permission on `*`.
    Everywhere(Permission),
    /// The user lacks this permission on these keys of the request.
    OnKeys(Permission, Keys<'a>),
    /// The request sets a credential, and the login is by a program's API token or JWT.
    ByToken,
}

impl<'a> Denial<'a> {
    /// The keys that the audit event names.
    #[must_use]
    pub fn keys(self) -> Option<Keys<'a>> {
        match self {
            Self::OnKeys(_, keys) => Some(keys),
            Self::Everywhere(permission) if permission.is_about_keys() => Some(Keys::Matching(EVERYWHERE)),
            Self::Everywhere(_) | Self::ByToken => None,
        }
    }

    /// An `SRV-017` that names the missing permission and its keys. Send it only to clients that ask for it.
    #[must_use]
    pub fn explained(self, login: &Identity) -> ErrorReply {
        let reply = ErrorReply::from(self);
        let missing = match self {
            Self::Everywhere(permission) => format!("the `{permission}` permission"),
            Self::OnKeys(permission, keys) => format!("the `{permission}` permission on {}", describe(keys)),
            Self::ByToken => return reply,
        };

        let message = format!("{}: the user {} lacks {missing}", reply.message, login.user());
        ErrorReply { message: message.into(), ..reply }
    }
}

impl From<Denial<'_>> for ErrorReply {
    fn from(denial: Denial<'_>) -> Self {
        match denial {
            Denial::Everywhere(_) | Denial::OnKeys(..) => errors::denied(),
            Denial::ByToken => errors::by_token(),
        }
    }
}

fn describe(keys: Keys<'_>) -> String {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    match keys {
        Keys::One(key) => format!("the key {:?}", text(key)),
        Keys::Matching(pattern) => format!("the keys {pattern:?}"),
        Keys::Under(prefix) => format!("the keys under {prefix:?}"),
        Keys::Span(span) => format!("the keys {:?}", span.written(text)),
    }
}

//! The replicated access records, as bytes.
//!
//! Access control lives in the reserved system part of the state: the engine orders, replicates and snapshots
//! these records without reading them.
//!
//! | Key | Record |
//! |---|---|
//! | `access/user/<name>` | [`User`] |
//! | `access/role/<name>` | [`Role`] |
//! | `access/token/<id>` | [`Token`] |
//! | `access/issuer/<name>` | [`Issuer`](vaylix_engine::dump::identity::Issuer) |
//! | `access/trust/<id>` | [`Rule`](vaylix_engine::dump::identity::Rule) |
//! | `access/reset/<rule id>-<time>` | [`Reset`](vaylix_engine::dump::identity::Reset) |
//! | `access/dropped-user/<name>` | [`DroppedUser`](vaylix_engine::dump::identity::DroppedUser) |
//! | `access/token-limit` | [`TokenLimit`] |
//! | `access/bootstrap` | [`Bootstrap`] |
//! | `access/untouched` | no content: see [`UNTOUCHED_KEY`] |
//! | `access/maintenance` | [`Maintenance`] |
//!
//! A record is one byte of format version ([`VERSION`]) followed by a MessagePack map with named fields.
//! Fields may be added with a default; everything else takes a new version. An unknown version or permission
//! is refused (`SRV-026`): access rules are never applied in part. Tokens, users without a password and the
//! permissions `inspect` and `evaluate` need feature level 4. Issuers, trust rules, people and the
//! limit on tokens need level 7. Resets and dropped users are recorded from level 9 on.

use std::collections::BTreeSet;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use vaylix_proto::ErrorReply;

use crate::errors;

/// The format version that this release writes.
const VERSION: u8 = 1;

/// The length of [`Bootstrap::retired`]. A rebuild computes one password hash for each entry.
const RETIRED_CREDENTIALS_MAX: usize = 16;

/// The prefix of all access records.
pub const PREFIX: &str = "access/";
/// Followed by the name of a [`User`].
pub const USER_PREFIX: &str = vaylix_engine::state::USER_RECORDS;
/// Followed by the name of a [`Role`].
pub const ROLE_PREFIX: &str = "access/role/";
/// Followed by the id of a [`Token`].
pub const TOKEN_PREFIX: &str = "access/token/";
/// Followed by the name of an issuer.
pub const ISSUER_PREFIX: &str = "access/issuer/";
/// Followed by the id of a trust rule.
pub const TRUST_PREFIX: &str = "access/trust/";
/// Followed by the id of a trust rule, and the time of its reset.
pub const RESET_PREFIX: &str = "access/reset/";
/// Followed by the name of a user who was dropped.
pub const DROPPED_USER_PREFIX: &str = "access/dropped-user/";
/// The key of [`TokenLimit`].
pub const TOKEN_LIMIT_KEY: &str = "access/token-limit";
/// The key of [`Maintenance`].
pub const MAINTENANCE_KEY: &str = vaylix_engine::state::MAINTENANCE_RECORD;
/// The key of [`Bootstrap`].
pub const BOOTSTRAP_KEY: &str = "access/bootstrap";
/// Exists from the first bootstrap until the first change of access. The other records cannot tell that,
/// because a revoked credential leaves no trace in them.
pub const UNTOUCHED_KEY: &str = "access/untouched";

/// An account of a program or a person.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct User {
    /// The access revision that created the user: it distinguishes the user from a dropped one of the same name.
    /// The engine reads this field too, when a state goes back in time.
    pub created_revision: u64,
    /// Argon2id hash as a PHC string; empty for a user without a password.
    pub password_hash: String,
    /// Names of the user's roles, sorted.
    pub roles: BTreeSet<String>,
    /// Whether login is refused.
    pub disabled: bool,
    /// The hash of the password before this one. It allows no login, and does not count for the lockout.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub previous_password_hash: Option<String>,
    /// Set for a user who logs in through single sign-on, and has no other credentials.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub person: Option<Person>,
    /// When a restore added the user without credentials, in Unix milliseconds by the wall clock. Earlier
    /// client certificates are refused.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restored_at_ms: Option<u64>,
}

/// Who a user is at the identity provider.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Person {
    /// The `iss` claim.
    pub issuer_url: String,
    /// The `sub` claim.
    pub subject: String,
    /// The ids of the trust rules that matched at the last login. The user's roles are theirs.
    pub rules: BTreeSet<String>,
    /// The time of the log at the last login, in unix milliseconds.
    pub seen_at_ms: u64,
}

impl User {
    /// A user without password and roles, for the change that follows this access revision.
    pub fn new(revision: u64) -> Self {
        Self {
            created_revision: revision + 1,
            password_hash: String::new(),
            roles: BTreeSet::new(),
            disabled: false,
            previous_password_hash: None,
            person: None,
            restored_at_ms: None,
        }
    }

    /// Replaces the hash of the password; an empty one removes the password.
    pub fn set_password_hash(&mut self, hash: &str) {
        let previous = std::mem::replace(&mut self.password_hash, hash.to_owned());
        if !previous.is_empty() && previous != hash {
            self.previous_password_hash = Some(previous);
        }
    }
}

/// A named set of grants.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Role {
    /// (permission name, pattern), sorted.
    pub grants: Vec<(String, String)>,
}

/// An API token. An unknown field is refused, because it could limit what the token allows.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Token {
    /// The token has this user's rights. Dropping the user removes the token in the same change.
    pub user: String,
    /// A label chosen by the token's creator; may be empty.
    pub name: String,
    /// SHA-256 of its text, in hexadecimal digits.
    pub sha256: String,
    /// Time of the log, in unix milliseconds.
    pub created_at_ms: u64,
    /// Time of the log, in unix milliseconds; none if the token never expires.
    pub expires_at_ms: Option<u64>,
    /// Whether a single sign-on created the token.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_login: bool,
}

/// The maximum lifetime of new API tokens. Without the record there is no limit.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TokenLimit {
    /// The lifetime in milliseconds.
    pub ttl_ms: u64,
}

impl Token {
    /// Whether the token has expired at this log time.
    pub fn has_expired(&self, now_ms: u64) -> bool {
        self.expires_at_ms.is_some_and(|at| at <= now_ms)
    }
}

/// The administrator's credentials that were last applied from the configuration.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Bootstrap {
    /// The configured name.
    pub user: String,
    /// Argon2id hash of the configured password; the user's current password may be another one.
    pub password_hash: String,
    /// The credentials that the configuration has replaced, oldest first, each with an empty list of its own.
    /// Release 0.19 ignores this field, and does not write it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub retired: Vec<Self>,
}

impl Bootstrap {
    /// Credentials that have replaced no others.
    #[must_use]
    pub fn new(user: &str, password_hash: &str) -> Self {
        Self { user: user.to_owned(), password_hash: password_hash.to_owned(), retired: Vec::new() }
    }

    /// The record after the configuration has replaced these credentials.
    #[must_use]
    pub fn replaced_by(&self, user: &str, password_hash: &str) -> Self {
        let mut retired = self.retired.clone();
        retired.push(Self::new(&self.user, &self.password_hash));
        retired.drain(..retired.len().saturating_sub(RETIRED_CREDENTIALS_MAX));
        Self { retired, ..Self::new(user, password_hash) }
    }
}

/// Whether maintenance mode is on. No record means that it never was.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Maintenance {
    /// Whether the cluster refuses changes.
    pub enabled: bool,
}

/// The version byte, then MessagePack. Encoding does not fail for the types of this module.
pub fn encode<T: Serialize>(record: &T) -> Result<Vec<u8>, ErrorReply> {
    let mut bytes = vec![VERSION];
    rmp_serde::encode::write_named(&mut bytes, record).map_err(errors::record_unwritable)?;
    Ok(bytes)
}

/// Decodes the record stored at `key`. Fails with `SRV-026` unless all of it is understood.
pub fn decode<T: DeserializeOwned>(key: &str, bytes: &[u8]) -> Result<T, ErrorReply> {
    let Some((&VERSION, mut body)) = bytes.split_first() else {
        return Err(errors::record_unreadable(format_args!("{key}: unknown format version")));
    };
    let record = rmp_serde::from_read(&mut body)
        .map_err(|error| errors::record_unreadable(format_args!("{key}: {error}")))?;
    if body.is_empty() {
        Ok(record)
    } else {
        Err(errors::record_unreadable(format_args!("{key}: trailing bytes")))
    }
}

#[cfg(test)]
mod tests {
    use super::{Bootstrap, Maintenance, Role, User, decode, encode};
    use vaylix_proto::Code;

    fn user() -> User {
        User {
            created_revision: 7,
            password_hash: "$argon2id$x".into(),
            roles: ["admin".into()].into(),
            disabled: false,
            previous_password_hash: None,
            person: None,
            restored_at_ms: None,
        }
    }

    #[test]
    fn records_survive_the_round_trip() {
        let role = Role { grants: vec![("read".into(), "app:*".into())] };
        let bootstrap = Bootstrap::new("root", "g").replaced_by("root", "h");
        assert!(decode::<User>("k", &encode(&user()).unwrap()).unwrap() == user());
        assert_eq!(decode::<Role>("k", &encode(&role).unwrap()).unwrap(), role);
        assert!(decode::<Bootstrap>("k", &encode(&bootstrap).unwrap()).unwrap() == bootstrap);
    }

    /// The bytes of the first release: they must be readable for ever.
    #[test]
    fn version_1_is_this() {
        let role = Role { grants: vec![("read".into(), "*".into())] };
        let bytes = b"\x01\x81\xa6grants\x91\x92\xa4read\xa1*";
        assert_eq!(encode(&role).unwrap(), bytes);
        assert_eq!(decode::<Role>("k", bytes).unwrap(), role);
        let bytes = b"\x01\x84\xb0created_revision\x07\xadpassword_hash\xab$argon2id$x\xa5roles\x91\xa5admin\xa8disabled\xc2";
        assert_eq!(encode(&user()).unwrap(), bytes);
        assert!(decode::<User>("k", bytes).unwrap() == user());
        let bytes = b"\x01\x81\xa7enabled\xc3";
        assert_eq!(encode(&Maintenance { enabled: true }).unwrap(), bytes);
        assert_eq!(decode::<Maintenance>("k", bytes).unwrap(), Maintenance { enabled: true });
    }

    #[test]
    fn what_is_not_understood_is_refused() {
        let good = encode(&user()).unwrap();
        let mut trailing = good.clone();
        trailing.push(0);
        let mut newer = good.clone();
        newer[0] = 2;
        for bad in [&[][..], &good[..good.len() - 1], &trailing, &newer, b"\x01\xff"] {
            let refusal = decode::<User>("access/user/x", bad).err().unwrap();
            assert_eq!(refusal.known_code(), Some(Code::AuthStoreDeserializationFailure), "{bad:?}");
        }
    }
}

//! The users, roles and API tokens in a backup. Of passwords and tokens, it has hashes only.

use std::collections::BTreeSet;
use std::fmt;
use std::io::{self, Read};

use serde::de::{Deserializer as _, MapAccess, Visitor};
use serde::{Deserialize, Serialize};
use vaylix_proto::{Permission, api_token};

use super::identity::Identity;
use super::source::Source;

/// The member `access`. An unknown member in it is refused, because it could limit what is allowed.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Access {
    /// The users.
    pub users: Vec<User>,
    /// The roles.
    pub roles: Vec<Role>,
    /// The API tokens.
    pub tokens: Vec<Token>,
    /// The issuers and trust rules. In a document they are a member of their own.
    #[serde(skip)]
    pub identity: Identity,
}

/// A user.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct User {
    /// Its name.
    pub name: String,
    /// Argon2id as a PHC string; none for a user without a password.
    pub password_hash: Option<String>,
    /// The names of its roles.
    pub roles: BTreeSet<String>,
    /// Whether login is refused.
    pub disabled: bool,
}

/// A role.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Role {
    /// Its name.
    pub name: String,
    /// Permissions, each with its pattern.
    pub grants: Vec<(String, String)>,
}

/// An API token.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Token {
    /// Its id.
    pub id: String,
    /// The user whose rights it has.
    pub user: String,
    /// What its creator calls it.
    pub name: String,
    /// SHA-256 of its text, in hexadecimal digits.
    pub sha256: String,
    /// Unix milliseconds.
    pub created_at_ms: u64,
    /// The same; none if it never expires.
    pub expires_at_ms: Option<u64>,
}

impl fmt::Debug for Access {
    /// Omits the hashes.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Access").finish_non_exhaustive()
    }
}

impl Access {
    /// Checks that the parts are well-formed and fit together. The error says what is wrong.
    pub(super) fn check(&self) -> Result<(), String> {
        let users = unique("user", self.users.iter().map(|user| &*user.name))?;
        let roles = unique("role", self.roles.iter().map(|role| &*role.name))?;
        unique("token", self.tokens.iter().map(|token| &*token.id))?;
        for User { name, password_hash, roles: held, .. } in &self.users {
            if password_hash.as_ref().is_some_and(|hash| !hash.starts_with("$argon2id$")) {
                return Err(format!("the password_hash of user {name} is not an Argon2id hash"));
            }
            if let Some(role) = held.iter().find(|role| !roles.contains(role.as_str())) {
                return Err(format!("user {name} has the role {role}, which is missing"));
            }
        }
        for Role { name, grants } in &self.roles {
            if let Some((unknown, _)) = grants.iter().find(|(name, _)| Permission::parse(name).is_none()) {
                return Err(format!("role {name} has the unknown permission {unknown}"));
            }
        }
        for (Token { id, user, sha256, .. }, position) in self.tokens.iter().zip(1..) {
            let is_digit = |byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
            if !api_token::is_id(id) || sha256.len() != 64 || !sha256.bytes().all(is_digit) {
                return Err(format!("token {position} has a malformed id or sha256"));
            }
            if !users.contains(user.as_str()) {
                return Err(format!("token {id} belongs to user {user}, who is missing"));
            }
        }
        Ok(())
    }
}

pub(super) fn unique<'a>(
    what: &str,
    names: impl Iterator<Item = &'a str>,
) -> Result<BTreeSet<&'a str>, String> {
    let mut all = BTreeSet::new();
    for name in names {
        if !all.insert(name) {
            return Err(format!("{what} {name} is listed twice"));
        }
    }
    Ok(all)
}

/// Whether a document has users. Reads only its start, so the rest may be damaged.
///
/// # Errors
/// Those of `source`.
pub fn has_access(source: impl Read) -> io::Result<bool> {
    Ok(first_member(source)?.as_deref() == Some("access"))
}

/// The name of the first member of a document, if it begins as one.
///
/// # Errors
/// Those of `source`.
pub fn first_member(source: impl Read) -> io::Result<Option<String>> {
    struct FirstName<'a>(&'a mut Option<String>);

    impl<'de> Visitor<'de> for FirstName<'_> {
        type Value = ();

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("a logical backup")
        }

        fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<(), A::Error> {
            *self.0 = map.next_key()?;
            Ok(())
        }
    }

    let source = Source::new(source);
    let mut first = None;
    match serde_json::Deserializer::from_reader(source).deserialize_map(FirstName(&mut first)) {
        Err(error) if error.is_io() => Err(error.into()),
        // The parser complains of the members that were not read.
        Ok(()) | Err(_) => Ok(first),
    }
}

//! The access rules as they stand at one revision, decoded and immutable.

use std::collections::BTreeSet;
use std::sync::Arc;

use serde::de::DeserializeOwned;
use vaylix_engine::dump::identity::{DroppedUser, Issuer, Reset, Rule};
use vaylix_engine::prefixes::ManagedPrefixes;
use vaylix_engine::state::SystemRecords;
use vaylix_proto::permission::Permission;
use vaylix_proto::{ErrorReply, Text};

use super::grant::{Grant, Rights};
use super::record::{
    self, BOOTSTRAP_KEY, Bootstrap, DROPPED_USER_PREFIX, ISSUER_PREFIX, MAINTENANCE_KEY, Maintenance,
    RESET_PREFIX, ROLE_PREFIX, TOKEN_LIMIT_KEY, TOKEN_PREFIX, TRUST_PREFIX, Token, TokenLimit, USER_PREFIX,
    User,
};
use crate::index::Index;
use crate::table::changed_keys;
use crate::{AuditedPrefixes, Identity, Proof, Table, errors};

/// The built-in role: it always exists and always holds `admin` on `*`.
pub const ADMIN_ROLE: &str = "admin";

/// Users, their API tokens, roles and their grants. A clone shares its records with the original.
#[derive(Clone, Default)]
pub struct Policy {
    revision: u64,
    /// The users, by name.
    pub users: Table<User>,
    /// The grants of each role, by its name.
    pub roles: Table<BTreeSet<Grant>>,
    /// By id.
    pub tokens: Table<Token>,
    /// The maximum lifetime of new API tokens, in milliseconds.
    pub token_ttl_ms_max: Option<u64>,
    /// By name.
    pub issuers: Table<Issuer>,
    /// By id.
    pub trust_rules: Table<Rule>,
    /// The recorded resets of trust rules.
    pub resets: Table<Reset>,
    /// By name. A later user of that name keeps the record.
    pub dropped_users: Table<DroppedUser>,
    /// Whether the feature level allows recording resets and dropped users.
    pub(crate) records_revocations: bool,
    /// As of the last decoding, the latest first. Includes the resets that are not recorded yet.
    pub(crate) resets_in_force: Arc<[Reset]>,
    /// The administrator that the configuration last set.
    pub bootstrap: Option<Bootstrap>,
    /// Whether the record [`UNTOUCHED_KEY`](record::UNTOUCHED_KEY) exists.
    pub has_untouched_record: bool,
    in_maintenance: bool,
    /// As of the last decoding. [`index`](Self::index) includes later changes of the tables.
    decoded_index: Index,
    /// Empty unless the gateway has loaded these rules from its state.
    pub prefixes: ManagedPrefixes,
    /// The managed prefixes that are audited.
    pub audited: AuditedPrefixes,
}

impl Policy {
    /// Decodes the access records of the state, and ignores other system records.
    ///
    /// # Errors
    /// `SRV-026` when an access record is unreadable. Then there is no policy at all: part of one would be wrong.
    pub fn decode<'a>(
        revision: u64,
        records: impl Iterator<Item = (&'a str, &'a [u8])>,
    ) -> Result<Self, ErrorReply> {
        Self::default().updated(revision, records.map(|(key, bytes)| (key, Some(bytes))))
    }

    /// The records that differ in `after`, with their bytes there. Skips the records that the two states share.
    pub fn changed_records<'a>(
        before: &'a SystemRecords,
        after: &'a SystemRecords,
    ) -> impl Iterator<Item = (&'a str, Option<&'a [u8]>)> {
        changed_keys(before, after).map(|key| (&**key, after.get(key).map(|bytes| &**bytes)))
    }

    /// These rules after a change of some records. A record without bytes was removed.
    ///
    /// # Errors
    /// Like [`decode`](Self::decode).
    pub fn updated<'a>(
        &self,
        revision: u64,
        changes: impl Iterator<Item = (&'a str, Option<&'a [u8]>)>,
    ) -> Result<Self, ErrorReply> {
        let mut policy = Self { revision, ..self.clone() };
        for (key, bytes) in changes {
            policy.set_record(key, bytes)?;
        }
        policy.decoded_index = policy.index();

        let has_other_resets = self.resets.changed(&policy.resets).next().is_some()
            || self.trust_rules.changed(&policy.trust_rules).next().is_some()
            || self.issuers.changed(&policy.issuers).next().is_some();
        if has_other_resets {
            policy.collect_resets();
        }
        Ok(policy)
    }

    fn set_record(&mut self, key: &str, bytes: Option<&[u8]>) -> Result<(), ErrorReply> {
        if let Some(name) = key.strip_prefix(USER_PREFIX) {
            self.users.set(name, decoded(key, bytes)?);
        } else if let Some(name) = key.strip_prefix(ROLE_PREFIX) {
            self.roles.set(name, decoded(key, bytes)?.map(|role| grants_of(key, role)).transpose()?);
        } else if let Some(id) = key.strip_prefix(TOKEN_PREFIX) {
            self.tokens.set(id, decoded(key, bytes)?);
        } else if let Some(name) = key.strip_prefix(ISSUER_PREFIX) {
            self.issuers.set(name, decoded(key, bytes)?);
        } else if let Some(id) = key.strip_prefix(TRUST_PREFIX) {
            self.trust_rules.set(id, decoded(key, bytes)?);
        } else if let Some(id) = key.strip_prefix(RESET_PREFIX) {
            self.resets.set(id, decoded(key, bytes)?);
        } else if let Some(name) = key.strip_prefix(DROPPED_USER_PREFIX) {
            self.dropped_users.set(name, decoded(key, bytes)?);
        } else if key == TOKEN_LIMIT_KEY {
            self.token_ttl_ms_max = decoded::<TokenLimit>(key, bytes)?.map(|limit| limit.ttl_ms);
        } else if key == BOOTSTRAP_KEY {
            self.bootstrap = decoded(key, bytes)?;
        } else if key == record::UNTOUCHED_KEY {
            self.has_untouched_record = bytes.is_some();
        } else if key == MAINTENANCE_KEY {
            self.in_maintenance = decoded::<Maintenance>(key, bytes)?.is_some_and(|mode| mode.enabled);
        }
        Ok(())
    }

    pub(crate) fn index(&self) -> Index {
        self.decoded_index.updated(self)
    }

    /// The users who hold a role, sorted.
    pub fn holders_of(&self, role: &str) -> Vec<Text> {
        self.index().holders.of(role)
    }

    /// The ids of a user's tokens, sorted.
    pub fn tokens_of(&self, user: &str) -> Vec<Text> {
        self.index().tokens_by_user.of(user)
    }

    /// The users whose record or grants may differ under `other`, also those that only one of the two has.
    pub fn affected_users(&self, other: &Self) -> BTreeSet<Text> {
        self.index().affected_users(other)
    }

    /// Identifies a user by these records, without decoding other users. None also for an unreadable record.
    pub fn identity_in(records: &SystemRecords, name: &str) -> Option<Identity> {
        let record = |key: String| records.get_key_value(&*key).map(|(key, bytes)| (&**key, &**bytes));
        let own = record(format!("{USER_PREFIX}{name}"))?;
        let user: User = record::decode(own.0, own.1).ok()?;
        let roles = user.roles.iter().filter_map(|role| record(format!("{ROLE_PREFIX}{role}")));

        let mut policy = Self::default();
        for (key, bytes) in roles.chain([own]) {
            policy.set_record(key, Some(bytes)).ok()?;
        }
        policy.identify(name)
    }

    /// The access revision these rules belong to.
    #[inline]
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// Whether maintenance mode is on.
    #[inline]
    pub fn in_maintenance(&self) -> bool {
        self.in_maintenance
    }

    /// Whether access has never changed since the bootstrap, so that no credential has been revoked.
    pub fn is_untouched(&self) -> bool {
        // A leader of 0.19 does not delete the record.
        self.has_untouched_record && self.users.len() == 1 && self.tokens.is_empty()
    }

    /// The hash to compare a password with, if this user has one and may log in at all.
    pub fn password_hash(&self, user: &str) -> Option<&str> {
        self.enabled_user(user).map(|(_, user)| user.password_hash.as_str()).filter(|hash| !hash.is_empty())
    }

    /// A new login of a user who may log in.
    pub fn identify(&self, name: &str) -> Option<Identity> {
        self.identify_with(name, Proof::Lasting)
    }

    /// A new login that ends when the user's password changes.
    pub fn identify_by_password(&self, name: &str) -> Option<Identity> {
        self.identify_with(name, Proof::Password(self.password_hash(name)?.to_owned()))
    }

    /// A new login with a verified certificate whose validity began at this time, in Unix milliseconds.
    pub fn identify_by_certificate(&self, name: &str, not_before_ms: u64) -> Option<Identity> {
        let is_revoked =
            self.certificates_refused_until_ms(name).is_some_and(|until_ms| not_before_ms <= until_ms);
        if is_revoked { None } else { self.identify(name) }
    }

    /// A new login with the API token of this id, if that is valid. The caller has checked the secret.
    pub fn identify_by_token(&self, id: &str, now_ms: u64) -> Option<Identity> {
        let (id, token) = self.tokens.get_key_value(id).filter(|(_, token)| !token.has_expired(now_ms))?;
        let Token { user, expires_at_ms, is_login, .. } = token;
        self.identify_with(
            user,
            Proof::Token { id: id.clone(), expires_at_ms: *expires_at_ms, is_login: *is_login },
        )
    }

    /// A new login, if the user may log in and the proof holds under these rules.
    pub fn identify_with(&self, name: &str, proof: Proof) -> Option<Identity> {
        let (name, user) = self.enabled_user(name).filter(|(name, user)| self.holds(&proof, name, user))?;
        let rights = Rights::of(self.grants(user));
        Some(Identity::new(name.clone(), Some(user.created_revision), proof, self.revision, rights))
    }

    /// The same login under these rules. None if its user was removed, disabled or replaced by one of the same name, or
    /// if the login is bound to a password hash that has changed, or to a token that was revoked or is no longer trusted.
    pub(crate) fn renew(&self, identity: &Identity) -> Option<Identity> {
        let Some(created_revision) = identity.created_revision() else {
            return Some(identity.renewed(self.revision, Rights::all()));
        };
        let (name, user) = self.enabled_user(identity.user())?;
        let is_same = user.created_revision == created_revision && self.holds(identity.proof(), name, user);
        is_same.then(|| identity.renewed(self.revision, Rights::of(self.grants(user))))
    }

    fn holds(&self, proof: &Proof, name: &str, user: &User) -> bool {
        match proof {
            Proof::Lasting => true,
            Proof::Password(hash) => *hash == user.password_hash,
            Proof::Token { id, .. } => {
                self.tokens.get(id).is_some_and(|token| name == token.user)
                    && user.person.as_ref().is_none_or(|person| self.trusts_person(person))
            }
            Proof::Jwt(proof) => self.trusts(proof, name),
        }
    }

    /// The name and the record of a user who exists and is not disabled.
    pub fn enabled_user(&self, name: &str) -> Option<(&Text, &User)> {
        self.users.get_key_value(name).filter(|(_, user)| !user.disabled)
    }

    /// Whether a user may have the permission on some key under `self`, and lack it under `other`.
    pub fn exceeds(&self, other: &Self, name: &str, permission: Permission) -> bool {
        let Some((_, user)) = self.enabled_user(name) else { return false };
        let same =
            other.enabled_user(name).filter(|(_, same)| same.created_revision == user.created_revision);
        let Some((_, same)) = same else { return true };
        let rights = Rights::of(other.grants(same));
        let mut grants =
            self.grants(user).filter(|grant| [permission, Permission::Admin].contains(&grant.permission()));
        grants.any(|grant| !rights.allow_pattern(permission.into(), grant.pattern()))
    }

    /// The patterns of the `write` grants of a user who may log in.
    pub fn write_patterns(&self, name: &str) -> impl Iterator<Item = &Text> {
        let grants = self.enabled_user(name).into_iter().flat_map(|(_, user)| self.grants(user));
        grants.filter(|grant| grant.permission() == Permission::Write).map(Grant::pattern)
    }

    /// Whether two users without `admin` may write a key, as of the last decoding.
    pub fn has_several_writers(&self) -> bool {
        self.decoded_index.writers.len() > 1
    }

    /// Whether another user without `admin` may write a key, as of the last decoding.
    pub fn has_writer_besides(&self, name: &str) -> bool {
        let writers = &self.decoded_index.writers;
        writers.len() > 1 || writers.get_min().is_some_and(|writer| writer != name)
    }

    /// Whether the role is `admin` or grants the admin permission on anything: changing it takes an
    /// administrator.
    pub fn is_admin_role(&self, role: &str) -> bool {
        role == ADMIN_ROLE
            || self
                .roles
                .get(role)
                .is_some_and(|grants| grants.iter().any(|grant| grant.permission() == Permission::Admin))
    }

    /// Whether the user holds an [admin role](Self::is_admin_role).
    pub fn is_privileged(&self, user: &str) -> bool {
        self.users.get(user).is_some_and(|user| user.roles.iter().any(|role| self.is_admin_role(role)))
    }

    /// Whether any enabled user with a password holds `admin` on `*`. A token does not count: it can expire,
    /// and cannot create another one.
    pub fn has_administrator(&self) -> bool {
        !self.index().administrators.is_empty()
    }

    pub(crate) fn is_administrator(&self, name: &str) -> bool {
        self.users.get(name).is_some_and(|user| {
            !user.disabled
                && !user.password_hash.is_empty()
                && self
                    .grants(user)
                    .any(|grant| grant.permission() == Permission::Admin && grant.is_everywhere())
        })
    }

    /// The grants of all roles of a user; a role that does not exist grants nothing.
    fn grants<'a>(&'a self, user: &'a User) -> impl Iterator<Item = &'a Grant> + Clone {
        user.roles.iter().filter_map(|role| self.roles.get(&**role)).flatten()
    }
}

fn decoded<R: DeserializeOwned>(key: &str, bytes: Option<&[u8]>) -> Result<Option<R>, ErrorReply> {
    bytes.map(|bytes| record::decode(key, bytes)).transpose()
}

/// The grants of the role stored at `key`. Fails with `SRV-026` for an unknown permission.
pub fn grants_of(key: &str, record: record::Role) -> Result<BTreeSet<Grant>, ErrorReply> {
    record
        .grants
        .into_iter()
        .map(|(name, pattern)| {
            let permission = Permission::parse(&name)
                .ok_or_else(|| errors::record_unreadable(format_args!("{key}: unknown permission {name}")))?;
            Ok(Grant::new(permission, pattern.into()))
        })
        .collect()
}

/// The stored form of a role with these grants.
pub fn role_record(grants: &BTreeSet<Grant>) -> record::Role {
    record::Role {
        grants: grants
            .iter()
            .map(|grant| (grant.permission().name().to_owned(), grant.pattern().to_string()))
            .collect(),
    }
}

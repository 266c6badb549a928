//! Changes of users, tokens, roles and grants: which are allowed, and which records they write.
//!
//! A change is computed from one [`Policy`] and is valid only for its revision: if the rules have changed since, the
//! state refuses it, and it is computed again. This module has no access to a node; it neither waits nor hashes.

use std::collections::BTreeSet;

use serde::Serialize;
use vaylix_engine::state::STAMP_PREFIX;
use vaylix_gateway::convert::now_ms;
use vaylix_gateway::errors;
use vaylix_gateway::for_services::Edit;
use vaylix_policy::record::{
    self, BOOTSTRAP_KEY, Bootstrap, DROPPED_USER_PREFIX, ISSUER_PREFIX, RESET_PREFIX, ROLE_PREFIX,
    TOKEN_LIMIT_KEY, TOKEN_PREFIX, TRUST_PREFIX, Token, TokenLimit, USER_PREFIX, User,
};
use vaylix_policy::{ADMIN_ROLE, ANONYMOUS, EVERYWHERE, Grant, Policy, Rights, Table, role_record};
use vaylix_proto::permission::{Permission, Permissions};
use vaylix_proto::{Command, ErrorReply, Text, api_token};

pub(crate) const API_TOKENS_PER_USER_MAX: usize = 32;

/// The edits that a command for users, roles or grants makes in `policy`; none if nothing would change.
/// `password_hash` is the hash of its password; empty for none.
///
/// # Errors
/// `SRV-017` when the command touches administrators and `actor` is not one; the error of an invalid change; and
/// `SRV-024` when no administrator would be left.
pub(crate) fn plan(
    command: &Command,
    password_hash: &str,
    policy: &Policy,
    actor: &Rights,
) -> Result<Vec<Edit>, ErrorReply> {
    let mut update = PolicyUpdate::new(policy);
    update.execute(command, password_hash, actor)?;
    update.edits()
}

/// The rules after a command for roles or grants. Fails like [`plan`].
pub(crate) fn policy_after(command: &Command, policy: &Policy, actor: &Rights) -> Result<Policy, ErrorReply> {
    let mut update = PolicyUpdate::new(policy);
    update.execute(command, "", actor)?;
    Ok(update.next)
}

/// Whether the command concerns the role `admin`, another role with the admin permission, that permission,
/// or a user who holds such a role. Without this check, user and role administrators could make
/// themselves administrators.
fn touches_administrators(command: &Command, policy: &Policy) -> bool {
    match command {
        Command::CreateUser { .. } | Command::CreateRole { .. } => false,
        Command::AlterUserPassword { user, .. } | Command::DropUser { user } => policy.is_privileged(user),
        Command::DropRole { role } => policy.is_admin_role(role),
        Command::GrantRole { role, user } | Command::RevokeRole { role, user } => {
            policy.is_admin_role(role) || policy.is_privileged(user)
        }
        Command::GrantPermission { permission, role, .. }
        | Command::RevokePermission { permission, role, .. } => {
            policy.is_admin_role(role) || Permission::parse(permission) == Some(Permission::Admin)
        }
        _ => true,
    }
}

/// Whether configuring `user` would give the `admin` permission to an existing user. Clients read the same
/// variables as the server, so that name may come from an application's environment. A person is replaced
/// instead, and without any administrator there is no other way to get one.
pub(crate) fn would_promote(policy: &Policy, user: &Text) -> bool {
    let Some(existing) = policy.users.get(user) else { return false };
    let mut grants = existing.roles.iter().filter_map(|role| policy.roles.get(&**role)).flatten();
    let is_administrator =
        grants.any(|grant| grant.permission() == Permission::Admin && grant.is_everywhere());
    !is_administrator && !policy.is_person(user) && policy.has_administrator()
}

/// The previously configured administrator, if configuring `user` removes its password. The configuration removes only
/// a password that it has set, and only in favour of a new user. The name of an existing administrator may
/// come from a client's environment, or from the correction of that mistake.
pub(crate) fn replaced_administrator<'a>(policy: &'a Policy, user: &Text) -> Option<&'a str> {
    let previous = policy.bootstrap.as_ref()?;
    let is_new = !policy.users.contains_key(user) || policy.is_person(user);
    let is_unchanged = policy.is_privileged(&previous.user)
        && policy.password_hash(&previous.user) == Some(&*previous.password_hash);
    (is_new && is_unchanged).then_some(&*previous.user)
}

/// The edits that apply configured credentials: the role `admin` exists, the named user exists, has this password and
/// that role and may log in, and the credentials are recorded. The replaced administrator loses only its password.
///
/// # Errors
/// `SRV-017` if that [would promote](would_promote) the user.
pub(crate) fn bootstrap(policy: &Policy, user: &Text, password_hash: &str) -> Result<Vec<Edit>, ErrorReply> {
    if would_promote(policy, user) {
        return Err(errors::denied());
    }

    let mut update = PolicyUpdate::new(policy);
    if let Some(replaced) = replaced_administrator(policy, user) {
        update.user(&replaced.into())?.set_password_hash("");
    }
    if !policy.roles.contains_key(ADMIN_ROLE) {
        let everything = Permissions::OF_ADMIN
            .iter()
            .map(|permission| Grant::new(permission, Text::from_static(EVERYWHERE)));
        update.next.roles.insert(Text::from_static(ADMIN_ROLE), everything.collect());
    }
    // The person's logins must not become those of the administrator.
    if policy.is_person(user) {
        update.next.users.remove(user);
        update.next.settle_trust();
    }
    if !update.next.users.contains_key(user) {
        update.create_user(user, password_hash)?;
    }
    let administrator = update.user(user)?;
    administrator.set_password_hash(password_hash);
    administrator.roles.insert(ADMIN_ROLE.to_owned());
    administrator.disabled = false;
    let bootstrap = match &policy.bootstrap {
        Some(previous) => previous.replaced_by(user, password_hash),
        None => Bootstrap::new(user, password_hash),
    };
    let mut edits = update.edits()?;
    edits.push(Edit { key: BOOTSTRAP_KEY.to_owned(), record: Some(record::encode(&bootstrap)?) });
    if policy.bootstrap.is_none() && policy.users.is_empty() {
        edits.push(Edit { key: record::UNTOUCHED_KEY.to_owned(), record: Some(record::encode(&())?) });
    }
    Ok(edits)
}

/// Checks the name of a new user or role: it must be readable in logs and lists. Existing names are not checked.
pub(crate) fn check_name(name: &str) -> Result<(), ErrorReply> {
    vaylix_rules::limits::check_name(name).map_err(errors::membership)?;
    if api_token::redact_api_tokens(name) != name {
        return Err(errors::membership(
            "a name must not contain an API token, because names appear in listings and backups",
        ));
    }
    Ok(())
}

pub(crate) fn check_user_name(name: &str) -> Result<(), ErrorReply> {
    if name == ANONYMOUS {
        return Err(errors::membership(format_args!(
            "the name {ANONYMOUS} is reserved for unauthenticated clients"
        )));
    }
    check_name(name)
}

fn parse_permission(name: &Text) -> Result<Permission, ErrorReply> {
    Permission::parse(name).ok_or_else(|| errors::unknown_permission(name))
}

/// The next policy, and the one that it is made from.
pub(crate) struct PolicyUpdate<'a> {
    pub(crate) policy: &'a Policy,
    pub(crate) next: Policy,
    pub(super) is_restore: bool,
}

impl<'a> PolicyUpdate<'a> {
    pub(crate) fn new(policy: &'a Policy) -> Self {
        Self { policy, next: policy.clone(), is_restore: false }
    }

    /// Adds the change of a command; see [`plan`].
    pub(super) fn execute(
        &mut self,
        command: &Command,
        password_hash: &str,
        actor: &Rights,
    ) -> Result<(), ErrorReply> {
        if touches_administrators(command, &self.next) && !actor.allow_everywhere(Permission::Admin.into()) {
            return Err(errors::denied());
        }
        self.apply(command, password_hash)
    }

    /// Adds a token, and removes the expired ones of its user.
    pub(super) fn add_token(&mut self, id: &Text, token: Token, actor: &Rights) -> Result<(), ErrorReply> {
        self.check_tokens_of(&token.user, actor)?;
        self.local_user(&token.user.as_str().into())?;
        let ttl_ms = token.expires_at_ms.map_or(u64::MAX, |at_ms| at_ms.saturating_sub(token.created_at_ms));
        if let Some(ttl_ms_max) = self.next.token_ttl_ms_max.filter(|ttl_ms_max| ttl_ms > *ttl_ms_max) {
            let units = [(86_400_000, "d"), (3_600_000, "h"), (60_000, "min"), (1000, "s")];
            let largest = units.into_iter().find(|(unit_ms, _)| ttl_ms_max.is_multiple_of(*unit_ms));
            let (unit_ms, unit) = largest.unwrap_or((1, "ms"));
            return Err(errors::token_too_long(format_args!("{}{unit}", ttl_ms_max / unit_ms)));
        }
        if !token.name.is_empty() {
            check_name(&token.name)?;
        }
        for own in self.next.tokens_of(&token.user) {
            if self.next.tokens.get(&own).is_some_and(|other| other.has_expired(token.created_at_ms)) {
                self.next.tokens.remove(&own);
            }
        }
        if self.next.tokens_of(&token.user).len() >= API_TOKENS_PER_USER_MAX {
            return Err(errors::quota_exceeded(format_args!(
                "a user can have at most {API_TOKENS_PER_USER_MAX} API tokens; revoke one first"
            )));
        }
        if self.next.tokens.insert(id.clone(), token).is_some() { Err(errors::contended()) } else { Ok(()) }
    }

    pub(super) fn remove_token(&mut self, id: &str, actor: &Rights) -> Result<Option<Token>, ErrorReply> {
        let removed = self.next.tokens.remove(id);
        removed.map(|token| self.check_tokens_of(&token.user, actor).map(|()| token)).transpose()
    }

    /// Without this check, `user_admin` could log in as an administrator.
    fn check_tokens_of(&self, user: &str, actor: &Rights) -> Result<(), ErrorReply> {
        let is_allowed = !self.next.is_privileged(user) || actor.allow_everywhere(Permission::Admin.into());
        if is_allowed { Ok(()) } else { Err(errors::denied()) }
    }

    fn apply(&mut self, command: &Command, password_hash: &str) -> Result<(), ErrorReply> {
        match command {
            Command::CreateUser { user, .. } => {
                check_user_name(user)?;
                self.create_user(user, password_hash)?;
            }
            Command::AlterUserPassword { user, .. } => {
                self.local_user(user)?.set_password_hash(password_hash);
            }
            Command::DropUser { user } => {
                self.user(user)?;
                self.next.users.remove(user);
                for id in self.next.tokens_of(user) {
                    self.next.tokens.remove(&id);
                }
                self.next.settle_trust();
            }
            Command::CreateRole { role } => {
                check_name(role)?;
                if self.next.roles.contains_key(role) {
                    return Err(errors::role_exists(role));
                }
                self.next.roles.insert(role.clone(), BTreeSet::new());
            }
            Command::DropRole { role } => self.drop_role(role)?,
            Command::GrantRole { role, user } => {
                self.role(role)?;
                self.local_user(user)?.roles.insert(role.to_string());
            }
            Command::RevokeRole { role, user } => {
                self.local_user(user)?.roles.remove(&**role);
            }
            Command::GrantPermission { permission, pattern, role } => {
                let permission = parse_permission(permission)?;
                self.role(role)?.insert(Grant::new(permission, pattern.clone()));
            }
            Command::RevokePermission { permission, pattern, role } => {
                let permission = parse_permission(permission)?;
                if role == ADMIN_ROLE && permission == Permission::Admin && pattern == EVERYWHERE {
                    return Err(errors::protected_role());
                }
                self.role(role)?.remove(&Grant::new(permission, pattern.clone()));
            }
            _ => return Err(errors::unsupported()),
        }
        Ok(())
    }

    fn user(&mut self, name: &Text) -> Result<&mut User, ErrorReply> {
        self.next.users.get_mut(name).ok_or_else(|| errors::no_such_user(name))
    }

    /// A user whose credentials and roles administrators manage.
    fn local_user(&mut self, name: &Text) -> Result<&mut User, ErrorReply> {
        if self.next.is_person(name) { Err(errors::person(name)) } else { self.user(name) }
    }

    fn role(&mut self, name: &Text) -> Result<&mut BTreeSet<Grant>, ErrorReply> {
        self.next.roles.get_mut(name).ok_or_else(|| errors::no_such_role(name))
    }

    fn create_user(&mut self, name: &Text, password_hash: &str) -> Result<(), ErrorReply> {
        if self.next.users.contains_key(name) {
            return Err(errors::user_exists(name));
        }
        let user = User { password_hash: password_hash.to_owned(), ..User::new(self.policy.revision()) };
        self.next.users.insert(name.clone(), user);
        Ok(())
    }

    fn drop_role(&mut self, name: &Text) -> Result<(), ErrorReply> {
        if name == ADMIN_ROLE {
            return Err(errors::protected_role());
        }
        self.role(name)?;
        self.next.roles.remove(name);
        for holder in self.next.holders_of(name) {
            self.user(&holder)?.roles.remove(&**name);
        }
        self.next.settle_trust();
        Ok(())
    }

    /// The edits of the records that have changed.
    pub(crate) fn edits(&self) -> Result<Vec<Edit>, ErrorReply> {
        if self.policy.has_administrator() && !self.next.has_administrator() {
            return Err(errors::last_admin());
        }
        let mut edits = differences(USER_PREFIX, &self.policy.users, &self.next.users, User::clone)?;
        edits.extend(differences(ROLE_PREFIX, &self.policy.roles, &self.next.roles, role_record)?);
        edits.extend(differences(TOKEN_PREFIX, &self.policy.tokens, &self.next.tokens, Token::clone)?);
        edits.extend(differences(ISSUER_PREFIX, &self.policy.issuers, &self.next.issuers, Clone::clone)?);
        edits.extend(differences(
            TRUST_PREFIX,
            &self.policy.trust_rules,
            &self.next.trust_rules,
            Clone::clone,
        )?);
        if self.policy.token_ttl_ms_max != self.next.token_ttl_ms_max {
            let record = self
                .next
                .token_ttl_ms_max
                .map(|ttl_ms| record::encode(&TokenLimit { ttl_ms }))
                .transpose()?;
            edits.push(Edit { key: TOKEN_LIMIT_KEY.to_owned(), record });
        }
        edits.extend(self.revocations()?);
        edits.extend(self.stamps());
        if self.policy.has_untouched_record && !edits.is_empty() {
            edits.push(Edit { key: record::UNTOUCHED_KEY.to_owned(), record: None });
        }
        Ok(edits)
    }

    /// The edits that keep revoked JWTs and certificates refused, whatever has removed their rule or user.
    fn revocations(&self) -> Result<Vec<Edit>, ErrorReply> {
        let before = self.policy;
        let mut next = self.next.clone();
        next.record_revocations(before, now_ms());

        let mut edits = differences(RESET_PREFIX, &before.resets, &next.resets, Clone::clone)?;
        edits.extend(differences(
            DROPPED_USER_PREFIX,
            &before.dropped_users,
            &next.dropped_users,
            Clone::clone,
        )?);
        Ok(edits)
    }

    /// A user's stamp is the last revision before the user could read more keys. With stamps, changes of
    /// other users hide no revision from this user, even if the node no longer has the earlier rules.
    fn stamps(&self) -> Vec<Edit> {
        let stamp = |name: &Text, record| Edit { key: format!("{STAMP_PREFIX}{name}"), record };
        let affected = self.policy.affected_users(&self.next);
        let gaining = affected.iter().filter(|name| self.next.exceeds(self.policy, name, Permission::Read));
        let dropped = affected.iter().filter(|name| !self.next.users.contains_key(*name));
        gaining
            .map(|name| stamp(name, Some(Vec::new())))
            .chain(dropped.map(|name| stamp(name, None)))
            .collect()
    }
}

/// The edits that turn the records `before` into those `after`.
fn differences<V: Clone + PartialEq, R: Serialize>(
    prefix: &str,
    before: &Table<V>,
    after: &Table<V>,
    to_record: fn(&V) -> R,
) -> Result<Vec<Edit>, ErrorReply> {
    let edit = |name: &Text| {
        let record = after.get(name).map(|value| record::encode(&to_record(value))).transpose()?;
        Ok(Edit { key: format!("{prefix}{name}"), record })
    };
    before.changed(after).map(edit).collect()
}

#[cfg(test)]
mod tests;

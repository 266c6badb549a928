//! Saves and restores users, roles, API tokens, issuers and trust rules.
//!
//! A backup has no client secrets, and no people: a login creates them again.

use vaylix_engine::dump::access::{self, Access};
use vaylix_engine::dump::identity::{Identity, Issuer, Login, Target};
use vaylix_engine::state::StateView;
use vaylix_gateway::convert::now_ms;
use vaylix_gateway::errors;
use vaylix_gateway::for_services::is_usable_hash;
use vaylix_policy::record::{self, Role, Token, User};
use vaylix_policy::{ADMIN_ROLE, EVERYWHERE, Grant, Policy, Table, grants_of, role_record};
use vaylix_proto::{Code, ErrorReply, Permission, Text};

use super::change::{PolicyUpdate, check_name, check_user_name};

/// How much of an invalid name an error repeats.
const SHOWN_NAME_BYTES_MAX: usize = 16;

/// What a restore changes of users, roles and tokens.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AccessChanges {
    /// The users, by name.
    pub users: NameChanges,
    /// The roles, by name.
    pub roles: NameChanges,
    /// The API tokens, by id.
    pub tokens: NameChanges,
    /// The issuers, by name.
    pub issuers: NameChanges,
    /// The trust rules, by id.
    pub trust_rules: NameChanges,
    /// The maximum lifetime of new API tokens, by its value.
    pub token_limit: NameChanges,
    /// The configured administrator, who stays. None if that is the operator, or was dropped.
    pub configured_administrator: Option<String>,
    /// Whether the credentials are those of the backup.
    pub with_credentials: bool,
}

/// What a restore changes of one kind of records. The names are sorted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NameChanges {
    /// The records that only the backup has.
    pub added: Vec<String>,
    /// The records that the restore modifies.
    pub changed: Vec<String>,
    /// The records that the restore deletes.
    pub removed: Vec<String>,
}

impl NameChanges {
    fn between<V: Clone + PartialEq>(before: &Table<V>, after: &Table<V>) -> Self {
        let mut changes = Self::default();
        for name in before.changed(after) {
            match (before.get(name), after.get(name)) {
                (None, _) => changes.added.push(name.to_string()),
                (_, None) => changes.removed.push(name.to_string()),
                _ => changes.changed.push(name.to_string()),
            }
        }
        changes
    }
}

/// The users, roles and tokens of a state, for a backup; `SRV-026` if a record is unreadable.
pub(crate) fn access_of(state: &StateView) -> Result<Access, ErrorReply> {
    let records = state.system_iter(record::PREFIX).map(|(key, bytes)| (key, &**bytes));
    let policy = Policy::decode(state.access_revision(), records)?;
    let revocations = policy.revocations();
    let Policy { users, roles, tokens, issuers, trust_rules, token_ttl_ms_max, .. } = policy;
    let issuer = |(name, issuer): (Text, Issuer)| {
        let login = issuer.login.map(|login| Login { client_secret: String::new(), ..login });
        (name.into(), Issuer { login, ..issuer })
    };
    let user = |(name, user): (Text, User)| access::User {
        name: name.into(),
        password_hash: Some(user.password_hash).filter(|hash| !hash.is_empty()),
        roles: user.roles,
        disabled: user.disabled,
    };
    let role =
        |(name, grants): (Text, _)| access::Role { name: name.into(), grants: role_record(&grants).grants };
    let token = |(id, token): (Text, Token)| {
        let Token { user, name, sha256, created_at_ms, expires_at_ms, is_login: _ } = token;
        access::Token { id: id.into(), user, name, sha256, created_at_ms, expires_at_ms }
    };
    Ok(Access {
        users: users.into_iter().filter(|(_, user)| user.person.is_none()).map(user).collect(),
        roles: roles.into_iter().map(role).collect(),
        tokens: tokens.into_iter().filter(|(_, token)| !token.is_login).map(token).collect(),
        identity: Identity {
            issuers: issuers.into_iter().map(issuer).collect(),
            rules: trust_rules.into_iter().map(|(id, rule)| (id.into(), rule)).collect(),
            token_ttl_ms_max,
            revocations,
        },
    })
}

/// Refuses names that no command would create. Those that the cluster has from an earlier release may stay.
fn check_new_names(access: &Access, present: &Policy) -> Result<(), ErrorReply> {
    let refuse = |what: &str, name: &str, refusal: ErrorReply| {
        let start = &name[..name.floor_char_boundary(SHOWN_NAME_BYTES_MAX)];
        let problem = format!("backup verification failed: the {what} {start:?}: {}", refusal.message);
        ErrorReply::new(Code::BackupVerificationFailure, problem)
    };
    for user in access.users.iter().filter(|user| !present.users.contains_key(&*user.name)) {
        check_user_name(&user.name).map_err(|refusal| refuse("user", &user.name, refusal))?;
    }
    for role in access.roles.iter().filter(|role| !present.roles.contains_key(&*role.name)) {
        check_name(&role.name).map_err(|refusal| refuse("role", &role.name, refusal))?;
    }
    let is_new = |token: &&access::Token| !token.name.is_empty() && !present.tokens.contains_key(&*token.id);
    for token in access.tokens.iter().filter(is_new) {
        check_name(&token.name).map_err(|refusal| refuse("token", &token.id, refusal))?;
    }
    Ok(())
}

impl PolicyUpdate<'_> {
    /// Replaces all users and roles by those of a backup. The user `operator` keeps the password and
    /// gets the role `admin`: the passwords of the backup's administrators may be lost. The configured
    /// administrator stays too: probes log in as that user, and a start with the same settings would not bring it back.
    ///
    /// A backup cannot tell which of its credentials were revoked since. So the present ones stay, and added
    /// users have none, unless `with_credentials` is set or the cluster has never revoked any.
    ///
    /// A user who has taken the name of a dropped one may be another person, and so keeps the present roles
    /// as long as the present credentials stay.
    ///
    /// People stay, unless a user of the backup has their name. Their roles follow from the trust rules.
    ///
    /// A user who exists already keeps the leases, and the sessions if the password stays the same.
    pub(crate) fn restore(
        &mut self,
        access: &Access,
        operator: &Text,
        with_credentials: bool,
    ) -> Result<AccessChanges, ErrorReply> {
        check_new_names(access, self.policy)?;
        self.is_restore = true;
        let with_credentials = with_credentials || self.policy.is_untouched();
        let (before, next) = (self.policy, &mut self.next);
        next.merge_revocations(&access.identity.revocations);
        next.roles.clear();
        for access::Role { name, grants } in &access.roles {
            next.roles.insert(name.as_str().into(), grants_of(name, Role { grants: grants.clone() })?);
        }
        let everything = Grant::new(Permission::Admin, Text::from_static(EVERYWHERE));
        next.roles.entry(Text::from_static(ADMIN_ROLE)).or_default().insert(everything);

        let configured = before.bootstrap.as_ref().map(|applied| applied.user.as_str());
        let configured = configured.filter(|name| *name != &**operator && before.users.contains_key(*name));
        let restorer = operator;
        let operator = Some(&**operator).filter(|name| !before.is_person(name));
        let stays = |name: &str| Some(name) == operator || Some(name) == configured;
        next.users.retain(|name, user| stays(name) || user.person.is_some());
        for access::User { name, password_hash, roles, disabled } in &access.users {
            if password_hash.as_deref().is_some_and(|hash| !is_usable_hash(hash)) {
                let problem =
                    format!("backup verification failed: the password_hash of user {name} is not usable");
                return Err(ErrorReply::new(Code::BackupVerificationFailure, problem));
            }
            if Some(name.as_str()) == configured {
                continue;
            }
            let present = before.users.get(name.as_str()).filter(|user| user.person.is_none());
            if let Some(present) =
                present.filter(|_| !with_credentials && was_dropped_since(access, name, before))
            {
                next.users.insert(name.as_str().into(), present.clone());
                continue;
            }
            let mut user = present
                .cloned()
                .unwrap_or_else(|| User { restored_at_ms: Some(now_ms()), ..User::new(before.revision()) });
            user.roles.clone_from(roles);
            if operator != Some(name) && with_credentials {
                let hash = password_hash.as_deref().unwrap_or_default();
                if user.password_hash != hash {
                    // The present user may be another person, whose sessions must not get these rights.
                    user.created_revision = before.revision() + 1;
                }
                user.set_password_hash(hash);
                user.disabled = *disabled;
                user.restored_at_ms = None;
            } else if operator != Some(name) {
                user.disabled |= *disabled;
            }
            next.users.insert(name.as_str().into(), user);
        }
        for (name, mut user) in next.users.clone() {
            user.roles.retain(|role| next.roles.contains_key(role.as_str()));
            next.users.insert(name, user);
        }
        if let Some(operator) = operator {
            next.users
                .get_mut(operator)
                .ok_or_else(errors::login_required)?
                .roles
                .insert(ADMIN_ROLE.to_owned());
        }

        if with_credentials {
            self.restore_credentials(access, stays);
        } else {
            next.tokens.retain(|_, token| next.users.contains_key(&*token.user));
        }
        let next = &mut self.next;
        next.settle_trust();
        if operator.is_none() && configured.is_none() && !next.is_privileged(restorer) {
            return Err(errors::invalid(
                "this restore would end your single sign-on, and only the backup's passwords would work; restore as a \
                 user with a password",
            ));
        }
        Ok(AccessChanges {
            users: NameChanges::between(&before.users, &next.users),
            roles: NameChanges::between(&before.roles, &next.roles),
            tokens: NameChanges::between(&before.tokens, &next.tokens),
            issuers: NameChanges::between(&before.issuers, &next.issuers),
            trust_rules: NameChanges::between(&before.trust_rules, &next.trust_rules),
            token_limit: NameChanges::between(&token_limit_of(before), &token_limit_of(next)),
            configured_administrator: configured.map(str::to_owned),
            with_credentials,
        })
    }

    /// Replaces the API tokens, the issuers and the trust rules. `stays` tells the users who keep their
    /// present rights.
    fn restore_credentials(&mut self, access: &Access, stays: impl Fn(&str) -> bool) {
        let (before, next) = (self.policy, &mut self.next);
        let token = |token: &access::Token| {
            let access::Token { id, user, name, sha256, created_at_ms, expires_at_ms } = token.clone();
            (Text::from(id), Token { user, name, sha256, created_at_ms, expires_at_ms, is_login: false })
        };
        // A token that has ended must not come back with more rights than it ever had.
        let was_admin = |name: &str| {
            access
                .users
                .iter()
                .any(|user| user.name == name && !user.disabled && user.roles.contains(ADMIN_ROLE))
        };
        let may_return = |token: &&access::Token| {
            !stays(&token.user) || was_admin(&token.user) || before.tokens.contains_key(&*token.id)
        };
        next.tokens.retain(|_, token| token.is_login);
        next.tokens.extend(access.tokens.iter().filter(may_return).map(token));
        let Identity { issuers, rules, token_ttl_ms_max, revocations: _ } = &access.identity;
        next.issuers = issuers
            .iter()
            .map(|(name, saved)| (name.as_str().into(), with_present(saved, before.issuers.get(&**name))))
            .collect();
        next.trust_rules.clear();
        for (id, rule) in rules {
            let Some(issuer) = next.issuers.get(&*rule.issuer) else { continue };
            let mut rule = rule.clone();
            // A stolen token stays refused.
            match before.trust_rules.get(id.as_str()) {
                Some(present) => rule.reset_at_ms = rule.reset_at_ms.max(present.reset_at_ms),
                None => before.pass_on_reset(&mut rule, issuer),
            }
            next.trust_rules.insert(id.as_str().into(), rule);
        }
        next.trust_rules.retain(|id, rule| match &rule.target {
            Target::User(user) => !stays(user) || was_admin(user) || before.trust_rules.contains_key(id),
            Target::Role(_) => true,
        });
        next.token_ttl_ms_max = *token_ttl_ms_max;
    }
}

/// Whether a user of this name was dropped after the backup. The backup records the earlier drops, which is
/// exact even if it was taken from a node that lagged, or by another clock.
fn was_dropped_since(access: &Access, name: &str, present: &Policy) -> bool {
    let saved = access.identity.revocations.dropped_users.get(name);
    present.dropped_users.get(name).map(|dropped| dropped.at_ms) > saved.map(|dropped| dropped.at_ms)
}

/// The limit on API tokens as at most one record, which is named after its value.
fn token_limit_of(policy: &Policy) -> Table<u64> {
    let record = |ttl_ms: u64| (Text::from(format!("{} seconds", ttl_ms / 1000)), ttl_ms);
    policy.token_ttl_ms_max.map(record).into_iter().collect()
}

/// A saved issuer with the present keys and client secret, if it is the same provider. The saved keys may have been
/// withdrawn since.
fn with_present(saved: &Issuer, present: Option<&Issuer>) -> Issuer {
    let mut issuer = saved.clone();
    let Some(present) = present.filter(|present| present.url == saved.url) else { return issuer };
    if present.audience == saved.audience && present.key_source == saved.key_source {
        issuer.keys.clone_from(&present.keys);
    }
    if let Some((login, own)) = issuer.login.as_mut().zip(present.login.as_ref())
        && login.client_id == own.client_id
        && login.token_endpoint == own.token_endpoint
        && saved.ca_pem == present.ca_pem
    {
        login.client_secret.clone_from(&own.client_secret);
    }
    issuer
}

#[cfg(test)]
mod tests {
    use vaylix_engine::dump::identity::DroppedUser;

    use super::*;

    fn restored(policy: &Policy, access: &Access, with_credentials: bool) -> Policy {
        let mut update = PolicyUpdate::new(policy);
        update.restore(access, &"root".into(), with_credentials).unwrap();
        update.next
    }

    #[test]
    fn a_new_user_gets_the_roles_of_a_dropped_one_only_with_its_credentials() {
        let dropped = |at_ms| DroppedUser { at_ms, accepts_old_certificates: false };
        let mut present = Policy::default();
        present.users.insert("root".into(), User::new(0));
        present.users.insert("boss".into(), User { roles: ["own".to_owned()].into(), ..User::new(0) });
        present.dropped_users.insert("boss".into(), dropped(20));
        let boss = access::User {
            name: "boss".into(),
            password_hash: None,
            roles: [ADMIN_ROLE.to_owned()].into(),
            disabled: false,
        };
        let own = access::Role { name: "own".into(), grants: Default::default() };

        for (saved_drop_ms, with_credentials, expected) in [
            (None, false, "own"),
            (Some(10), false, "own"),
            (Some(20), false, ADMIN_ROLE),
            (None, true, ADMIN_ROLE),
        ] {
            let mut backup =
                Access { users: vec![boss.clone()], roles: vec![own.clone()], ..Access::default() };
            let saved_drop = saved_drop_ms.map(|at_ms| ("boss".to_owned(), dropped(at_ms)));
            backup.identity.revocations.dropped_users.extend(saved_drop);
            let next = restored(&present, &backup, with_credentials);
            assert_eq!(Vec::from_iter(&next.users["boss"].roles), [expected], "{saved_drop_ms:?}");
        }
    }

    /// A drop below feature level 9 leaves no record, and only a backup can disable a user.
    #[test]
    fn old_certificates_and_disabled_users_return_only_with_credentials() {
        let mut present = Policy::default();
        present.users.insert("root".into(), User::new(0));
        present.users.insert("disabled".into(), User { disabled: true, ..User::new(0) });
        let user = |name: &str| access::User {
            name: name.into(),
            password_hash: None,
            roles: [].into(),
            disabled: false,
        };
        let backup = Access { users: vec![user("disabled"), user("dropped")], ..Access::default() };

        let without = restored(&present, &backup, false);
        assert!(without.enabled_user("disabled").is_none());
        assert!(without.certificates_refused_until_ms("dropped").is_some());
        assert_eq!(without.certificates_refused_until_ms("root"), None);

        let with = restored(&without, &backup, true);
        assert!(with.enabled_user("disabled").is_some());
        assert_eq!(with.certificates_refused_until_ms("dropped"), None);
    }
}

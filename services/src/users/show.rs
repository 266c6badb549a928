//! The answers about users, roles and grants.

use vaylix_gateway::errors;
use vaylix_gateway::for_services::{Entries, comma_list};
use vaylix_policy::record::User;
use vaylix_policy::{Grant, Identity, Policy, Rights};
use vaylix_proto::{ErrorReply, Reply, Text};

use super::Users;

impl Users {
    pub(crate) fn show_users(&self) -> Result<Reply, ErrorReply> {
        let policy = self.gateway.policy_with_users()?;
        let mut entries = Entries::default();
        for (name, user) in &policy.users {
            let (roles, disabled) = (comma_list(user.roles.iter()), user.disabled);
            entries.add(name.clone(), format_args!("roles={roles} disabled={disabled}"));
        }
        Ok(entries.reply())
    }

    pub(crate) fn show_roles(&self) -> Result<Reply, ErrorReply> {
        let policy = self.gateway.policy_with_users()?;
        let mut entries = Entries::default();
        for (name, grants) in &policy.roles {
            entries.add(name.clone(), comma_list(grants.iter()));
        }
        Ok(entries.reply())
    }

    pub(crate) fn show_own_grants(&self, identity: &Identity) -> Result<Reply, ErrorReply> {
        if identity.created_revision().is_none() {
            return Ok(Entries::default().add("grants", Rights::all().held()).reply());
        }
        self.show_grants_for_user(identity.user())
    }

    pub(crate) fn show_grants_for_user(&self, name: &Text) -> Result<Reply, ErrorReply> {
        let policy = self.gateway.policy_with_users()?;
        let user = policy.users.get(name).ok_or_else(|| errors::no_such_user(name))?;
        let mut entries = Entries::default();
        for (at, (role, grant)) in grants_by_role(&policy, user).enumerate() {
            entries.add(format!("user.{name}.grant.{at:03}"), format_args!("role={role} {grant}"));
        }
        entries.add(format!("user.{name}.roles"), comma_list(user.roles.iter()));
        Ok(entries.sort().reply())
    }

    pub(crate) fn show_grants_for_role(&self, name: &Text) -> Result<Reply, ErrorReply> {
        let policy = self.gateway.policy_with_users()?;
        let grants = policy.roles.get(name).ok_or_else(|| errors::no_such_role(name))?;
        let mut entries = Entries::default();
        for (at, grant) in grants.iter().enumerate() {
            entries.add(format!("role.{name}.grant.{at:03}"), grant);
        }
        Ok(entries.reply())
    }
}

/// WHOAMI: the name, the permissions that hold everywhere, and those on some keys if there are any.
pub(crate) fn show_whoami(identity: &Identity) -> Reply {
    let mut entries = Entries::default();
    entries.add("username", identity.user()).add("permissions", identity.rights().held());
    let grants = comma_list(identity.rights().on_some_keys());
    if !grants.is_empty() {
        entries.add("grants", grants);
    }
    entries.reply()
}

/// What each role of a user grants.
pub(crate) fn grants_by_role<'a>(
    policy: &'a Policy,
    user: &'a User,
) -> impl Iterator<Item = (&'a String, &'a Grant)> {
    user.roles
        .iter()
        .flat_map(move |role| policy.roles.get(&**role).into_iter().flatten().map(move |grant| (role, grant)))
}

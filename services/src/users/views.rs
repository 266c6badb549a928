//! Users, roles and their rights as data, for the control plane.

use std::collections::BTreeMap;

use vaylix_gateway::{CallFuture, Caller, errors};
use vaylix_policy::record::User;
use vaylix_policy::{EVERYWHERE, Grant, Identity, Policy, role_record};
use vaylix_proto::permission::Permission;
use vaylix_proto::{Command, Text};

use super::Users;
use super::show::grants_by_role;

/// A user, as in SHOW USERS.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UserView {
    /// The name with which the user logs in.
    pub name: String,
    /// Whether the user may log in.
    pub enabled: bool,
    /// Whether the user has a password.
    pub has_password: bool,
    /// Whether the user logs in through single sign-on.
    pub is_person: bool,
    /// The roles, by name.
    pub roles: Vec<String>,
}

/// A role, as in SHOW ROLES.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RoleView {
    /// The name by which the role is granted.
    pub name: String,
    /// Permissions, each with the pattern of keys it holds on.
    pub grants: Vec<(String, String)>,
}

/// The current user, as in WHOAMI.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WhoAmI {
    /// The name; `anonymous` on a server without authentication.
    pub user: String,
    /// The roles, by name.
    pub roles: Vec<String>,
    /// Permissions held on every key.
    pub permissions: Vec<String>,
    /// What the roles grant; without authentication everything.
    pub rights: Vec<RightView>,
}

/// A permission on some keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RightView {
    /// The name of the permission, such as `read`.
    pub permission: String,
    /// The pattern of the keys that the permission covers.
    pub pattern: String,
    /// The roles that grant the permission, by name.
    pub roles: Vec<String>,
}

/// The permissions of a user.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RightsView {
    /// What the roles of the user grant.
    pub rights: Vec<RightView>,
    /// Whether the user has the requested permission; none if no permission was requested.
    pub allowed: Option<bool>,
}

impl Users {
    /// Executes SHOW USERS: the users, by name.
    pub fn list<'a>(&'a self, caller: &'a mut Caller) -> CallFuture<'a, Vec<UserView>> {
        let view = |(name, user): (&Text, &User)| UserView {
            name: name.to_string(),
            enabled: !user.disabled,
            has_password: !user.password_hash.is_empty(),
            is_person: user.person.is_some(),
            roles: user.roles.iter().map(ToString::to_string).collect(),
        };
        caller.query(Command::ShowUsers, move |gateway, _| {
            Ok(gateway.policy_with_users()?.users.iter().map(view).collect())
        })
    }

    /// Executes SHOW ROLES: the roles, by name.
    pub fn roles<'a>(&'a self, caller: &'a mut Caller) -> CallFuture<'a, Vec<RoleView>> {
        caller.query(Command::ShowRoles, |gateway, _| {
            let policy = gateway.policy_with_users()?;
            let roles = policy.roles.iter().map(|(name, grants)| (name.to_string(), role_record(grants)));
            Ok(roles.map(|(name, role)| RoleView { name, grants: role.grants }).collect())
        })
    }

    /// Executes WHOAMI.
    pub fn whoami<'a>(&'a self, caller: &'a mut Caller) -> CallFuture<'a, WhoAmI> {
        caller.query(Command::WhoAmI, |gateway, identity| {
            let policy = gateway.policy()?;
            let user = policy.users.get(identity.user()).filter(|_| identity.created_revision().is_some());
            Ok(WhoAmI {
                user: identity.user().to_string(),
                roles: user.iter().flat_map(|user| &user.roles).map(ToString::to_string).collect(),
                permissions: identity.rights().held().iter().map(|held| held.name().to_owned()).collect(),
                rights: user.map_or_else(|| everything(&identity), |user| rights(&policy, user)),
            })
        })
    }

    /// Executes SHOW GRANTS FOR USER: the permissions of the user, and whether they allow `requested` on
    /// `key`. For an empty key, or a permission that is not about keys, it must hold everywhere. A disabled
    /// user has none.
    pub fn rights<'a>(
        &'a self,
        caller: &'a mut Caller,
        name: Text,
        requested: Option<Permission>,
        key: String,
    ) -> CallFuture<'a, RightsView> {
        caller.query(Command::ShowGrantsForUser { user: name.clone() }, move |gateway, _| {
            let policy = gateway.policy_with_users()?;
            let user = policy.users.get(&name).ok_or_else(|| errors::no_such_user(&name))?;
            let is_allowed = |permission: Permission| match policy.identify(&name) {
                Some(identity) if permission.is_about_keys() && !key.is_empty() => {
                    let has = |permission: Permission| identity.rights().allow_key(permission.into(), &key);
                    has(permission) || permission == Permission::Evaluate && has(Permission::Read)
                }
                Some(identity) => identity.rights().allow_everywhere(permission.into()),
                None => false,
            };
            Ok(RightsView { rights: rights(&policy, user), allowed: requested.map(is_allowed) })
        })
    }
}

/// The permissions that the roles of a user grant, without duplicates.
fn rights(policy: &Policy, user: &User) -> Vec<RightView> {
    let mut rights: BTreeMap<&Grant, Vec<String>> = BTreeMap::new();
    for (role, grant) in grants_by_role(policy, user) {
        rights.entry(grant).or_default().push(role.to_string());
    }
    let view = |(grant, roles): (&Grant, Vec<String>)| RightView {
        permission: grant.permission().name().to_owned(),
        pattern: grant.pattern().to_string(),
        roles,
    };
    rights.into_iter().map(view).collect()
}

/// The permissions of an identity without roles.
fn everything(identity: &Identity) -> Vec<RightView> {
    let view = |held: Permission| RightView {
        permission: held.name().to_owned(),
        pattern: EVERYWHERE.to_owned(),
        roles: Vec::new(),
    };
    identity.rights().held().iter().map(view).collect()
}

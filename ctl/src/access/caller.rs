//! Whether a login can execute a plan to its end.

use std::collections::BTreeSet;

use vaylix_proto::Permission;

use super::model::{ALL, Access, Grant, Link, Object, privileged};
use super::plan::Plan;
use super::step::Step;

/// How a caller has logged in.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Login {
    /// A password or a client certificate.
    Lasting,
    ApiToken,
    Jwt,
    SingleSignOn,
}

#[derive(Clone, Debug)]
pub(crate) struct Caller {
    pub(crate) user: String,
    pub(crate) roles: Vec<String>,
    /// The names of the permissions on all keys.
    pub(crate) permissions: Vec<String>,
    pub(crate) login: Login,
}

impl Caller {
    pub(crate) fn has(&self, permission: Permission) -> bool {
        self.permissions.iter().any(|held| held == permission.name() || held == Permission::Admin.name())
    }

    /// Returns why the caller could not finish. The order of a plan keeps every right that the caller has both before
    /// and after it, so the steps between need no check.
    pub(crate) fn check(&self, plan: &Plan, before: &Access) -> Result<(), String> {
        let user = &self.user;
        let privileged = privileged(before.links.union(&plan.after.links));

        // The apply ends with another comparison.
        let mut needed = vec![Permission::Inspect];
        for step in &plan.steps {
            let permission = needed_for(step, &privileged);
            if !self.has(permission) {
                return Err(format!(
                    "{user} lacks the `{permission}` permission for: {} {step}",
                    step.sign()
                ));
            }
            if matches!(self.login, Login::ApiToken | Login::Jwt)
                && matches!(step, Step::Add(Link::Trust { .. }))
            {
                return Err(format!(
                    "an API token or a JWT cannot add a trust rule ({step}); log in with a password, a client \
                     certificate or single sign-on"
                ));
            }
            if !needed.contains(&permission) {
                needed.push(permission);
            }
        }

        let kept = self.grants_after(plan);
        let is_kept = |permission| kept.iter().any(|grant| grant.covers(&Grant::new(permission, ALL)));
        match needed.into_iter().rfind(|permission| !is_kept(*permission)) {
            Some(lost) => Err(format!(
                "the plan could take `{lost}` from your own login as {user}, which needs it to finish; apply it \
                 as another administrator"
            )),
            None => Ok(()),
        }
    }

    /// A session does not tell which trust rule has accepted it, so any removed rule may be the caller's.
    fn grants_after<'p>(&self, plan: &'p Plan) -> Vec<&'p Grant> {
        let loses_rule = |object: Object| {
            plan.steps
                .iter()
                .any(|step| matches!(step, Step::Remove(Link::Trust { target, .. }) if *target == object))
        };

        match self.login {
            Login::SingleSignOn => {
                let mut by_role = plan.after.grants_by_role();
                let kept = self.roles.iter().filter(|role| !loses_rule(Object::Role((*role).clone())));
                kept.filter_map(|role| by_role.remove(&**role)).flatten().collect()
            }
            Login::Jwt if loses_rule(Object::User(self.user.clone())) => Vec::new(),
            Login::Lasting | Login::ApiToken | Login::Jwt => {
                plan.after.grants_by_user().remove(&*self.user).unwrap_or_default()
            }
        }
    }
}

fn needed_for(step: &Step, privileged: &BTreeSet<Object>) -> Permission {
    match step {
        Step::Create(Object::Role(_)) | Step::Drop(Object::Role(_)) => Permission::RoleAdmin,
        Step::Create(Object::User(_)) | Step::Drop(Object::User(_)) => Permission::UserAdmin,
        Step::Add(link) | Step::Remove(link) => {
            let needs_admin = matches!(link, Link::Trust { .. }) || privileged.contains(&link.subject());
            if needs_admin { Permission::Admin } else { Permission::RoleAdmin }
        }
        Step::SetPrefix { .. } | Step::DeletePrefix { .. } | Step::SetQuota { .. } => Permission::Admin,
    }
}

//! Finds users and tokens by something other than their name, so that a change need not visit all of them.

use std::collections::BTreeSet;

use imbl::OrdSet;
use vaylix_proto::Text;

use crate::record::{Token, User};
use crate::{Grant, Policy, Table};

/// What follows from the users, roles and tokens of a policy.
#[derive(Clone, Default)]
pub(crate) struct Index {
    /// The records that the other fields describe. Those of the policy may have changed since.
    users: Table<User>,
    roles: Table<BTreeSet<Grant>>,
    tokens: Table<Token>,
    /// Role and user. The role need not exist.
    pub(crate) holders: Pairs,
    /// User and token id.
    pub(crate) tokens_by_user: Pairs,
    /// The ids of the tokens from a single sign-on.
    pub(crate) logins: OrdSet<Text>,
    pub(crate) people: OrdSet<Text>,
    /// The users without `admin` who may write a key.
    pub(crate) writers: OrdSet<Text>,
    /// The users who count for [`Policy::has_administrator`].
    pub(crate) administrators: OrdSet<Text>,
}

impl Index {
    /// The index of `policy`. The time depends on how much its records differ from those of this index.
    pub(crate) fn updated(&self, policy: &Policy) -> Self {
        let mut next = Self {
            users: policy.users.clone(),
            roles: policy.roles.clone(),
            tokens: policy.tokens.clone(),
            ..self.clone()
        };

        for name in self.users.changed(&policy.users) {
            for role in self.users.get(name).into_iter().flat_map(|user| &user.roles) {
                next.holders.remove(role, name);
            }
            for role in policy.users.get(name).into_iter().flat_map(|user| &user.roles) {
                next.holders.insert(role, name);
            }
        }

        for id in self.tokens.changed(&policy.tokens) {
            if let Some(token) = self.tokens.get(id) {
                next.tokens_by_user.remove(&token.user, id);
            }
            let token = policy.tokens.get(id);
            if let Some(token) = token {
                next.tokens_by_user.insert(&token.user, id);
            }
            set_member(&mut next.logins, id, token.is_some_and(|token| token.is_login));
        }

        for name in self.affected_users(policy) {
            let is_writer = policy.write_patterns(&name).next().is_some() && !policy.is_privileged(&name);
            set_member(&mut next.writers, &name, is_writer);
            set_member(&mut next.administrators, &name, policy.is_administrator(&name));
            set_member(&mut next.people, &name, policy.is_person(&name));
        }
        next
    }

    /// The users whose record differs in `policy`, and the holders of the roles that differ.
    pub(crate) fn affected_users(&self, policy: &Policy) -> BTreeSet<Text> {
        let holders = self.roles.changed(&policy.roles).flat_map(|role| self.holders.of(role));
        self.users.changed(&policy.users).cloned().chain(holders).collect()
    }
}

fn set_member(set: &mut OrdSet<Text>, name: &Text, is_member: bool) {
    if is_member {
        set.insert(name.clone());
    } else {
        set.remove(name);
    }
}

/// Pairs of names, which are looked up by the first.
#[derive(Clone, Default)]
pub(crate) struct Pairs(OrdSet<(Text, Text)>);

impl Pairs {
    pub(crate) fn of(&self, first: &str) -> Vec<Text> {
        let start = (Text::from(first), Text::new());
        let pairs = self.0.range(start..).take_while(|(other, _)| **other == *first);
        pairs.map(|(_, second)| second.clone()).collect()
    }

    fn insert(&mut self, first: &str, second: &Text) {
        self.0.insert((Text::from(first), second.clone()));
    }

    fn remove(&mut self, first: &str, second: &Text) {
        self.0.remove(&(Text::from(first), second.clone()));
    }
}

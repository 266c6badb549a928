//! A policy that follows its records change by change agrees with a scan of all records.

use std::collections::BTreeSet;

use proptest::prelude::*;
use vaylix_engine::state::SystemRecords;
use vaylix_proto::Text;

use super::permissions::config;
use crate::Policy;
use crate::record::{self, ROLE_PREFIX, Role, TOKEN_PREFIX, Token, USER_PREFIX, User};

/// More than a leaf of a table holds.
const USER_COUNT: usize = 40;
const ROLE_COUNT: usize = 4;

/// A key, and its new record or none.
fn edit() -> impl Strategy<Value = (String, Option<Vec<u8>>)> {
    let roles = prop::collection::btree_set((0..ROLE_COUNT).prop_map(|role| format!("r{role}")), 0..3);
    let user = (roles, any::<bool>(), any::<bool>()).prop_map(|(roles, disabled, has_password)| {
        let password_hash = if has_password { "hash" } else { "" }.to_owned();
        record::encode(&User { password_hash, roles, disabled, ..User::new(0) }).unwrap()
    });
    let grants = vec![("read", "a/*"), ("read", "*"), ("write", "a/*"), ("admin", "a/*"), ("admin", "*")];
    let role = prop::sample::subsequence(grants, 0..3).prop_map(|grants| {
        let grants = grants.into_iter().map(|(name, pattern)| (name.to_owned(), pattern.to_owned()));
        record::encode(&Role { grants: grants.collect() }).unwrap()
    });
    let token = (0..USER_COUNT).prop_map(|user| {
        let token = Token {
            user: format!("u{user}"),
            name: String::new(),
            sha256: String::new(),
            created_at_ms: 0,
            expires_at_ms: None,
            is_login: false,
        };
        record::encode(&token).unwrap()
    });

    prop_oneof![
        3 => ((0..USER_COUNT).prop_map(|n| format!("{USER_PREFIX}u{n}")), prop::option::weighted(0.8, user)),
        1 => ((0..ROLE_COUNT).prop_map(|n| format!("{ROLE_PREFIX}r{n}")), prop::option::weighted(0.8, role)),
        1 => ((0..5).prop_map(|n| format!("{TOKEN_PREFIX}t{n}")), prop::option::weighted(0.8, token)),
    ]
}

fn check_index(policy: &Policy) {
    let has_administrator = policy.users.keys().any(|name| policy.is_administrator(name));
    assert_eq!(policy.has_administrator(), has_administrator);

    for role in (0..ROLE_COUNT).map(|role| format!("r{role}")) {
        let holders = policy.users.iter().filter(|(_, user)| user.roles.contains(&role));
        assert_eq!(policy.holders_of(&role), holders.map(|(name, _)| name.clone()).collect::<Vec<_>>());
    }
    for user in (0..USER_COUNT).map(|user| format!("u{user}")) {
        let tokens = policy.tokens.iter().filter(|(_, token)| token.user == user);
        assert_eq!(policy.tokens_of(&user), tokens.map(|(id, _)| id.clone()).collect::<Vec<_>>());
    }
}

proptest! {
    #![proptest_config(config(16))]

    #[test]
    fn an_updated_policy_agrees_with_its_records(
        changes in prop::collection::vec(prop::collection::vec(edit(), 1..5), 30),
    ) {
        let mut records = SystemRecords::new();
        let mut policy = Policy::default();
        for edits in changes {
            let earlier = records.clone();
            for (key, record) in edits {
                match record {
                    Some(record) => records.insert(key.into(), record.into()),
                    None => records.remove(&*key),
                };
            }
            let next = policy.updated(1, Policy::changed_records(&earlier, &records)).unwrap();

            let whole = Policy::decode(1, records.iter().map(|(key, bytes)| (&**key, &**bytes))).unwrap();
            prop_assert!(next.users.iter().eq(&whole.users));
            prop_assert!(next.roles.iter().eq(&whole.roles));
            prop_assert!(next.tokens.iter().eq(&whole.tokens));
            check_index(&next);

            let is_writer = |name: &&Text| next.write_patterns(name).next().is_some() && !next.is_privileged(name);
            let writers: BTreeSet<_> = next.users.keys().filter(is_writer).collect();
            prop_assert_eq!(next.has_several_writers(), writers.len() > 1);

            let affected = policy.affected_users(&next);
            for name in policy.users.keys().chain(next.users.keys()) {
                prop_assert_eq!(next.has_writer_besides(name), writers.iter().any(|writer| *writer != name));
                let user = policy.users.get(name);
                let mut roles = user.iter().flat_map(|user| &user.roles);
                let has_changed_role = roles.any(|role| policy.roles.get(&**role) != next.roles.get(&**role));
                prop_assert_eq!(affected.contains(name), user != next.users.get(name) || has_changed_role);
            }

            // A planned change edits the tables directly.
            policy.users = next.users.clone();
            policy.roles = next.roles.clone();
            policy.tokens = next.tokens.clone();
            check_index(&policy);

            policy = next;
        }
    }
}

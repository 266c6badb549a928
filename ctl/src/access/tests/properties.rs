//! What holds for all states and files.

use std::collections::{BTreeMap, BTreeSet};

use proptest::collection::{btree_map, btree_set, vec};
use proptest::option;
use proptest::prelude::*;
use proptest::sample::select;
use proptest::test_runner::TestRunner;
use vaylix_rules::glob::Pattern;
use vaylix_rules::secrets::usual_patterns;

use super::{KEEP, cluster, execute, new_cluster, read};
use crate::access::export::export;
use crate::access::model::*;
use crate::access::plan::{Plan, Pruning};
use crate::files::tests::fixed_seed;

// Names that YAML would misread, and names that a role and a user share.
const ROLES: [&str; 4] = ["a-web", "a: b", "no", ADMIN_ROLE];
const USERS: [&str; 3] = ["a-web", "<<", "007"];
const PATTERNS: [&str; 7] = ["*", "a/*", "a/x/*", "b/*", "*/x/*", "a/?/1", "b/x/1"];
const KEYS: [&str; 7] = ["a/x/1", "a/x/2", "a/y/1", "a/y/2", "b/x/1", "b/y/1", "c"];
const PREFIXES: [&str; 3] = ["a/", "a/x.", "é #/"];

fn text(choices: &'static [&'static str]) -> impl Strategy<Value = String> {
    select(choices).prop_map(str::to_owned)
}

fn link() -> impl Strategy<Value = Link> {
    let permission = text(&["read", "read", "read", "write", "write", "evaluate", "admin"]);
    let grant = (text(&ROLES[..3]), permission, text(&PATTERNS))
        .prop_map(|(role, permission, pattern)| Link::Grant { role, grant: Grant { permission, pattern } });
    let holder = (text(&USERS), text(&ROLES)).prop_map(|(user, role)| Link::Holder { user, role });

    let condition =
        (text(&["sub", "a=b"]), text(&["x=1*"])).prop_map(|(claim, value)| Condition { claim, value });
    let target = prop_oneof![text(&ROLES).prop_map(Object::Role), text(&USERS).prop_map(Object::User)];
    let trust = (target, text(&["corp", "k8s"]), btree_set(condition, 1..3))
        .prop_map(|(target, issuer, conditions)| Link::Trust { target, rule: Rule { issuer, conditions } });

    prop_oneof![3 => grant, 2 => holder, 1 => trust]
}

/// Those of the prefix, and its quota.
fn settings() -> impl Strategy<Value = (Option<Settings>, bool, Option<u64>)> {
    let history = (select(&[1500, 86_400_000, History::DEFAULT.age_ms][..]), select(&[70_001, 16 << 20][..]))
        .prop_map(|(age_ms, bytes)| History { age_ms, bytes });
    let secrets = btree_set(text(&["usual", "*password"]), 0..2);
    let settings = (option::of(history), secrets, option::of(text(&["v2", "v3"])), any::<bool>()).prop_map(
        |(history, secrets, bucketing, audit)| {
            let flags = history.and(bucketing).map(|bucketing| FlagSet { name: String::new(), bucketing });
            Settings { history, secrets, flags, audit }
        },
    );
    (option::of(settings), any::<bool>(), option::of(select(&[1, 5000, 50 << 20][..])))
}

fn state() -> impl Strategy<Value = State> {
    let prefixes = btree_map(text(&PREFIXES), settings(), 0..3);
    (vec(link(), 0..12), prefixes, btree_set(text(&PREFIXES), 0..3)).prop_map(
        |(links, prefixes, empty_prefixes)| {
            let mut state = State { empty_prefixes, ..new_cluster() };
            for link in links {
                state.access.objects.insert(link.subject());
                if let Link::Holder { role, .. } = &link {
                    state.access.objects.insert(Object::Role(role.clone()));
                }
                state.access.links.insert(link);
            }

            for (prefix, (settings, has_usual, quota)) in prefixes {
                state.access.quotas.extend(quota.map(|bytes| (prefix.clone(), bytes)));
                let Some(mut settings) = settings else { continue };
                if has_usual {
                    settings.secrets.extend(usual_patterns(&prefix));
                }
                if let Some(set) = &mut settings.flags {
                    set.name = format!("set-{}", prefix.len());
                }
                state.access.settings.insert(prefix, settings);
            }
            state
        },
    )
}

/// Text that often looks like a slip.
fn odd_text() -> impl Strategy<Value = String> {
    const PARTS: [&str; 18] =
        ["a", "Usual", "off", "/", ".", "*", " ", ",", "!", "$", "{", "}", "[", "]", "|", "\\", "=", "\""];
    vec(text(&PARTS), 1..4).prop_map(|parts| parts.concat())
}

fn whole_export(state: &State) -> String {
    export(state, &["*".to_owned()], &["*".to_owned()]).unwrap()
}

/// What each login may do with each key. It uses none of the rules by which plans compare grants.
fn rights(access: &Access) -> BTreeSet<(String, &'static str, &'static str)> {
    let mut roles = BTreeMap::<String, Vec<&str>>::new();
    let roles_of = |name: &str| -> Vec<&str> {
        let held = access.links.iter().filter_map(|link| match link {
            Link::Holder { user, role } if user == name => Some(&**role),
            _ => None,
        });
        held.collect()
    };
    for link in &access.links {
        let (login, held) = match link {
            Link::Grant { .. } => continue,
            Link::Holder { user, role } => (format!("user {user}"), vec![&**role]),
            Link::Trust { target: Object::Role(role), rule } => (format!("person {rule:?}"), vec![&**role]),
            Link::Trust { target: Object::User(user), rule } => (format!("program {rule:?}"), roles_of(user)),
        };
        roles.entry(login).or_default().extend(held);
    }

    let mut rights = BTreeSet::new();
    for (login, held) in roles {
        for link in &access.links {
            let Link::Grant { role, grant } = link else { continue };
            let permissions: &[_] = match (&*grant.permission, &*grant.pattern) {
                _ if !held.contains(&&**role) => &[],
                ("admin", "*") => &["admin", "read", "write", "evaluate"],
                ("read", _) => &["read", "evaluate"],
                ("write", _) => &["write"],
                ("evaluate", _) => &["evaluate"],
                _ => &[],
            };
            for key in KEYS.into_iter().filter(|key| Pattern::new(&grant.pattern).matches(key)) {
                rights.extend(permissions.iter().map(|permission| (login.clone(), *permission, key)));
            }
        }
    }
    rights
}

/// The secret patterns and audited prefixes.
fn protections(access: &Access) -> BTreeSet<(String, Option<String>)> {
    let mut protections = BTreeSet::new();
    for (prefix, settings) in &access.settings {
        protections.extend(settings.secrets.iter().map(|pattern| (prefix.clone(), Some(pattern.clone()))));
        if settings.audit {
            protections.insert((prefix.clone(), None));
        }
    }
    protections
}

/// Executes the plan, and checks the cluster after each step.
fn check_each_step(text: &str, mut state: State, pruning: Pruning, plan: &Plan) {
    let files = read(text);
    let before = state.access.clone();
    let allowed = &rights(&before) | &rights(&plan.after);
    let kept = &rights(&before) & &rights(&plan.after);
    let all_protections = &protections(&before) | &protections(&plan.after);

    for (index, step) in plan.steps.iter().enumerate() {
        let links = state.access.links.clone();
        execute(&mut state, step);

        let now = rights(&state.access);
        assert!(now.is_subset(&allowed), "{step:?} gives {:?}", &now - &allowed);
        assert!(now.is_superset(&kept), "{step:?} takes {:?}", &kept - &now);
        if links != state.access.links {
            assert_eq!(protections(&state.access), all_protections, "{step:?}");
        }

        // After the last step, this is the second apply.
        let again = Plan::new(&files, &state, pruning);
        assert_eq!(again.steps, plan.steps[index + 1..], "after {step:?}");
    }

    assert_eq!(state.access, plan.after);
    assert!(files.access.links.is_subset(&state.access.links));
    let mut removed = before.links.difference(&state.access.links);
    assert!(!removed.clone().any(Link::gives_admin_role));
    if !pruning.prune {
        assert!(removed.all(|link| files.access.objects.contains(&link.subject())));
        assert!(before.objects.is_subset(&state.access.objects));
        assert!(before.settings.keys().all(|prefix| state.access.settings.contains_key(prefix)));
    }
}

#[test]
fn every_step_is_safe_and_an_interrupted_plan_continues() {
    const CASES: u32 = 512;
    let executed_count = std::cell::Cell::new(0);

    let cases = (state(), state(), text(&["*", "*", "a*"]), any::<bool>());
    let mut runner = TestRunner::new(ProptestConfig { cases: CASES, ..fixed_seed() });
    let outcome = runner.run(&cases, |(state, wanted, names, prune)| {
        let Some(text) = export(&wanted, &[names], &["a/".to_owned()]) else { return Ok(()) };
        let pruning = Pruning { prune, allow_empty: true };
        let plan = Plan::new(&read(&text), &state, pruning);
        // Doubt about the owner of a role does not affect the steps.
        if plan.obstacles.iter().all(|obstacle| obstacle.contains("may belong to another team")) {
            executed_count.set(executed_count.get() + 1);
            check_each_step(&text, state, pruning, &plan);
        }
        Ok(())
    });

    outcome.unwrap();
    // Refusing every plan would be safe too.
    assert!(executed_count.get() > CASES * 3 / 4, "{executed_count:?}");
}

/// Checks a plan that begins with a step that must wait.
fn check_with_first_step(first: &str) {
    let state = cluster("roles: {r: {read: [a/*]}}\nusers: {old: {roles: [r]}, new: {}}");
    let text = "roles: {r: {read: [a/x/*]}}\nusers: {old: {roles: [r]}, new: {roles: [r]}}";
    let mut plan = Plan::new(&read(text), &state, KEEP);
    plan.steps.sort_by_key(|step| step.to_string() != first);
    check_each_step(text, state, KEEP, &plan);
}

#[test]
#[should_panic(expected = "gives")]
fn the_check_notices_a_holder_who_is_added_too_early() {
    check_with_first_step("user new: role r");
}

#[test]
#[should_panic(expected = "takes")]
fn the_check_notices_a_grant_that_is_removed_too_early() {
    check_with_first_step("role r: read on a/*");
}

proptest! {
    #![proptest_config(fixed_seed())]

    #[test]
    fn an_export_equals_its_cluster_and_builds_the_same_in_another(state in state()) {
        let files = read(&whole_export(&state));
        let plan = Plan::new(&files, &state, Pruning { prune: true, allow_empty: false });
        prop_assert!(plan.steps.is_empty() && plan.drift.is_empty() && plan.obstacles.is_empty(), "{plan:?}");

        let mut other = new_cluster();
        let plan = Plan::new(&files, &other, KEEP);
        prop_assert!(plan.obstacles.is_empty(), "{plan:?}");
        plan.steps.iter().for_each(|step| execute(&mut other, step));
        prop_assert_eq!(other.access, state.access);
    }

    #[test]
    fn an_export_states_any_text_so_that_it_is_read_as_it_is(
        (permission, pattern) in (text(&["read", "backup"]), odd_text()),
        conditions in btree_set((prop_oneof![text(&["sub"]), odd_text()], odd_text()), 1..3),
        (prefix, secrets, flags) in (odd_text(), btree_set(odd_text(), 0..3), option::of(odd_text())),
        owned in odd_text(),
    ) {
        let role = Object::Role("r".into());
        let conditions = conditions.into_iter().map(|(claim, value)| Condition { claim, value }).collect();
        let flags = flags.map(|name| FlagSet { name, bucketing: "v3".into() });
        let settings = Settings { history: Some(History::DEFAULT), secrets, flags, audit: false };
        let prefix = prefix.replace('*', "a");

        let mut state = State::default();
        state.access.objects.insert(role.clone());
        state.access.links.insert(Link::Grant { role: "r".into(), grant: Grant { permission, pattern } });
        state.access.links.insert(Link::Trust { target: role, rule: Rule { issuer: "k".into(), conditions } });
        state.access.settings.insert(prefix.clone(), settings);

        let files = read(&export(&state, &["r".to_owned(), owned.clone()], &[prefix]).unwrap());
        prop_assert!(files.owned_names.contains_key(&owned));
        prop_assert_eq!(files.access, state.access);
    }

    #[test]
    fn every_other_cluster_differs_from_an_export(state in state(), other in state()) {
        let plan = Plan::new(&read(&whole_export(&state)), &other, KEEP);
        prop_assert_eq!(plan.steps.is_empty() && plan.drift.is_empty(), state.access == other.access);
    }
}

//! Finds what a server would refuse in the middle of a plan. Most of its requests have no dry run, and none can
//! check a sequence of changes.

use std::collections::{BTreeMap, BTreeSet};

use super::file::Files;
use super::model::{Access, Condition, Link, Object, Rule, State, privileged};
use super::pattern::{GAPPED_CHARS_MAX, has_long_gapped_part};

// The fixed limits of a server.
const NAME_BYTES_MAX: usize = 256;
const CONDITIONS_MAX: usize = 16;
const CONDITION_BYTES_MAX: usize = 2048;
const RULES_MAX: usize = 4096;
const PREFIXES_MAX: usize = 256;
const QUOTAS_MAX: usize = 1024;
const SECRETS_MAX: usize = 32;
const ALL_HISTORY_BYTES_MAX: u64 = 4 << 30;

const RESERVED_USER: &str = "anonymous";

/// `meanwhile` has the settings and quotas at the time when the cluster has the most.
pub(super) fn obstacles(files: &Files, state: &State, meanwhile: &Access, after: &Access) -> Vec<String> {
    let mut obstacles = objects(files, state);
    obstacles.extend(links(files, &state.access, after));
    obstacles.extend(settings(files, meanwhile));
    obstacles.extend(totals(&state.access, meanwhile, after));

    let present = administrators(&state.access, state);
    if !present.is_empty() && present.is_disjoint(&administrators(after, state)) {
        obstacles.push("the plan takes `admin` from every administrator who has a password".to_owned());
    }
    obstacles
}

fn objects(files: &Files, state: &State) -> Vec<String> {
    let privileged = privileged(state.access.links.iter());
    let holds_own_role = |name: &str| {
        state.access.links.contains(&Link::Holder { user: name.to_owned(), role: name.to_owned() })
    };
    let mut obstacles = Vec::new();

    for (object, place) in &files.object_places {
        let name = object.name();
        let is_user = matches!(object, Object::User(_));
        let is_app = is_user && files.apps.contains(name);
        let is_new = !state.access.objects.contains(object);
        let is_readable =
            name.len() <= NAME_BYTES_MAX && !name.contains(char::is_control) && name.trim() == name;

        let problem = if is_user && state.people.contains_key(name) {
            format!("{name} logs in through single sign-on, and gets roles only from trust rules")
        } else if is_app && privileged.contains(object) {
            format!("{name} is an administrator, and cannot become an application")
        } else if is_app && state.password_users.contains(name) && !holds_own_role(name) {
            format!("{name} is a person with a password, and cannot become an application")
        } else if is_new && is_user && name == RESERVED_USER {
            format!("the name {name} is reserved")
        } else if is_new && !is_readable {
            format!(
                "a name can have at most {NAME_BYTES_MAX} bytes, and no control characters or outer spaces"
            )
        } else {
            continue;
        };
        obstacles.push(format!("{place}: {problem}"));
    }

    // An application is two objects in one place.
    obstacles.sort();
    obstacles.dedup();
    obstacles
}

fn links(files: &Files, before: &Access, after: &Access) -> Vec<String> {
    let mut obstacles = Vec::new();
    for (link, place) in &files.link_places {
        match link {
            Link::Holder { role, .. } if !after.objects.contains(&Object::Role(role.clone())) => {
                obstacles.push(format!("{place}: the files do not list the role {role}, and it would not exist"));
            }
            Link::Trust { rule, .. } if !is_valid(rule) => obstacles.push(format!(
                "{place}: a trust rule needs 1 to {CONDITIONS_MAX} conditions of at most {CONDITION_BYTES_MAX} \
                 bytes in total, and no value can be only *"
            )),
            // An earlier release may have accepted the grant.
            Link::Grant { grant, .. } if has_long_gapped_part(&grant.pattern) && !before.links.contains(link) => {
                obstacles.push(format!(
                    "{place}: a pattern segment between two `*` that contains `?` can have at most \
                     {GAPPED_CHARS_MAX} characters"
                ));
            }
            Link::Grant { .. } | Link::Holder { .. } | Link::Trust { .. } => {}
        }
    }
    obstacles
}

fn is_valid(Rule { conditions, .. }: &Rule) -> bool {
    let bytes: usize = conditions.iter().map(|Condition { claim, value }| claim.len() + value.len()).sum();
    (1..=CONDITIONS_MAX).contains(&conditions.len())
        && bytes <= CONDITION_BYTES_MAX
        && conditions.iter().all(|condition| condition.value != "*")
}

fn settings(files: &Files, meanwhile: &Access) -> Vec<String> {
    let mut obstacles = Vec::new();
    let mut flag_prefixes = BTreeMap::new();

    for (prefix, settings) in &meanwhile.settings {
        if settings.secrets.len() > SECRETS_MAX {
            obstacles.push(format!(
                "{}: a prefix can have at most {SECRETS_MAX} secret patterns, including those that the plan \
                 removes last",
                files.place_of_prefix(prefix)
            ));
        }
        if let Some(set) = &settings.flags
            && let Some(other) = flag_prefixes.insert(&set.name, prefix)
        {
            let listed = if files.access.settings.get(prefix) == Some(settings) { prefix } else { other };
            obstacles.push(format!(
                "{}: the flag set {} cannot be under both {other} and {prefix}; to move it, end it in one apply \
                 and start it in the next",
                files.place_of_prefix(listed),
                set.name
            ));
        }
    }
    obstacles
}

fn totals(before: &Access, meanwhile: &Access, after: &Access) -> Vec<String> {
    let rule_count =
        before.links.union(&after.links).filter(|link| matches!(link, Link::Trust { .. })).count();
    let counts = [
        (rule_count, RULES_MAX, "trust rules"),
        (meanwhile.settings.len(), PREFIXES_MAX, "managed prefixes"),
        (meanwhile.quotas.len(), QUOTAS_MAX, "quotas"),
    ];

    let mut obstacles = Vec::new();
    for (count, max, what) in counts.into_iter().filter(|(count, max, _)| count > max) {
        obstacles
            .push(format!("the plan needs {count} {what} at one time, but a cluster can have at most {max}"));
    }

    let histories = meanwhile.settings.values().filter_map(|settings| settings.history);
    if histories.fold(0, |sum: u64, history| sum.saturating_add(history.bytes)) > ALL_HISTORY_BYTES_MAX {
        obstacles.push("the history sizes of all prefixes can total at most 4GiB at one time".to_owned());
    }
    obstacles
}

/// A server refuses to lose the last of these.
fn administrators<'a>(access: &'a Access, state: &State) -> BTreeSet<&'a str> {
    let mut by_user = access.grants_by_user();
    by_user.retain(|user, grants| {
        state.password_users.contains(*user) && grants.iter().any(|grant| grant.is_admin())
    });
    by_user.into_keys().collect()
}

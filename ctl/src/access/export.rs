//! Writes the access of a cluster as a file.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Map, Value, json};
use vaylix_rules::glob::Pattern;
use vaylix_rules::secrets::usual_patterns;

use super::file::{LITERAL, USUAL, pattern_under};
use super::model::{Condition, FlagSet, History, Link, Object, Settings, State, privileged};
use super::slips;
pub(super) use crate::commands::configuration::prefixes::duration;
use crate::render::yaml;

type Fields = Map<String, Value>;

/// The file for the objects that these entries of `owns` match. None if there are no such objects.
pub(crate) fn export(state: &State, names: &[String], prefixes: &[String]) -> Option<String> {
    let [roles, apps, users] = objects(state, names);
    let sections =
        [("roles", roles), ("apps", apps), ("users", users), ("prefixes", prefix_entries(state, prefixes))];

    let mut text = String::new();
    for (name, entries) in sections.into_iter().filter(|(_, entries)| !entries.is_empty()) {
        text.push_str(&yaml::document(&json!({ name: entries })));
    }
    if text.is_empty() {
        return None;
    }

    let names: Vec<_> = names.iter().map(|name| stated(name, "pattern", slips::of_pattern)).collect();
    let prefixes: Vec<_> =
        prefixes.iter().map(|prefix| stated(prefix, "prefix", slips::of_owned_prefix)).collect();

    // With `owns` at the end, a file that is cut off cannot prune.
    Some(text + &yaml::document(&json!({ "owns": { "names": names, "prefixes": prefixes } })))
}

/// The entries of `roles`, `apps` and `users`.
fn objects(state: &State, names: &[String]) -> [Fields; 3] {
    let is_chosen = |object: &&Object| names.iter().any(|name| Pattern::new(name).matches(object.name()));
    let mut entries: BTreeMap<_, _> =
        state.access.objects.iter().filter(is_chosen).map(|object| (object.clone(), Fields::new())).collect();

    for link in &state.access.links {
        let subject = link.subject();
        let (field, item) = match link {
            Link::Grant { .. } if subject.is_admin_role() => continue,
            Link::Grant { grant, .. } => {
                let find_slip = |text: &str| slips::of_grant(&grant.permission, text);
                (&*grant.permission, stated(&grant.pattern, "pattern", find_slip))
            }
            Link::Holder { role, .. } => ("roles", json!(role)),
            Link::Trust { rule, .. } => {
                let when: Vec<_> =
                    rule.conditions.iter().map(|one| condition(one, &rule.conditions)).collect();
                ("trust", json!({ "issuer": rule.issuer, "when": when }))
            }
        };
        let list = entries.get_mut(&subject).map(|fields| fields.entry(field).or_insert_with(|| json!([])));
        if let Some(Value::Array(items)) = list {
            items.push(item);
        }
    }

    let privileged = privileged(state.access.links.iter());
    let mut roles = Fields::new();
    let mut apps = Fields::new();
    let mut users = Fields::new();
    // Roles sort before users.
    for (object, mut fields) in entries {
        let name = object.name();
        let is_app = fields.get("roles") == Some(&json!([name]))
            && roles.get(name).is_some_and(|role| role.get("trust").is_none())
            && !privileged.contains(&object)
            && !state.password_users.contains(name);

        if is_app && let Some(Value::Object(grants)) = roles.remove(name) {
            fields.remove("roles");
            fields.extend(grants);
            apps.insert(name.to_owned(), fields.into());
        } else if matches!(object, Object::User(_)) {
            users.insert(name.to_owned(), fields.into());
        } else if !object.is_admin_role() || !fields.is_empty() {
            roles.insert(name.to_owned(), fields.into());
        }
    }
    [roles, apps, users]
}

/// The text, in the long form `{LONG_NAME: TEXT}` if it would be refused as a slip.
fn stated(text: &str, long_name: &str, find_slip: impl Fn(&str) -> Option<String>) -> Value {
    if find_slip(text).is_some() { json!({ long_name: text }) } else { json!(text) }
}

fn condition(condition: &Condition, all: &BTreeSet<Condition>) -> Value {
    let Condition { claim, value } = condition;
    if claim.contains('=') || slips::of_condition(condition, all).is_some() {
        json!({ "claim": claim, "value": value })
    } else {
        json!(format!("{claim}={value}"))
    }
}

fn prefix_entries(state: &State, owned: &[String]) -> Fields {
    let patterns: Vec<_> = owned.iter().map(|prefix| pattern_under(prefix)).collect();
    let mut entries = Fields::new();

    for prefix in state.access.prefixes() {
        if !patterns.iter().any(|owned| Pattern::new(owned).matches(prefix)) {
            continue;
        }
        let mut fields =
            state.access.settings.get(prefix).map(|own| settings(prefix, own)).unwrap_or_default();
        if let Some(&bytes) = state.access.quotas.get(prefix) {
            fields.insert("quota".to_owned(), size(bytes).into());
        }
        if slips::of_prefix(prefix).is_some() {
            fields.insert(LITERAL.to_owned(), true.into());
        }
        entries.insert(prefix.to_owned(), fields.into());
    }
    entries
}

fn settings(prefix: &str, Settings { history, secrets, flags, audit }: &Settings) -> Fields {
    let mut fields = Fields::new();
    let mut set = |name: &str, value: Value| fields.insert(name.to_owned(), value);

    set("history", history.map_or_else(|| "off".to_owned(), |history| duration(history.age_ms)).into());
    if let Some(History { bytes, .. }) = *history
        && bytes != History::DEFAULT.bytes
    {
        set("history_bytes", size(bytes).into());
    }

    let (has_usual, own) = split_usual(prefix, secrets);
    let mut items: Vec<_> = own.into_iter().map(|pattern| secret(prefix, pattern)).collect();
    if has_usual {
        items.insert(0, USUAL.into());
    }
    // Only a flag set has no patterns by default.
    if !items.is_empty() || flags.is_none() {
        set("secrets", items.into());
    }

    if let Some(FlagSet { name, bucketing }) = flags {
        set("flags", stated(name, "name", slips::of_flag_set));
        if bucketing != FlagSet::BUCKETING_DEFAULT {
            set("bucketing", json!(bucketing));
        }
    }
    if *audit {
        set("audit", true.into());
    }
    fields
}

fn secret(prefix: &str, pattern: &str) -> Value {
    if pattern.eq_ignore_ascii_case(USUAL) {
        return json!({ "pattern": pattern });
    }
    stated(pattern, "pattern", |text| slips::of_secret(prefix, text))
}

/// Whether the patterns include all the usual ones, and those that remain to be listed.
pub(super) fn split_usual<'a>(prefix: &str, secrets: &'a BTreeSet<String>) -> (bool, Vec<&'a str>) {
    let usual: BTreeSet<_> = usual_patterns(prefix).collect();
    let has_usual = usual.is_subset(secrets);
    let own = secrets.iter().filter(|pattern| !(has_usual && usual.contains(*pattern)));
    (has_usual, own.map(String::as_str).collect())
}

/// A size in the largest unit that divides it.
pub(super) fn size(bytes: u64) -> String {
    const UNITS: [(u64, &str); 8] = [
        (1 << 40, "TiB"),
        (1_000_000_000_000, "TB"),
        (1 << 30, "GiB"),
        (1_000_000_000, "GB"),
        (1 << 20, "MiB"),
        (1_000_000, "MB"),
        (1 << 10, "KiB"),
        (1000, "kB"),
    ];
    let (worth, unit) = UNITS.into_iter().find(|(worth, _)| bytes.is_multiple_of(*worth)).unwrap_or((1, "B"));
    format!("{}{unit}", bytes / worth)
}

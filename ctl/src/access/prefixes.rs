//! The steps for prefixes. What protects keys comes before any change of access, and what ends a protection after all.

use super::export::duration;
use super::model::{Access, History, Settings};
use super::step::Step;

/// The steps before and after those for roles and users.
pub(super) struct PrefixSteps {
    pub(super) first: Vec<Step>,
    pub(super) last: Vec<Step>,
    /// The settings and quotas between the two.
    pub(super) meanwhile: Access,
}

pub(super) fn steps(before: &Access, after: &Access) -> PrefixSteps {
    let mut first = Vec::new();
    let mut last = Vec::new();
    let mut meanwhile =
        Access { settings: before.settings.clone(), quotas: before.quotas.clone(), ..Access::default() };

    for (prefix, wanted) in &after.settings {
        let present = before.settings.get(prefix);
        let both = present.map_or_else(|| wanted.clone(), |present| combined(present, wanted));
        if present != Some(&both) {
            first.push(Step::SetPrefix {
                prefix: prefix.clone(),
                before: present.cloned(),
                after: both.clone(),
            });
        }
        if both != *wanted {
            last.push(Step::SetPrefix {
                prefix: prefix.clone(),
                before: Some(both.clone()),
                after: wanted.clone(),
            });
        }
        meanwhile.settings.insert(prefix.clone(), both);
    }
    for prefix in before.settings.keys().filter(|prefix| !after.settings.contains_key(*prefix)) {
        last.push(Step::DeletePrefix { prefix: prefix.clone() });
    }

    for (prefix, &wanted) in &after.quotas {
        let present = meanwhile.quotas.insert(prefix.clone(), wanted);
        if present != Some(wanted) {
            first.push(Step::SetQuota { prefix: prefix.clone(), before: present, after: Some(wanted) });
        }
    }
    for (prefix, &present) in before.quotas.iter().filter(|(prefix, _)| !after.quotas.contains_key(*prefix)) {
        last.push(Step::SetQuota { prefix: prefix.clone(), before: Some(present), after: None });
    }

    PrefixSteps { first, last, meanwhile }
}

/// The settings that mask, audit, record and serve all that either does.
fn combined(present: &Settings, wanted: &Settings) -> Settings {
    let history = match (present.history, wanted.history) {
        (Some(one), Some(other)) => {
            Some(History { age_ms: one.age_ms.max(other.age_ms), bytes: one.bytes.max(other.bytes) })
        }
        (one, other) => one.or(other),
    };
    Settings {
        history,
        secrets: &present.secrets | &wanted.secrets,
        flags: wanted.flags.clone().or_else(|| present.flags.clone()),
        audit: present.audit || wanted.audit,
    }
}

/// What the changes of settings cost: history, masking, auditing and flag sets.
pub(super) fn warnings(before: &Access, after: &Access) -> Vec<String> {
    let mut warnings = Vec::new();

    for (prefix, wanted) in &after.settings {
        let losses = match before.settings.get(prefix) {
            Some(present) => losses(present, wanted),
            // The history of its keys moves to a new prefix. Secret patterns and auditing apply from the enclosing one.
            None => Vec::from_iter(
                enclosing(before, prefix).and_then(|enclosing| lost_history(enclosing, wanted)),
            ),
        };
        warnings.extend(losses.into_iter().map(|loss| format!("prefix {prefix}: {loss}")));
    }

    for (prefix, present) in
        before.settings.iter().filter(|(prefix, _)| !after.settings.contains_key(*prefix))
    {
        // The history of its keys moves to the enclosing prefix, also that of deleted keys.
        let history = enclosing(after, prefix).and_then(|enclosing| enclosing.history);
        let mut losses = losses(present, &Settings { history, ..Settings::default() });
        if present.history.is_some() && history.is_some() {
            losses.insert(0, "its history stays, under the settings of the enclosing prefix".to_owned());
        }
        warnings.extend(losses.into_iter().map(|loss| format!("prefix {prefix}: {loss}")));
    }
    warnings
}

/// The settings of the longest managed prefix with which this one begins.
fn enclosing<'a>(access: &'a Access, prefix: &str) -> Option<&'a Settings> {
    access.settings.iter().rfind(|(other, _)| prefix.starts_with(*other)).map(|(_, settings)| settings)
}

fn losses(present: &Settings, wanted: &Settings) -> Vec<String> {
    let mut losses = Vec::from_iter(lost_history(present, wanted));

    if !present.secrets.is_subset(&wanted.secrets) {
        losses.push("secret patterns are removed, which can unmask keys and their history".to_owned());
    }
    if present.audit && !wanted.audit {
        losses.push("auditing is turned off".to_owned());
    }
    match (&present.flags, &wanted.flags) {
        (Some(old), Some(new)) if old == new => {}
        (Some(old), Some(new)) if old.name == new.name => {
            losses.push("with another bucketing, percentage rollouts select other users".to_owned());
        }
        (Some(old), _) => losses.push(format!("the flag set {} is no longer served", old.name)),
        (None, _) => {}
    }
    losses
}

fn lost_history(present: &Settings, wanted: &Settings) -> Option<String> {
    let old = present.history?;
    match wanted.history {
        None => Some("its history is erased".to_owned()),
        Some(new) if new.age_ms < old.age_ms => {
            Some(format!("changes older than {} are erased from the history", duration(new.age_ms)))
        }
        Some(new) if new.bytes < old.bytes => Some("the smaller history can erase old changes".to_owned()),
        Some(_) => None,
    }
}

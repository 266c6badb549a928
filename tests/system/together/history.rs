//! Checks the history of the managed prefixes. Each step adds its changes to it and takes nothing away in
//! silence, so a replay of it gives the keys.

use vaylix_admin_proto::v1::shown_value::Content;
use vaylix_admin_proto::v1::{HistoryChange, ShownValue};

use crate::checks::{Findings, Transition};
use crate::rows::Effect;
use crate::steps::BULK_PREFIX;
use crate::views::{Entry, State};

pub(crate) fn check(transition: &Transition<'_>, findings: &mut Findings) {
    check_new_records(transition, findings);
    check_old_records(transition, findings);
    // The history cannot hold the changes of the bulk. What counts is what they do to those of other keys.
    for key in transition.changed_keys().into_iter().filter(|key| !key.starts_with(BULK_PREFIX)) {
        check_change(transition, key, findings);
    }
}

/// The value in a record; none if the key was missing.
pub(crate) fn text_in(shown: Option<&ShownValue>) -> Option<&str> {
    match shown?.content.as_ref()? {
        Content::Text(text) => Some(text),
        Content::Value(_) => Some("bytes that no step has written"),
    }
}

fn has_history(state: &State, key: &str) -> bool {
    state.prefix_of(key).is_some_and(|managed| managed.history == Some(true))
}

/// The newest record of a key that has changed has its value.
fn check_change(transition: &Transition<'_>, key: &str, findings: &mut Findings) {
    let Transition { before, after, .. } = transition;
    let Some(managed) = after.prefix_of(key) else { return };
    if !has_history(before, key) || !has_history(after, key) || managed.earliest_revision > before.revision {
        return;
    }
    let (old, new) = transition.entries(key);
    let is_setting = |entry: Option<&Entry>| entry.is_some_and(|entry| entry.lease == 0);
    let value = new.map(|new| new.value.as_str());
    if old.map(|old| old.value.as_str()) == value && is_setting(old) == is_setting(new) {
        return;
    }
    let kind = if is_setting(new) || is_setting(old) && new.is_none() {
        "history/change-is-missing"
    } else if is_setting(old) {
        "history/lease-hides-change"
    } else if !managed.flags.is_empty() && old.is_none() {
        "history/lease-hides-new-flag"
    } else if before.history_of(key).next().is_some() {
        if old.is_none() { "history/lease-hides-value-of-deleted-key" } else { "history/lease-hides-change" }
    } else {
        // A registration or a lock.
        return;
    };
    let newest = after.history_of(key).next();
    if newest.is_none_or(|newest| !newest.erased && text_in(newest.after.as_ref()) != value) {
        let told = newest.map(|newest| (&newest.cause, text_in(newest.after.as_ref())));
        findings.add(kind, format!("the history of {key} ends with {told:?}, but it is {new:?}"));
    }
}

/// Each new record tells of a change by this step, with its author and the value before it.
fn check_new_records(transition: &Transition<'_>, findings: &mut Findings) {
    let Transition { step, before, after, .. } = transition;
    let is_new =
        |record: &&HistoryChange| record.revision > before.revision && !record.key.starts_with(BULK_PREFIX);
    // The oldest record of a key has the value before the step.
    let mut seen = Vec::new();
    for record in after.history.iter().rev().filter(is_new) {
        let key = &record.key;
        let (old, new) = transition.entries(key);
        let told = text_in(record.before.as_ref());
        if old == new {
            findings.add("history/change-is-invented", format!("{key} has not changed: {record:?}"));
        } else if !seen.contains(&key)
            && old.is_none_or(|old| old.lease == 0)
            && !record.erased
            && told != old.map(|old| old.value.as_str())
        {
            findings.add(
                "history/wrong-old-value",
                format!("{key} is said to have been {told:?}, but was {old:?}"),
            );
        }
        seen.push(key);

        // What a lease or a queue does may be told as the change of its owner, or without an author.
        let leases = [old, new].map(|entry| entry.map_or(0, |entry| entry.lease));
        let is_owner = |lease| before.leases.get(lease) == Some(&record.user);
        let may_be_anonymous = leases != [0, 0] || transition.effect() == Effect::Lapse;
        let is_true = record.user == step.actor
            || leases.iter().any(is_owner)
            || record.user.is_empty() && may_be_anonymous;
        if !is_true {
            findings.add(
                "history/wrong-author",
                format!("{} has changed {key}, not {:?}", step.actor, record.user),
            );
        }
    }
}

/// An earlier record stays as it is, unless the history tells that it is gone.
fn check_old_records(transition: &Transition<'_>, findings: &mut Findings) {
    let Transition { step, before, after, .. } = transition;
    let changed = transition.changed_keys();
    for record in before.history.iter().filter(|record| !record.key.starts_with(BULK_PREFIX)) {
        let key = &record.key;
        if let Some(kept) = after.history_of(key).find(|kept| kept.revision == record.revision) {
            let may_be_erased = transition.effect() == Effect::Forget && *key == step.key;
            let is_same =
                kept.user == record.user && kept.before == record.before && kept.after == record.after;
            if !is_same && !may_be_erased {
                findings.add("history/record-changes", format!("{record:?} became {kept:?}"));
            }
            continue;
        }
        let Some(managed) = after.prefix_of(key) else { continue };
        let has_gap = after.history_of(key).any(|later| later.follows_gap);
        if has_history(after, key) && !has_gap && record.revision > after.history_floor {
            findings.add("history/record-vanishes", format!("{record:?} is gone without a gap"));
        }
        let has_lost_all =
            managed.earliest_revision > before.revision && transition.effect() != Effect::Prefixes;
        if has_lost_all && !changed.contains(key.as_str()) {
            let detail =
                format!("{key} has not changed, and has lost its history with all of {}", managed.prefix);
            findings.add("history/large-change-erases-all", detail);
        }
    }
}

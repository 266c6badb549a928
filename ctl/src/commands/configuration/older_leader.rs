//! The guard against a leader that plans by older rules. It ignores what it does not know, and reports success.

use std::collections::BTreeSet;

use vaylix_admin_proto::PLANNER_VERSION;
use vaylix_admin_proto::v1::shown_value::Content;
use vaylix_admin_proto::v1::{ApplyEntry, ApplyRequest, ApplyResponse, PlannedChange, ShownValue};
use vaylix_flags::Flag;

use super::plan::change_count;
use crate::error::Error;
use crate::output::print_status;
use crate::render;

const OLDER: &str = "the leader or the connected node runs an earlier release than vaylixctl";

/// Warns of a plan by older rules, and returns whether it is one.
pub(super) fn warn(plan: &ApplyResponse) -> Result<bool, Error> {
    let is_older = plan.planner_version < PLANNER_VERSION;
    if is_older {
        print_status(&format!(
            "warning: {OLDER}; the plan may leave a TTL in place, or miss a change to a value that \
             contains a placeholder"
        ))?;
    }
    Ok(is_older)
}

/// Refuses a plan by older rules that may write a placeholder over a secret, or end a pause. A preview only
/// gets a warning. The plan must have been made with its values.
pub(super) fn check(request: &ApplyRequest, plan: &ApplyResponse, is_preview: bool) -> Result<(), Error> {
    // Every release makes the same plan for a plain undo.
    if request.undo_revision.is_some() && !request.force || !warn(plan)? {
        return Ok(());
    }
    // With `keep_secrets`, missing parts and other spellings count too, which only a newer leader can judge.
    // The plan hides whether a masked flag is paused.
    let is_doubtful = |entry: &&ApplyEntry| {
        let text = text_of(entry);
        request.keep_secrets || text.contains("${") || Flag::parse("flag", text.as_bytes()).is_ok()
    };
    let doubtful: BTreeSet<_> = request.entries.iter().filter(is_doubtful).map(|entry| &entry.key).collect();
    let is_cut_off = (plan.changes.len() as u64) < change_count(plan);
    let is_harmful = |PlannedChange { key, before, after, secret, .. }: &&PlannedChange| {
        let pause = pause_of(before.as_ref());
        doubtful.contains(key) && *secret && before.is_some() && after.is_some()
            || pause.is_some() && pause != pause_of(after.as_ref())
    };
    let keys = match plan.changes.iter().find(is_harmful) {
        Some(change) => render::key(&change.key, change.escaped),
        None if is_cut_off && !doubtful.is_empty() => "more keys than it lists".to_owned(),
        None => return Ok(()),
    };
    let reason = format!(
        "the plan changes {keys}, and an earlier release may overwrite a secret with a placeholder or \
         resume a paused flag. Upgrade the nodes, or first change that key with `key put` or `flag \
         resume`"
    );
    if is_preview {
        return Ok(print_status(&format!("warning: vaylixctl would not execute this plan: {reason}"))?);
    }
    Err(Error::Local(format!("nothing was changed: {reason}")))
}

/// Empty for a binary value, which is neither a placeholder nor a flag.
fn text_of(entry: &ApplyEntry) -> &str {
    entry.text.as_deref().or_else(|| str::from_utf8(entry.value.as_deref()?).ok()).unwrap_or_default()
}

fn pause_of(value: Option<&ShownValue>) -> Option<serde_json::Value> {
    let Some(Content::Text(text)) = &value?.content else { return None };
    Flag::parse("flag", text.as_bytes()).ok()?.paused_value()
}

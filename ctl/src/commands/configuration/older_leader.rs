//! The guard against a leader that plans by older rules. It ignores what it does not know, and reports success.

use vaylix_admin_proto::PLANNER_VERSION;
use vaylix_admin_proto::v1::shown_value::Content;
use vaylix_admin_proto::v1::{ApplyRequest, ApplyResponse, PlannedChange, ShownValue};
use vaylix_flags::Flag;

use super::plan::change_count;
use crate::error::Error;
use crate::output::print_status;
use crate::render;

const OLDER: &str = "the leader or the node that was asked runs an earlier release than vaylixctl";

/// Warns of a plan by older rules, and returns whether it is one.
pub(super) fn warn(plan: &ApplyResponse) -> Result<bool, Error> {
    let is_older = plan.planner_version < PLANNER_VERSION;
    if is_older {
        print_status(&format!(
            "warning: {OLDER}; its plan may keep an expiry, or miss a change beside a placeholder"
        ))?;
    }
    Ok(is_older)
}

/// Refuses a plan by older rules that writes the text of a file over a secret, or ends a pause. The plan must have
/// been made with its values.
pub(super) fn check(request: &ApplyRequest, plan: &ApplyResponse) -> Result<(), Error> {
    // Every release makes the same plan for a plain undo.
    if request.undo_revision.is_some() && !request.force || !warn(plan)? {
        return Ok(());
    }
    let has_files = !request.entries.is_empty();
    let is_harmful = |PlannedChange { before, after, secret, .. }: &&PlannedChange| {
        let pause = pause_of(before.as_ref());
        has_files && *secret && before.is_some() && after.is_some()
            || pause.is_some() && pause != pause_of(after.as_ref())
    };
    let keys = match plan.changes.iter().find(is_harmful) {
        Some(change) => render::key(&change.key, change.escaped),
        None if has_files && (plan.changes.len() as u64) < change_count(plan) => {
            "more keys than it lists".to_owned()
        }
        None => return Ok(()),
    };
    Err(Error::Local(format!(
        "nothing was changed: the plan changes {keys}, and an earlier release may write a placeholder over a secret \
         or end a pause. Upgrade the nodes, or first change that key with `key put` or `flag resume`"
    )))
}

fn pause_of(value: Option<&ShownValue>) -> Option<serde_json::Value> {
    let Some(Content::Text(text)) = &value?.content else { return None };
    Flag::parse("flag", text.as_bytes()).ok()?.paused_value()
}

//! The guard against a leader that plans by older rules. It ignores what it does not know, and reports success.

use std::collections::BTreeSet;

use serde_json::Value;
use vaylix_admin_proto::PLANNER_VERSION;
use vaylix_admin_proto::v1::shown_value::Content;
use vaylix_admin_proto::v1::{ApplyEntry, ApplyRequest, ApplyResponse, PlannedChange, ShownValue};
use vaylix_flags::Flag;

use super::plan::change_count;
use crate::error::Error;
use crate::output::print_status;
use crate::render;

const OLDER: &str = "the leader or the connected node runs an earlier release than vaylixctl";

/// What the placeholders of `--skip-secrets` contain, or begin with. Both lists are closed.
const OPENINGS: [&str; 5] = ["${", "{{", "$(", "%env(", "<%"];
const REFERENCES: [&str; 5] = ["$", "op://", "vault:", "ref+", "secretref+"];

/// Refuses a plan that does not confirm `--ignore-secrets`.
pub(super) fn check_ignored_secrets(request: &ApplyRequest, plan: &ApplyResponse) -> Result<(), Error> {
    if request.ignore_secrets && !plan.secrets_ignored {
        return Err(Error::Local(format!(
            "nothing was changed: {OLDER}, and does not support --ignore-secrets; upgrade the nodes first"
        )));
    }
    Ok(())
}

/// Whether `--skip-secrets` may take this text for a placeholder. Only the leader can tell for certain.
pub(super) fn may_be_placeholder(text: &str) -> bool {
    let text = text.trim();
    text.is_empty()
        || OPENINGS.iter().any(|opening| text.contains(opening))
        || REFERENCES.iter().any(|start| text.starts_with(start))
}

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
    let is_doubtful = |entry: &&ApplyEntry| is_doubtful(entry, request.keep_secrets);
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
         resume a paused flag. Upgrade the nodes, or leave that key out of the plan and change it with \
         `key put` or the `flag` commands"
    );
    if is_preview {
        return Ok(print_status(&format!("warning: vaylixctl would not execute this plan: {reason}"))?);
    }
    Err(Error::Local(format!("nothing was changed: {reason}")))
}

/// Whether an older leader may do harm if it writes this entry over a secret.
fn is_doubtful(entry: &ApplyEntry, keeps_secrets: bool) -> bool {
    let text = entry.text.as_deref().or_else(|| str::from_utf8(entry.value.as_deref()?).ok());
    // A binary value is neither a placeholder nor a flag.
    let Some(text) = text else { return false };
    // A list or a map may lack its secret parts.
    let is_nested = matches!(serde_json::from_str(text), Ok(Value::Array(_) | Value::Object(_)));
    // The plan hides whether a masked flag is paused.
    let is_flag = Flag::parse("flag", text.as_bytes()).is_ok();
    text.contains("${") || is_flag || keeps_secrets && (is_nested || may_be_placeholder(text))
}

fn pause_of(value: Option<&ShownValue>) -> Option<Value> {
    let Some(Content::Text(text)) = &value?.content else { return None };
    Flag::parse("flag", text.as_bytes()).ok()?.paused_value()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_plain_password_is_not_in_doubt() {
        for (text, expected) in [
            ("second-one", false),
            ("pa$$word%", false),
            ("${PW}", true),
            ("{{ pw }}", true),
            ("op://shop/db", true),
            (" ", true),
            (r#"[{"host":"a"}]"#, true),
        ] {
            let entry = ApplyEntry { value: Some(text.into()), ..ApplyEntry::default() };
            assert_eq!(is_doubtful(&entry, true), expected, "{text}");
        }
    }

    #[test]
    fn a_plan_must_confirm_that_it_ignores_secrets() {
        let request = ApplyRequest { ignore_secrets: true, ..ApplyRequest::default() };
        let plan = |secrets_ignored| ApplyResponse { secrets_ignored, ..ApplyResponse::default() };
        check_ignored_secrets(&request, &plan(true)).unwrap();
        check_ignored_secrets(&request, &plan(false)).unwrap_err();
        check_ignored_secrets(&ApplyRequest::default(), &plan(false)).unwrap();
    }
}

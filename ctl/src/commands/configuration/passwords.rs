//! Hides the passwords in a plan that no pattern masks.

use vaylix_admin_proto::v1::shown_value::Content;
use vaylix_admin_proto::v1::{ApplyResponse, ShownValue};
use vaylix_rules::passwords::looks_like_password;

use super::options::Shown;
use crate::error::Error;
use crate::output::print_status;
use crate::render;

/// Takes the values that look like passwords out of a plan, and names their keys.
pub(super) fn hide_and_warn(plan: &mut ApplyResponse, shown: Shown) -> Result<(), Error> {
    let keys = hide(plan, shown);
    for key in &keys {
        print_status(&format!("warning: {key} seems to hold a password, but matches no secret pattern"))?;
    }
    if !keys.is_empty() {
        print_status(
            "note: suspected passwords are hidden in this plan unless you pass --reveal. They remain \
             visible in listings and the history until you mask them using `vaylixctl prefix set` \
             with --usual-secrets or --secret",
        )?;
    }
    Ok(())
}

/// Takes the values that look like passwords out of a plan, and returns their keys.
pub(super) fn hide(plan: &mut ApplyResponse, shown: Shown) -> Vec<String> {
    let mut keys = Vec::new();
    if shown.reveal {
        return keys;
    }
    for change in &mut plan.changes {
        let is_password = |value: &ShownValue| matches!(&value.content, Some(Content::Text(text)) if looks_like_password(&change.key, text));
        if change.before.iter().chain(&change.after).any(is_password) {
            for value in change.before.iter_mut().chain(&mut change.after) {
                *value = ShownValue { expires_at_ms: value.expires_at_ms, ..ShownValue::default() };
            }
            keys.push(render::key(&change.key, change.escaped));
        }
    }
    keys
}

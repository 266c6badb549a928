//! `flag on` and `flag off`, and their questions.

use serde_json::Value;
use vaylix_admin_proto::v1::*;

use super::{Change, gives, show_change};
use crate::commands::Session;
use crate::connection::Kind;
use crate::error::Error;
use crate::output::{can_ask, print_status};
use crate::render::escaped;

/// So many edits, such as new descriptions, may follow a switch that is still found.
const LATER_EDITS_MAX: usize = 16;

pub(super) async fn switch(mut session: Session, change: &Change, variant: &str) -> Result<(), Error> {
    let (set, name, message) = change.parts();
    // A kill switch must also work where this fails.
    let before = change.flag.get(&mut session).await.ok().and_then(|answer| answer.flag).unwrap_or_default();
    let mut expected_revision = None;
    let mut note = None;
    if is_refused(&before, variant) {
        return Err(Error::Local(escaped(&format!("{} is paused: run `flag resume` first", before.key))));
    }
    if let Some(effect) = surprise(&mut session, &before, variant).await {
        if session.ui.asks() && can_ask() {
            session.confirm(&effect, &escaped(&format!("Serve variant `{variant}` to all users"))).await?;
            expected_revision = Some(before.modified_revision);
        } else {
            note = Some(effect);
        }
    }
    // A node that is cut off has answered the read, and would refuse the switch that other endpoints take.
    session.client.disconnect();
    let request = SwitchFlagRequest { set, name, variant: variant.to_owned(), expected_revision, message };
    let answer = session.client.call(Kind::CHANGE, request).await?;
    if let Some(note) = note {
        print_status(&format!("warning: {note}"))?;
    }
    if variant == "off" && answer.changed && before.paused_variant.is_empty() {
        print_status(
            "note: applying the flag file again can turn the flag back on; `flag pause` prevents that",
        )?;
    }
    show_change(&session, &answer, answer.flag.clone(), answer.changed)
}

/// Whether the switch would end a pause. The server refuses that too, but only after the question.
fn is_refused(flag: &FlagSummary, variant: &str) -> bool {
    let wanted = match variant {
        "on" => flag.on_variant.as_str(),
        "off" => flag.off_variant.as_str(),
        other => other,
    };
    let is_paused = flag.enabled && !flag.paused_variant.is_empty();
    is_paused && wanted != flag.paused_variant && wanted != flag.off_variant
}

/// What a switch does that its user may not expect.
async fn surprise(session: &mut Session, flag: &FlagSummary, variant: &str) -> Option<String> {
    let loss = || format!("{} loses its targeting ({})", flag.key, gives(flag));
    let effect = if !flag.paused_variant.is_empty() || flag.has_rules || !flag.rollout.is_empty() {
        format!("{}; to keep the targeting, use `flag pause` instead", loss())
    } else if variant != "off"
        && let Some(revision) = switched_off_at(session, flag).await
    {
        let past = format!("{} was on for only some users before it was turned off", flag.key);
        format!("{past}; `key undo {revision}` restores that targeting")
    } else {
        return None;
    };
    Some(escaped(&effect))
}

/// The revision that has switched a flag off and has removed its targeting, unless it was switched since. None if the
/// history does not tell.
async fn switched_off_at(session: &mut Session, flag: &FlagSummary) -> Option<u64> {
    let mut revision = flag.modified_revision;
    for _ in 0..LATER_EDITS_MAX {
        let request = ListKeysRequest {
            prefix: flag.key.clone(),
            page: Some(PageRequest { size: 1, token: String::new() }),
            values: true,
            // The name of a flag, such as `reset-password`, may match a pattern of secrets.
            reveal: true,
            at_revision: Some(revision.checked_sub(1).filter(|before| *before > 0)?),
            ..Default::default()
        };
        let keys = session.client.call(Kind::READ, request).await.ok()?.keys;
        let found = keys.into_iter().find(|found| found.key == flag.key)?;
        let earlier: Value = serde_json::from_slice(&found.value?).ok()?;
        // A pause has the targeting as its last argument.
        let is_paused = earlier["targeting"]["if"][0] == true;
        let targeting = if is_paused { &earlier["targeting"]["if"][2] } else { &earlier["targeting"] };
        if targeting.as_object().is_some_and(|targeting| !targeting.is_empty()) {
            let is_off = flag.default_variant == "off" || earlier["variants"][&flag.default_variant] == false;
            return is_off.then_some(revision);
        }
        if earlier["defaultVariant"] != *flag.default_variant {
            return None;
        }
        revision = found.modified_revision;
    }
    None
}

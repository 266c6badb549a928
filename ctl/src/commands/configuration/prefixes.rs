//! Managed prefixes, and the advice to turn their history on.

use vaylix_admin_proto::v1::*;
use vaylix_proto::Code;

use super::options::{PrefixSettings, PrefixVerb, Retention};
use crate::commands::Session;
use crate::connection::Kind;
use crate::error::Error;
use crate::output::print_status;
use crate::render::table::table;
use crate::render::{bytes, escaped, keys, or_none, quoted, time};

pub(in crate::commands) async fn run(mut session: Session, verb: &PrefixVerb) -> Result<(), Error> {
    match verb {
        PrefixVerb::List => {
            let answer = session.client.call(Kind::READ, ListPrefixesRequest {}).await?;
            session.ui.show(&answer, &prefix_table(&answer.prefixes))
        }
        PrefixVerb::Set(settings) => set(session, settings).await,
        PrefixVerb::Delete { prefix, plan } => delete(session, prefix, *plan).await,
    }
}

async fn set(mut session: Session, settings: &PrefixSettings) -> Result<(), Error> {
    let request = SetPrefixRequest {
        prefix: settings.prefix.clone(),
        // The bare command is what all advice names to turn history on.
        history: match settings.history {
            Some(retention) => Some(retention != Retention::Off),
            None => is_bare(settings).then_some(true),
        },
        history_ms: if let Some(Retention::Milliseconds(ms)) = settings.history { Some(ms) } else { None },
        history_bytes: settings.history_bytes,
        add_secrets: settings.secret.clone(),
        remove_secrets: settings.remove_secret.clone(),
        flags: settings.flags.clone().or(settings.no_flags.then(String::new)),
        bucketing: settings.bucketing.clone(),
        validate_only: true,
    };
    let plan = session.client.call(Kind::READ, request.clone()).await?;
    remark(&mut session, settings).await?;
    let loss = format!("the history loses {} for good", changes(plan.dropped_count));
    if settings.plan {
        let loss = if plan.dropped_count > 0 { format!("\n{loss}") } else { String::new() };
        return session.show_plan(&plan, &(prefix_table(plan.prefix.as_slice()) + &loss));
    }
    if plan.dropped_count > 0 {
        session.confirm(&loss, &format!("Change {}", escaped(&settings.prefix))).await?;
    }
    let answer =
        session.client.call(Kind::CHANGE, SetPrefixRequest { validate_only: false, ..request }).await?;
    session.ui.show(&answer, &prefix_table(answer.prefix.as_slice()))
}

/// Tells what the settings mean for the present keys: a pattern that matches nothing looks like a good one.
async fn remark(session: &mut Session, settings: &PrefixSettings) -> Result<(), Error> {
    let prefix = &settings.prefix;
    if lacks_separator(prefix) {
        print_status(&escaped(&format!(
            "warning: {prefix} lacks a separator, so it also matches {prefix}2/"
        )))?;
    }
    let mut count = async |glob: String| {
        let request = ListKeysRequest { prefix: prefix.clone(), glob, count: true, ..Default::default() };
        // A prefix with too many keys to count can be managed all the same.
        session.client.call(Kind::READ, request).await.ok().map(|answer| answer.count())
    };
    for pattern in &settings.secret {
        let counts = count(pattern.clone()).await.zip(count(format!("{prefix}{pattern}")).await);
        if let Some((whole, behind)) = counts {
            print_status(&format!("{} matches {} now", escaped(pattern), keys(whole.max(behind))))?;
        }
    }
    if settings.flags.is_some() && count(String::new()).await.is_some_and(|count| count > 0) {
        print_status("note: the prefix has keys already; `vaylixctl flag list` shows which are valid flags")?;
    }
    Ok(())
}

/// Whether the command names no setting.
fn is_bare(settings: &PrefixSettings) -> bool {
    let PrefixSettings { history_bytes, secret, remove_secret, flags, no_flags, bucketing, .. } = settings;
    let has_secrets = !secret.is_empty() || !remove_secret.is_empty();
    !(history_bytes.is_some() || has_secrets || flags.is_some() || *no_flags || bucketing.is_some())
}

async fn delete(mut session: Session, prefix: &str, only_plan: bool) -> Result<(), Error> {
    let request = DeletePrefixRequest { prefix: prefix.to_owned(), validate_only: true };
    let plan = session.client.call(Kind::READ, request.clone()).await?;
    let (prefix, managed) = (escaped(prefix), plan.prefix.clone().unwrap_or_default());
    let mut effect =
        format!("the keys under {prefix} stay; the history loses {}", changes(plan.dropped_count));
    if !managed.secrets.is_empty() {
        effect.push_str(&format!("; {} masks no secrets any longer", escaped(&managed.secrets.join(" "))));
    }
    if !managed.flags.is_empty() {
        effect.push_str(&format!("; the flag set {} ends", escaped(&managed.flags)));
    }
    if only_plan {
        return session.show_plan(&plan, &effect);
    }
    session.confirm(&effect, &format!("Delete the settings of {prefix}")).await?;
    let done = format!("{prefix} is no longer managed");
    session.change(DeletePrefixRequest { validate_only: false, ..request }, &done).await
}

fn prefix_table(prefixes: &[ManagedPrefix]) -> String {
    let row = |managed: &ManagedPrefix| {
        let history = match managed.history() {
            true => [
                duration(managed.history_ms),
                format!("{} of {}", bytes(managed.used_bytes), bytes(managed.history_bytes)),
                managed.change_count.to_string(),
                time::timestamp_millis(managed.earliest_time_ms),
            ],
            false => ["off", "-", "-", "-"].map(str::to_owned),
        };
        let flags = match managed.flags.as_str() {
            "" => "-".to_owned(),
            name => format!("{name} ({})", managed.bucketing),
        };
        [&[managed.prefix.clone()][..], &history, &[flags, or_none(&managed.secrets.join(" "))]].concat()
    };
    table(&["PREFIX", "HISTORY", "SIZE", "CHANGES", "SINCE", "FLAGS", "SECRETS"], prefixes.iter().map(row))
}

/// A duration in the largest unit that divides it.
fn duration(ms: u64) -> String {
    const UNITS: [(u64, &str); 4] = [(86_400_000, "d"), (3_600_000, "h"), (60_000, "min"), (1000, "s")];
    let (size, unit) = UNITS.into_iter().find(|(size, _)| ms.is_multiple_of(*size)).unwrap_or((1, "ms"));
    format!("{}{unit}", ms / size)
}

/// `1 change` or `2 changes`.
pub(super) fn changes(count: u64) -> String {
    format!("{count} {}", if count == 1 { "change" } else { "changes" })
}

/// Asks whether to turn history on, if the user may do that.
pub(super) async fn offer_history(session: &mut Session, prefix: &str) -> Result<(), Error> {
    let request = SetPrefixRequest { prefix: prefix.to_owned(), validate_only: true, ..Default::default() };
    let lack = format!("{} has no history, so these changes could not be undone", escaped(prefix));
    match session.client.call(Kind::READ, request.clone()).await {
        Ok(_) => print_status(&lack)?,
        Err(error) if error.is(Code::PermissionDenied) => {
            return Ok(print_status(&format!("note: {lack}; {}", how_to_turn_on(prefix)))?);
        }
        // A limit on prefixes is no reason to hold back the changes.
        Err(error @ Error::Refused(_)) => return Ok(print_status(&format!("note: {lack}: {error}"))?),
        Err(error) => return Err(error),
    }
    if !session.ui.offer("Turn history on first").await? {
        return Ok(print_status(&format!("`{} --history off` ends this question", command(prefix)))?);
    }
    session.client.call(Kind::CHANGE, SetPrefixRequest { validate_only: false, ..request }).await?;
    Ok(print_status(&format!("{} has history now", escaped(prefix)))?)
}

/// Reads a page of keys. If it is one of the past, a refusal names `--skip-gaps` where that would help.
pub(in crate::commands) async fn list_keys(
    session: &mut Session,
    request: ListKeysRequest,
) -> Result<ListKeysResponse, Error> {
    match session.client.call(Kind::READ, request.clone()).await {
        Err(error) if error.is(Code::HistoryUnavailable) && !request.skip_gaps => {
            let skipping = ListKeysRequest { skip_gaps: true, values: false, reveal: false, ..request };
            match session.client.call(Kind::READ, skipping).await {
                Ok(_) => Err(Error::Local(format!("{error} (--skip-gaps skips such keys)"))),
                Err(_) => Err(error),
            }
        }
        answer => answer,
    }
}

/// Refuses to look into the past of a prefix without history, and warns if only some of its keys have any. A
/// server of an earlier release fails here: it would answer a request for the past with the present keys.
pub(in crate::commands) async fn check_history(session: &mut Session, prefix: &str) -> Result<(), Error> {
    let managed = session.client.call(Kind::READ, ListPrefixesRequest {}).await?.prefixes;
    let inner =
        managed.iter().filter(|managed| managed.prefix.starts_with(prefix)).map(ManagedPrefix::history);
    let own = deciding(&managed, prefix).is_some_and(ManagedPrefix::history);
    let parts: Vec<_> = inner.chain([own]).collect();
    match (parts.contains(&true), parts.contains(&false)) {
        (false, _) => Err(no_history(prefix, prefix)),
        (true, true) => {
            Ok(print_status("note: keys without history are left out: see `vaylixctl prefix list`")?)
        }
        (true, false) => Ok(()),
    }
}

/// The prefix on which history must be turned on for a key.
pub(super) async fn lacking(session: &mut Session, key: &str) -> Result<String, Error> {
    let managed = session.client.call(Kind::READ, ListPrefixesRequest {}).await?.prefixes;
    let turned_off = deciding(&managed, key).map(|managed| managed.prefix.as_str());
    Ok(turned_off.or(first_part(key)).unwrap_or(key).to_owned())
}

/// The longest managed prefix of a text.
pub(super) fn deciding<'a>(managed: &'a [ManagedPrefix], text: &str) -> Option<&'a ManagedPrefix> {
    managed
        .iter()
        .filter(|managed| text.starts_with(&managed.prefix))
        .max_by_key(|managed| managed.prefix.len())
}

/// Whether a prefix ends within a word, so that it matches longer words too.
pub(super) fn lacks_separator(prefix: &str) -> bool {
    prefix.ends_with(char::is_alphanumeric)
}

/// The first part of a key, with its separator.
pub(super) fn first_part(key: &str) -> Option<&str> {
    key.match_indices(['/', ':']).find(|(at, _)| *at > 0).map(|(at, _)| &key[..=at])
}

/// The error for a key or a prefix without history; `prefix` would give it one.
pub(super) fn no_history(subject: &str, prefix: &str) -> Error {
    Error::Local(match subject {
        "" => format!("no key has history; {}", how_to_turn_on("PREFIX")),
        _ => format!("{} has no history; {}", escaped(subject), how_to_turn_on(prefix)),
    })
}

pub(super) fn how_to_turn_on(prefix: &str) -> String {
    format!("an administrator turns it on with `{}`", command(prefix))
}

/// The command that turns history on.
pub(super) fn command(prefix: &str) -> String {
    let is_plain = prefix.chars().all(|c| c.is_ascii_alphanumeric() || "/:._-".contains(c));
    format!("vaylixctl prefix set {}", if is_plain { prefix.to_owned() } else { escaped(&quoted(prefix)) })
}

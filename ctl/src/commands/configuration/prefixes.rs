//! Managed prefixes, and the advice to turn their history on.

use std::io::{self, IsTerminal as _};

use serde::Serialize;
use vaylix_admin_proto::v1::*;
use vaylix_proto::Code;
use vaylix_rules::secrets::usual_patterns;

use super::options::{PrefixSettings, PrefixVerb, Retention};
use crate::commands::key_name::warn_of_escapes;
use crate::commands::{Session, usage};
use crate::connection::Kind;
use crate::error::Error;
use crate::output::{can_ask, print_status};
use crate::render::table::table;
use crate::render::{bytes, escaped, keys, or_none, quoted, time, yes_or_no};

/// The response for the settings of a prefix, with that for its quota if the command sets one.
#[derive(Serialize)]
struct WithQuota<'a> {
    #[serde(flatten)]
    response: &'a SetPrefixResponse,
    #[serde(skip_serializing_if = "Option::is_none")]
    usage: Option<PrefixUsage>,
}

pub(in crate::commands) async fn run(mut session: Session, verb: &PrefixVerb) -> Result<(), Error> {
    match verb {
        PrefixVerb::List => {
            let answer = session.client.call(Kind::READ, ListPrefixesRequest {}).await?;
            answer.prefixes.iter().try_for_each(note_exact_patterns)?;
            session.ui.show(&answer, &tables(&answer.prefixes, &answer.quotas))
        }
        PrefixVerb::Set(settings @ PrefixSettings { quota: Some(quota_bytes), history: None, .. })
            if is_bare(settings) =>
        {
            set_only_quota(session, settings, *quota_bytes).await
        }
        PrefixVerb::Set(settings) => set(session, settings).await,
        PrefixVerb::Delete { prefix, plan } => delete(session, prefix, *plan).await,
    }
}

/// Leaves the prefix managed or not, as it is.
async fn set_only_quota(
    mut session: Session,
    settings: &PrefixSettings,
    quota_bytes: u64,
) -> Result<(), Error> {
    let plan = usage::plan_quota(&mut session, &settings.prefix, quota_bytes).await?;
    remark(&mut session, settings).await?;
    if settings.plan {
        return session.show_plan(&plan, &usage::prefix_table(plan.usage.as_slice()));
    }
    let answer = usage::set_quota(&mut session, &settings.prefix, quota_bytes).await?;
    session.ui.show(&answer, &usage::prefix_table(answer.usage.as_slice()))
}

async fn set(mut session: Session, settings: &PrefixSettings) -> Result<(), Error> {
    let mut add_secrets = settings.secret.clone();
    if settings.usual_secrets {
        add_secrets.extend(usual_patterns(&settings.prefix));
    }
    let mut remove_secrets = settings.remove_secret.clone();
    if settings.no_secrets {
        remove_secrets = own_settings(&mut session, &settings.prefix).await?.unwrap_or_default().secrets;
    }
    let mut request = SetPrefixRequest {
        prefix: settings.prefix.clone(),
        // The bare command is what all advice names to turn history on.
        history: match settings.history {
            Some(retention) => Some(retention != Retention::Off),
            None => is_bare(settings).then_some(true),
        },
        history_ms: if let Some(Retention::Milliseconds(ms)) = settings.history { Some(ms) } else { None },
        history_bytes: settings.history_bytes,
        add_secrets,
        remove_secrets,
        no_usual_secrets: settings.no_secrets,
        flags: settings.flags.clone().or(settings.no_flags.then(String::new)),
        bucketing: settings.bucketing.clone(),
        audit: (settings.audit || settings.no_audit).then_some(settings.audit),
        validate_only: true,
    };
    let plan = plan_settings(&mut session, &mut request).await?;
    // A leader of 0.19 below feature level 5 would store them as case-sensitive patterns.
    if settings.usual_secrets
        && plan.prefix.as_ref().is_none_or(|planned| planned.caseless_secrets.is_empty())
    {
        let problem = "--usual-secrets requires a finalized upgrade; until then, patterns are \
                      case-sensitive and would miss DB_PASSWORD. Specify each spelling with --secret; nothing was \
                      changed";
        return Err(Error::Local(problem.to_owned()));
    }
    let mut usage = None;
    if let Some(quota_bytes) = settings.quota {
        usage = usage::plan_quota(&mut session, &settings.prefix, quota_bytes).await?.usage;
    }
    remark(&mut session, settings).await?;
    remark_on_secrets(settings, &request.add_secrets, &plan)?;
    remark_on_hash(settings, &plan)?;
    let loss = format!("{} will be permanently removed from the history", changes(plan.dropped_count));
    if settings.plan {
        let loss = if plan.dropped_count > 0 { format!("\n{loss}") } else { String::new() };
        let text = tables(plan.prefix.as_slice(), usage.as_slice()) + &loss;
        return session.show_plan(&WithQuota { response: &plan, usage }, &text);
    }
    confirm_end_of_set(&mut session, settings).await?;
    if settings.no_secrets && !request.remove_secrets.is_empty() {
        let effect = escaped(&unmasking(&request.remove_secrets));
        session.confirm(&effect, &format!("Change {}", escaped(&settings.prefix))).await?;
    }
    if plan.dropped_count > 0 {
        session.confirm(&loss, &format!("Change {}", escaped(&settings.prefix))).await?;
    }
    let answer =
        session.client.call(Kind::CHANGE, SetPrefixRequest { validate_only: false, ..request }).await?;
    if let Some(quota_bytes) = settings.quota {
        usage = usage::set_quota(&mut session, &settings.prefix, quota_bytes).await?.usage;
    }
    let text = tables(answer.prefix.as_slice(), usage.as_slice());
    session.ui.show(&WithQuota { response: &answer, usage }, &text)
}

/// Makes the dry run of a request. A leader of 0.19 gives a new prefix no patterns, so the request then gets
/// the usual ones.
async fn plan_settings(
    session: &mut Session,
    request: &mut SetPrefixRequest,
) -> Result<SetPrefixResponse, Error> {
    let plan = session.client.call(Kind::READ, request.clone()).await?;
    let Some(planned) = &plan.prefix else { return Ok(plan) };
    // A follower of 0.19 drops the field when it forwards the request.
    if request.no_usual_secrets && !planned.secrets.is_empty() {
        return Err(Error::Local(
            "--no-secrets needs an endpoint of 0.20 or later; nothing was changed".to_owned(),
        ));
    }
    let is_decided = request.no_usual_secrets || !planned.secrets.is_empty() || !planned.flags.is_empty();
    // `--no-audit` by itself must not create a prefix.
    let only_ends_audit = request.audit == Some(false) && request.history.is_none() && !planned.history();
    if is_decided || only_ends_audit || own_settings(session, &request.prefix).await?.is_some() {
        return Ok(plan);
    }

    // Added patterns would turn history on beside `--audit`.
    request.history = planned.history;
    request.add_secrets = usual_patterns(&request.prefix).collect();
    session.client.call(Kind::READ, request.clone()).await
}

/// The settings of exactly this prefix, if it is managed.
async fn own_settings(session: &mut Session, prefix: &str) -> Result<Option<ManagedPrefix>, Error> {
    let managed = session.client.call(Kind::READ, ListPrefixesRequest {}).await?.prefixes;
    Ok(managed.into_iter().find(|managed| managed.prefix == prefix))
}

/// The effect of removing these patterns.
fn unmasking(patterns: &[String]) -> String {
    format!("secrets will no longer be masked by {}", patterns.join(" "))
}

/// Asks before a flag set ends or gets another name. Scripts do that without `--yes`.
async fn confirm_end_of_set(session: &mut Session, settings: &PrefixSettings) -> Result<(), Error> {
    if !settings.no_flags && settings.flags.is_none() {
        return Ok(());
    }
    let Some(set) = own_settings(session, &settings.prefix).await?.filter(|set| !set.flags.is_empty()) else {
        return Ok(());
    };
    if settings.flags.as_ref() == Some(&set.flags) {
        return Ok(());
    }
    let effect = escaped(&format!(
        "the flag set {} will no longer be served to applications; to bring it back, use --flags {0} \
         --bucketing {}",
        set.flags, set.bucketing
    ));
    if can_ask() && session.ui.asks() {
        return session.confirm(&effect, &format!("Change {}", escaped(&settings.prefix))).await;
    }
    Ok(print_status(&format!("warning: {effect}"))?)
}

/// Tells what the settings mean for the present keys.
async fn remark(session: &mut Session, settings: &PrefixSettings) -> Result<(), Error> {
    warn_without_separator(&settings.prefix)?;
    if settings.flags.is_none() {
        return Ok(());
    }
    let request = ListKeysRequest { prefix: settings.prefix.clone(), count: true, ..Default::default() };
    // A prefix with too many keys to count can be managed all the same.
    if session.client.call(Kind::READ, request).await.is_ok_and(|answer| answer.count() > 0) {
        print_status(
            "note: the prefix already contains keys; `vaylixctl flag list` shows which of them \
                      are valid flags",
        )?;
    }
    Ok(())
}

/// Names the hash of a flag set. A provider with another one gives the same percentage to other users.
fn remark_on_hash(settings: &PrefixSettings, plan: &SetPrefixResponse) -> Result<(), Error> {
    let is_chosen = settings.flags.is_some() || settings.bucketing.is_some();
    if let Some(managed) = plan.prefix.as_ref().filter(|managed| is_chosen && !managed.bucketing.is_empty()) {
        print_status(&format!(
            "note: this flag set uses {} bucketing. In-process providers must use the same version; the \
             current Python and Go providers use v3. See docs/flags.md for other providers",
            escaped(&managed.bucketing)
        ))?;
    }
    Ok(())
}

/// Tells what the added patterns mask: one that matches nothing looks like a good one.
fn remark_on_secrets(
    settings: &PrefixSettings,
    added: &[String],
    plan: &SetPrefixResponse,
) -> Result<(), Error> {
    for (pattern, count) in added.iter().zip(&plan.masked_counts) {
        if *count > 0 || settings.secret.contains(pattern) {
            print_status(&format!("{} matches {} now", escaped(pattern), keys(*count)))?;
        }
    }
    plan.prefix.as_ref().map_or(Ok(()), note_exact_patterns)
}

/// Names the patterns that were set before feature level 5.
pub(in crate::commands) fn note_exact_patterns(managed: &ManagedPrefix) -> Result<(), Error> {
    let exact = managed.secrets.iter().filter(|pattern| !managed.caseless_secrets.contains(pattern));
    let exact: Vec<_> = exact.map(String::as_str).collect();
    if exact.is_empty() {
        return Ok(());
    }
    Ok(print_status(&escaped(&format!(
        "note: the secret patterns {} on {} are case-sensitive and do not match names inside lists; to \
         change that, set the patterns again after the upgrade is finalized",
        exact.join(" "),
        managed.prefix
    )))?)
}

pub(in crate::commands) fn warn_without_separator(prefix: &str) -> Result<(), Error> {
    warn_of_escapes(prefix)?;
    if lacks_separator(prefix) {
        print_status(&escaped(&format!(
            "warning: {prefix} lacks a separator, so it also matches {prefix}2/"
        )))?;
    }
    Ok(())
}

/// Whether the command names no setting besides the history and the quota.
fn is_bare(settings: &PrefixSettings) -> bool {
    let PrefixSettings { history_bytes, secret, remove_secret, flags, no_flags, bucketing, .. } = settings;
    let has_secrets =
        settings.usual_secrets || settings.no_secrets || !secret.is_empty() || !remove_secret.is_empty();
    let has_flags = flags.is_some() || *no_flags || bucketing.is_some();
    !(history_bytes.is_some() || has_secrets || has_flags || settings.audit || settings.no_audit)
}

async fn delete(mut session: Session, prefix: &str, only_plan: bool) -> Result<(), Error> {
    let request = DeletePrefixRequest { prefix: prefix.to_owned(), validate_only: true };
    let quotas = session.client.call(Kind::READ, ListPrefixesRequest {}).await?.quotas;
    if quotas.iter().any(|quota| quota.prefix == prefix) {
        print_status(&format!("note: the quota is kept; `{} --quota off` removes it", command(prefix)))?;
    }
    let plan = session.client.call(Kind::READ, request.clone()).await?;
    let (prefix, managed) = (escaped(prefix), plan.prefix.clone().unwrap_or_default());
    let mut effect = format!(
        "the keys under {prefix} are kept; {} will be removed from the history",
        changes(plan.dropped_count)
    );
    if !managed.secrets.is_empty() {
        effect.push_str(&format!("; {}", escaped(&unmasking(&managed.secrets))));
    }
    if !managed.flags.is_empty() {
        effect.push_str(&format!("; the flag set {} will no longer be served", escaped(&managed.flags)));
    }
    if managed.audit() {
        effect.push_str("; auditing will be turned off for the prefix");
    }
    if only_plan {
        return session.show_plan(&plan, &effect);
    }
    session.confirm(&effect, &format!("Delete the settings of {prefix}")).await?;
    let done = format!("{prefix} is no longer managed");
    session.change(DeletePrefixRequest { validate_only: false, ..request }, &done).await
}

/// The managed prefixes, and below them the quotas if there are any.
fn tables(prefixes: &[ManagedPrefix], quotas: &[PrefixUsage]) -> String {
    match quotas {
        [] => prefix_table(prefixes),
        _ => format!("{}\n\n{}", prefix_table(prefixes).trim_end(), usage::prefix_table(quotas)),
    }
}

fn prefix_table(prefixes: &[ManagedPrefix]) -> String {
    let has_audit = prefixes.iter().any(ManagedPrefix::audit);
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
        let mut cells = [&[managed.prefix.clone()][..], &history, &[flags, secrets_cell(managed)]].concat();
        let encloses = |other: &&ManagedPrefix| other.audit() && managed.prefix.starts_with(&other.prefix);
        let audit = match prefixes.iter().find(encloses) {
            Some(enclosing) if !managed.audit() => format!("by {}", enclosing.prefix),
            _ => yes_or_no(managed.audit()),
        };
        cells.extend(has_audit.then_some(audit));
        cells
    };
    let mut heads = vec!["PREFIX", "HISTORY", "SIZE", "CHANGES", "SINCE", "FLAGS", "SECRETS"];
    heads.extend(has_audit.then_some("AUDIT"));
    table(&heads, prefixes.iter().map(row))
}

/// The secret patterns. The usual ones would take 300 columns, so they are abbreviated on a
/// terminal. A script may search for them.
fn secrets_cell(managed: &ManagedPrefix) -> String {
    let usual: Vec<_> = usual_patterns(&managed.prefix).collect();
    let mut patterns = managed.secrets.clone();
    if io::stdout().is_terminal() && usual.iter().all(|pattern| patterns.contains(pattern)) {
        patterns.retain(|pattern| !usual.contains(pattern));
        patterns.push("(usual secrets: see --json)".to_owned());
    }
    or_none(&patterns.join(" "))
}

/// A duration in the largest unit that divides it.
pub(crate) fn duration(ms: u64) -> String {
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
    let mut request =
        SetPrefixRequest { prefix: prefix.to_owned(), validate_only: true, ..Default::default() };
    let lack = format!("{} has no history, so you will not be able to undo these changes", escaped(prefix));
    match plan_settings(session, &mut request).await {
        Ok(_) => print_status(&lack)?,
        Err(error) if error.is(Code::PermissionDenied) => {
            return Ok(print_status(&format!("note: {lack}; {}", how_to_turn_on(prefix)))?);
        }
        // A limit on prefixes is no reason to hold back the changes.
        Err(error @ Error::Refused(_)) => return Ok(print_status(&format!("note: {lack}: {error}"))?),
        Err(error) => return Err(error),
    }
    if !session.ui.offer("Turn history on first").await? {
        return Ok(print_status(&format!("to stop being asked, run `{} --history off`", command(prefix)))?);
    }
    session.client.call(Kind::CHANGE, SetPrefixRequest { validate_only: false, ..request }).await?;
    Ok(print_status(&format!("history is now enabled for {}", escaped(prefix)))?)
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

/// Refuses to look into the past of a prefix without history, and warns if only some of its keys have any.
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

/// The warning for a prefix that [lacks a separator](lacks_separator).
pub(crate) const NO_SEPARATOR: &str = "the prefix lacks a separator at the end, so it also matches other prefixes that start with the same text";

/// Whether a prefix ends within a word, so that it matches longer words too.
pub(crate) fn lacks_separator(prefix: &str) -> bool {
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
    format!("an administrator can enable history with `{}`", command(prefix))
}

/// The command that turns history on.
pub(super) fn command(prefix: &str) -> String {
    let is_plain = prefix.chars().all(|c| c.is_ascii_alphanumeric() || "/:._-".contains(c));
    format!("vaylixctl prefix set {}", if is_plain { prefix.to_owned() } else { escaped(&quoted(prefix)) })
}

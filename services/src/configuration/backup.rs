//! Saves and restores the settings of prefixes.
//!
//! A restore gives the prefixes of the backup their settings and quotas. It removes no prefix, quota or
//! secret pattern, so it shows no value that was masked before it, also if it fails half-way. Nor does it
//! end an audit. Whatever else it loses is a warning of its plan.

use vaylix_engine::dump::prefixes::{self as saved, Prefix};
use vaylix_engine::prefixes::{
    Bucketing, FlagSet, HistoryLimits, ManagedPrefix, ManagedPrefixes, PrefixRules, RECORD_PREFIX,
};
use vaylix_engine::state::StateView;
use vaylix_gateway::for_services::{Edit, Operation};
use vaylix_gateway::{Caller, Limits};
use vaylix_proto::{Code, ErrorReply, OperationKind};
use vaylix_rules::limits::PREFIXES_MAX;

use super::prefixes::{check, new_rules, too_many_prefixes};
use super::{edit_settings, quotas};
use crate::users::backup::NameChanges;

const KEYS_ONLY_ADVICE: &str = "to restore only the keys, add --keys-only (`keysOnly` in the API)";

/// What a restore does to the settings of prefixes, and what it leaves undone.
#[derive(Clone, Debug, Default)]
pub struct PrefixPlan {
    /// Whether the settings of the backup are restored.
    pub is_restored: bool,
    /// The prefixes whose settings change. None is removed.
    pub changes: NameChanges,
    /// Sentences for the operator: which secrets are shown afterwards, which flags are not served, and what is dropped.
    pub warnings: Vec<String>,
}

/// Which history limits, flag set and quota a prefix gets if both the cluster and the backup have them.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Conflicts {
    /// Also keeps a history turned off, and a flag set under the prefix to which it has moved.
    KeepPresent,
    TakeSaved,
}

impl Conflicts {
    pub(crate) fn quotas_to_set(self, saved: &[saved::Quota], root: &StateView) -> Vec<saved::Quota> {
        let is_set =
            |quota: &&saved::Quota| self == Self::TakeSaved || root.quotas().get(&quota.prefix).is_none();
        saved.iter().filter(is_set).cloned().collect()
    }
}

pub(crate) fn prefixes_of(state: &StateView) -> Vec<Prefix> {
    let save = |ManagedPrefix { prefix, rules, .. }: &ManagedPrefix| Prefix {
        prefix: prefix.to_string(),
        history: rules.history.map(|HistoryLimits { age_ms, bytes }| saved::History { age_ms, bytes }),
        secrets: rules.secrets.clone(),
        caseless_secrets: rules.caseless_secrets.clone(),
        audit: rules.audit,
        flags: rules.flags.clone().map(|FlagSet { name, bucketing }| saved::FlagSet {
            name,
            bucketing: match bucketing {
                Bucketing::V2 => saved::Bucketing::V2,
                Bucketing::V3 => saved::Bucketing::V3,
            },
        }),
    };
    state.key_history().prefixes().iter().map(save).collect()
}

fn flag_set_of(settings: &Prefix) -> Option<FlagSet> {
    settings.flags.clone().map(|saved::FlagSet { name, bucketing }| FlagSet {
        name,
        bucketing: match bucketing {
            saved::Bucketing::V2 => Bucketing::V2,
            saved::Bucketing::V3 => Bucketing::V3,
        },
    })
}

/// Gives the prefixes of a backup their settings, in one log entry.
pub(crate) async fn restore_prefixes(
    caller: &mut Caller,
    backup: &[Prefix],
    quotas: Vec<saved::Quota>,
    conflicts: Conflicts,
    is_dry_run: bool,
) -> Result<PrefixPlan, ErrorReply> {
    let backup = backup.to_vec();
    let limits = caller.gateway.limits().clone();
    let plan = move |root: &StateView, _| {
        let advise = |mut refusal: ErrorReply| {
            if conflicts == Conflicts::KeepPresent {
                refusal.message = format!("{}; {KEYS_ONLY_ADVICE}", refusal.message).into();
            }
            refusal
        };
        let (mut edits, mut plan) = plan(root, &backup, conflicts, &limits).map_err(advise)?;
        edits.extend(plan_quotas(root, &quotas, &limits, &mut plan.changes).map_err(advise)?);
        Ok((edits, plan))
    };
    edit_settings(caller, &Operation::new(OperationKind::SetPrefix), None, is_dry_run, plan).await
}

/// Refuses a restore of the keys alone if the cluster would show secrets that the backup masks.
pub(crate) fn check_masked(backup: &[Prefix], present: &ManagedPrefixes) -> Result<(), ErrorReply> {
    let Some(unmasked) = backup.iter().find(|settings| !mask_losses(settings, present).is_empty()) else {
        return Ok(());
    };
    let message = format!(
        "permission denied: the cluster lacks the backup's secret patterns for the prefix {:?}, and restoring \
         them requires the `admin` permission; {KEYS_ONLY_ADVICE}",
        unmasked.prefix
    );
    Err(ErrorReply::new(Code::PermissionDenied, message))
}

/// The plan of a restore that leaves the settings of the cluster as they are. `backup` is none if the backup has none.
pub(crate) fn plan_without_prefixes(backup: Option<&[Prefix]>, present: &ManagedPrefixes) -> PrefixPlan {
    let warnings = match backup {
        Some(backup) => losses(backup, present, present),
        None if present.is_empty() => vec![
            "neither the backup nor the cluster has prefix settings: no secret is masked, and no flag is served"
                .to_owned(),
        ],
        None => Vec::new(),
    };
    PrefixPlan { is_restored: false, changes: NameChanges::default(), warnings }
}

fn plan(
    root: &StateView,
    backup: &[Prefix],
    conflicts: Conflicts,
    limits: &Limits,
) -> Result<(Vec<Edit>, PrefixPlan), ErrorReply> {
    if backup.len() > PREFIXES_MAX {
        return Err(too_many_prefixes());
    }
    let before = root.key_history();
    let mut edits = Vec::new();
    let mut changed = Vec::new();
    let mut changes = NameChanges::default();
    for settings in backup {
        let prefix = &settings.prefix;
        let present = before.prefixes().get(prefix);
        let rules = restored_rules(settings, before.prefixes(), conflicts)?;
        if Some(&rules) == present {
            continue;
        }
        // Checked alone first: `key_history_after` computes with the limits of these rules.
        check(prefix, &rules, &ManagedPrefixes::default(), limits).map_err(of_prefix(prefix))?;
        edits.push(Edit { key: format!("{RECORD_PREFIX}{prefix}"), record: Some(rules.encode()) });
        changed.push((prefix, rules));
        let names = if present.is_some() { &mut changes.changed } else { &mut changes.added };
        names.push(prefix.clone());
    }
    let records: Vec<_> = edits.iter().cloned().map(Edit::into_change).collect();
    let after = root.key_history_after(&records);
    for (prefix, rules) in &changed {
        check(prefix, rules, after.prefixes(), limits).map_err(of_prefix(prefix))?;
    }
    let mut warnings = losses(backup, before.prefixes(), after.prefixes());
    let dropped_count = before.record_count() - after.record_count();
    if dropped_count > 0 {
        warnings.push(format!(
            "the backup's prefix settings drop recorded changes from the history: {dropped_count}"
        ));
    }
    for (prefix, rules) in &changed {
        let present = before.prefixes().get(prefix).and_then(|present| present.history);
        if present.zip(rules.history).is_some_and(|(present, saved)| saved.age_ms < present.age_ms) {
            warnings.push(format!(
                "older changes are dropped: the backup has a shorter history retention for the prefix {prefix:?}"
            ));
        }
    }
    Ok((edits, PrefixPlan { is_restored: true, changes, warnings }))
}

/// The edits of the quotas. Adds their prefixes to the changes, and sorts those.
fn plan_quotas(
    root: &StateView,
    backup: &[saved::Quota],
    limits: &Limits,
    changes: &mut NameChanges,
) -> Result<Vec<Edit>, ErrorReply> {
    let wanted: Vec<_> = backup.iter().map(|quota| (&*quota.prefix, Some(quota.bytes))).collect();
    let edits = quotas::edits(root, &wanted, limits)?;
    for (prefix, bytes) in wanted {
        let present = root.quotas().get(prefix);
        let is_listed = changes.added.iter().chain(&changes.changed).any(|listed| listed == prefix);
        if bytes != present && !is_listed {
            let is_known = present.is_some() || root.key_history().prefixes().get(prefix).is_some();
            let names = if is_known { &mut changes.changed } else { &mut changes.added };
            names.push(prefix.to_owned());
        }
    }
    changes.added.sort_unstable();
    changes.changed.sort_unstable();
    Ok(edits)
}

fn restored_rules(
    settings: &Prefix,
    all: &ManagedPrefixes,
    conflicts: Conflicts,
) -> Result<PrefixRules, ErrorReply> {
    let present = all.get(&settings.prefix);
    let mut rules = present.cloned().map_or_else(new_rules, Ok)?;
    if conflicts == Conflicts::TakeSaved || present.is_none() {
        rules.history =
            settings.history.map(|saved::History { age_ms, bytes }| HistoryLimits { age_ms, bytes });
    }

    let is_served = |set: &FlagSet| {
        all.iter().filter_map(|managed| managed.rules.flags.as_ref()).any(|served| served.name == set.name)
    };
    rules.flags = match conflicts {
        Conflicts::TakeSaved => flag_set_of(settings),
        Conflicts::KeepPresent => rules.flags.or_else(|| flag_set_of(settings).filter(|set| !is_served(set))),
    };

    rules.audit |= settings.audit;
    rules.add_secrets(&settings.secrets, false);
    rules.add_secrets(&settings.caseless_secrets, true);
    Ok(rules)
}

fn of_prefix(prefix: &str) -> impl FnOnce(ErrorReply) -> ErrorReply {
    move |mut refusal| {
        refusal.message = format!("{} (the prefix {prefix:?} in the backup)", refusal.message).into();
        refusal
    }
}

/// What the backup or the cluster `before` masks or serves, and the cluster `after` does not.
fn losses(backup: &[Prefix], before: &ManagedPrefixes, after: &ManagedPrefixes) -> Vec<String> {
    let mut warnings = Vec::new();
    let set_after = |prefix: &str| after.get(prefix).and_then(|rules| rules.flags.as_ref());
    for settings in backup {
        let prefix = &settings.prefix;
        warnings.extend(mask_losses(settings, after));
        if settings.audit && !after.covering(prefix.as_bytes()).any(|managed| managed.rules.audit) {
            warnings.push(format!(
                "reads and writes are not audited: the prefix {prefix:?} has auditing disabled"
            ));
        }
        warnings.extend(set_loss(prefix, flag_set_of(settings).as_ref(), set_after(prefix)));
    }
    for ManagedPrefix { prefix, rules, .. } in before.iter() {
        warnings.extend(set_loss(prefix, rules.flags.as_ref(), set_after(prefix)));
    }

    // A longer prefix takes keys out of a flag set. Warn if backup or cluster had the set without the prefix.
    let in_backup = |prefix: &str| backup.iter().find(|settings| settings.prefix == prefix);
    for ManagedPrefix { prefix, .. } in after.iter() {
        let Some(outer) = after.covering(prefix.as_bytes()).nth(1) else { continue };
        let Some(set) = &outer.rules.flags else { continue };
        let leaves_saved_set =
            in_backup(prefix).is_none() && in_backup(&outer.prefix).is_some_and(|own| own.flags.is_some());
        let leaves_present_set =
            before.get(prefix).is_none() && before.get(&outer.prefix).is_some_and(|own| own.flags.is_some());
        if leaves_saved_set || leaves_present_set {
            let prefix = &**prefix;
            warnings.push(format!(
                "flags are not served: the prefix {prefix:?} removes its keys from the flag set {:?}",
                set.name
            ));
        }
    }
    warnings
}

/// The secret patterns of a saved prefix that the cluster lacks.
fn mask_losses(settings: &Prefix, cluster: &ManagedPrefixes) -> Vec<String> {
    let prefix = &settings.prefix;
    let mut warnings = Vec::new();
    let kept = cluster.get(prefix).map(|rules| &*rules.secrets).unwrap_or_default();
    let lost: Vec<_> = settings.secrets.iter().filter(|pattern| !kept.contains(pattern)).collect();
    if !lost.is_empty() {
        warnings.push(format!("secrets are unmasked: the prefix {prefix:?} lacks the patterns {lost:?}"));
    }

    let caseless = cluster.get(prefix).map(|rules| &*rules.caseless_secrets).unwrap_or_default();
    let is_narrower = |pattern: &&String| kept.contains(pattern) && !caseless.contains(pattern);
    let narrower: Vec<_> = settings.caseless_secrets.iter().filter(is_narrower).collect();
    if !narrower.is_empty() {
        warnings.push(format!(
            "secrets are unmasked: the patterns {narrower:?} of the prefix {prefix:?} are case-sensitive"
        ));
    }
    warnings
}

/// What the providers of a flag set lose if its prefix has the set `after`.
fn set_loss(prefix: &str, wanted: Option<&FlagSet>, after: Option<&FlagSet>) -> Option<String> {
    let FlagSet { name, bucketing } = wanted?;
    match after {
        Some(set) if set.name == *name && set.bucketing == *bucketing => None,
        Some(set) if set.name == *name => Some(format!(
            "users will receive different variants: the flag set {name:?} under the prefix {prefix:?} \
             uses a different bucketing algorithm"
        )),
        _ => Some(format!("flags are not served: the prefix {prefix:?} will not hold the flag set {name:?}")),
    }
}

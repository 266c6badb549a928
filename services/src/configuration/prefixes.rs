//! Lists and changes managed prefixes.

use vaylix_engine::glob::Pattern;
use vaylix_engine::prefixes::{
    Bucketing, FlagSet, HistoryLimits, ManagedPrefixes, PrefixRules, RECORD_PREFIX,
};
use vaylix_engine::state::StateView;
use vaylix_engine::state::key_history::{Extent, KeyHistory};
use vaylix_gateway::errors::invalid;
use vaylix_gateway::for_services::{Edit, Operation, size_limits};
use vaylix_gateway::{CallFuture, Caller, Limits, RequestContext, errors};
use vaylix_policy::Identity;
use vaylix_proto::{ErrorReply, OperationKind, Permission};
use vaylix_rules::limits::{
    ALL_HISTORY_BYTES_MAX, PREFIXES_MAX, check_flag_set_name, check_history, check_secrets,
};
use vaylix_rules::secrets::usual_patterns;

use super::quotas::{PrefixUse, sees_usage};
use super::{Configuration, edit_settings};

/// The bytes of keys and values that a dry run matches, for all its patterns together.
const COUNTED_BYTES_MAX: usize = 64 << 20;

const HISTORY_DEFAULT: HistoryLimits = HistoryLimits { age_ms: 365 * 24 * 60 * 60 * 1000, bytes: 16 << 20 };

/// A managed prefix.
#[derive(Clone, Debug)]
pub struct PrefixView {
    /// The literal prefix, without wildcards.
    pub prefix: String,
    /// The settings for history, secrets, flags and auditing.
    pub rules: PrefixRules,
    /// What the history covers; none for a prefix without history.
    pub extent: Option<Extent>,
}

/// A partial update of the rules of a prefix. A field that is `None` keeps its setting.
#[derive(Clone, Debug, Default)]
pub struct PrefixUpdate {
    /// Whether changes are recorded.
    pub history: Option<bool>,
    /// The age at which a recorded change is dropped.
    pub history_ms: Option<u64>,
    /// The memory limit of the history; see [`HistoryLimits::bytes`].
    pub history_bytes: Option<u64>,
    /// Patterns to add. They ignore case if the feature level allows that.
    pub added_secrets: Vec<String>,
    /// Patterns to remove.
    pub removed_secrets: Vec<String>,
    /// Whether a new prefix without patterns of its own stays without the usual ones.
    pub skips_usual_secrets: bool,
    /// The name of the flag set. An empty name ends the set.
    pub flags: Option<String>,
    /// See [`FlagSet`].
    pub bucketing: Option<Bucketing>,
    /// Whether reads and writes are audited.
    pub audit: Option<bool>,
}

/// What a change of a prefix has done, or would do.
#[derive(Debug, Default)]
pub struct PrefixChange {
    /// The prefix afterwards, or before its deletion; none if there was none to delete.
    pub view: Option<PrefixView>,
    /// The recorded changes that are lost.
    pub dropped_count: u64,
    /// Of a dry run: how many keys each added pattern masks. Empty if the prefix has too many to count.
    pub masked_counts: Vec<u64>,
}

impl Configuration {
    /// Lists the managed prefixes under which the user may read some key, and the prefixes with a quota under
    /// which the user may read every key. A user with `inspect` sees all prefixes.
    pub fn prefixes<'a>(
        &'a self,
        caller: &'a mut Caller,
    ) -> CallFuture<'a, (Vec<PrefixView>, Vec<PrefixUse>)> {
        Box::pin(async move {
            let operation = Operation::new(OperationKind::ListPrefixes);
            let context = caller.authorize_operation(&operation).await?;
            let read = |root: &StateView, identity: &Identity, _| {
                let all = root.key_history().prefixes().iter().map(|managed| &*managed.prefix);
                let shown = all.filter(|prefix| concerns(identity, prefix));
                let managed = shown.filter_map(|prefix| view_of(root.key_history(), prefix)).collect();
                let quotas = root.quotas().iter().filter(|quota| sees_usage(identity, &quota.prefix));
                Ok((managed, quotas.map(|quota| PrefixUse::of(root, &quota.prefix)).collect()))
            };
            context.conclude(caller.read_state(&operation, false, read).await)
        })
    }

    /// Changes the rules of a prefix; without an update, ends its management.
    pub fn change_prefix<'a>(
        &'a self,
        caller: &'a mut Caller,
        prefix: String,
        update: Option<PrefixUpdate>,
        is_dry_run: bool,
    ) -> CallFuture<'a, PrefixChange> {
        Box::pin(async move {
            let operation = match &update {
                Some(update) => Operation::audited(
                    OperationKind::SetPrefix,
                    "prefix_set",
                    &[("prefix", &prefix), ("settings", &update.describe())],
                ),
                None => {
                    Operation::audited(OperationKind::DeletePrefix, "prefix_delete", &[("prefix", &prefix)])
                }
            };
            let mut context = caller.authorize_operation(&operation).await?;
            let changed =
                self.store_prefix(caller, &operation, &mut context, prefix, update, is_dry_run).await;
            caller.conclude(context, changed, is_dry_run).await
        })
    }

    async fn store_prefix(
        &self,
        caller: &mut Caller,
        operation: &Operation,
        context: &mut RequestContext,
        name: String,
        update: Option<PrefixUpdate>,
        is_dry_run: bool,
    ) -> Result<PrefixChange, ErrorReply> {
        let prefix = name.clone();
        let configuration = self.clone();
        let plan = move |root: &StateView, now_ms| {
            let (edit, mut change) = plan(&configuration, root, &prefix, update.as_ref(), root.now(now_ms))?;
            if is_dry_run && let Some(update) = &update {
                change.masked_counts = masked_counts(root, &prefix, &update.added_secrets, now_ms);
            }
            Ok((Vec::from_iter(edit), change))
        };
        let change = edit_settings(caller, operation, Some(context), is_dry_run, plan).await?;
        if is_dry_run {
            return Ok(change);
        }
        // A new history begins at the time of the entry.
        let stored = view_of(self.gateway.root().await?.key_history(), &name);
        Ok(PrefixChange { view: stored.or(change.view), ..change })
    }
}

/// The edit of the record, if something changes, and its effect.
fn plan(
    Configuration { gateway, flags }: &Configuration,
    root: &StateView,
    prefix: &str,
    update: Option<&PrefixUpdate>,
    now_ms: u64,
) -> Result<(Option<Edit>, PrefixChange), ErrorReply> {
    let before = root.key_history();
    let present = before.prefixes().get(prefix);
    // A new prefix inherits the history of its keys, and so the limits of the enclosing prefix.
    let enclosing = before.prefixes().deciding(prefix).and_then(|managed| managed.rules.history);
    let mut rules = update.map(|update| update.apply_to(present, enclosing)).transpose()?;
    // Auditing alone has created such a record, so its end removes the record. Within another managed prefix, a
    // record without settings still turns history off.
    let ends_audit = update.is_some_and(|update| update.audit == Some(false) && update.history.is_none());
    let is_enclosed =
        before.prefixes().iter().any(|other| *other.prefix != *prefix && prefix.starts_with(&*other.prefix));
    if ends_audit
        && !is_enclosed
        && let Some(rules) = rules
            .as_ref()
            .filter(|rules| **rules == PrefixRules { salt: rules.salt, ..PrefixRules::default() })
    {
        let edit = present.map(|_| Edit { key: format!("{RECORD_PREFIX}{prefix}"), record: None });
        let view = PrefixView { prefix: prefix.to_owned(), rules: rules.clone(), extent: None };
        return Ok((edit, PrefixChange { view: Some(view), ..PrefixChange::default() }));
    }
    if present.is_none()
        && update.is_some_and(|update| !update.skips_usual_secrets)
        && let Some(rules) = rules.as_mut().filter(|rules| rules.secrets.is_empty() && rules.flags.is_none())
    {
        rules.add_secrets(&Vec::from_iter(usual_patterns(prefix)), true);
    }
    if rules.as_ref() == present {
        return Ok((None, PrefixChange { view: view_of(before, prefix), ..PrefixChange::default() }));
    }
    if let Some(rules) = &rules {
        check(prefix, rules, before.prefixes(), gateway.limits())?;
    }
    let edit =
        Edit { key: format!("{RECORD_PREFIX}{prefix}"), record: rules.as_ref().map(PrefixRules::encode) };
    let after = root.key_history_after(&[edit.clone().into_change()]);
    flags.check_new_prefix(root, prefix, after.prefixes())?;
    let view = view_of(&after, prefix).or_else(|| view_of(before, prefix));
    let dropped_count = before.retained_count(now_ms).saturating_sub(after.retained_count(now_ms)) as u64;
    Ok((Some(edit), PrefixChange { view, dropped_count, masked_counts: Vec::new() }))
}

/// How many keys under the prefix each pattern would mask; nothing if that takes too long.
fn masked_counts(root: &StateView, prefix: &str, patterns: &[String], now_ms: u64) -> Vec<u64> {
    if patterns.is_empty() {
        return Vec::new();
    }
    let Ok(entries) = root.plain_keys(prefix, now_ms) else { return Vec::new() };
    let bytes: usize = entries.iter().map(|entry| entry.key_bytes().len() + entry.value().len()).sum();
    if bytes.saturating_mul(patterns.len()) > COUNTED_BYTES_MAX {
        return Vec::new();
    }
    let count = |pattern: &String| {
        let mut rules = PrefixRules::default();
        rules.add_secrets(std::slice::from_ref(pattern), true);
        let alone = ManagedPrefixes::only(prefix, &rules);
        entries.iter().filter(|entry| alone.masks(entry.key_bytes(), entry.value())).count() as u64
    };
    patterns.iter().map(count).collect()
}

/// No rules, with a new salt.
pub(super) fn new_rules() -> Result<PrefixRules, ErrorReply> {
    let random = || vaylix_consensus::host::random().map_err(|_| errors::hashing_failed());
    Ok(PrefixRules { salt: [random()?, random()?], ..PrefixRules::default() })
}

pub(super) fn too_many_prefixes() -> ErrorReply {
    errors::quota_exceeded(format_args!("a cluster can have at most {PREFIXES_MAX} managed prefixes"))
}

impl PrefixUpdate {
    fn apply_to(
        &self,
        present: Option<&PrefixRules>,
        enclosing: Option<HistoryLimits>,
    ) -> Result<PrefixRules, ErrorReply> {
        let mut rules = present.cloned().map_or_else(new_rules, Ok)?;
        let has_limits = self.history_ms.is_some() || self.history_bytes.is_some();
        if has_limits && self.history == Some(false) {
            return Err(invalid("history limits cannot be set on a prefix that has history disabled"));
        }
        let makes_flags = self.flags.as_ref().is_some_and(|name| !name.is_empty());
        // Auditing alone leaves the keys with the history that they have, or without one.
        let is_audit_only = self.audit.is_some() && self.added_secrets.is_empty();
        let begins_history = present.is_none() && (!is_audit_only || enclosing.is_some());
        let has_history = begins_history || rules.history.is_some() || has_limits || makes_flags;
        let HistoryLimits { age_ms, bytes } = rules.history.or(enclosing).unwrap_or(HISTORY_DEFAULT);
        rules.history = self.history.unwrap_or(has_history).then_some(HistoryLimits {
            age_ms: self.history_ms.unwrap_or(age_ms),
            bytes: self.history_bytes.unwrap_or(bytes),
        });

        if let Some(unknown) = self.removed_secrets.iter().find(|pattern| !rules.secrets.contains(pattern)) {
            return Err(invalid(format_args!("the prefix has no secret pattern {unknown:?}")));
        }
        rules.secrets.retain(|pattern| !self.removed_secrets.contains(pattern));
        rules.caseless_secrets.retain(|pattern| !self.removed_secrets.contains(pattern));
        rules.add_secrets(&self.added_secrets, true);

        let bucketing = self.bucketing.or(rules.flags.as_ref().map(|set| set.bucketing)).unwrap_or_default();
        let name = self.flags.clone().or(rules.flags.map(|set| set.name)).filter(|name| !name.is_empty());
        if name.is_none() && self.bucketing.is_some() {
            return Err(invalid("bucketing can be set only on a flag set"));
        }
        rules.flags = name.map(|name| FlagSet { name, bucketing });
        rules.audit = self.audit.unwrap_or(rules.audit);
        Ok(rules)
    }

    /// For the audit log.
    fn describe(&self) -> String {
        let parts = [
            self.audit.map(|is_on| format!("audit={is_on}")),
            self.history.map(|is_on| format!("history={is_on}")),
            self.history_ms.map(|age_ms| format!("history_ms={age_ms}")),
            self.history_bytes.map(|bytes| format!("history_bytes={bytes}")),
            self.skips_usual_secrets.then(|| "usual_secrets=false".to_owned()),
            self.flags.as_ref().map(|name| format!("flags={name:?}")),
            self.bucketing.map(|bucketing| format!("bucketing={bucketing:?}")),
        ];
        // Removals come before additions, which could fill the event.
        let removed = self.removed_secrets.iter().map(|pattern| format!("remove_secret={pattern:?}"));
        let added = self.added_secrets.iter().map(|pattern| format!("add_secret={pattern:?}"));
        removed.chain(parts.into_iter().flatten()).chain(added).collect::<Vec<_>>().join(" ")
    }
}

/// Refuses rules that exceed a limit, or contradict those of other prefixes.
pub(super) fn check(
    prefix: &str,
    rules: &PrefixRules,
    all: &ManagedPrefixes,
    limits: &Limits,
) -> Result<(), ErrorReply> {
    size_limits::check_entry(prefix, &[], limits)?;
    if prefix.is_empty() || prefix.contains(['*', '?']) {
        return Err(invalid(
            "a managed prefix is literal text, such as shop/: it must not be empty or contain * or ?",
        ));
    }
    let others = || all.iter().filter(|managed| managed.prefix != prefix);
    if others().count() >= PREFIXES_MAX {
        return Err(too_many_prefixes());
    }
    if let Some(HistoryLimits { age_ms, bytes }) = rules.history {
        check_history(age_ms, bytes).map_err(invalid)?;
        let used: u64 =
            others().filter_map(|managed| managed.rules.history).map(|history| history.bytes).sum();
        if used + bytes > ALL_HISTORY_BYTES_MAX {
            return Err(errors::quota_exceeded(format_args!(
                "the history limits of all prefixes can total at most {ALL_HISTORY_BYTES_MAX} bytes, and \
                 other prefixes already use {used}"
            )));
        }
    }
    check_secrets(rules.secrets.iter()).map_err(invalid)?;
    rules.secrets.iter().try_for_each(|pattern| size_limits::check_pattern(pattern, limits))?;
    let Some(FlagSet { name, .. }) = &rules.flags else { return Ok(()) };
    check_flag_set_name(name).map_err(invalid)?;
    if rules.history.is_none() {
        return Err(invalid("a flag set requires history to be enabled"));
    }
    match others().find(|managed| managed.rules.flags.as_ref().is_some_and(|set| set.name == *name)) {
        Some(other) => Err(invalid(format_args!(
            "the flag set {name} already exists under the prefix {:?}",
            &*other.prefix
        ))),
        None => Ok(()),
    }
}

fn view_of(history: &KeyHistory, prefix: &str) -> Option<PrefixView> {
    let rules = history.prefixes().get(prefix)?.clone();
    Some(PrefixView { prefix: prefix.to_owned(), rules, extent: history.extent(prefix) })
}

/// Whether the user may inspect the cluster, or may have a right to read some key with this prefix.
fn concerns(identity: &Identity, prefix: &str) -> bool {
    let rights = identity.rights();
    let overlaps = |pattern: &str| {
        let literal = Pattern::new(pattern).literal_prefix();
        literal.starts_with(prefix) || prefix.starts_with(literal) && literal != pattern
    };
    rights.allow_everywhere(Permission::Inspect.into())
        || rights.allow_everywhere(Permission::Read.into())
        || rights
            .on_some_keys()
            .any(|grant| grant.permission() == Permission::Read && overlaps(grant.pattern()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pattern_ignores_case_if_it_is_set_after_the_upgrade() {
        let patterns = vec!["*password".to_owned()];
        let adding = PrefixUpdate { added_secrets: patterns.clone(), ..PrefixUpdate::default() };
        let old = PrefixRules { secrets: patterns.clone(), ..PrefixRules::default() };
        let after_upgrade = |update: &PrefixUpdate, rules| update.apply_to(Some(rules), None).unwrap();
        assert_eq!(after_upgrade(&PrefixUpdate::default(), &old), old);
        let new = after_upgrade(&adding, &old);
        assert_eq!((&new.secrets, &new.caseless_secrets), (&patterns, &patterns));
        let removed =
            after_upgrade(&PrefixUpdate { removed_secrets: patterns, ..PrefixUpdate::default() }, &new);
        assert!(removed.secrets.is_empty() && removed.caseless_secrets.is_empty());
    }
}

//! Keeps an operator's pause through every write to the flag's key, and through a restore.
//!
//! A pause is part of the flag's value. Its write holds the lock of the set until it is applied, and so does every
//! check here, so no write can pass between a check and a pause.

use std::borrow::Cow;
use std::collections::BTreeSet;

use serde_json::{Map, Value};
use tokio::sync::OwnedMutexGuard;
use vaylix_engine::glob::Pattern;
use vaylix_engine::key::{Key, Shown};
use vaylix_engine::op::RestoreEntry;
use vaylix_engine::prefixes::ManagedPrefixes;
use vaylix_engine::state::{Entry, StateView};
use vaylix_flags::{EVALUATORS, Flag};
use vaylix_gateway::for_services::{Effect, Effects, Reach};
use vaylix_proto::api_token::redact;
use vaylix_proto::{Code, ErrorReply, Reply};

use super::compiled::Source;
use super::{Flags, SetName};

/// Refuses (`SRV-110`) a write that would end an operator's pause in a set, at once or by an expiry or a lease. Blocks.
pub(super) fn check(
    old: Source<'_>,
    new: Source<'_>,
    effects: &Effects<'_>,
    now_ms: u64,
) -> Result<(), ErrorReply> {
    let patterns = Vec::from_iter(effects.iter().filter_map(|effect| match effect {
        Effect::DeleteMatching(pattern) => Some(Pattern::new(pattern)),
        _ => None,
    }));
    for name in reached_names(old, effects) {
        let Some(stored) = old.entry(name).filter(|entry| entry.is_live(now_ms)) else { continue };
        let key = format!("{}{name}", old.set.prefix);
        // A large deletion takes several writes. The first one is refused, so that nothing is deleted.
        let is_deleted = patterns.iter().any(|pattern| pattern.matches(&key));
        let written = new.entry(name).filter(|written| !is_deleted && !ends_sooner(written, stored));
        if written.is_some_and(|written| written.value() == stored.value()) {
            continue;
        }

        let Some(served) = operators_pause(name, stored) else { continue };
        if written.and_then(|written| operators_pause(name, written)) != Some(served) {
            let message = format!(
                "the flag {:?} is paused, and this write would end the pause: to turn the flag back on, run \
                 `vaylixctl flag resume` first, and to remove it, run `vaylixctl flag delete`",
                Shown(key.as_bytes())
            );
            return Err(ErrorReply::new(Code::InvalidFlag, &*redact(&message)));
        }
    }
    Ok(())
}

/// The names in a set that a write may change.
fn reached_names<'a, 'e: 'a>(source: Source<'a>, effects: &Effects<'e>) -> BTreeSet<&'a str> {
    let prefix = &*source.set.prefix;
    let mut names = BTreeSet::new();
    for effect in effects.iter() {
        match effect.reach() {
            Reach::Nothing => {}
            Reach::Prefix(_) => return source.entries().iter().map(|stored| stored.name).collect(),
            Reach::Key(key) => {
                if source.prefixes.deciding(key).is_some_and(|managed| *managed.prefix == *prefix) {
                    names.extend(str::from_utf8(&key[prefix.len()..]).ok());
                }
            }
        }
    }
    names
}

fn operators_pause(name: &str, entry: &Entry) -> Option<Value> {
    Flag::parse(name, entry.value()).ok()?.operators_pause()
}

fn ends_sooner(written: &Entry, stored: &Entry) -> bool {
    let deadline = |entry: &Entry| entry.expires_at_ms().unwrap_or(u64::MAX);
    let has_new_lease = written.lease().is_some() && written.lease() != stored.lease();
    has_new_lease || deadline(written) < deadline(stored)
}

/// What a restore keeps of the present keys.
pub(crate) struct Kept {
    /// They follow the entries of the backup, and replace those with the same keys.
    pub(crate) entries: Vec<RestoreEntry<'static>>,
    /// Until the restore is committed, no flag can be paused or resumed.
    _locks: Vec<OwnedMutexGuard<()>>,
}

impl Kept {
    /// Makes the reply of a restore count only the entries of the backup.
    pub(crate) fn left_out_of(&self, reply: Reply) -> Reply {
        match reply {
            Reply::Count(count) => Reply::Count(count.saturating_sub(self.entries.len() as u64)),
            other => other,
        }
    }
}

impl Flags {
    /// The paused flags, and the shared rules that they may need. `restored_rules` are the entries of the backup
    /// that [`is_shared_rules`] accepts.
    pub(crate) async fn kept_by_restore(
        &self,
        restored_rules: Vec<RestoreEntry<'static>>,
    ) -> Result<Kept, ErrorReply> {
        let sets = sets_of(&self.gateway.managed_prefixes()?);
        let locks = self.lock(&sets).await;
        if sets.is_empty() {
            return Ok(Kept { entries: Vec::new(), _locks: locks });
        }
        let now_ms = self.gateway.view(true).await?.now_ms;
        let root = self.gateway.root().await?;
        let collect = move || {
            let mut entries = Vec::new();
            for set in &sets {
                let source = Source::new(set, &root);
                let paused = paused_flags(source, now_ms);
                entries.extend(paused.iter().map(|(entry, _)| lasting(entry, entry.value().to_vec())));
                if paused.iter().any(|(_, flag)| flag.refers_to_shared_rules()) {
                    entries.extend(merged_rules(source, &restored_rules));
                }
            }
            entries
        };
        Ok(Kept { entries: self.gateway.long_reads.run(collect).await?, _locks: locks })
    }
}

/// Whether this key holds the shared rules of a flag set.
pub(crate) fn is_shared_rules(prefixes: &ManagedPrefixes, key: &[u8]) -> bool {
    let Some(prefix) = key.strip_suffix(EVALUATORS.as_bytes()) else { return false };
    prefixes.deciding(key).is_some_and(|set| set.rules.flags.is_some() && set.prefix.as_bytes() == prefix)
}

/// The keys of all flags that an operator has paused. Blocks.
pub(crate) fn paused_keys(root: &StateView, now_ms: u64) -> BTreeSet<Key> {
    let mut keys = BTreeSet::new();
    for set in &sets_of(root.key_history().prefixes()) {
        let paused = paused_flags(Source::new(set, root), now_ms);
        keys.extend(paused.iter().map(|(entry, _)| Key::from(entry.key_bytes())));
    }
    keys
}

fn sets_of(prefixes: &ManagedPrefixes) -> BTreeSet<SetName> {
    prefixes.iter().filter_map(SetName::of).collect()
}

fn paused_flags(source: Source<'_>, now_ms: u64) -> Vec<(&Entry, Flag)> {
    let paused = source.entries().into_iter().filter_map(|stored| {
        let flag = Flag::parse(stored.name, stored.value).ok()?;
        flag.operators_pause()?;
        let entry = source.entry(stored.name).filter(|entry| entry.is_live(now_ms))?;
        Some((entry, flag))
    });
    paused.collect()
}

/// The backup's shared rules, together with the present ones that it lacks: a flag is not served without its rules.
/// None if the backup lacks none.
fn merged_rules(source: Source<'_>, restored: &[RestoreEntry<'_>]) -> Option<RestoreEntry<'static>> {
    let present = source.entry(EVALUATORS)?;
    let mut rules: Map<String, Value> = serde_json::from_slice(present.value()).ok()?;
    let restored = restored.iter().rfind(|entry| *entry.key == *present.key_bytes());
    // Rules that cannot be read serve no flag, so nothing is lost with them.
    let restored_rules: Map<String, Value> =
        restored.and_then(|entry| serde_json::from_slice(&entry.value).ok()).unwrap_or_default();
    if rules.keys().all(|name| restored_rules.contains_key(name)) {
        return None;
    }

    rules.extend(restored_rules);
    let value = Value::Object(rules).to_string().into_bytes();
    // Together they may be too large, and the set would then have no rules at all.
    vaylix_flags::validate(EVALUATORS, &value).ok()?;
    Some(lasting(present, value))
}

fn lasting(entry: &Entry, value: Vec<u8>) -> RestoreEntry<'static> {
    RestoreEntry {
        key: Key::from(entry.key_bytes()),
        value: Cow::Owned(value),
        expires_at_ms: None,
        version: entry.version(),
    }
}

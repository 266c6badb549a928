//! Refuses a write that would store an invalid flag, or take a flag away from applications.
//!
//! Only the leader validates, before it proposes a write. A later release may accept other flags, so a node
//! that validated while it applies an entry could diverge.
//!
//! Each value is checked by itself. Then the write is tried on a copy of the state, in each [way](super::ways) that
//! it can take, and the sets are compared. The writes of one set take turns from that check to their commit.

use std::collections::{BTreeSet, HashMap};
use std::fmt::Display;

use tokio::sync::OwnedMutexGuard;
use vaylix_consensus::Payload;
use vaylix_engine::glob::Pattern;
use vaylix_engine::op::{Guard, Op};
use vaylix_engine::prefixes::ManagedPrefixes;
use vaylix_engine::state::{KeyRecord, StateView};
use vaylix_flags::EVALUATORS;
use vaylix_proto::api_token::redact;
use vaylix_proto::{Code, ErrorReply, WriteId};

use super::{SetName, sets, ways};
use crate::gateway::Gateway;
use crate::request::listener::Listener;
use crate::write::effects::{Effect, Effects, Reach, Value};

/// Checks the values that a write puts into flag sets.
///
/// # Errors
/// `SRV-110`, with what is wrong.
pub(crate) fn check_values(prefixes: &ManagedPrefixes, effects: &Effects<'_>) -> Result<(), ErrorReply> {
    for effect in effects.iter() {
        let Effect::Put(key, value) = effect else { continue };
        let Some(set) = prefixes.deciding(key).filter(|managed| managed.rules.flags.is_some()) else {
            continue;
        };
        match value {
            Value::Given(value) => {
                vaylix_flags::validate(&key[set.prefix.len()..], value)
                    .map_err(|problem| refusal(key, problem))?;
            }
            Value::Counted => return Err(refusal(key, "INCR and DECR cannot write a flag: use SET")),
            Value::Moved => return Err(refusal(key, "RENAME cannot write a flag: use SET")),
            Value::Kept => {}
        }
    }
    Ok(())
}

/// The sets that a write may change in part.
pub(crate) fn changed_sets(prefixes: &ManagedPrefixes, effects: &Effects<'_>) -> BTreeSet<SetName> {
    let mut sets = BTreeSet::new();
    for effect in effects.iter().filter(|effect| !matches!(effect, Effect::Clear | Effect::Restore)) {
        match effect.reach() {
            Reach::Nothing => {}
            Reach::Key(key) => sets.extend(prefixes.deciding(key).and_then(SetName::of)),
            Reach::Prefix(prefix) => sets.extend(prefixes.deciding_under(prefix).filter_map(SetName::of)),
        }
    }
    sets
}

impl Gateway {
    /// [`check_sets`](Self::check_sets) for the next write of these sets. No other write of them is checked while
    /// the caller holds the locks.
    pub(crate) async fn check_flag_sets(
        &self,
        payload: &Payload,
        write: Option<WriteId>,
        listener: Listener,
    ) -> Result<Vec<OwnedMutexGuard<()>>, ErrorReply> {
        let prefixes = self.managed_prefixes()?;
        let sets = payload.op().map(|op| changed_sets(&prefixes, &Effects::of(&op))).unwrap_or_default();
        let mut locks = Vec::new();
        // In the order of their names, so that two writes cannot wait for each other.
        for set in &sets {
            locks.push(self.flag_slot(set).write_lock.clone().lock_owned().await);
        }
        let now_ms = self.view(true).await?.now_ms;
        let root = self.root().await?;
        // A repeated write changes nothing, and gets its first answer.
        if write.is_some_and(|write| root.has_answer_to(&write)) {
            return Ok(locks);
        }
        let (gateway, payload) = (self.clone(), payload.clone());
        let check =
            move || payload.op().map_or(Ok(()), |op| gateway.check_sets(&root, &op, listener, now_ms));
        self.0.work.long_reads.run(check).await??;
        Ok(locks)
    }

    /// Refuses a write after which a flag is left out that is served now. The control plane also refuses a new flag
    /// that would be left out. On the other listeners, programs may write a flag before the rule that it refers to.
    /// Blocks.
    ///
    /// # Errors
    /// `SRV-110` for the first such flag.
    pub(crate) fn check_sets(
        &self,
        root: &StateView,
        op: &Op<'_>,
        listener: Listener,
        now_ms: u64,
    ) -> Result<(), ErrorReply> {
        let prefixes = root.key_history().prefixes();
        let changed = changed_sets(prefixes, &Effects::of(op));
        if changed.is_empty() {
            return Ok(());
        }
        for way in ways::of(op, prefixes, &changed)? {
            let next = root.after(&way, now_ms);
            for set in &changed {
                self.check_set(set, [root, &next], &way, listener)?;
            }
        }
        Ok(())
    }

    fn check_set(
        &self,
        set: &SetName,
        [root, next]: [&StateView; 2],
        op: &Op<'_>,
        listener: Listener,
    ) -> Result<(), ErrorReply> {
        let prefixes = root.key_history().prefixes();
        let before = sets::records(root, &set.prefix, prefixes);
        let mut after = sets::records(next, &set.prefix, prefixes);
        // No check precedes the end of an expiry or a lease, so the write that sets one counts as the deletion.
        let is_rules = |record: &KeyRecord| record.entry.key()[set.prefix.len()..] == *EVALUATORS;
        let lasts =
            |KeyRecord { entry, .. }: &KeyRecord| entry.expires_at_ms().is_none() && entry.lease().is_none();
        if before.iter().any(|record| is_rules(record) && lasts(record)) {
            after.retain(|record| !is_rules(record) || lasts(record));
        }
        let (before, after) = (sets::entries(set, &before), sets::entries(set, &after));
        let old: HashMap<_, _> = before.iter().copied().collect();
        let written = after.iter().filter(|(name, value)| old.get(name) != Some(value));
        let written: BTreeSet<_> = written.map(|(name, _)| *name).collect();
        let serves_new = listener == Listener::ControlPlane;
        // A new flag gets its room last, so it harms no other.
        let only_adds = after.len() == before.len() + written.len() && !written.contains(EVALUATORS);
        if only_adds && (written.is_empty() || !serves_new) {
            return Ok(());
        }
        let bucketing = sets::bucketing_of(set, prefixes).unwrap_or_default();
        let slot = self.flag_slot(set);
        let left_out = slot.checker.lock().left_out(&after, bucketing);
        if left_out.is_empty() {
            return Ok(());
        }
        let left_out_before = slot.checker.lock().left_out(&before, bucketing);
        let returns_under = match op {
            Op::Apply { guard: Guard::Recorded { prefix, .. }, .. } => Some(prefix),
            _ => None,
        };
        let effects = Effects::of(op);
        for (name, problem) in left_out {
            let key = format!("{}{name}", set.prefix);
            let was_served = old.contains_key(&*name) && !left_out_before.contains_key(&name);
            let must_be_served = match returns_under {
                _ if !written.contains(&*name) => was_served,
                // A whole set returns as it was, also with the flags that were left out.
                Some(prefix) => was_served && !set.prefix.starts_with(&**prefix),
                None => was_served || serves_new,
            };
            // A large deletion takes several writes, and the rules sort before their flags.
            let is_next_to_go = effects.iter().any(|effect| {
                matches!(effect, Effect::DeleteMatching(pattern) if Pattern::new(pattern).matches(&key))
            });
            if must_be_served && !is_next_to_go {
                return Err(refusal(
                    &key,
                    format_args!("it would not be served after this change: {problem}"),
                ));
            }
        }
        Ok(())
    }

    /// Refuses a new managed prefix that takes a served flag, or the rules of one, out of a set. A flag may move to
    /// another set. `after` are the prefixes with the new one. Blocks.
    ///
    /// # Errors
    /// `SRV-110` for the first such flag.
    pub(crate) fn check_new_prefix(
        &self,
        root: &StateView,
        prefix: &str,
        after: &ManagedPrefixes,
    ) -> Result<(), ErrorReply> {
        let before = root.key_history().prefixes();
        let Some(set) =
            before.deciding(prefix).filter(|enclosing| enclosing.prefix != prefix).and_then(SetName::of)
        else {
            return Ok(());
        };
        let (slot, bucketing) = (self.flag_slot(&set), sets::bucketing_of(&set, before).unwrap_or_default());
        let [served, still_served] = [before, after].map(|prefixes| -> BTreeSet<String> {
            let records = sets::records(root, &set.prefix, prefixes);
            let entries = sets::entries(&set, &records);
            let left_out = slot.checker.lock().left_out(&entries, bucketing);
            let names = entries.iter().map(|(name, _)| *name);
            let flags = names.filter(|name| !name.starts_with('$') && !left_out.contains_key(*name));
            flags.map(|name| format!("{}{name}", set.prefix)).collect()
        });
        let has_moved = |key: &str| after.deciding(key).and_then(SetName::of).is_some_and(|own| own != set);
        match served.difference(&still_served).find(|key| !has_moved(key)) {
            Some(key) => Err(refusal(
                key,
                format_args!(
                    "it would not be served: the keys under {prefix:?} would leave the set {}",
                    set.name
                ),
            )),
            None => Ok(()),
        }
    }
}

fn refusal(key: &str, problem: impl Display) -> ErrorReply {
    ErrorReply::new(Code::InvalidFlag, &*redact(&format!("invalid flag {key:?}: {problem}")))
}

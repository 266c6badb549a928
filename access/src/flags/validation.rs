//! Refuses a write that would store an invalid flag, or take a flag away from applications.
//!
//! Only the leader validates, before it proposes a write. A later release may accept other flags, so a node
//! that validated while it applies an entry could diverge.
//!
//! Each value is checked by itself. Then the write is tried on a copy of the state, and the sets are compared:
//! so conditions, patterns and nested transactions need no second reading here. The writes of one set take
//! turns from that check to their commit.

use std::collections::{BTreeSet, HashMap};
use std::fmt::Display;

use tokio::sync::OwnedMutexGuard;
use vaylix_consensus::Payload;
use vaylix_engine::op::{Guard, Op};
use vaylix_engine::prefixes::ManagedPrefixes;
use vaylix_engine::state::{KeyRecord, StateView};
use vaylix_flags::{EVALUATORS, FlagSet};
use vaylix_proto::api_token::redact;
use vaylix_proto::{Code, ErrorReply};

use super::{SetName, sets};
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
    /// [`check_sets`] for the next write of these sets. No other write of them is checked while the caller holds
    /// the locks.
    pub(crate) async fn check_flag_sets(
        &self,
        payload: &Payload,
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
        let payload = payload.clone();
        let check = move || payload.op().map_or(Ok(()), |op| check_sets(&root, &op, listener, now_ms));
        self.0.work.long_reads.run(check).await??;
        Ok(locks)
    }
}

/// Refuses a write after which a flag is left out that is served now. The control plane also refuses a new flag
/// that would be left out. On the other listeners, programs may write a flag before the rule that it refers to.
///
/// # Errors
/// `SRV-110` for the first such flag.
pub(crate) fn check_sets(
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
    let next = root.after(op, now_ms);
    // A return to the past restores its flags as they were, also those that were left out.
    let is_return = matches!(op, Op::Apply { guard: Guard::Recorded { .. }, .. });
    let serves_new = listener == Listener::ControlPlane;
    for set in changed {
        let records = [root, &next].map(|state| lasting_records(state, &set));
        let [before, after] = records.each_ref().map(|records| sets::entries(&set, records));
        let old: HashMap<_, _> = before.iter().copied().collect();
        let written = after.iter().filter(|(name, value)| old.get(name) != Some(value));
        let written: BTreeSet<_> = written.map(|(name, _)| *name).collect();
        let has_rules = |entries: &[(&str, &[u8])]| entries.iter().any(|(name, _)| *name == EVALUATORS);
        let changes_rules = written.contains(EVALUATORS) || has_rules(&before) != has_rules(&after);
        // Compiling a large set takes long. A new flag gets its room last, so it harms no other.
        if !changes_rules && written.iter().all(|name| !serves_new && !old.contains_key(name)) {
            continue;
        }
        let bucketing = sets::bucketing_of(&set, prefixes).unwrap_or_default();
        let after = FlagSet::new(&after, bucketing);
        if after.left_out().is_empty() {
            continue;
        }
        let before = FlagSet::new(&before, bucketing);
        let was_served = |name: &str| old.contains_key(name) && !before.left_out().contains_key(name);
        let must_be_served = |name: &str| match written.contains(name) {
            true => !is_return && (serves_new || was_served(name)),
            false => was_served(name),
        };
        if let Some((name, problem)) = after.left_out().iter().find(|(name, _)| must_be_served(name)) {
            let problem = format_args!("it would not be served after this change: {problem}");
            return Err(refusal(&format!("{}{name}", set.prefix), problem));
        }
    }
    Ok(())
}

/// The keys of a set, without shared rules that expire or have a lease: no check precedes their end.
fn lasting_records(state: &StateView, set: &SetName) -> Vec<KeyRecord> {
    let mut records = sets::records(state, &set.prefix, state.key_history().prefixes());
    records.retain(|KeyRecord { entry, .. }| {
        entry.expires_at_ms().is_none() && entry.lease().is_none()
            || entry.key()[set.prefix.len()..] != *EVALUATORS
    });
    records
}

fn refusal(key: &str, problem: impl Display) -> ErrorReply {
    ErrorReply::new(Code::InvalidFlag, &*redact(&format!("invalid flag {key:?}: {problem}")))
}

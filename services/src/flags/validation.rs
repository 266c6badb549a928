//! Refuses a write that would store an invalid flag, take a flag away from applications, or end a pause.
//!
//! Only the leader validates, before it proposes a write. A later release may accept other flags, so a node
//! that validated while it applies an entry could diverge.
//!
//! Each value is checked by itself. Then each [possible outcome](super::ways) of the write is tried on a copy
//! of the state, and the sets are compared. A write locks its sets from that check to its commit.

use std::collections::BTreeSet;
use std::fmt::Display;

use tokio::sync::OwnedMutexGuard;
use vaylix_consensus::{BoxFuture, Payload};
use vaylix_engine::glob::Pattern;
use vaylix_engine::key::Shown;
use vaylix_engine::op::{Guard, Op};
use vaylix_engine::prefixes::ManagedPrefixes;
use vaylix_engine::state::{Entry, KeyRecord, SWITCH_BYTES_MAX, StateView};
use vaylix_flags::EVALUATORS;
use vaylix_gateway::for_services::{Effect, Effects, Reach, Requester, Value, WriteRule};
use vaylix_gateway::{Listener, errors};
use vaylix_proto::api_token::redact;
use vaylix_proto::{Code, ErrorReply, WriteId};

use super::compiled::{Compiled, Source};
use super::{Flags, SetName, pauses, ways};

/// Refuses an invalid value in a flag set (`SRV-110`).
pub(crate) fn check_values(prefixes: &ManagedPrefixes, effects: &Effects<'_>) -> Result<(), ErrorReply> {
    for effect in effects.iter() {
        let Effect::Put(key, value) = effect else { continue };
        let Some(set) = prefixes.deciding(key).filter(|managed| managed.rules.flags.is_some()) else {
            continue;
        };
        let Ok(key) = str::from_utf8(key) else {
            return Err(refusal(key, "a flag name must be valid UTF-8"));
        };
        match value {
            Value::Given(value) => {
                let name = &key[set.prefix.len()..];
                vaylix_flags::validate(name, value).map_err(|problem| refusal(key, problem))?;
            }
            Value::Counted => return Err(refusal(key, "INCR and DECR cannot write a flag: use SET")),
            Value::Moved { .. } => return Err(refusal(key, "RENAME cannot write a flag: use SET")),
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

impl WriteRule for Flags {
    fn check_values(&self, effects: &Effects<'_>, prefixes: &ManagedPrefixes) -> Result<bool, ErrorReply> {
        check_values(prefixes, effects)?;
        Ok(!changed_sets(prefixes, effects).is_empty())
    }

    fn lock_and_check<'a>(
        &'a self,
        payload: &'a Payload,
        write: Option<WriteId>,
        requester: Requester,
    ) -> BoxFuture<'a, Result<Vec<OwnedMutexGuard<()>>, ErrorReply>> {
        Box::pin(async move {
            let prefixes = self.gateway.managed_prefixes()?;
            let sets = payload.op().map(|op| changed_sets(&prefixes, &Effects::of(&op))).unwrap_or_default();
            let locks = self.lock(&sets).await;
            let now_ms = self.gateway.view(true).await?.now_ms;
            let root = self.gateway.root().await?;
            // A repeated write changes nothing, and gets its first answer.
            if write.is_some_and(|write| root.has_answer_to(&write)) {
                return Ok(locks);
            }
            let flags = self.clone();
            let payload = payload.clone();
            let check =
                move || payload.op().map_or(Ok(()), |op| flags.check_sets(&root, &op, requester, now_ms));
            self.gateway.long_reads.run(check).await??;
            Ok(locks)
        })
    }

    fn is_urgent(&self, effects: &Effects<'_>, prefixes: &ManagedPrefixes) -> bool {
        self.is_switch(effects, prefixes)
    }
}

impl Flags {
    /// Keeps other writes out of these sets. The order of their names keeps two writes from waiting for each other.
    pub(super) async fn lock(&self, sets: &BTreeSet<SetName>) -> Vec<OwnedMutexGuard<()>> {
        let mut locks = Vec::new();
        for set in sets {
            locks.push(self.slot(set).write_lock.clone().lock_owned().await);
        }
        locks
    }

    /// Whether a write only replaces one flag by one that is at most [`SWITCH_BYTES_MAX`] longer. The limits on
    /// memory let such a write pass.
    fn is_switch(&self, effects: &Effects<'_>, prefixes: &ManagedPrefixes) -> bool {
        let mut adding = effects.iter().filter(|effect| effect.adds_data());
        let (Some(Effect::Put(key, Value::Given(value))), None) = (adding.next(), adding.next()) else {
            return false;
        };
        let is_as_long = |old: KeyRecord| value.len() <= old.entry.value().len() + SWITCH_BYTES_MAX;
        prefixes.deciding(key).is_some_and(|managed| managed.rules.flags.is_some())
            && self.gateway.reader.record(key, self.gateway.now_ms()).is_some_and(is_as_long)
    }

    /// Refuses (`SRV-110`) a write that ends a pause, or after which a served flag is left out. The control plane
    /// also refuses a new flag that would be left out; other listeners accept a flag before its shared rule. Blocks.
    pub(crate) fn check_sets(
        &self,
        root: &StateView,
        op: &Op<'_>,
        requester: Requester,
        now_ms: u64,
    ) -> Result<(), ErrorReply> {
        let prefixes = root.key_history().prefixes();
        let changed = changed_sets(prefixes, &Effects::of(op));
        if changed.is_empty() {
            return Ok(());
        }
        // The plan of an undo ends only a pause that its revision has made, and its guard notices a later one.
        let is_undo = matches!(op, Op::Apply { guard: Guard::Keys { .. }, .. });
        let keeps_pauses = !requester.may_end_pauses && !is_undo;
        for way in ways::of(op, prefixes, &changed)? {
            let next = root.after(&way, now_ms);
            for set in &changed {
                if keeps_pauses {
                    let old = Source::new(set, root);
                    pauses::check(old, Source { root: &next, ..old }, &Effects::of(&way), now_ms)?;
                }
                self.check_set(set, [root, &next], &way, requester.listener)?;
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
        let old = Source::new(set, root);
        let new = Source { root: next, ..old };
        let before = self.slot(set).compile(old);
        let after = before.changed_to(new);
        // An expiry or the end of a lease is not validated, so setting either counts as the deletion.
        let will_end = old.entry(EVALUATORS).is_some_and(lasts)
            && new.entry(EVALUATORS).is_some_and(|rules| !lasts(rules));
        if !will_end {
            let known = outlasting_rules(&before, old);
            if let Some(name) = outlasting_rules(&after, new).difference(&known).next() {
                let problem = "it would stop being served when $evaluators expires or loses its lease";
                return Err(refusal(format!("{}{name}", set.prefix), problem));
            }
        }
        let after = if will_end { after.without_rules(new) } else { after.flags };
        let is_written = |name: &str| old.entry(name).map(Entry::value) != new.entry(name).map(Entry::value);
        let serves_new = listener == Listener::ControlPlane;
        let effects = Effects::of(op);
        let is_switch = self.is_switch(&effects, old.prefixes);
        let returns_under = match op {
            Op::Apply { guard: Guard::Recorded { prefix, .. }, .. } => Some(prefix),
            _ => None,
        };
        let returns_whole_set = returns_under.is_some_and(|prefix| set.prefix.starts_with(&**prefix));
        let may_use_reserve = returns_whole_set || is_switch;
        if after.used_reserve_bytes() > before.flags.used_reserve_bytes() && !may_use_reserve {
            return Err(refusal(&*set.prefix, vaylix_flags::set_is_full()));
        }
        // Quotas exempt switches, and the set's limits do not bound keys that are not served.
        for effect in effects.iter() {
            let Effect::Put(key, value) = effect else { continue };
            let is_padded = matches!(value, Value::Given(text) if is_mostly_blank(text));
            let name =
                key.strip_prefix(str::as_bytes(&set.prefix)).and_then(|name| str::from_utf8(name).ok());
            if !is_padded && name.is_some_and(|name| after.serves(name)) {
                continue;
            }
            for quota in root.quotas().covering(key) {
                let [old, new] = [root, next].map(|state| state.usage_under(&quota.prefix).bytes);
                quota.check(old, new).map_err(errors::quota_exceeded)?;
            }
        }
        for (name, problem) in after.left_out() {
            let key = format!("{}{name}", set.prefix);
            // No limit of the set bounds the growth of a flag that is left out.
            if is_switch && self.gateway.memory.is_full() && is_written(name) {
                return Err(self.gateway.memory_full());
            }
            let was_served = before.flags.serves(name);
            let must_be_served = match returns_under {
                _ if !is_written(name) => was_served,
                // A whole set returns as it was, also with the flags that were left out.
                Some(_) => was_served && !returns_whole_set,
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

    /// Refuses (`SRV-110`) a new managed prefix that takes a served flag, or its rules, out of a set. A flag
    /// may move to another set. `after` includes the new prefix. Blocks.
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
        let source = Source::new(&set, root);
        let served = self.slot(&set).compile(source);
        let still_served = served.changed_to(Source { prefixes: after, ..source }).flags;
        let lost = served.flags.served_names().filter(|name| !still_served.serves(name));
        let has_moved = |key: &str| after.deciding(key).and_then(SetName::of).is_some_and(|own| own != set);
        match lost.map(|name| format!("{}{name}", set.prefix)).find(|key| !has_moved(key)) {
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

fn lasts(entry: &Entry) -> bool {
    entry.expires_at_ms().is_none() && entry.lease().is_none()
}

/// The served flags without expiry or lease that need shared rules with an expiry or a lease.
fn outlasting_rules(compiled: &Compiled, source: Source<'_>) -> BTreeSet<String> {
    if source.entry(EVALUATORS).is_none_or(lasts) {
        return BTreeSet::new();
    }
    let without = compiled.without_rules(source);
    let lost = compiled.flags.served_names().filter(|name| !without.serves(name));
    lost.filter(|name| source.entry(name).is_some_and(lasts)).map(str::to_owned).collect()
}

/// Blanks do not count towards the size of a set, so that size does not bound such a flag.
fn is_mostly_blank(flag: &[u8]) -> bool {
    flag.iter().filter(|byte| byte.is_ascii_whitespace()).count() > flag.len() / 10 * 9
}

fn refusal(key: impl AsRef<[u8]>, problem: impl Display) -> ErrorReply {
    let key = Shown(key.as_ref());
    ErrorReply::new(Code::InvalidFlag, &*redact(&format!("invalid flag {key:?}: {problem}")))
}

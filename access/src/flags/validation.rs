//! Refuses a write that would store an invalid flag.
//!
//! Only the leader validates, when it authorizes a write. A later release may accept other flags, so a node
//! that validated while it applies an entry could diverge.
//!
//! Every port checks each value by itself. The control plane also checks the whole set after the change, against
//! the state as it is. The other ports cannot: there, the write of a flag's evaluator may be just ahead of the
//! flag in a pipeline.

use std::collections::{BTreeMap, HashMap};

use bytes::Bytes;
use vaylix_engine::prefixes::ManagedPrefixes;
use vaylix_engine::state::StateView;
use vaylix_flags::FlagSet;
use vaylix_proto::api_token::redact;
use vaylix_proto::{Code, Command, ErrorReply, Text};

use super::{SetName, sets};
use crate::gateway::Gateway;

/// Checks the values that a command writes, in both branches of a transaction.
pub(crate) fn check_command(prefixes: &ManagedPrefixes, command: &Command) -> Result<(), ErrorReply> {
    if prefixes.is_empty() {
        return Ok(());
    }
    match command {
        Command::Incr { key }
        | Command::Decr { key }
        | Command::Rename { destination: key, .. }
        | Command::RenameNx { destination: key, .. } => match flag_name(prefixes, key) {
            Some(_) => {
                Err(refusal(key, format_args!("{} cannot write a flag: use SET", command.opcode().name())))
            }
            None => Ok(()),
        },
        Command::Txn { .. } => command.steps().try_for_each(|step| check_command(prefixes, step)),
        _ => command
            .values()
            .zip(command.keys())
            .try_for_each(|(value, key)| check_value(prefixes, key, value)),
    }
}

/// Checks one value, if its key is in a flag set.
///
/// # Errors
/// `SRV-110`, with what is wrong.
pub(crate) fn check_value(prefixes: &ManagedPrefixes, key: &str, value: &[u8]) -> Result<(), ErrorReply> {
    let Some(name) = flag_name(prefixes, key) else { return Ok(()) };
    vaylix_flags::validate(name, value).map_err(|problem| refusal(key, problem))
}

/// Refuses writes and deletions after which a flag would be left out that is written, or is served now.
///
/// # Errors
/// `SRV-110` for the first such flag.
pub(crate) fn check_sets<'a>(
    root: &StateView,
    changes: impl Iterator<Item = (&'a str, Option<&'a [u8]>)>,
) -> Result<(), ErrorReply> {
    let (prefixes, mut by_set) = (root.key_history().prefixes(), HashMap::<_, BTreeMap<_, _>>::new());
    for (key, value) in changes {
        if let Some(set) = prefixes.deciding(key).and_then(SetName::of) {
            let name = &key[set.prefix.len()..];
            by_set.entry(set).or_default().insert(name, value);
        }
    }
    for (set, changes) in by_set {
        let (records, mut new) = (sets::records(root, &set.prefix, prefixes), changes.clone());
        let (before, bucketing) =
            (sets::entries(&set, &records), sets::bucketing_of(&set, prefixes).unwrap_or_default());
        let kept =
            before.iter().filter_map(|(name, old)| Some((*name, new.remove(name).unwrap_or(Some(old))?)));
        let mut after: Vec<_> = kept.collect();
        after.extend(new.into_iter().filter_map(|(name, value)| Some((name, value?))));
        let after = FlagSet::new(&after, bucketing);
        if after.left_out().is_empty() {
            continue;
        }
        let before = FlagSet::new(&before, bucketing);
        let is_new = |name: &str| changes.contains_key(name) || !before.left_out().contains_key(name);
        if let Some((name, problem)) = after.left_out().iter().find(|(name, _)| is_new(name)) {
            let problem = format_args!("it would not be served after this change: {problem}");
            return Err(refusal(&format!("{}{name}", set.prefix), problem));
        }
    }
    Ok(())
}

impl Gateway {
    /// [`check_sets`] for each branch of a command.
    pub(crate) async fn check_flag_sets(&self, command: &Command) -> Result<(), ErrorReply> {
        let branches = match command {
            Command::Txn { then, otherwise, .. } => [&**then, otherwise],
            _ => [std::slice::from_ref(command), &[]],
        };
        let prefixes = self.managed_prefixes()?;
        for steps in branches {
            let in_sets =
                steps.iter().flat_map(changes).filter(|(key, _)| flag_name(&prefixes, key).is_some());
            let in_sets: Vec<_> = in_sets.collect();
            if !in_sets.is_empty() {
                let root = self.root().await?;
                let check =
                    move || check_sets(&root, in_sets.iter().map(|(key, value)| (&**key, value.as_deref())));
                self.0.work.long_reads.run(check).await??;
            }
        }
        Ok(())
    }
}

/// The named keys that a command writes, with their values, or deletes.
fn changes(command: &Command) -> Vec<(Text, Option<Bytes>)> {
    let keys = command.keys().cloned();
    match command {
        Command::Del { .. } | Command::DelIf { .. } => keys.map(|key| (key, None)).collect(),
        _ => keys.zip(command.values().cloned().map(Some)).collect(),
    }
}

fn flag_name<'k>(prefixes: &ManagedPrefixes, key: &'k str) -> Option<&'k str> {
    let set = prefixes.deciding(key).filter(|managed| managed.rules.flags.is_some())?;
    key.strip_prefix(&*set.prefix)
}

fn refusal(key: &str, problem: impl std::fmt::Display) -> ErrorReply {
    ErrorReply::new(Code::InvalidFlag, &*redact(&format!("invalid flag {key:?}: {problem}")))
}

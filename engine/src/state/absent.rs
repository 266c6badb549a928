//! The keys that a `DEL` of several keys has not found. Its reply only counts, and the audit log names keys.
//!
//! They are no part of the state, and of no outcome that the state keeps.

use std::collections::HashSet;

use super::Changes;
use crate::op::Op;

/// Keys that an operation was to delete, and has not changed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AbsentKeys(HashSet<Box<[u8]>>);

impl AbsentKeys {
    /// None if the replies of the operation tell which keys it has deleted.
    pub(super) fn of(op: &Op<'_>, changes: &Changes) -> Option<Box<Self>> {
        let (steps, more): (&[Op<'_>], &[Op<'_>]) = match op {
            Op::Del { keys } if keys.len() > changes.each().len() => (std::slice::from_ref(op), &[]),
            Op::Exec(steps) | Op::ExecWithin { steps, .. } => (steps, &[]),
            Op::Txn { then, otherwise, .. } => (then, otherwise),
            _ => return None,
        };
        let lists = steps.iter().chain(more).filter_map(|step| match step {
            Op::Del { keys } if keys.len() > 1 => Some(keys),
            _ => None,
        });
        let mut named = lists.flatten().peekable();
        if changes.each().is_empty() || named.peek().is_none() {
            return None;
        }
        let changed: HashSet<&[u8]> = changes.each().iter().map(|change| change.key()).collect();
        let absent: HashSet<Box<[u8]>> = named
            .filter(|key| !changed.contains(key.as_bytes()))
            .map(|key| Box::from(key.as_bytes()))
            .collect();
        (!absent.is_empty()).then(|| Box::new(Self(absent)))
    }

    /// Whether this key is one of them.
    #[must_use]
    pub fn contains(&self, key: &[u8]) -> bool {
        self.0.contains(key)
    }
}

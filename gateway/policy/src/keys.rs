//! The ways in which a request names keys.

use vaylix_engine::etcd::Span;
use vaylix_proto::table::Needs;
use vaylix_proto::{Command, Permission};

use crate::EVERYWHERE;

/// Keys that a request reads or changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Keys<'a> {
    /// A single key, which need not be UTF-8.
    One(&'a [u8]),
    /// The keys that match this pattern.
    Matching(&'a str),
    /// The keys with this literal prefix.
    Under(&'a str),
    /// A key or a range of the etcd API.
    Span(&'a Span),
}

impl<'a> Keys<'a> {
    /// What a command needs the permission `read` for, with its conditions and the steps of both branches.
    pub fn read_by(command: &'a Command) -> impl Iterator<Item = Self> {
        let compares = if let Command::Txn { compares, .. } = command { &compares[..] } else { &[] };
        let of_step = |step: &'a Command| {
            let (reads_keys, reads_pattern) = match step.rules().needs {
                Needs::Keys(needed) => (needed.iter().any(|one| one == Permission::Read), false),
                Needs::Pattern(needed) => (false, needed.iter().any(|one| one == Permission::Read)),
                Needs::Everywhere(needed) => (false, needed == Permission::Read),
                Needs::Nothing | Needs::Login => (false, false),
            };
            let keys =
                reads_keys.then(|| step.keys()).into_iter().flatten().map(|key| Self::One(key.as_bytes()));
            let pattern = step.pattern().map_or(EVERYWHERE, |pattern| pattern);
            keys.chain(reads_pattern.then_some(Self::Matching(pattern)))
        };
        let steps = std::iter::once(command).chain(command.steps());
        compares.iter().map(|compare| Self::One(compare.key.as_bytes())).chain(steps.flat_map(of_step))
    }
}

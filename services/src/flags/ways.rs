//! The possible outcomes, or *ways*, of a conditional write to flag sets.
//!
//! The locks of the sets keep their keys as they are until the write is applied. Every other key may change
//! meanwhile, so a condition on one may go either way.

use std::borrow::Cow;
use std::collections::BTreeSet;

use vaylix_engine::etcd::{Change, Step, Txn, Write};
use vaylix_engine::op::Op;
use vaylix_engine::prefixes::ManagedPrefixes;
use vaylix_gateway::for_services::Effects;
use vaylix_proto::{Code, ErrorReply};

use super::SetName;
use super::validation::changed_sets;

/// Nested transactions of one write that change flags under a condition on other keys. Each doubles the ways.
const OPEN_CONDITIONS_MAX: usize = 4;

/// One operation for each effect that `op` can have on `sets`. None depends on a key outside the sets. Fails
/// with `SRV-110` above [`OPEN_CONDITIONS_MAX`].
pub(super) fn of<'a>(
    op: &Op<'a>,
    prefixes: &ManagedPrefixes,
    sets: &BTreeSet<SetName>,
) -> Result<Vec<Op<'a>>, ErrorReply> {
    let locked = Locked { prefixes, sets };
    let in_order =
        |steps: &[Op<'a>]| Op::ExecWithin { steps: locked.steps(steps), answer_bytes_max: u64::MAX };
    Ok(match op {
        Op::Txn { compares, then, otherwise, .. }
            if compares.iter().all(|compare| locked.has(compare.key)) =>
        {
            let (then, otherwise) = (locked.steps(then), locked.steps(otherwise));
            vec![Op::Txn { compares: compares.clone(), then, otherwise, answer_bytes_max: u64::MAX }]
        }
        Op::Txn { then, otherwise, .. } => vec![in_order(then), in_order(otherwise)],
        Op::Exec(steps) | Op::ExecWithin { steps, .. } => vec![in_order(steps)],
        Op::Etcd(write) => match &write.change {
            Change::Txn(txn) => {
                let way =
                    |txn| Op::Etcd(Cow::Owned(Write { user: write.user.clone(), change: Change::Txn(txn) }));
                locked.ways_of(txn)?.into_iter().map(way).collect()
            }
            _ => vec![op.clone()],
        },
        _ => vec![unconditional(op)],
    })
}

/// `RENAMENX` depends on its destination, which is in no set.
fn unconditional<'a>(op: &Op<'a>) -> Op<'a> {
    match op {
        Op::Rename { source, .. } | Op::RenameNx { source, .. } => Op::Del { keys: vec![source] },
        _ => op.clone(),
    }
}

struct Locked<'l> {
    prefixes: &'l ManagedPrefixes,
    sets: &'l BTreeSet<SetName>,
}

impl Locked<'_> {
    fn has(&self, key: impl AsRef<[u8]>) -> bool {
        self.prefixes.deciding(key).and_then(SetName::of).is_some_and(|set| self.sets.contains(&set))
    }

    /// The steps that change a set. The others could only make the transaction fail.
    fn steps<'a>(&self, steps: &[Op<'a>]) -> Vec<Op<'a>> {
        let changes_flags = |step: &&Op<'a>| !changed_sets(self.prefixes, &Effects::of(step)).is_empty();
        steps.iter().filter(changes_flags).map(unconditional).collect()
    }

    fn ways_of(&self, txn: &Txn) -> Result<Vec<Txn>, ErrorReply> {
        let txn = self.without_other_steps(txn);
        let open = txn.all().filter(|txn| self.is_open(txn)).count();
        if open > OPEN_CONDITIONS_MAX {
            let message = format!(
                "invalid flag change: at most {OPEN_CONDITIONS_MAX} nested transactions may change flags under a \
                 condition on other keys"
            );
            return Err(ErrorReply::new(Code::InvalidFlag, message));
        }
        let way = |mut choices: u32| {
            let mut decided = txn.clone();
            self.decide(&mut decided, &mut choices);
            decided
        };
        Ok((0..1 << open).map(way).collect())
    }

    fn without_other_steps(&self, txn: &Txn) -> Txn {
        let keep = |step: &Step| {
            let alone = Change::Txn(Txn::of(step.clone()));
            match step {
                _ if changed_sets(self.prefixes, &Effects::of_etcd(&alone)).is_empty() => None,
                Step::Txn(nested) => Some(Step::Txn(self.without_other_steps(nested))),
                _ => Some(step.clone()),
            }
        };
        Txn {
            compares: txn.compares.clone(),
            success: txn.success.iter().filter_map(keep).collect(),
            failure: txn.failure.iter().filter_map(keep).collect(),
        }
    }

    /// Whether the choice of the branch depends on a key outside the sets.
    fn is_open(&self, txn: &Txn) -> bool {
        !txn.compares.iter().all(|compare| compare.span.is_one() && self.has(&compare.span.key))
    }

    /// Replaces each open condition by the next bit of `choices`.
    fn decide(&self, txn: &mut Txn, choices: &mut u32) {
        if self.is_open(txn) {
            txn.compares.clear();
            if *choices & 1 == 1 {
                std::mem::swap(&mut txn.success, &mut txn.failure);
            }
            *choices >>= 1;
        }
        for step in txn.success.iter_mut().chain(&mut txn.failure) {
            if let Step::Txn(nested) = step {
                self.decide(nested, choices);
            }
        }
    }
}

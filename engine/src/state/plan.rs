//! Executes a plan: many changes at one revision, if the keys are still as the plan has seen them.

use std::num::NonZeroU64;

use vaylix_proto::Reply;

use super::OpContext;
use super::budget::{KEYS_EXAMINED_MAX, OverBudget};
use super::entry::Entry;
use super::key_history::{At, ChangeCause};
use super::outcome::ApplyError;
use super::read_budget::ReadBudget;
use super::view::StateView;
use crate::op::{Guard, KeyWrite};

impl StateView {
    /// The keys under a prefix that a plan sees: those that exist at `now_ms` and have no lease.
    ///
    /// # Errors
    /// If there are more than one operation may examine.
    pub fn plain_keys<'a>(&'a self, prefix: &'a str, now_ms: u64) -> Result<Vec<&'a Entry>, OverBudget> {
        let under = self.keys.under(prefix, None);
        let keys_max = KEYS_EXAMINED_MAX / ReadBudget::of_write(self.level, 0).weight(prefix.len());
        let mut entries: Vec<_> = under.take(keys_max + 1).collect();
        if entries.len() > keys_max {
            return Err(OverBudget::KeysExamined);
        }
        entries.retain(|entry| entry.is_live(now_ms) && entry.lease().is_none());
        Ok(entries)
    }

    /// Whether nothing that a guard covers has changed since its revision. `keys` are those of the plan.
    ///
    /// # Errors
    /// As [`plain_keys`](Self::plain_keys).
    pub fn holds<'k>(
        &self,
        guard: &Guard<'_>,
        mut keys: impl Iterator<Item = &'k [u8]>,
        now_ms: u64,
    ) -> Result<bool, OverBudget> {
        let history = &self.key_history;
        // The plan has seen an expired key as missing, whenever the log removes it.
        let is_change = |cause: ChangeCause| cause != ChangeCause::Expired;
        Ok(match *guard {
            // A deletion changes the count, unless a creation makes up for it, which has a later revision.
            Guard::Prefix { ref prefix, revision, count } => {
                let entries = self.plain_keys(prefix, now_ms)?;
                entries.len() as u64 == count
                    && entries.iter().all(|entry| self.revisions_of(entry).1 <= revision)
            }
            Guard::Recorded { ref prefix, revision } => {
                history.floor_under(prefix).is_some_and(|floor| floor.revision <= revision)
                    && !history.after(prefix, At::Revision(revision)).any(|record| is_change(record.cause))
            }
            Guard::Keys { revision } => keys.all(|key| {
                let mut later = history.of_key(key).take_while(|record| record.origin.at.revision > revision);
                history.extent(key).is_some_and(|extent| extent.floor.revision <= revision)
                    && !later.any(|record| is_change(record.cause))
            }),
        })
    }
}

impl OpContext<'_> {
    /// See [`Op::Apply`](crate::op::Op::Apply).
    pub(super) fn execute_plan(
        &mut self,
        guard: &Guard<'_>,
        writes: &[KeyWrite<'_>],
    ) -> Result<Reply, ApplyError> {
        let (view, keys) = (&*self.view, || writes.iter().map(|write| &*write.key));
        let is_leased = |key: &[u8]| view.keys.get(key).is_some_and(|entry| entry.lease().is_some());
        if !view.holds(guard, keys(), view.time_ms())? || keys().any(is_leased) {
            return Ok(Reply::Bool(false));
        }
        let mut write_set = self.write_set();
        for KeyWrite { key, value, expires_at_ms } in writes {
            write_set.write(key, value.as_deref(), expires_at_ms.and_then(NonZeroU64::new));
        }
        Ok(Reply::Bool(true))
    }
}

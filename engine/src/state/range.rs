//! The answer to `RANGE`: a page of keys with everything about them.
//!
//! It is a list of texts and values:
//!
//! | Position | Is |
//! |---:|---|
//! | 0 | the revision of the state |
//! | 1 | the last key of the page, if there are more; the next page begins after it |
//! | then, for each key | the key, its value, its version, the revisions at which it was created and last modified, the milliseconds until it expires, if it does |
//!
//! `RANGE … KEYS` has only the keys after position 1, and `RANGE … COUNT` answers with a number. A page ends where the answer would be
//! larger than the client accepts.

use bytes::Bytes;
use vaylix_proto::{RangeOutput, Reply};

use super::entry::Entry;
use super::read_budget::{Exceeded, ReadBudget};
use super::reader::KeyRecord;
use super::scan;
use super::view::StateView;
use crate::glob::Pattern;

/// The number of keys in a page if the client does not limit it.
const KEYS_MAX: u32 = 10_000;

impl StateView {
    /// An entry of this state with its revisions.
    #[must_use]
    pub fn record(&self, entry: &Entry) -> KeyRecord {
        KeyRecord::new(entry, self.keys.base_revision())
    }

    /// The answer to `RANGE`.
    ///
    /// # Errors
    /// [`Exceeded::Bytes`] if not even one key fits.
    pub fn range(
        &self,
        pattern: &str,
        output: RangeOutput,
        after: Option<&str>,
        limit: u32,
        now_ms: u64,
        budget: &mut ReadBudget,
    ) -> Result<Reply, Exceeded> {
        let mut entries =
            scan::matching(&self.keys, Pattern::new(pattern), after, self.now(now_ms)).peekable();
        if output == RangeOutput::Count {
            return Ok(Reply::Count(entries.count() as u64));
        }
        let limit = if limit == 0 { KEYS_MAX } else { limit.min(KEYS_MAX) };
        let text = |number: u64| Some(Bytes::from(number.to_string()));
        let mut slots = vec![text(self.revision()), None];
        let mut last: Option<&Entry> = None;
        let bytes_of =
            |slots: &[Option<Bytes>]| slots.iter().map(|slot| 5 + slot.as_ref().map_or(0, Bytes::len)).sum();
        // The last key is also at position 1.
        budget.take_bytes(4 + bytes_of(&slots))?;
        for _ in 0..limit {
            let Some(entry) = entries.peek().copied() else { break };
            let mut about = Vec::with_capacity(6);
            about.push(Some(Bytes::copy_from_slice(entry.key_bytes())));
            if output == RangeOutput::Entries {
                let (created, modified) = self.revisions_of(entry);
                about.extend([
                    Some(entry.value_shared()),
                    text(entry.version()),
                    text(created),
                    text(modified),
                ]);
                about.push(entry.expires_at_ms().and_then(|at| text(at.saturating_sub(self.now(now_ms)))));
            }
            let mut left = *budget;
            if let Err(exceeded) = left.take_bytes(bytes_of(&about) + entry.key_bytes().len()) {
                if last.is_none() {
                    return Err(exceeded);
                }
                break;
            }
            budget.take_bytes(bytes_of(&about))?;
            slots.extend(about);
            last = entries.next();
        }
        if entries.peek().is_some() {
            slots[1] = last.map(|last| Bytes::copy_from_slice(last.key_bytes()));
        }
        Ok(Reply::Strings(slots))
    }
}

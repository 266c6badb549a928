//! The history of keys in an image. The system records say which prefixes have one.
//!
//! ```text
//! changes  floor as a moment, part count u64, parts, record count u64, records: the oldest revision first,
//!          its keys descending
//! part     floor as a moment, prefix length u32, prefix
//! record   flags u8, cause u8, key length u32, key; then as the flags say:
//!          1: an origin, or else that of the record before; 2: the old key; 4: the new key; 8: the moment
//!          of its gap
//! origin   moment, recorded keys u64, other keys u64, the lengths u32 of user, token and message, their text
//! moment   revision u64, time u64
//! ```

use std::cmp::Reverse;
use std::io::{self, Read, Write};
use std::sync::Arc;

use super::{DecodeError, FORMAT, Image, KeyMode, reject_if, write_entry, write_numbers, write_parts};
use crate::key::Key;
use crate::state::entry::Entry;
use crate::state::key_history::{ChangeCause, KeyHistory, Log, Moment, Origin, Record};
use crate::state::view::StateView;

const HAS_ORIGIN: u8 = 1;
const HAS_OLD: u8 = 2;
const HAS_NEW: u8 = 4;
const HAS_GAP: u8 = 8;

const NO_TEXT: &str = "a prefix or an author in the history is not UTF-8";

pub(super) fn write(sink: &mut impl Write, history: &KeyHistory) -> io::Result<()> {
    for log in history.logs() {
        write_numbers(sink, [log.floor().revision, log.floor().time_ms, log.part_floors().len() as u64])?;
        for (part, floor) in log.part_floors() {
            write_numbers(sink, [floor.revision, floor.time_ms])?;
            write_parts(sink, [part.as_bytes()])?;
        }
        write_numbers(sink, [log.len() as u64])?;
        let mut last = None;
        for record in log.iter().rev() {
            let Origin { at, user, token, message, recorded_count, unrecorded_count, .. } = &*record.origin;
            let has_origin = last.replace(at.revision) != Some(at.revision);
            let flags = u8::from(has_origin) * HAS_ORIGIN
                + u8::from(record.old.is_some()) * HAS_OLD
                + u8::from(record.new.is_some()) * HAS_NEW
                + u8::from(record.gap_until.is_some()) * HAS_GAP;
            sink.write_all(&[flags, record.cause as u8])?;
            write_parts(sink, [&record.key])?;
            if has_origin {
                write_numbers(sink, [at.revision, at.time_ms, *recorded_count, *unrecorded_count])?;
                write_parts(sink, [user, token, message].map(|text| text.as_bytes()))?;
            }
            record.old.iter().chain(&record.new).try_for_each(|entry| write_entry(sink, entry, FORMAT))?;
            record.gap_until.iter().try_for_each(|gap| write_numbers(sink, [gap.revision, gap.time_ms]))?;
        }
    }
    Ok(())
}

impl<R: Read> Image<R> {
    /// The history of `view`, which has its system records and its revision.
    pub(super) fn key_history(
        &mut self,
        view: &StateView,
        key_mode: KeyMode,
    ) -> Result<KeyHistory, DecodeError> {
        KeyHistory::from_logs(view.stored_prefixes(), |prefixes, prefix, limits| {
            let mut log = Log::new(limits, self.moment()?);
            for _ in 0..self.u64()? {
                let (floor, len) = (self.moment()?, self.u32()?);
                log.set_floor_of(self.text(len, NO_TEXT)?, floor);
            }
            let mut last: Option<Arc<Record>> = None;
            for _ in 0..self.u64()? {
                let record = Arc::new(self.record(last.as_ref().map(|last| &last.origin))?);
                let place = |record: &Record| (record.origin.at.revision, Reverse(record.key.clone()));
                let is_in_order =
                    last.replace(Arc::clone(&record)).is_none_or(|last| place(&last) < place(&record));
                reject_if(
                    !is_in_order || record.origin.at.revision > view.revision,
                    "the history is not in order",
                )?;
                let is_own = prefixes.deciding(&record.key).is_some_and(|found| found.prefix == prefix);
                reject_if(!is_own, "a key is in the history of another prefix")?;
                match key_mode {
                    KeyMode::Keep => log.insert(record),
                    KeyMode::Count => log.count(&record),
                }
            }
            Ok(log)
        })
    }

    fn record(&mut self, last: Option<&Arc<Origin>>) -> Result<Record, DecodeError> {
        let ([flags, cause], key_len) = (self.array()?, self.u32()?);
        reject_if(flags >= 2 * HAS_GAP, "invalid flags in the history")?;
        let cause = ChangeCause::ALL.get(usize::from(cause));
        let cause = *cause.ok_or(DecodeError::Malformed("unknown cause in the history"))?;
        let key = Key::from(self.key(key_len)?);
        let origin = if flags & HAS_ORIGIN == 0 {
            Arc::clone(last.ok_or(DecodeError::Malformed("a change without an origin"))?)
        } else {
            let origin = self.origin()?;
            let is_repeated = last.is_some_and(|last| last.at.revision == origin.at.revision);
            reject_if(is_repeated, "a revision with two origins")?;
            Arc::new(origin)
        };
        let mut entry = |flag: u8| (flags & flag != 0).then(|| self.entry()).transpose();
        let (old, new): (Option<Entry>, Option<Entry>) = (entry(HAS_OLD)?, entry(HAS_NEW)?);
        reject_if(old.iter().chain(&new).any(|entry| *key != *entry.key_bytes()), "a change of two keys")?;
        let mut record = Record::new(key, &origin, cause, old.as_ref(), new.as_ref());
        record.gap_until = (flags & HAS_GAP != 0).then(|| self.moment()).transpose()?;
        Ok(record)
    }

    fn origin(&mut self) -> Result<Origin, DecodeError> {
        let (at, counts) = (self.moment()?, [self.u64()?, self.u64()?]);
        let lengths = [self.u32()?, self.u32()?, self.u32()?];
        let [user, token, message] = lengths.map(|len| self.text(len, NO_TEXT));
        Ok(Origin::new(at, [&user?, &token?, &message?], counts))
    }

    fn moment(&mut self) -> io::Result<Moment> {
        Ok(Moment { revision: self.u64()?, time_ms: self.u64()? })
    }
}

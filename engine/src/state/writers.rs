//! Answers to numbered writes, so that a client can repeat a write whose answer was lost (Raft thesis, section 6.3).
//!
//! A client registers as a *writer* under an id and numbers its writes. The state keeps the answers from the lowest number on
//! whose answer the client still waits for. A write whose number is known gets its first answer and changes nothing.
//!
//! - **The log registers a writer before it writes.** So an unknown id means that its answers are gone: a repeated write is
//!   then refused instead of executed twice.
//! - **The client draws the id**, 64 random bits. So registering can be repeated too, and no other client can guess it: with
//!   the id it could read the answers.
//! - **Answers of failed writes are kept as well.** A copy of such a write can arrive late, and must not succeed after the
//!   client was told that it failed.
//! - A writer ends when it has written nothing for an hour, and the one that has been idle for longest when its owner has
//!   too many, or their answers take too much memory.

use std::collections::VecDeque;

use bytes::{BufMut, Bytes, BytesMut};
use bytestring::ByteString;
use imbl::{OrdMap, OrdSet};
use vaylix_proto::{Code, Reply, WriteId};

use super::digest::{Sum, hash_of_answer, hash_of_writer};
use super::outcome::{ApplyError, Outcome};
use super::usage::Usage;
use crate::feature_level::FeatureLevel;

/// A writer that has written nothing for this long has ended.
const IDLE_MS_MAX: u64 = 60 * 60 * 1000;

/// The time of the last write is updated when it is this old: each update costs as much as a write.
const USED_STEP_MS: u64 = 60 * 1000;

/// The maximum number of writes of a writer that it has not confirmed.
const OPEN_WRITES_MAX: usize = 1024;

/// The maximum size of a kept answer.
const ANSWER_BYTES_MAX: usize = 64 * 1024;

/// Memory of a writer without answers, and of an answer besides its content. Feature level 4 fixes both.
const WRITER_BYTES: usize = 384;
const ANSWER_BYTES: usize = 96;

/// The limits that depend on the feature level.
struct Limits {
    writers_per_owner: usize,
    /// The content of the kept answers of a writer.
    kept_bytes: usize,
    /// The memory of the writers of an owner.
    owner_bytes: usize,
}

impl Limits {
    fn at(level: FeatureLevel) -> Self {
        if level >= FeatureLevel::BUDGETS {
            Self { writers_per_owner: 32_768, kept_bytes: 4 << 20, owner_bytes: 32 << 20 }
        } else {
            Self { writers_per_owner: 1024, kept_bytes: ANSWER_BYTES_MAX, owner_bytes: usize::MAX }
        }
    }
}

/// All writers.
///
/// Invariants:
/// - `by_owner` has exactly the writers in `each`, in the order of their last use.
/// - `sum` is that over the writers and their answers.
#[derive(Clone, Default)]
pub(super) struct Writers {
    each: OrdMap<u64, Writer>,
    by_owner: OrdMap<ByteString, Owned>,
    /// The memory of all writers.
    bytes: usize,
    sum: Sum,
}

/// The writers of one owner.
#[derive(Clone, Default)]
struct Owned {
    /// The time of the last use of each, and its id.
    by_use: OrdSet<(u64, u64)>,
    bytes: usize,
}

/// A client that numbers its writes.
#[derive(Clone, Default)]
pub(super) struct Writer {
    /// Who registered it. Only for the limit.
    pub(super) owner: ByteString,
    /// The time of its last write, at most [`USED_STEP_MS`] too early.
    pub(super) used_ms: u64,
    /// The client has the answers to all writes below this number.
    pub(super) confirmed_below: u64,
    /// In ascending order of their numbers.
    pub(super) answers: VecDeque<KeptAnswer>,
    /// The bytes of the answers.
    pub(super) kept_bytes: usize,
}

/// The answer to a write.
#[derive(Clone)]
pub(super) struct KeptAnswer {
    pub(super) number: u64,
    /// The revision of the state after the write.
    pub(super) revision: u64,
    /// One of the kinds below, and what belongs to it.
    pub(super) content: Bytes,
}

/// Followed by the reply with its tag.
const REPLY: u8 = 0;
/// Followed by the length of the code as one byte, the code and the message.
const FAILED: u8 = 1;
/// The write was executed, and its answer was too large to be kept.
const NOT_KEPT: u8 = 2;

/// What the state knows of a numbered write.
pub(super) enum Known {
    /// It has not been executed.
    New,
    /// It has been executed, with this outcome and revision.
    Repeated(Outcome, u64),
}

impl Writers {
    /// Registers a writer. Does nothing if `owner` has it already.
    pub(super) fn register(
        &mut self,
        id: u64,
        owner: &str,
        now_ms: u64,
        level: FeatureLevel,
    ) -> Result<Reply, ApplyError> {
        self.end_idle(now_ms);
        if let Some(known) = self.each.get(&id) {
            return if *known.owner == *owner { Ok(Reply::Ok) } else { Err(ApplyError::UnknownWriter) };
        }
        self.insert(id, Writer { owner: owner.into(), used_ms: now_ms, ..Writer::default() });
        self.make_room(id, &Limits::at(level));
        Ok(Reply::Ok)
    }

    /// Ends the idlest writers of the owner of `id`, other than that one, while the owner is above a limit.
    fn make_room(&mut self, id: u64, limits: &Limits) {
        while let Some(owned) = self.each.get(&id).and_then(|writer| self.by_owner.get(&writer.owner))
            && (owned.by_use.len() > limits.writers_per_owner || owned.bytes > limits.owner_bytes)
            && let Some(idlest) = owned.by_use.iter().map(|(_, other)| *other).find(|other| *other != id)
        {
            self.end(idlest);
        }
    }

    /// Ends the writers of an owner. Returns how many there were.
    pub(super) fn end_all_of(&mut self, owner: &str) -> u64 {
        let by_use = self.by_owner.get(owner).map(|owned| owned.by_use.clone()).unwrap_or_default();
        by_use.iter().for_each(|(_, id)| self.end(*id));
        by_use.len() as u64
    }

    /// Adds a writer with its answers.
    pub(super) fn insert(&mut self, id: u64, mut writer: Writer) {
        writer.kept_bytes = writer.answers.iter().map(|answer| answer.content.len()).sum();
        self.sum.add(hash_of_writer(id, &writer));
        writer.answers.iter().for_each(|answer| self.sum.add(hash_of_answer(id, answer)));
        let owned = self.by_owner.entry(writer.owner.clone()).or_default();
        owned.by_use.insert((writer.used_ms, id));
        owned.bytes += writer.bytes();
        self.bytes += writer.bytes();
        self.each.insert(id, writer);
    }

    pub(super) fn has_answer_to(&self, write: &WriteId) -> bool {
        let answers = self.each.get(&write.writer).map(|writer| &writer.answers);
        answers.is_some_and(|kept| kept.binary_search_by_key(&write.number, |answer| answer.number).is_ok())
    }

    /// Finds out whether a write is a repeated one. Forgets the answers that the client has confirmed.
    pub(super) fn look_up(&mut self, write: &WriteId, now_ms: u64) -> Result<Known, ApplyError> {
        let &WriteId { writer: id, number, confirmed_below } = write;
        let sum = &mut self.sum;
        let writer = self.each.get_mut(&id).filter(|writer| !writer.is_idle(now_ms));
        let writer = writer.ok_or(ApplyError::UnknownWriter)?;
        sum.subtract(hash_of_writer(id, writer));
        writer.confirmed_below = writer.confirmed_below.max(confirmed_below);
        let before = writer.bytes();
        while let Some(answer) = writer.answers.pop_front_if(|answer| answer.number < writer.confirmed_below)
        {
            sum.subtract(hash_of_answer(id, &answer));
            writer.kept_bytes -= answer.content.len();
        }
        // The count of its memory has no share for spare capacity.
        writer.answers.shrink_to(4 * (writer.answers.len() + 1));
        let owned = self.by_owner.get_mut(&writer.owner).expect("each writer is listed by its owner");
        owned.bytes -= before - writer.bytes();
        self.bytes -= before - writer.bytes();
        if now_ms >= writer.used_ms + USED_STEP_MS {
            owned.by_use.remove(&(writer.used_ms, id));
            writer.used_ms = now_ms;
            owned.by_use.insert((writer.used_ms, id));
        }
        sum.add(hash_of_writer(id, writer));
        if number < writer.confirmed_below {
            return Err(ApplyError::UnknownWriter);
        }
        match writer.answers.binary_search_by_key(&number, |answer| answer.number) {
            Ok(at) => {
                let answer = &writer.answers[at];
                Ok(Known::Repeated(answer.outcome(), answer.revision))
            }
            Err(_) if writer.answers.len() >= OPEN_WRITES_MAX => Err(ApplyError::TooManyOpenWrites),
            Err(_) => Ok(Known::New),
        }
    }

    /// Keeps the answer to a write that [`look_up`](Self::look_up) has found to be new.
    pub(super) fn keep(&mut self, write: &WriteId, outcome: &Outcome, revision: u64, level: FeatureLevel) {
        let limits = Limits::at(level);
        let Some(writer) = self.each.get_mut(&write.writer) else { return };
        let content =
            content_of(outcome).filter(|content| writer.kept_bytes + content.len() <= limits.kept_bytes);
        let content = content.unwrap_or(Bytes::from_static(&[NOT_KEPT]));
        writer.kept_bytes += content.len();
        let owned = self.by_owner.get_mut(&writer.owner).expect("each writer is listed by its owner");
        owned.bytes += ANSWER_BYTES + content.len();
        self.bytes += ANSWER_BYTES + content.len();
        let answer = KeptAnswer { number: write.number, revision, content };
        self.sum.add(hash_of_answer(write.writer, &answer));
        let at = writer.answers.partition_point(|earlier| earlier.number < answer.number);
        writer.answers.insert(at, answer);
        if owned.bytes > limits.owner_bytes {
            self.make_room(write.writer, &limits);
        }
    }

    pub(super) fn usage(&self) -> Usage {
        Usage { writers: self.each.len(), bytes: self.bytes, ..Usage::default() }
    }

    pub(super) fn usage_by_owner(&self) -> impl Iterator<Item = (&ByteString, Usage)> {
        let usage =
            |owned: &Owned| Usage { writers: owned.by_use.len(), bytes: owned.bytes, ..Usage::default() };
        self.by_owner.iter().map(move |(owner, owned)| (owner, usage(owned)))
    }

    /// The writers in ascending order of their ids.
    pub(super) fn iter(&self) -> impl ExactSizeIterator<Item = (u64, &Writer)> {
        self.each.iter().map(|(id, writer)| (*id, writer))
    }

    /// The sum over the writers and their answers.
    pub(super) fn sum(&self) -> Sum {
        self.sum
    }

    fn end_idle(&mut self, now_ms: u64) {
        while let Some(id) = self.first_idle(now_ms) {
            self.end(id);
        }
    }

    fn first_idle(&self, now_ms: u64) -> Option<u64> {
        let idlest = |owned: &Owned| owned.by_use.get_min().map(|&(_, id)| id);
        let is_idle = |id: &u64| self.each.get(id).is_some_and(|writer| writer.is_idle(now_ms));
        self.by_owner.values().filter_map(idlest).find(is_idle)
    }

    fn end(&mut self, id: u64) {
        let Some(writer) = self.each.remove(&id) else { return };
        self.sum.subtract(hash_of_writer(id, &writer));
        writer.answers.iter().for_each(|answer| self.sum.subtract(hash_of_answer(id, answer)));
        self.bytes -= writer.bytes();
        if let Some(owned) = self.by_owner.get_mut(&writer.owner) {
            owned.by_use.remove(&(writer.used_ms, id));
            owned.bytes -= writer.bytes();
            if owned.by_use.is_empty() {
                self.by_owner.remove(&writer.owner);
            }
        }
    }
}

impl Writer {
    fn bytes(&self) -> usize {
        WRITER_BYTES + self.answers.len() * ANSWER_BYTES + self.kept_bytes
    }

    fn is_idle(&self, now_ms: u64) -> bool {
        now_ms.saturating_sub(self.used_ms) > IDLE_MS_MAX
    }
}

impl KeptAnswer {
    fn outcome(&self) -> Outcome {
        let outcome = match self.content.split_first() {
            Some((&REPLY, _)) => Reply::from_tagged(&self.content.slice(1..)).ok().map(Outcome::Reply),
            Some((&FAILED, rest)) => failure(rest).map(Outcome::Failed),
            _ => None,
        };
        outcome.unwrap_or(Outcome::Failed(ApplyError::AnswerNotKept { revision: self.revision }))
    }
}

/// What is kept of an outcome; `None` if it has no form that can be kept.
fn content_of(outcome: &Outcome) -> Option<Bytes> {
    let mut content = BytesMut::new();
    match outcome {
        Outcome::Reply(reply) if reply.encoded_len() > ANSWER_BYTES_MAX => return None,
        Outcome::Reply(reply) => {
            content.put_u8(REPLY);
            reply.encode_tagged(&mut content).ok()?;
        }
        Outcome::Failed(error) => {
            let code = error.code().code();
            content.put_u8(FAILED);
            content.put_u8(u8::try_from(code.len()).ok()?);
            content.put_slice(code.as_bytes());
            content.put_slice(error.to_string().as_bytes());
        }
        Outcome::Etcd(_) | Outcome::Stale => return None,
    }
    Some(content.freeze())
}

fn failure(bytes: &[u8]) -> Option<ApplyError> {
    let (&code_len, rest) = bytes.split_first()?;
    let (code, message) = rest.split_at_checked(code_len.into())?;
    let code = Code::from_code(std::str::from_utf8(code).ok()?)?;
    Some(ApplyError::Repeated { code, message: String::from_utf8_lossy(message).into_owned() })
}

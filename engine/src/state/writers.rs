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
//!   too many.

use std::collections::VecDeque;

use bytes::{BufMut, Bytes, BytesMut};
use bytestring::ByteString;
use imbl::{OrdMap, OrdSet};
use vaylix_proto::{Code, Reply, WriteId};

use super::digest::{Sum, hash_of_answer, hash_of_writer};
use super::outcome::{ApplyError, Outcome};

/// A writer that has written nothing for this long has ended.
const IDLE_MS_MAX: u64 = 60 * 60 * 1000;

/// The time of the last write is updated when it is this old: each update costs as much as a write.
const USED_STEP_MS: u64 = 60 * 1000;

/// The maximum number of writers of one owner.
const WRITERS_PER_OWNER_MAX: usize = 1024;

/// The maximum number of writes of a writer that it has not confirmed.
const OPEN_WRITES_MAX: usize = 1024;

/// The maximum size of the kept answers of a writer.
const ANSWER_BYTES_MAX: usize = 64 * 1024;

/// All writers.
///
/// Invariants:
/// - `by_owner` has exactly the writers in `each`, in the order of their last use.
/// - `sum` is that over the writers and their answers.
#[derive(Clone, Default)]
pub(super) struct Writers {
    each: OrdMap<u64, Writer>,
    by_owner: OrdMap<ByteString, OrdSet<(u64, u64)>>,
    sum: Sum,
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
    pub(super) fn register(&mut self, id: u64, owner: &str, now_ms: u64) -> Result<Reply, ApplyError> {
        self.end_idle(now_ms);
        if let Some(known) = self.each.get(&id) {
            return if *known.owner == *owner { Ok(Reply::Ok) } else { Err(ApplyError::UnknownWriter) };
        }
        while let Some(writers) = self.by_owner.get(owner)
            && writers.len() >= WRITERS_PER_OWNER_MAX
            && let Some((_, idlest)) = writers.get_min().copied()
        {
            self.end(idlest);
        }
        self.insert(id, Writer { owner: owner.into(), used_ms: now_ms, ..Writer::default() });
        Ok(Reply::Ok)
    }

    /// Adds a writer with its answers.
    pub(super) fn insert(&mut self, id: u64, mut writer: Writer) {
        writer.kept_bytes = writer.answers.iter().map(|answer| answer.content.len()).sum();
        self.sum.add(hash_of_writer(id, &writer));
        writer.answers.iter().for_each(|answer| self.sum.add(hash_of_answer(id, answer)));
        self.by_owner.entry(writer.owner.clone()).or_default().insert((writer.used_ms, id));
        self.each.insert(id, writer);
    }

    /// Finds out whether a write is a repeated one. Forgets the answers that the client has confirmed.
    pub(super) fn look_up(&mut self, write: &WriteId, now_ms: u64) -> Result<Known, ApplyError> {
        let &WriteId { writer: id, number, confirmed_below } = write;
        let sum = &mut self.sum;
        let writer = self.each.get_mut(&id).filter(|writer| !writer.is_idle(now_ms));
        let writer = writer.ok_or(ApplyError::UnknownWriter)?;
        sum.subtract(hash_of_writer(id, writer));
        writer.confirmed_below = writer.confirmed_below.max(confirmed_below);
        while let Some(answer) = writer.answers.pop_front_if(|answer| answer.number < writer.confirmed_below)
        {
            sum.subtract(hash_of_answer(id, &answer));
            writer.kept_bytes -= answer.content.len();
        }
        if now_ms >= writer.used_ms + USED_STEP_MS
            && let Some(by_use) = self.by_owner.get_mut(&writer.owner)
        {
            by_use.remove(&(writer.used_ms, id));
            writer.used_ms = now_ms;
            by_use.insert((writer.used_ms, id));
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
    pub(super) fn keep(&mut self, write: &WriteId, outcome: &Outcome, revision: u64) {
        let Some(writer) = self.each.get_mut(&write.writer) else { return };
        let content =
            content_of(outcome).filter(|content| writer.kept_bytes + content.len() <= ANSWER_BYTES_MAX);
        let content = content.unwrap_or(Bytes::from_static(&[NOT_KEPT]));
        writer.kept_bytes += content.len();
        let answer = KeptAnswer { number: write.number, revision, content };
        self.sum.add(hash_of_answer(write.writer, &answer));
        let at = writer.answers.partition_point(|earlier| earlier.number < answer.number);
        writer.answers.insert(at, answer);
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
        let idlest = |writers: &OrdSet<(u64, u64)>| writers.get_min().map(|&(_, id)| id);
        let is_idle = |id: &u64| self.each.get(id).is_some_and(|writer| writer.is_idle(now_ms));
        self.by_owner.values().filter_map(idlest).find(is_idle)
    }

    fn end(&mut self, id: u64) {
        let Some(writer) = self.each.remove(&id) else { return };
        self.sum.subtract(hash_of_writer(id, &writer));
        writer.answers.iter().for_each(|answer| self.sum.subtract(hash_of_answer(id, answer)));
        if let Some(by_use) = self.by_owner.get_mut(&writer.owner) {
            by_use.remove(&(writer.used_ms, id));
            if by_use.is_empty() {
                self.by_owner.remove(&writer.owner);
            }
        }
    }
}

impl Writer {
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
        Outcome::Stale => return None,
    }
    Some(content.freeze())
}

fn failure(bytes: &[u8]) -> Option<ApplyError> {
    let (&code_len, rest) = bytes.split_first()?;
    let (code, message) = rest.split_at_checked(code_len.into())?;
    let code = Code::from_code(std::str::from_utf8(code).ok()?)?;
    Some(ApplyError::Repeated { code, message: String::from_utf8_lossy(message).into_owned() })
}

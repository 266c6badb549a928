//! Numbers the writes of a client, so that it can repeat one whose answer was lost.
//!
//! The client registers as a writer with its first write. The cluster then keeps the answer to each write until the client
//! says that it has it, and a repeated write gets its first answer: see `engine/src/state/writers.rs`. Up to
//! [`OPEN_WRITES_MAX`] writes can wait for their answers at a time.
//!
//! An `EXEC` is not repeated: its commands are known only to the connection that is lost.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use uuid::Uuid;
use vaylix_proto::table::Class;
use vaylix_proto::{Code, Command, ErrorReply, Retry, WriteId};

use super::Answer;
use super::cluster::CallError;
use super::error::Error;

/// The maximum number of writes whose answers the cluster keeps for a client.
pub(crate) const OPEN_WRITES_MAX: usize = 1024;

/// How long a client does not ask again whether a cluster takes numbered writes that has said no.
const INACTIVE_TIME: Duration = Duration::from_secs(60);

/// The numbering of a client's writes.
#[derive(Debug, Default)]
pub(crate) struct Numbering {
    /// The id under which the client has registered.
    writer: Option<u64>,
    /// The id that it tries to register.
    drawn: Option<u64>,
    /// The client has the answers to all writes up to this number.
    confirmed: u64,
    /// Whether it has the answer to each write after that. The first one is missing.
    answered: VecDeque<bool>,
    /// Until then, the cluster takes no numbered writes.
    inactive_until: Option<Instant>,
}

/// One call, as far as its number is concerned. `End` says what an attempt ended with.
#[derive(Debug)]
pub(crate) struct NumberedWrite<End> {
    is_write: bool,
    id: Option<WriteId>,
    /// What an attempt ended with that may have executed it all the same.
    unanswered: Option<End>,
}

/// What has to be done before a write is sent.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Preparation {
    /// Nothing.
    Ready,
    /// The client has to register first, with this command.
    Register(Command),
    /// Earlier writes have to be answered: too many are open.
    Wait,
}

/// The write may have been executed, and this server cannot tell.
#[derive(Debug)]
pub(crate) struct OutcomeUnknown;

impl Numbering {
    /// Evaluates the answer to a registration. Returns whether the write can be sent now.
    pub(crate) fn is_registered(&mut self, answer: &Answer) -> bool {
        match answer {
            Ok(_) => self.begin(self.drawn),
            Err(refusal) if refusal.known_code() == Some(Code::FeatureNotActive) => {
                self.inactive_until = Instant::now().checked_add(INACTIVE_TIME);
            }
            // It belongs to another client.
            Err(refusal) if refusal.known_code() == Some(Code::WriterUnknown) => self.drawn = None,
            Err(_) => return false,
        }
        true
    }

    /// The client has the answer to this write, or does not wait for it any more. It will not send it again.
    pub(crate) fn confirm(&mut self, write: WriteId) {
        let offset =
            write.number.checked_sub(self.confirmed + 1).and_then(|offset| usize::try_from(offset).ok());
        if let Some(answered) = offset.and_then(|offset| self.answered.get_mut(offset))
            && self.writer == Some(write.writer)
        {
            *answered = true;
        }
        while self.answered.pop_front_if(|answered| *answered).is_some() {
            self.confirmed += 1;
        }
    }

    /// The same for all writes so far.
    pub(crate) fn confirm_all(&mut self) {
        self.confirmed += self.answered.len() as u64;
        self.answered.clear();
    }

    /// Begins to number the writes of `writer`.
    fn begin(&mut self, writer: Option<u64>) {
        *self = Self { writer, ..Self::default() };
    }

    fn next(&mut self, writer: u64) -> Option<WriteId> {
        if self.answered.len() >= OPEN_WRITES_MAX {
            return None;
        }
        self.answered.push_back(false);
        let number = self.confirmed + self.answered.len() as u64;
        Some(WriteId { writer, number, confirmed_below: self.confirmed + 1 })
    }

    fn is_inactive(&self) -> bool {
        self.inactive_until.is_some_and(|until| Instant::now() < until)
    }
}

impl<End> NumberedWrite<End> {
    pub(crate) fn of(command: &Command) -> Self {
        let rules = command.rules();
        Self { is_write: rules.class == Class::Write && !rules.is_repeatable, id: None, unanswered: None }
    }

    /// Gives the write its number, or says what has to be done before.
    ///
    /// # Errors
    /// [`OutcomeUnknown`] when the write was sent with a number, and the next server does not take numbers.
    pub(crate) fn prepare(
        &mut self,
        numbering: &mut Numbering,
        has_revisions: bool,
    ) -> Result<Preparation, OutcomeUnknown> {
        let is_numbered = self.is_write && has_revisions && !numbering.is_inactive();
        if self.unanswered.is_some() {
            // It keeps its number, also when the client has registered again: only the cluster knows whether it was executed.
            return if is_numbered { Ok(Preparation::Ready) } else { Err(OutcomeUnknown) };
        }
        if !is_numbered {
            self.id = None;
            return Ok(Preparation::Ready);
        }
        let Some(writer) = numbering.writer else {
            let writer = *numbering.drawn.get_or_insert_with(random_id);
            return Ok(Preparation::Register(Command::RegisterWriter { writer }));
        };
        if self.id.is_none_or(|id| id.writer != writer) {
            self.id = numbering.next(writer);
        }
        Ok(if self.id.is_some() { Preparation::Ready } else { Preparation::Wait })
    }

    /// The id of the write, if it is numbered.
    pub(crate) fn id(&self) -> Option<WriteId> {
        self.id
    }

    /// Whether the cluster has ended the writer and has certainly not executed this write: then it is sent as another one.
    pub(crate) fn begins_again(&mut self, numbering: &mut Numbering, answer: &Answer) -> bool {
        let refusal = answer.as_ref().err().and_then(ErrorReply::known_code);
        let Some(id) = self.id.filter(|_| refusal == Some(Code::WriterUnknown)) else { return false };
        if numbering.writer == Some(id.writer) {
            numbering.begin(None);
        }
        if self.unanswered.is_none() {
            self.id = None;
        }
        self.unanswered.is_none()
    }

    /// An attempt may have executed the write.
    pub(crate) fn record_unanswered(&mut self, end: End) {
        self.unanswered = Some(end);
    }

    /// A server that is out of service has refused the write. What an earlier attempt has left open stays so.
    pub(crate) fn record_refused(&mut self, end: End, answer: &ErrorReply) {
        if self.unanswered.is_none()
            || answer.known_code().is_some_and(|code| code.retry() == Retry::OutcomeUnknown)
        {
            self.unanswered = Some(end);
        }
    }

    /// What the caller is told if no attempt is answered.
    pub(crate) fn into_unanswered(self) -> Option<End> {
        self.unanswered
    }

    /// Whether this answer says what became of the write. After an attempt that may have executed it, only an answer of the
    /// state does: a server that refuses the repeated write, say for maintenance mode, does not look for the first one.
    pub(crate) fn is_settled_by(&self, answer: &Answer) -> bool {
        let Err(refusal) = answer else { return true };
        self.unanswered.is_none()
            || matches!(
                refusal.known_code(),
                Some(
                    Code::InvalidIntegerValue
                        | Code::NumericOverflow
                        | Code::AnswerNotKept
                        | Code::WriterUnknown
                        | Code::LeaseNotFound
                        | Code::LeaseConflict
                )
            )
    }
}

impl NumberedWrite<Result<Answer, Error>> {
    /// The result for the caller: never that nothing happened when something may have.
    pub(super) fn settle(self, result: Result<Answer, CallError>) -> Result<Answer, CallError> {
        if result.as_ref().is_ok_and(|answer| self.is_settled_by(answer)) {
            return result;
        }
        match self.unanswered {
            None => result,
            Some(Ok(answer)) => Ok(answer),
            Some(Err(error)) => Err(CallError::Unanswered(error)),
        }
    }
}

/// 64 random bits: no other client can guess them.
fn random_id() -> u64 {
    let (high, low) = Uuid::new_v4().as_u64_pair();
    // Each half has some fixed bits, at different places.
    high ^ low
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::Reply;

    fn refused(code: Code) -> Answer {
        Err(ErrorReply::new(code, "why"))
    }

    fn lost() -> Result<Answer, Error> {
        Err(Error::Closed)
    }

    /// A repeated write gets its first answer, unless the server refuses it before it looks for that.
    #[test]
    fn a_refusal_does_not_say_that_an_earlier_attempt_did_nothing() {
        let write = || NumberedWrite::of(&Command::Incr { key: "n".into() });
        let settled = |end: Option<Result<Answer, Error>>, result| {
            let mut write = write();
            end.into_iter().for_each(|end| write.record_unanswered(end));
            write.settle(result)
        };
        let maintenance = || refused(Code::MaintenanceModeEnabled);
        assert_eq!(settled(None, Ok(maintenance())).unwrap(), maintenance());
        assert!(matches!(settled(Some(lost()), Ok(maintenance())), Err(CallError::Unanswered(_))));
        let unreachable = Err(CallError::NotSent(Error::Unusable));
        assert!(matches!(settled(Some(lost()), unreachable), Err(CallError::Unanswered(_))));
        let unknown = || refused(Code::ReplicationAcknowledgementUnavailable);
        assert_eq!(settled(Some(Ok(unknown())), Ok(maintenance())).unwrap(), unknown());
        let of_the_state = [Code::NumericOverflow, Code::WriterUnknown, Code::LeaseNotFound].map(refused);
        for answer in of_the_state.into_iter().chain([Ok(Reply::Integer(2))]) {
            assert_eq!(settled(Some(lost()), Ok(answer.clone())).unwrap(), answer);
        }
    }
}

//! The client's view of the transaction on its connection.
//!
//! Replies carry no type tag, and inside a transaction every queued command is answered with the value `QUEUED` instead
//! of its own kind of reply. So the client tracks the server's state by the answers it gets. One case is ambiguous:
//! `EXEC` that failed with a replication error may have been rejected before it started (the transaction is still open)
//! or while committing (it is gone).

use vaylix_proto::{Code, Command, ErrorReply, Reply};

/// Whether a transaction is open on a connection, as far as its answers tell.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Transaction {
    /// None: commands execute at once.
    #[default]
    Closed,
    /// `MULTI` was accepted: commands are queued.
    Open,
    /// `EXEC` failed in a way that may have ended the transaction or not. `DISCARD` settles it.
    Uncertain,
}

/// The effect of a command on the transaction of its connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Effect {
    /// Opens.
    Multi,
    /// Ends, if it gets as far as executing.
    Exec,
    /// Ends without executing.
    Discard,
    /// Executes at once even while a transaction is open.
    Immediate,
    /// Is queued while a transaction is open.
    Queueable,
}

impl Effect {
    pub(super) fn of(command: &Command) -> Self {
        match command {
            Command::Multi => Self::Multi,
            Command::Exec => Self::Exec,
            Command::Discard => Self::Discard,
            Command::Auth { .. } => Self::Immediate,
            _ => Self::Queueable,
        }
    }
}

impl Transaction {
    /// Whether an answer to a command with this effect may be `QUEUED`.
    pub(super) fn may_queue(self, effect: Effect) -> bool {
        self != Self::Closed && effect == Effect::Queueable
    }

    /// The state after `answer` to a command with this effect. `queued`: the answer was `QUEUED`.
    pub(super) fn after(self, effect: Effect, answer: &Result<Reply, ErrorReply>, queued: bool) -> Self {
        match (effect, answer) {
            (Effect::Multi, Ok(_)) => Self::Open,
            (Effect::Exec | Effect::Discard, Ok(_)) => Self::Closed,
            (Effect::Queueable, Ok(_)) if queued => Self::Open,
            // It was executed, so no transaction is open.
            (Effect::Queueable, Ok(_)) => Self::Closed,
            (Effect::Immediate, Ok(_)) => self,
            (_, Err(error)) => self.after_refusal(effect, error.known_code()),
        }
    }

    fn after_refusal(self, effect: Effect, code: Option<Code>) -> Self {
        match code {
            Some(Code::TransactionExpired | Code::NoActiveTransaction) => Self::Closed,
            Some(Code::TransactionAlreadyActive) => Self::Open,
            _ if effect != Effect::Exec || self == Self::Closed => self,
            // Refused before it started.
            Some(
                Code::ProtocolStateViolation
                | Code::RateLimitExceeded
                | Code::MaintenanceModeEnabled
                | Code::FollowerWriteRejected
                | Code::AuthenticationRequired
                | Code::RequestDeadlineExceeded,
            ) => self,
            _ if code.is_none_or(super::retry::is_out_of_service) => Self::Uncertain,
            _ => Self::Closed,
        }
    }
}

#[cfg(test)]
mod tests {
    use vaylix_proto::reply::QUEUED;

    use super::*;
    use Transaction::{Closed, Open, Uncertain};

    fn check(before: Transaction, effect: Effect, answer: Result<Reply, Code>, after: Transaction) {
        let queued = before.may_queue(effect) && answer == Ok(Reply::Value(QUEUED.into()));
        let answer = answer.map_err(|code| ErrorReply::new(code, ""));
        assert_eq!(before.after(effect, &answer, queued), after, "{before:?} {effect:?} {answer:?}");
    }

    #[test]
    fn follows_the_answers() {
        let queued = || Ok(Reply::Value(QUEUED.into()));
        check(Closed, Effect::Multi, Ok(Reply::Ok), Open);
        check(Closed, Effect::Queueable, queued(), Closed);
        check(Open, Effect::Queueable, queued(), Open);
        check(Open, Effect::Queueable, Err(Code::QuotaExceeded), Open);
        check(Open, Effect::Queueable, Err(Code::TransactionExpired), Closed);
        check(Open, Effect::Immediate, Ok(Reply::Ok), Open);
        check(Open, Effect::Multi, Err(Code::TransactionAlreadyActive), Open);
        check(Open, Effect::Discard, Ok(Reply::Ok), Closed);
        check(Open, Effect::Exec, Ok(Reply::Exec(vec![])), Closed);
        check(Open, Effect::Exec, Err(Code::InvalidIntegerValue), Closed);
        check(Open, Effect::Exec, Err(Code::RateLimitExceeded), Open);
        check(Open, Effect::Exec, Err(Code::ReplicationAcknowledgementUnavailable), Uncertain);
        check(Uncertain, Effect::Discard, Err(Code::NoActiveTransaction), Closed);
        check(Uncertain, Effect::Discard, Ok(Reply::Ok), Closed);
        check(Uncertain, Effect::Queueable, queued(), Open);
        check(Uncertain, Effect::Queueable, Ok(Reply::Bool(true)), Closed);
        check(Closed, Effect::Exec, Err(Code::ReplicationAcknowledgementUnavailable), Closed);
    }
}

//! Classifies the result of an operation for the checker, which must not get a wrong one.

use vaylix_client::protocol::{CallError, is_retryable};
use vaylix_proto::code::Retry;
use vaylix_proto::{Command, ErrorReply, Reply};

/// The result of an operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Class {
    /// It took effect, with this answer.
    Acknowledged(Reply),
    /// It had no effect and never will. Contains the reason.
    Refused(String),
    /// It may or may not have an effect. Contains the reason.
    Unknown(String),
}

/// Classifies the result of an operation.
///
/// | Result | Class |
/// |---|---|
/// | a reply | acknowledged |
/// | no connection, or the request could not be written | refused: nothing was sent |
/// | the request was sent and the connection broke or the time ran out | unknown; for a command that changes nothing, refused |
/// | `SRV-035`, `SRV-036`, `SRV-102`, `SRV-103`, `TRN-013` | unknown: the entry may still be committed, here or by the next leader |
/// | any other known code | refused: the table says that the request had no effect, and the checker verifies that |
/// | an unknown code | unknown |
///
/// The codes are not listed again here: [`Code::retry`](vaylix_proto::Code::retry) defines for each of them what it
/// means for the outcome.
#[must_use]
pub fn classify(command: &Command, answer: Result<Result<Reply, ErrorReply>, CallError>) -> Class {
    let unknown =
        |reason: String| if is_retryable(command) { Class::Refused(reason) } else { Class::Unknown(reason) };
    match answer {
        Ok(Ok(reply)) => Class::Acknowledged(reply),
        Err(CallError::NotSent(error)) => Class::Refused(format!("not sent: {error}")),
        Err(CallError::Unanswered(error)) => unknown(format!("unanswered: {error}")),
        Ok(Err(refusal)) => match refusal.known_code().map(vaylix_proto::Code::retry) {
            Some(Retry::OutcomeUnknown) | None => unknown(refusal.code.to_string()),
            Some(Retry::Never | Retry::Backoff | Retry::AtLeader) => Class::Refused(refusal.code.to_string()),
        },
    }
}

#[cfg(test)]
mod tests {
    use vaylix_client::protocol::Error;
    use vaylix_proto::{Code, SetOptions};

    use super::*;

    fn class_of(answer: Result<Result<Reply, ErrorReply>, CallError>) -> &'static str {
        let set = Command::Set { key: "k".into(), value: "v".into(), options: SetOptions::default() };
        match classify(&set, answer) {
            Class::Acknowledged(_) => "acknowledged",
            Class::Refused(_) => "refused",
            Class::Unknown(_) => "unknown",
        }
    }

    #[test]
    fn every_result_has_a_class() {
        assert_eq!(class_of(Ok(Ok(Reply::Ok))), "acknowledged");
        for code in Code::ALL {
            let expected = match code {
                Code::ReplicationAcknowledgementTimeout
                | Code::ReplicationAcknowledgementUnavailable
                | Code::TransportIoFailure
                | Code::WriterUnknown
                | Code::AnswerNotKept => "unknown",
                _ => "refused",
            };
            assert_eq!(class_of(Ok(Err(ErrorReply::new(*code, "")))), expected, "{code}");
        }
        let newer = ErrorReply { code: "SRV-999".into(), name: "Newer".into(), message: "".into() };
        assert_eq!(class_of(Ok(Err(newer))), "unknown");
        assert_eq!(class_of(Err(CallError::NotSent(Error::Closed))), "refused");
        assert_eq!(class_of(Err(CallError::Unanswered(Error::Closed))), "unknown");
        let get = Command::Get { key: "k".into() };
        let lost = classify(&get, Err(CallError::Unanswered(Error::Closed)));
        assert!(matches!(lost, Class::Refused(_)), "a read that got no answer changed nothing");
    }
}

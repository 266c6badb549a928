//! The errors of the program, and their exit status.

use std::fmt;
use std::io;
use std::path::Path;

use tonic::{Code, Status};
use tonic_types::StatusExt as _;
use vaylix_admin_proto::reason;
use vaylix_proto::Code as Stable;

/// Whether a request changes something. This determines what a lost response means.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Effect {
    /// The request can be repeated on any node.
    Read,
    /// The request is never repeated.
    Change,
}

/// Why the program failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    /// A server refused the request.
    #[error("{0}")]
    Refused(Box<ServerError>),
    /// No endpoint could be reached.
    #[error("{}", unreachable_message(.0))]
    Unreachable(Vec<FailedEndpoint>),
    /// The answer has been printed, but lacks the part of some nodes.
    #[error("the response is incomplete: {0}")]
    Incomplete(String),
    /// A change is committed, but these members may not have applied it.
    #[error(
        "the change was made, but is not confirmed by {0}; a member that is running but cut off behaves as before \
         until you reconnect or stop it"
    )]
    Unconfirmed(String),
    /// A change was requested, and its outcome is unknown.
    #[error("outcome unknown: {0}; check before retrying")]
    OutcomeUnknown(FailedEndpoint),
    /// The command line, the environment or a context is invalid.
    #[error("{0}")]
    Usage(String),
    /// A local error, or a missing confirmation by the user.
    #[error("{0}")]
    Local(String),
    /// The answer is negative, and has been printed already.
    #[error("")]
    Negative,
    /// Standard output, standard input or the terminal failed.
    #[error("local I/O error: {0}")]
    Io(#[from] io::Error),
}

impl Error {
    /// Wrong usage.
    pub(crate) fn usage(problem: impl fmt::Display) -> Self {
        Self::Usage(problem.to_string())
    }

    /// An unusable local file.
    pub(crate) fn file(path: &Path, problem: impl fmt::Display) -> Self {
        Self::Local(format!("{}: {problem}", path.display()))
    }

    /// The exit status of the process.
    pub(crate) fn exit_status(&self) -> u8 {
        match self {
            Self::Refused(_) | Self::Local(_) | Self::Negative | Self::Io(_) => 1,
            Self::Usage(_) => 2,
            Self::Unreachable(_) | Self::Incomplete(_) | Self::Unconfirmed(_) => 3,
            Self::OutcomeUnknown(_) => 4,
        }
    }

    /// Whether a server has refused the request with this code.
    pub(crate) fn is(&self, code: Stable) -> bool {
        matches!(self, Self::Refused(refusal) if refusal.is(code))
    }

    /// Whether a server has refused the request for this [`reason`].
    pub(crate) fn is_for(&self, reason: &str) -> bool {
        matches!(self, Self::Refused(refusal) if refusal.is_for(reason))
    }

    /// Whether a server has refused this field of the request.
    pub(crate) fn is_about(&self, field: &str) -> bool {
        matches!(self, Self::Refused(refusal) if refusal.field.as_deref() == Some(field))
    }

    /// Whether a server does not have what the request names.
    pub(crate) fn is_missing(&self) -> bool {
        matches!(self, Self::Refused(refusal) if refusal.status == Code::NotFound)
    }

    /// Whether it is about the node that was asked, so that another one may answer: the node is starting or stopping, or
    /// hears from no leader.
    pub(crate) fn is_of_node(&self) -> bool {
        matches!(self, Self::Unreachable(_))
            || self.is(Stable::EngineWorkerClosed)
            || self.is(Stable::ReplicationAcknowledgementUnavailable)
    }

    /// Whether the reader of the output has gone, which is not reported as an error.
    pub(crate) fn is_broken_pipe(&self) -> bool {
        matches!(self, Self::Io(error) if error.kind() == io::ErrorKind::BrokenPipe)
    }
}

/// Why TLS was not established. The fields are those of [`FailedEndpoint`].
#[derive(Clone, Debug)]
pub(crate) struct TlsError {
    pub(crate) reason: String,
    advice: String,
}

impl TlsError {
    pub(crate) fn new(reason: impl Into<String>, advice: impl Into<String>) -> Self {
        Self { reason: reason.into(), advice: advice.into() }
    }
}

/// An endpoint that could not be reached.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{address}: {reason}{advice}")]
pub(crate) struct FailedEndpoint {
    address: String,
    pub(crate) reason: String,
    /// Continues the reason with advice on the options for the control plane. It may be empty.
    pub(crate) advice: String,
    /// Whether a server answered, but the TLS connection failed.
    pub(crate) is_tls_error: bool,
    /// Whether the system refused the connection: no server listens there.
    pub(crate) is_refused: bool,
}

impl FailedEndpoint {
    /// The endpoint did not answer.
    pub(crate) fn unreachable(address: &str, reason: String) -> Self {
        Self {
            address: address.to_owned(),
            reason,
            advice: String::new(),
            is_tls_error: false,
            is_refused: false,
        }
    }

    /// The same with the error of the connection, which decides on the advice.
    pub(crate) fn caused_by(self, error: &(dyn std::error::Error + 'static)) -> Self {
        let kind = deepest(error).downcast_ref().map(io::Error::kind);
        Self { is_refused: kind == Some(io::ErrorKind::ConnectionRefused), ..self }
    }

    /// A server answered, but the TLS connection failed.
    pub(crate) fn tls_error(address: &str, TlsError { reason, advice }: TlsError) -> Self {
        Self { advice, is_tls_error: true, ..Self::unreachable(address, reason) }
    }
}

fn unreachable_message(failures: &[FailedEndpoint]) -> String {
    let what = match failures.iter().all(|failure| failure.is_tls_error) {
        true => "TLS failed with every endpoint",
        false => "cannot reach any endpoint",
    };
    let is_refused = failures.iter().all(|failure| failure.is_refused);
    let advice = match is_refused && !failures.is_empty() {
        true => "; no server is listening there: start one, or specify another address with --endpoint",
        false => "",
    };
    let failures: Vec<_> = failures.iter().map(FailedEndpoint::to_string).collect();
    format!("{what}: {}{advice}", failures.join("; "))
}

/// The error of a server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ServerError {
    /// The stable code; empty when the server gave none.
    pub(crate) code: String,
    /// Tells apart errors with the same code. Servers of 0.19 send none.
    reason: Option<String>,
    pub(crate) message: String,
    /// The address of the leader's control plane.
    pub(crate) leader: Option<String>,
    /// The code of gRPC, which tells missing objects and conflicts from other errors with the same stable code.
    status: Code,
    /// The invalid field of the request, if the error names one.
    field: Option<String>,
    /// What the request was authenticated with.
    pub(crate) credential: Credential,
}

/// The kinds of credentials, as far as the advice after a refusal differs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Credential {
    /// The token that `vaylixctl login` has saved.
    SingleSignOn,
    Jwt,
    Other,
}

impl ServerError {
    /// What a node answers to a read that no leader confirms.
    pub(crate) fn read_unconfirmed() -> Self {
        Self {
            code: Stable::ReplicationAcknowledgementUnavailable.code().to_owned(),
            reason: Some(reason::READ_UNCONFIRMED.to_owned()),
            message: "the node could not confirm this read with a leader, so its data may be out of date"
                .to_owned(),
            leader: None,
            status: Code::Unavailable,
            field: None,
            credential: Credential::Other,
        }
    }

    /// Whether it has this stable code.
    pub(crate) fn is(&self, code: Stable) -> bool {
        self.code == code.code()
    }

    /// Whether it has this [`reason`].
    pub(crate) fn is_for(&self, reason: &str) -> bool {
        self.reason.as_deref() == Some(reason)
    }

    /// Advice for the user, if there is an obvious one.
    fn advice(&self) -> Option<&'static str> {
        if self.status == Code::Aborted && !self.code.is_empty() && !self.is(Stable::PlanConflict) {
            return Some(match self.field.as_deref() {
                Some("expected_version" | "expected_revision") => {
                    "the key changed concurrently; read it again first"
                }
                Some("flag") => "see vaylixctl flag list",
                _ => "membership changed concurrently; review the new plan",
            });
        }
        Some(match Stable::from_code(&self.code)? {
            Stable::AuthenticationRequired | Stable::AuthenticationFailed
                if self.credential == Credential::SingleSignOn =>
            {
                "your single sign-on has expired or was revoked; run `vaylixctl login`"
            }
            Stable::AuthenticationRequired | Stable::AuthenticationFailed
                if self.credential == Credential::Jwt =>
            {
                "an administrator can see why the JWT is refused with `vaylixctl trust check`"
            }
            Stable::AuthenticationRequired => {
                "log in with --user and --password (VAYLIX_USER, VAYLIX_PASSWORD), or with a client \
                 certificate that identifies a user (--tls-cert)"
            }
            Stable::ServerFilesystemIoFailure if self.status == Code::NotFound => {
                "each node has its own backups, and a restore reads from the leader; use `vaylixctl \
                 backup upload` or `vaylixctl backup restore --file`"
            }
            Stable::AuthenticationFailed => {
                "check --user and the password (any quotes in VAYLIX_PASSWORD are part of the password), \
                 or enter it interactively with --ask-password"
            }
            Stable::UserAlreadyExists => {
                "`vaylixctl grant add` adds a permission, and `vaylixctl token create` an API token"
            }
            Stable::PermissionDenied => "`vaylixctl whoami` shows your permissions",
            Stable::AuthenticationLocked => {
                "wait until the lockout expires, or ask an administrator to reset the password with \
                 `vaylixctl user password`"
            }
            Stable::EngineWorkerClosed => "another endpoint or a later attempt may succeed",
            Stable::FollowerWriteRejected if self.leader.is_none() => {
                "the leader's control plane address is unknown; specify it with --endpoint, or check \
                 whether the cluster has lost quorum"
            }
            Stable::FollowerWriteRejected => "the leader has changed; try again",
            Stable::ReplicationAcknowledgementUnavailable if self.is_for(reason::READ_UNCONFIRMED) => {
                "try again, or use another endpoint; a command that only reads accepts old data with --stale"
            }
            Stable::MaintenanceModeEnabled => "see `vaylixctl maintenance status`",
            _ => return None,
        })
    }
}

impl fmt::Display for ServerError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if !self.code.is_empty() {
            write!(f, "{} ", self.code)?;
        }
        // The field of a missing object is not invalid, so its name would mislead.
        let start = self.field.as_ref().map(|field| format!("{field}: "));
        let missing = match start {
            Some(start) if self.status == Code::NotFound => self.message.strip_prefix(&start),
            _ => None,
        };
        f.write_str(missing.unwrap_or(&self.message))?;
        match self.advice() {
            Some(advice) => write!(f, " ({advice})"),
            None => Ok(()),
        }
    }
}

/// The meaning of a request's error.
#[derive(Debug)]
pub(crate) enum ErrorKind {
    /// The server refused the request.
    Refused(ServerError),
    /// The outcome on the server is unknown.
    Lost(String),
}

impl ErrorKind {
    /// Interprets the error of a request with this effect.
    pub(crate) fn of(status: &Status, effect: Effect) -> Self {
        let refused = |code, reason, message, leader| {
            Self::Refused(ServerError {
                code,
                reason,
                message,
                leader,
                status: status.code(),
                field: field(status),
                credential: Credential::Other,
            })
        };
        let Some(mut info) = status.get_details_error_info() else {
            return match status.code() {
                Code::Unavailable
                | Code::Unknown
                | Code::Cancelled
                | Code::DeadlineExceeded
                | Code::Internal => Self::Lost(root_cause(status)),
                code => refused(String::new(), None, format!("{code}: {}", status.message()), None),
            };
        };
        let retry = info.metadata.remove("retry").unwrap_or_default();
        let message = cause(status.message(), &info.reason);
        // The operation of a request that timed out may continue.
        let is_unknown = retry == "outcome_unknown" || info.reason == Stable::RequestDeadlineExceeded.code();
        if effect == Effect::Change && is_unknown {
            return Self::Lost(format!("{} {message}", info.reason));
        }
        refused(
            info.reason,
            info.metadata.remove("reason"),
            message,
            info.metadata.remove("leader_admin_address"),
        )
    }
}

/// The invalid field of the request, if the error names one.
fn field(status: &Status) -> Option<String> {
    status.get_details_bad_request()?.field_violations.into_iter().next().map(|violation| violation.field)
}

/// The message in one line, without the prefixes that only repeat its code.
fn cause(message: &str, code: &str) -> String {
    let mut rest = message.trim_start().strip_prefix(&format!("[{code}]")).unwrap_or(message).trim();
    let name = Stable::from_code(code).map(|code| format!("{}: ", code.name())).unwrap_or_default();
    for prefix in [&name, "engine failure: ", "invalid arguments: "] {
        rest = rest.strip_prefix(prefix).unwrap_or(rest);
    }
    rest.replace(['\n', '\r'], " ")
}

/// The root cause of an error.
pub(crate) fn root_cause(error: &(dyn std::error::Error + 'static)) -> String {
    deepest(error).to_string().replace(['\n', '\r'], " ")
}

fn deepest<'a>(error: &'a (dyn std::error::Error + 'static)) -> &'a (dyn std::error::Error + 'static) {
    error.source().map_or(error, deepest)
}

/// Adds the path of a file to its error.
pub(crate) fn file_error(path: &Path) -> impl FnOnce(io::Error) -> Error {
    move |error| Error::file(path, error)
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;

    use tonic_types::ErrorDetails;

    use super::*;

    fn refused(code: Code, reason: &str, message: &str, metadata: &[(&str, &str)]) -> Status {
        let metadata: HashMap<_, _> =
            metadata.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
        Status::with_error_details(code, message, ErrorDetails::with_error_info(reason, "vaylix", metadata))
    }

    #[test]
    fn a_refusal_is_one_line_with_its_code() {
        let status = refused(Code::PermissionDenied, "SRV-017", "permission denied", &[("retry", "never")]);
        let ErrorKind::Refused(refusal) = ErrorKind::of(&status, Effect::Change) else { panic!("{status}") };
        let message = Error::Refused(Box::new(refusal)).to_string();
        assert_eq!(message, "SRV-017 permission denied (`vaylixctl whoami` shows your permissions)");
    }

    #[test]
    fn advice_does_not_repeat_the_message() {
        for (message, expected) in [
            ("closed", "SRV-005 closed (another endpoint or a later attempt may succeed)"),
            ("x; try again", "SRV-005 x; try again (another endpoint or a later attempt may succeed)"),
        ] {
            let status = refused(Code::Unavailable, "SRV-005", message, &[]);
            let ErrorKind::Refused(refusal) = ErrorKind::of(&status, Effect::Read) else {
                panic!("{status}")
            };
            assert_eq!(refusal.to_string(), expected);
        }
    }

    #[test]
    fn an_expired_single_sign_on_advises_a_new_login() {
        for code in ["SRV-007", "SRV-008"] {
            let status = refused(Code::Unauthenticated, code, "refused", &[]);
            let ErrorKind::Refused(mut refusal) = ErrorKind::of(&status, Effect::Read) else {
                panic!("{status}")
            };
            assert!(!refusal.to_string().contains("vaylixctl login"), "{refusal}");
            refusal.credential = Credential::SingleSignOn;
            assert!(refusal.to_string().ends_with("run `vaylixctl login`)"), "{refusal}");
        }
    }

    #[test]
    fn a_missing_backup_comes_with_advice() {
        let missing = "filesystem I/O failed: No such file or directory (os error 2): nightly.vdbk";
        let status = refused(Code::NotFound, "SRV-004", missing, &[]);
        let ErrorKind::Refused(refusal) = ErrorKind::of(&status, Effect::Change) else { panic!("{status}") };
        assert!(refusal.to_string().contains("vaylixctl backup upload"), "{refusal}");
    }

    #[test]
    fn a_reason_comes_from_the_details_and_not_from_the_message() {
        let is_removed = |message, metadata: &[(&str, &str)]| {
            let status = refused(Code::Unavailable, "SRV-005", message, metadata);
            let ErrorKind::Refused(refusal) = ErrorKind::of(&status, Effect::Read) else {
                panic!("{status}")
            };
            refusal.is_for(reason::REMOVED)
        };
        assert!(is_removed("any words", &[("reason", "removed")]));
        assert!(!is_removed("any words", &[("reason", "of_a_later_release")]));
        assert!(!is_removed("this node was removed from its cluster", &[]));
    }

    #[test]
    fn a_request_has_no_command_line() {
        // No release of the control plane mentions one.
        let message = "[SRV-030] Invalid Arguments: n9 does not answer";
        let status = refused(Code::InvalidArgument, "SRV-030", message, &[]);
        let ErrorKind::Refused(refusal) = ErrorKind::of(&status, Effect::Change) else { panic!("{status}") };
        assert_eq!(refusal.to_string(), "SRV-030 n9 does not answer");
    }

    #[test]
    fn a_follower_names_the_leader() {
        let metadata = [("retry", "at_leader"), ("leader_admin_address", "b:2")];
        let status = refused(Code::FailedPrecondition, "SRV-037", "follower", &metadata);
        let ErrorKind::Refused(refusal) = ErrorKind::of(&status, Effect::Change) else { panic!("{status}") };
        assert!(refusal.is(Stable::FollowerWriteRejected));
        assert_eq!(refusal.leader.as_deref(), Some("b:2"));
    }

    #[test]
    fn a_conflict_comes_with_advice() {
        let conflict_message = |details: ErrorDetails| {
            let status = Status::with_error_details(Code::Aborted, "changed", details);
            let ErrorKind::Refused(refusal) = ErrorKind::of(&status, Effect::Change) else {
                panic!("{status}")
            };
            refusal.to_string()
        };
        let plain = ErrorDetails::with_error_info("SRV-030", "vaylix", HashMap::new());
        for field in ["expected_version", "expected_revision"] {
            let mut of_key = plain.clone();
            of_key.add_bad_request_violation(field, "changed");
            assert!(conflict_message(of_key).contains("read it again first"), "{field}");
        }
        assert!(conflict_message(plain).contains("review the new plan"));
    }

    #[test]
    fn a_lost_answer_to_a_change_is_not_a_refusal() {
        let late = refused(Code::DeadlineExceeded, "TRN-016", "too late", &[("retry", "backoff")]);
        assert!(matches!(ErrorKind::of(&late, Effect::Change), ErrorKind::Lost(_)));
        assert!(matches!(ErrorKind::of(&late, Effect::Read), ErrorKind::Refused(_)));
        let unknown = refused(Code::Unavailable, "SRV-036", "gone", &[("retry", "outcome_unknown")]);
        assert!(matches!(ErrorKind::of(&unknown, Effect::Change), ErrorKind::Lost(_)));
        let broken = Status::unavailable("connection reset");
        assert!(matches!(ErrorKind::of(&broken, Effect::Change), ErrorKind::Lost(_)));
    }

    #[test]
    fn each_error_has_its_exit_status() {
        let failure = || FailedEndpoint::unreachable("a:1", "refused".to_owned());
        assert_eq!(Error::Negative.exit_status(), 1);
        assert_eq!(Error::Usage(String::new()).exit_status(), 2);
        assert_eq!(Error::Unreachable(vec![failure()]).exit_status(), 3);
        assert_eq!(Error::OutcomeUnknown(failure()).exit_status(), 4);
        assert_eq!(
            Error::Unreachable(vec![failure()]).to_string(),
            "cannot reach any endpoint: a:1: refused"
        );
    }

    #[test]
    fn a_server_that_does_not_run_is_the_cause() {
        let failure = |reason: &str| FailedEndpoint::unreachable("a:1", reason.to_owned());
        let refused = || failure("any words").caused_by(&io::Error::from(io::ErrorKind::ConnectionRefused));
        let message = |failures| Error::Unreachable(failures).to_string();
        assert!(
            message(vec![refused(), refused()])
                .ends_with("start one, or specify another address with --endpoint")
        );
        assert!(
            message(vec![refused(), failure("the server accepts connections but does not respond")])
                .ends_with("respond")
        );
    }

    #[test]
    fn tls_errors_are_distinguished_from_unreachable_endpoints() {
        let untrusted = || FailedEndpoint::tls_error("a:1", TlsError::new("untrusted", ""));
        let all = Error::Unreachable(vec![untrusted(), untrusted()]);
        assert_eq!(all.to_string(), "TLS failed with every endpoint: a:1: untrusted; a:1: untrusted");
        assert_eq!(all.exit_status(), 3);
        let some =
            Error::Unreachable(vec![untrusted(), FailedEndpoint::unreachable("b:2", "refused".to_owned())]);
        assert_eq!(some.to_string(), "cannot reach any endpoint: a:1: untrusted; b:2: refused");
    }
}

//! Logins with a JWT, which stands for an existing user and has the restrictions of an API token.
//!
//! The service `identity` verifies a token once. The login then rests on a [`JwtProof`], which every node can check
//! against its access rules. Expiry follows the wall clock, as at the issuer: log time can lag it for days.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::RwLock;
use sha2::{Digest as _, Sha256};
use vaylix_policy::{JwtProof, Proof};
use vaylix_proto::api_token::redact;
use vaylix_proto::request::RequestId;
use vaylix_proto::{Code, ErrorReply, Text};

use super::api_token;
use super::issuer_clocks::IssuerClocks;
use crate::convert::now_ms;
use crate::request::AuditedResponse;
use crate::request::admission::Login;
use crate::{AuditDetails, ClientContext, Gateway, Identity, Metric, errors};

/// Verified bearer tokens that a node remembers. A full table is emptied.
const VERIFIED_MAX: usize = 16_384;

/// A JWT that stands for a user.
pub struct Accepted {
    /// The user that it logs in.
    pub user: Text,
    /// What every node can check later without the token.
    pub proof: Arc<JwtProof>,
    /// The revision of the access rules that accepted it.
    pub revision: u64,
    /// For the audit event of the login.
    pub details: Vec<(&'static str, Text)>,
}

/// Why a JWT, or a login through an issuer, is refused.
#[derive(Clone, Debug)]
pub struct Rejection {
    /// A stable word for the audit log.
    pub reason: &'static str,
    /// For the client. It names no setting, because the client has not logged in.
    pub explanation: String,
    /// Whether another attempt may succeed, so that the client gets `SRV-005`.
    pub is_temporary: bool,
    /// The issuer, and what is verified about the token, for the audit log.
    pub details: Vec<(&'static str, Text)>,
}

impl Rejection {
    /// The reason that lets a password with the form of a JWT be checked as a password.
    pub const UNKNOWN_ISSUER: &str = "unknown_issuer";

    /// A permanent rejection.
    pub fn new(reason: &'static str, explanation: impl Into<String>) -> Self {
        Self { reason, explanation: explanation.into(), is_temporary: false, details: Vec::new() }
    }

    /// Marks the rejection as one after which the client may retry.
    pub fn temporary(self) -> Self {
        Self { is_temporary: true, ..self }
    }

    /// The error for the client. `code` applies unless the rejection is temporary.
    pub fn reply(&self, code: Code) -> ErrorReply {
        let (code, what) = match code {
            _ if self.is_temporary => {
                (Code::EngineWorkerClosed, "the login cannot be checked now; try again")
            }
            Code::AuthenticationRequired => (code, "client authentication is required"),
            _ => (code, "client authentication failed"),
        };
        ErrorReply::new(code, &*redact(&format!("{what}: {}", self.explanation)))
    }

    /// The audit event of a login that was refused in this way.
    pub fn audit_details(&self, method: &str) -> AuditDetails {
        let mut audited = AuditDetails::new("auth", &[("method", method), ("reason", self.reason)]);
        audited.details.extend_from_slice(&self.details);
        audited
    }
}

/// What a node keeps for logins with JWTs.
#[derive(Default)]
pub struct Jwts {
    /// Bearer tokens by their SHA-256. An entry counts only at the revision that accepted it.
    verified: RwLock<HashMap<[u8; 32], Arc<Accepted>>>,
    /// The earliest expiry among the logins that were checked since the last one passed; 0 for none.
    next_expiry_ms: AtomicU64,
    pub issuer_clocks: IssuerClocks,
}

impl Jwts {
    /// Makes [`take_expiry`](Self::take_expiry) report when the wall clock has reached this time.
    pub(super) fn schedule_expiry(&self, at_ms: u64) {
        let earlier = |next_ms| (next_ms == 0 || at_ms < next_ms).then_some(at_ms);
        self.next_expiry_ms.try_update(Ordering::Relaxed, Ordering::Relaxed, earlier).ok();
    }

    /// Whether a login has expired since the last call. The caller must then check all open watches.
    pub(crate) fn take_expiry(&self) -> bool {
        let passed = |next_ms| (next_ms != 0 && next_ms <= now_ms()).then_some(0);
        self.next_expiry_ms.try_update(Ordering::Relaxed, Ordering::Relaxed, passed).is_ok()
    }
}

impl Gateway {
    /// Gives a client the login of the JWT that it sends as a bearer token. Without `user`, the oldest matching rule
    /// decides. Returns false if no issuer is configured.
    ///
    /// # Errors
    /// `SRV-007` when the token is refused, `SRV-005` when this node cannot tell.
    pub async fn identify_by_jwt(
        &self,
        client: &mut ClientContext,
        request: RequestId,
        user: Option<&str>,
        token: &str,
    ) -> Result<bool, ErrorReply> {
        let digest = bearer_digest(user, token);
        let (accepted, identity) = match verified(self, &digest) {
            Some(found) => found,
            None => match self.hooks()?.verify_jwt(token, user).await? {
                None => return Ok(false),
                Some(Ok(accepted)) => remember(self, digest, accepted)?,
                Some(Err(rejection)) => {
                    let refusal = rejection.reply(Code::AuthenticationRequired);
                    let details = || rejection.audit_details("jwt");
                    return Err(self.refuse_bearer(client.connection(), request, details, refusal));
                }
            },
        };
        client.set_identity(Some(identity));
        self.audit_bearer(client, request, "jwt", &accepted.details);
        Ok(true)
    }
}

/// The login of a bearer token that the rules of this node accept.
pub(super) fn known_login(gateway: &Gateway, token: &str) -> Option<Identity> {
    let digest = bearer_digest(None, token);
    let verify = || {
        let accepted = gateway.hooks().ok()?.accept_jwt(&*gateway.policy().ok()?, token)?;
        remember(gateway, digest, accepted).ok()
    };
    verified(gateway, &digest).or_else(verify).map(|(_, identity)| identity)
}

/// Answers a login whose password is a JWT. Gives the login back if its password may be an ordinary one, together with
/// the reason why it is not accepted as a JWT.
#[expect(clippy::result_large_err, reason = "the caller gets its login back")]
pub(super) async fn log_in(
    gateway: &Gateway,
    client: &mut ClientContext,
    login: Login,
) -> Result<AuditedResponse, (Login, Option<Rejection>)> {
    let user = Some(&*login.user).filter(|user| !user.is_empty());
    let verdict = async { gateway.hooks()?.verify_jwt(&login.password, user).await }.await;
    let name = super::claimed_name::for_audit(gateway, &login.user, &login.password);
    let mut details = AuditDetails::new("auth", &[("method", "jwt")]);
    let outcome = match verdict {
        Ok(None) => return Err((login, None)),
        Ok(Some(Err(rejection))) if rejection.reason == Rejection::UNKNOWN_ISSUER => {
            return Err((login, Some(rejection)));
        }
        Ok(Some(Err(rejection))) => {
            details = rejection.audit_details("jwt");
            Err(rejection.reply(Code::AuthenticationFailed))
        }
        Ok(Some(Ok(accepted))) => {
            gateway.auth.jwts.issuer_clocks.observe(&accepted.proof);
            details.details.extend_from_slice(&accepted.details);
            identity(gateway, &accepted).map(|identity| (identity, accepted))
        }
        Err(refusal) => Err(refusal),
    };
    let Login { mut context, .. } = login;
    details
        .details
        .push(("username", outcome.as_ref().map_or(name, |(identity, _)| identity.user().clone())));
    context.set_audit_details(Some(details));
    Ok(match outcome {
        Ok((identity, accepted)) => {
            let request = context.request_id();
            let (response, is_audited) =
                api_token::accept(gateway, client, identity, &accepted.proof.rule, context);
            // The tokens of a rule share a limit, which must not hide the first use of one of them.
            if !is_audited {
                gateway.audit_bearer(client, request, "jwt", &accepted.details);
            }
            response
        }
        Err(refusal) => {
            gateway.counters().increment(Metric::LoginsFailed);
            context.refuse(refusal)
        }
    })
}

fn bearer_digest(user: Option<&str>, token: &str) -> [u8; 32] {
    // A JWT has no space.
    Sha256::new()
        .chain_update(token)
        .chain_update(" ")
        .chain_update(user.unwrap_or_default())
        .finalize()
        .into()
}

fn verified(gateway: &Gateway, digest: &[u8; 32]) -> Option<(Arc<Accepted>, Identity)> {
    let accepted = Arc::clone(gateway.auth.jwts.verified.read().get(digest)?);
    let identity = identity(gateway, &accepted).ok()?;
    let policy = gateway.policy().ok()?;
    let holds = identity.revision() == accepted.revision
        && gateway.node.has_current_access_rules()
        && gateway.validate(&policy, &identity).is_valid();
    holds.then_some((accepted, identity))
}

fn remember(
    gateway: &Gateway,
    digest: [u8; 32],
    accepted: Accepted,
) -> Result<(Arc<Accepted>, Identity), ErrorReply> {
    gateway.auth.jwts.issuer_clocks.observe(&accepted.proof);
    let identity = identity(gateway, &accepted)?;
    let accepted = Arc::new(accepted);
    let mut verified = gateway.auth.jwts.verified.write();
    if verified.len() >= VERIFIED_MAX {
        verified.clear();
    }
    verified.insert(digest, Arc::clone(&accepted));
    Ok((accepted, identity))
}

/// Fails with `SRV-005` if the rules have changed against the token since it was accepted.
fn identity(gateway: &Gateway, accepted: &Accepted) -> Result<Identity, ErrorReply> {
    let proof = Proof::Jwt(Arc::clone(&accepted.proof));
    gateway.policy()?.identify_with(&accepted.user, proof).ok_or_else(errors::users_unknown)
}

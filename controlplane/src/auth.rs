//! Authentication of requests, and the way to the gateway.

use std::net::SocketAddr;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::header::AUTHORIZATION;
use http::{HeaderMap, HeaderValue, Method};
use parking_lot::Mutex;
use tracing::Span;
use uuid::Uuid;
use vaylix_access::{
    AdminOperation, Admission, AuditedResponse, AuthorizedOperation, AuthorizedRequest, ClientContext,
    ForwardedLogin, Gateway, KeyChoice, KeyPage, NodeHealth, Outcome, RemovedLease, RequestContext,
    SessionState, Token, Watches,
};
use vaylix_admin_proto::v1::ResponseHeader;
use vaylix_proto::opcode::Opcode;
use vaylix_proto::{Code, Command, Reply};

use crate::cookie::{self, SessionCookie};
use crate::error::{ApiError, Result};
use crate::lifecycle::Lifecycle;
use crate::limits::{AUTHORIZATION_BYTES_MAX, TRANSACTION_ANSWER_BYTES_MAX};
use crate::listener::{ClientCertificate, ConnInfo};
use crate::metrics::Protocol;

/// The origin and the credentials of a request. Added to every request before its handler.
#[derive(Clone)]
pub(crate) struct RequestAuth {
    pub(crate) lifecycle: Lifecycle,
    pub(crate) peer: SocketAddr,
    pub(crate) connection_id: u64,
    pub(crate) request_id: Uuid,
    /// The span of the request; disabled if it is not traced.
    span: Span,
    credentials: Credentials,
    /// Whether the connection is encrypted.
    is_encrypted: bool,
    /// The cookie of this server; none for requests that do not come over HTTP, and before the server is ready.
    session_cookie: Option<SessionCookie>,
    /// The `Set-Cookie` header of the response.
    set_cookie_header: Arc<Mutex<Option<HeaderValue>>>,
}

/// The credentials of a request.
#[derive(Clone)]
enum Credentials {
    Missing,
    Password {
        user: String,
        password: String,
    },
    Token(String),
    /// A token in a cookie, which browsers send automatically. `is_csrf_safe` if the request has the CSRF
    /// token, or changes nothing.
    Cookie {
        token: String,
        is_csrf_safe: bool,
    },
    Certificate(Arc<ClientCertificate>),
    /// Another node has authenticated the client.
    Forwarded(ForwardedLogin),
    Unreadable,
}

impl Credentials {
    fn of(headers: &HeaderMap) -> Self {
        let mut values = headers.get_all(AUTHORIZATION).iter();
        let Some(value) = values.next() else { return Self::Missing };
        // It is ambiguous which of several is meant.
        if values.next().is_some() {
            return Self::Unreadable;
        }
        let readable = value.to_str().ok().filter(|text| text.len() <= AUTHORIZATION_BYTES_MAX);
        let Some((scheme, rest)) = readable.and_then(|text| text.split_once(' ')) else {
            return Self::Unreadable;
        };
        let rest = rest.trim();
        if scheme.eq_ignore_ascii_case("bearer") && !rest.is_empty() {
            return Self::Token(rest.to_owned());
        }
        let decoded = scheme.eq_ignore_ascii_case("basic").then(|| STANDARD.decode(rest).ok()).flatten();
        let text = decoded.and_then(|bytes| String::from_utf8(bytes).ok());
        match text.as_deref().and_then(|text| text.split_once(':')) {
            Some((user, password)) => Self::Password { user: user.to_owned(), password: password.to_owned() },
            None => Self::Unreadable,
        }
    }
}

impl RequestAuth {
    pub(crate) fn new(
        lifecycle: Lifecycle,
        conn: ConnInfo,
        request_id: Uuid,
        span: Span,
        protocol: Protocol,
        (method, headers): (&Method, &HeaderMap),
    ) -> Self {
        let ConnInfo { peer, id: connection_id, is_encrypted, certificate, .. } = conn;
        let session_cookie =
            if protocol == Protocol::Http { lifecycle.session_cookie(is_encrypted) } else { None };
        let token = session_cookie.as_ref().and_then(|cookie| cookie.token(headers));
        // The header decides alone, whether it is valid or not; other credentials are ignored then. Without a header
        // the same holds for a cookie.
        let credentials = match (Credentials::of(headers), token, certificate) {
            (Credentials::Missing, Some(token), _) => {
                let changes_nothing = [Method::GET, Method::HEAD].contains(method);
                let is_csrf_safe = changes_nothing || cookie::has_csrf_token(&token, headers);
                Credentials::Cookie { token, is_csrf_safe }
            }
            (Credentials::Missing, None, Some(certificate)) => Credentials::Certificate(certificate),
            (credentials, ..) => credentials,
        };
        let set_cookie_header = Arc::default();
        Self {
            lifecycle,
            peer,
            connection_id,
            request_id,
            span,
            credentials,
            is_encrypted,
            session_cookie,
            set_cookie_header,
        }
    }

    /// A request that another node has forwarded.
    pub(crate) fn forwarded(lifecycle: Lifecycle, login: ForwardedLogin, request_id: Uuid) -> Self {
        Self {
            lifecycle,
            peer: login.peer(),
            connection_id: login.connection_id(),
            request_id,
            span: Span::none(),
            credentials: Credentials::Forwarded(login),
            is_encrypted: false,
            session_cookie: None,
            set_cookie_header: Arc::default(),
        }
    }

    pub(crate) fn is_forwarded(&self) -> bool {
        matches!(self.credentials, Credentials::Forwarded(_))
    }

    /// Stores a token in the browser's cookie.
    ///
    /// # Errors
    /// `SRV-030` for requests that do not come over HTTP.
    pub(crate) fn set_cookie(&self, token: &str) -> Result<()> {
        let line = self.session_cookie.as_ref().and_then(|cookie| cookie.store_header(token));
        let line = line.ok_or_else(|| ApiError::field("cookie", "only requests over HTTP get one"))?;
        *self.set_cookie_header.lock() = Some(line);
        Ok(())
    }

    /// Removes the browser's cookie, if it sent one and the request has the CSRF token.
    pub(crate) fn clear_cookie(&self) {
        if let (Credentials::Cookie { is_csrf_safe: true, .. }, Some(session_cookie)) =
            (&self.credentials, &self.session_cookie)
        {
            *self.set_cookie_header.lock() = session_cookie.clear_header();
        }
    }

    /// The `Set-Cookie` header of the response.
    pub(crate) fn set_cookie_header(&self) -> Arc<Mutex<Option<HeaderValue>>> {
        Arc::clone(&self.set_cookie_header)
    }

    /// Whether the credentials are a cookie.
    pub(crate) fn uses_cookie(&self) -> bool {
        matches!(self.credentials, Credentials::Cookie { .. })
    }

    /// Whether it is a change with only a cookie, which a page of another site could cause.
    pub(crate) fn lacks_csrf_token(&self) -> bool {
        matches!(self.credentials, Credentials::Cookie { is_csrf_safe: false, .. })
    }

    /// Whether the client can be identified without hashing a password. Guessed credentials never pass this check.
    pub(crate) fn has_valid_token_or_certificate(&self) -> bool {
        match &self.credentials {
            Credentials::Token(token) | Credentials::Cookie { token, .. } => {
                self.lifecycle.gateway().is_some_and(|gateway| gateway.check_token(token).is_ok())
            }
            Credentials::Certificate(certificate) => certificate.user.is_some(),
            Credentials::Missing
            | Credentials::Password { .. }
            | Credentials::Forwarded(_)
            | Credentials::Unreadable => false,
        }
    }

    /// Authenticates the caller; without credentials it has no identity.
    ///
    /// # Errors
    /// `SRV-005` before the server is ready, `SRV-007` for unreadable credentials, an invalid token or a certificate
    /// that names no user, `SRV-008` and `SRV-031` as for AUTH, `SRV-017` for a change with only a cookie.
    pub(crate) async fn identify(&self) -> Result<Caller> {
        let gateway = self.lifecycle.gateway().ok_or_else(ApiError::starting)?;
        match &self.credentials {
            Credentials::Missing => {
                Ok(self.caller(&gateway, gateway.new_client(self.connection_id, self.peer)))
            }
            Credentials::Cookie { is_csrf_safe: false, .. } => Err(ApiError::missing_csrf_token()),
            Credentials::Token(token) | Credentials::Cookie { token, is_csrf_safe: true } => {
                let client = gateway.client_from_token(self.connection_id, self.peer, token)?;
                Ok(self.caller(&gateway, client))
            }
            Credentials::Password { user, password } => {
                let mut caller = self.caller(&gateway, gateway.new_client(self.connection_id, self.peer));
                caller.log_in(user, password).await?;
                Ok(caller)
            }
            Credentials::Certificate(certificate) => {
                self.identify_by_certificate(&gateway, certificate).await
            }
            Credentials::Forwarded(login) => Ok(self.caller(&gateway, gateway.client_from_forwarded(login)?)),
            Credentials::Unreadable => Err(ApiError::new(
                Code::AuthenticationRequired,
                "client authentication is required: the authorization header is neither Basic nor Bearer, or there is more than \
                 one",
            )),
        }
    }

    async fn identify_by_certificate(
        &self,
        gateway: &Gateway,
        certificate: &ClientCertificate,
    ) -> Result<Caller> {
        let Some(user) = &certificate.user else {
            return Err(ApiError::new(
                Code::AuthenticationRequired,
                "client authentication is required: the client certificate names no user, or more than one",
            ));
        };
        if !certificate.is_current() {
            return Err(certificate_not_accepted());
        }
        let is_new = !certificate.is_login_audited.load(Ordering::Acquire);
        let identity = (user.as_str(), certificate.fingerprint.as_str());
        let id = self.request_id.into_bytes();
        let client =
            gateway.client_from_certificate(self.connection_id, self.peer, id, identity, is_new).await?;
        certificate.is_login_audited.store(true, Ordering::Release);
        Ok(self.caller(gateway, client))
    }

    /// A caller without identity, whatever credentials the request has.
    ///
    /// # Errors
    /// `SRV-005` before the server is ready.
    pub(crate) fn unauthenticated(&self) -> Result<Caller> {
        let gateway = self.lifecycle.gateway().ok_or_else(ApiError::starting)?;
        Ok(self.caller(&gateway, gateway.new_client(self.connection_id, self.peer)))
    }

    /// The URL scheme of other nodes: it is assumed to be the same as on this one.
    pub(crate) fn scheme(&self) -> &'static str {
        if self.is_encrypted { "https" } else { "http" }
    }

    /// The token of the request.
    pub(crate) fn token(&self) -> Option<&str> {
        match &self.credentials {
            Credentials::Token(token) | Credentials::Cookie { token, .. } => Some(token),
            Credentials::Missing
            | Credentials::Password { .. }
            | Credentials::Certificate(_)
            | Credentials::Forwarded(_)
            | Credentials::Unreadable => None,
        }
    }

    fn caller(&self, gateway: &Gateway, client: ClientContext) -> Caller {
        Caller {
            gateway: gateway.clone(),
            client,
            token: self.token().map(str::to_owned),
            certificate: match &self.credentials {
                Credentials::Certificate(certificate) => Some(Arc::clone(certificate)),
                _ => None,
            },
            peer: self.peer,
            request_id: self.request_id,
            span: self.span.clone(),
        }
    }
}

fn certificate_not_accepted() -> ApiError {
    ApiError::new(
        Code::AuthenticationRequired,
        "client authentication is required: the client certificate has expired, or no authority in force vouches for it",
    )
}

/// An authenticated caller, or one that is about to log in.
pub(crate) struct Caller {
    gateway: Gateway,
    client: ClientContext,
    /// The token that authenticated it, if one did.
    token: Option<String>,
    /// The certificate that authenticated it, if one did.
    certificate: Option<Arc<ClientCertificate>>,
    peer: SocketAddr,
    request_id: Uuid,
    span: Span,
}

impl Caller {
    pub(crate) fn gateway(&self) -> &Gateway {
        &self.gateway
    }

    /// The login, for the leader; none before a login.
    ///
    /// # Errors
    /// Those of the gateway.
    pub(crate) fn forwarded_login(&self) -> Result<Option<ForwardedLogin>> {
        Ok(self.gateway.forwarded_login(&self.client)?)
    }

    /// Logs in as a user.
    ///
    /// # Errors
    /// As for AUTH.
    pub(crate) async fn log_in(&mut self, user: &str, password: &str) -> Result<()> {
        let command = Command::Auth { user: user.into(), password: password.into() };
        match self.request_admission(Opcode::Auth, command).await? {
            Admission::Login(login) => {
                let error = match self.gateway.login(&mut self.client, login).await.complete() {
                    Ok(_) => return Ok(()),
                    Err(error) => ApiError::from(error),
                };
                let is_locked = error.code() == Some(Code::AuthenticationLocked);
                let wait = is_locked.then(|| self.gateway.locked_for(user, self.peer)).flatten();
                Err(error.with_retry_after(wait))
            }
            other => Err(admission_error(other)),
        }
    }

    /// Issues a token for the current user; one for a browser is renewable.
    ///
    /// # Errors
    /// Those of the gateway.
    pub(crate) fn issue_token(&self, for_browser: bool) -> Result<Token> {
        Ok(self.gateway.issue_token(&self.client, for_browser)?)
    }

    /// Has a command authorized.
    ///
    /// # Errors
    /// Those of the gateway; for operations of the leader, the error contains its address.
    pub(crate) async fn authorize(&mut self, command: Command) -> Result<AuthorizedRequest> {
        self.authorize_as(command.opcode(), command).await
    }

    async fn authorize_as(&mut self, audited_as: Opcode, command: Command) -> Result<AuthorizedRequest> {
        let authorized = match self.request_admission(audited_as, command).await? {
            Admission::Run(authorized) => Ok(authorized),
            other => Err(admission_error(other)),
        };
        self.or_leader(authorized).await
    }

    /// Has a command authorized, and executes it.
    ///
    /// # Errors
    /// Those of the gateway, or why the command failed.
    pub(crate) async fn run(&mut self, command: Command) -> Result<Reply> {
        self.run_as(command.opcode(), command).await
    }

    /// The same for a command that does the work of another one, which the audit log names.
    ///
    /// # Errors
    /// As [`run`](Self::run).
    pub(crate) async fn run_as(&mut self, audited_as: Opcode, command: Command) -> Result<Reply> {
        let authorized = self.authorize_as(audited_as, command).await?;
        Ok(self.execute(authorized).await?.0)
    }

    /// Has a transaction authorized, and executes it if the control plane can return its answer. Also returns the revision
    /// of the state after it.
    ///
    /// # Errors
    /// As [`run`](Self::run).
    pub(crate) async fn run_transaction(&mut self, command: Command) -> Result<(Reply, u64)> {
        let authorized = self.authorize(command).await?;
        self.execute(authorized.for_client(None, TRANSACTION_ANSWER_BYTES_MAX)).await
    }

    async fn execute(&mut self, authorized: AuthorizedRequest) -> Result<(Reply, u64)> {
        let answer = self.gateway.execute(authorized).await;
        let revision = answer.revision().unwrap_or_default();
        let reply = self.or_leader(answer.complete()).await?;
        Ok((reply, revision))
    }

    /// Has an administrative operation authorized.
    ///
    /// # Errors
    /// Those of the gateway; for operations of the leader, the error contains its address.
    pub(crate) async fn authorize_operation(
        &mut self,
        operation: AdminOperation,
    ) -> Result<AuthorizedOperation> {
        let context =
            self.client.operation_context(self.request_id.into_bytes(), &operation, Instant::now()).await;
        let authorized = match context {
            ControlFlow::Continue(context) => {
                self.gateway.admit_operation(&mut self.client, operation, context.within(self.span.clone()))
            }
            ControlFlow::Break(answer) => Err(Box::new(answer)),
        };
        self.or_leader(authorized.map_err(|answer| response_error(*answer))).await
    }

    /// Has an administrative operation authorized, and executes it.
    ///
    /// # Errors
    /// Those of the gateway, or why the operation failed.
    pub(crate) async fn run_operation(&mut self, operation: AdminOperation) -> Result<Outcome> {
        let authorized = self.authorize_operation(operation).await?;
        self.or_leader(self.gateway.execute_operation(authorized).await).await
    }

    /// A page of keys.
    ///
    /// # Errors
    /// Those of the gateway.
    pub(crate) async fn list_keys(&mut self, choice: KeyChoice) -> Result<KeyPage> {
        let authorized = self.authorize_operation(AdminOperation::ListKeys(choice)).await?;
        Ok(self.gateway.keys(&mut self.client, authorized).await?)
    }

    /// Has the breaking of a lock or the end of a lease authorized, and executes it.
    ///
    /// # Errors
    /// Those of the gateway, or why the operation failed.
    pub(crate) async fn remove_lease(&mut self, operation: AdminOperation) -> Result<RemovedLease> {
        let authorized = self.authorize_operation(operation).await?;
        let removed = self.gateway.remove_lease(&mut self.client, authorized).await;
        self.or_leader(removed).await
    }

    /// Has a watch authorized, and begins it.
    ///
    /// # Errors
    /// Those of the gateway.
    pub(crate) async fn watch(&mut self, command: Command) -> Result<Watches> {
        let authorized = self.authorize(command).await?;
        let mut watches = self.gateway.watches(&self.client).with_absolute_expiry();
        watches.execute(authorized).await.complete()?;
        Ok(watches)
    }

    /// Checks that the permission for an operation still holds, and that the token or certificate is still valid:
    /// streams end with them.
    ///
    /// # Errors
    /// Those that the gateway would return now.
    pub(crate) fn check_permission(&mut self, operation: &AdminOperation) -> Result<()> {
        self.check_token()?;
        Ok(self.gateway.check_right(&mut self.client, operation)?)
    }

    /// Checks that the token or the certificate is still valid, if there is one.
    ///
    /// # Errors
    /// `SRV-007` when it is not.
    pub(crate) fn check_token(&self) -> Result<()> {
        if self.certificate.as_ref().is_some_and(|certificate| !certificate.is_current()) {
            return Err(certificate_not_accepted());
        }
        match &self.token {
            Some(token) => Ok(self.gateway.check_token(token)?),
            None => Ok(()),
        }
    }

    /// The header of a response, with the current state of the node.
    pub(crate) fn header(&self) -> Option<ResponseHeader> {
        Some(header(&self.gateway.node_health()))
    }

    async fn request_admission(&mut self, audited_as: Opcode, command: Command) -> Result<Admission> {
        let context = self.context(audited_as).await?;
        Ok(self.gateway.admit(&mut self.client, SessionState::default(), command, context))
    }

    async fn context(&self, opcode: Opcode) -> Result<RequestContext> {
        let (id, opcode, now) = (self.request_id.into_bytes(), Some(opcode), Instant::now());
        if let Some(context) = self.client.context(id, opcode, now) {
            return Ok(context.within(self.span.clone()));
        }
        match self.client.wait_for_context(id, opcode, now).await {
            ControlFlow::Continue(context) => Ok(context.within(self.span.clone())),
            ControlFlow::Break(answer) => Err(response_error(answer)),
        }
    }

    /// The result, whose error names the control plane of the leader if only the leader can do this.
    async fn or_leader<T>(&self, result: Result<T, impl Into<ApiError>>) -> Result<T> {
        let error = match result {
            Ok(done) => return Ok(done),
            Err(error) => error.into(),
        };
        if error.code() != Some(Code::FollowerWriteRejected) {
            return Err(error);
        }
        let address = self.gateway.query_leader().await.and_then(|report| report.admin_address);
        Err(error.with_leader_address(address))
    }
}

/// The header of a response: the node that sends it, and its state.
pub(crate) fn header(health: &NodeHealth) -> ResponseHeader {
    ResponseHeader {
        cluster_id: health.cluster_id.clone(),
        node_id: health.node_id.clone(),
        node_name: health.node_name.clone(),
        term: health.term,
        applied_index: health.applied_index,
    }
}

/// Why a command was not authorized. The control plane never uses transactions.
fn admission_error(admission: Admission) -> ApiError {
    match admission {
        Admission::Refused(answer) | Admission::Expired(answer) => response_error(answer),
        _ => ApiError::new(
            Code::UnsupportedRemoteCommand,
            "unsupported remote command: the control plane knows no transactions",
        ),
    }
}

fn response_error(answer: AuditedResponse) -> ApiError {
    match answer.complete() {
        Err(refusal) => refusal.into(),
        Ok(_) => ApiError::new(Code::UnsupportedRemoteCommand, "unsupported remote command"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn credentials(value: &str) -> Credentials {
        let mut headers = HeaderMap::new();
        headers.insert(AUTHORIZATION, value.parse().unwrap());
        Credentials::of(&headers)
    }

    #[test]
    fn credentials_are_read_from_the_authorization_header() {
        assert!(matches!(Credentials::of(&HeaderMap::new()), Credentials::Missing));
        assert!(matches!(credentials("Bearer abc"), Credentials::Token(token) if token == "abc"));
        let basic = credentials(&format!("basic {}", STANDARD.encode("al:pa:ss")));
        assert!(
            matches!(basic, Credentials::Password { user, password } if user == "al" && password == "pa:ss")
        );
    }

    #[test]
    fn unreadable_credentials_are_not_treated_as_missing() {
        for value in
            ["Basic", "Basic !", "Basic YWI=", "Basic /w==", "Digest x", "Bearer ", &"x".repeat(5000)]
        {
            assert!(matches!(credentials(value), Credentials::Unreadable), "{value}");
        }
        let mut twice = HeaderMap::new();
        twice.append(AUTHORIZATION, "Bearer a".parse().unwrap());
        twice.append(AUTHORIZATION, "Bearer b".parse().unwrap());
        assert!(matches!(Credentials::of(&twice), Credentials::Unreadable));
    }
}

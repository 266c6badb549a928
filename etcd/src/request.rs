//! One request: its login, and the way to the gateway.

use std::sync::Arc;

use http::HeaderMap;
use http::header::AUTHORIZATION;
use tokio::sync::OwnedSemaphorePermit;
use tracing::Span;
use vaylix_access::etcd::{Answer, Txn};
use vaylix_access::{Caller, ClientContext, Gateway};
use vaylix_etcd_proto::etcdserverpb::ResponseHeader;
use vaylix_http::{ClientCertificate, bearer_token};

use crate::listener::{Connection, Shared};
use crate::room::Room;
use crate::status::{Result, Status};

/// A request whose client has logged in, or needs no login.
pub(crate) struct Request {
    pub(crate) origin: Origin,
    pub(crate) caller: Caller,
    /// Held from a read of many keys to the end of the call.
    long_read: Option<OwnedSemaphorePermit>,
}

/// Where a request comes from.
#[derive(Clone)]
pub(crate) struct Origin {
    pub(crate) shared: Arc<Shared>,
    connection: Arc<Connection>,
    pub(crate) span: Span,
    /// Whether a stream ends when the node has no leader.
    pub(crate) needs_leader: bool,
}

impl Origin {
    pub(crate) fn new(
        shared: Arc<Shared>,
        connection: Arc<Connection>,
        headers: &HeaderMap,
        span: Span,
    ) -> Self {
        let needs_leader = headers.get("hasleader").is_some_and(|value| value == "true");
        Self { shared, connection, span, needs_leader }
    }

    pub(crate) fn address(&self) -> std::net::IpAddr {
        self.connection.shared.client.peer.ip()
    }

    /// Counts a message towards the rate limit of its connection.
    pub(crate) fn check_rate(&self) -> Result<()> {
        if self.connection.shared.count_request() { Ok(()) } else { Err(Status::TOO_MANY_REQUESTS) }
    }

    /// The request of a client that has no login yet.
    pub(crate) fn anonymous(&self) -> Request {
        self.request(self.shared.gateway.new_client(self.connection.shared.client), None)
    }

    /// The request of the user that the token names, or else the certificate.
    pub(crate) async fn identify(&self, headers: &HeaderMap) -> Result<Request> {
        let Shared { gateway, settings, .. } = &*self.shared;
        let connection = self.connection.shared.client;
        if !gateway.requires_login() {
            return Ok(self.anonymous());
        }
        if let Some(token) =
            headers.get("token").or_else(|| headers.get(AUTHORIZATION)).filter(|token| !token.is_empty())
        {
            let token = token.to_str().map_err(|_| Status::INVALID_TOKEN)?;
            let token = bearer_token(token).unwrap_or(token);
            return Ok(
                self.request(gateway.client_from_signed(connection, &settings.token_key, token).await?, None)
            );
        }
        let certificate = self.connection.certificate.as_ref().ok_or(Status::NO_USER)?;
        let request_id = self.connection.next_request_id();
        let log_in = |user, is_new| gateway.client_from_certificate(connection, request_id, user, is_new);
        let client = certificate.log_in(log_in).await?.ok_or(Status::NO_USER)?;
        Ok(self.request(client, Some(Arc::clone(certificate))))
    }

    fn request(&self, client: ClientContext, certificate: Option<Arc<ClientCertificate>>) -> Request {
        let caller = Caller::new(self.shared.gateway.clone(), client, self.connection.next_request_id());
        let check_login = move |_: &Gateway| certificate.as_deref().map_or(Ok(()), ClientCertificate::check);
        let caller = caller.within(self.span.clone(), Box::new(check_login));
        Request { origin: self.clone(), caller, long_read: None }
    }
}

impl Request {
    pub(crate) fn room(&self) -> Room {
        let user =
            self.caller.client().identity().map(|identity| identity.user().clone()).unwrap_or_default();
        Room { shared: Arc::clone(&self.origin.shared), user }
    }

    /// Executes the one read of a call.
    pub(crate) async fn read(&mut self, txn: Txn, is_serializable: bool) -> Result<(Answer, u64)> {
        let room = self.room();
        let turn = Box::pin(async { self.long_read = room.for_long_read().await });
        Ok(self.caller.etcd_read(txn, is_serializable, turn).await?)
    }

    /// The header of a response about the state at this revision.
    pub(crate) fn header(&self, revision: u64) -> Option<ResponseHeader> {
        self.origin.shared.header(revision)
    }

    /// The header of a response that is about no keys.
    pub(crate) fn present_header(&self) -> Option<ResponseHeader> {
        self.header(self.origin.shared.gateway.revision())
    }

    /// Another request of the same login, for work beside this one.
    pub(crate) fn sibling(&self) -> Self {
        self.origin.request(self.origin.shared.gateway.same_client(self.caller.client()), None)
    }
}

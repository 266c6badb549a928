//! Requests that a follower forwards to the leader for its clients.
//!
//! The follower authenticates the client. The leader authorizes, executes and audits the request as one of the same user,
//! from the same address. No password travels between them: the leader is told who logged in, and which password that user
//! had then, as a digest of its stored hash, or the id of the API token. So a login ends for the leader when
//! it ends for every other node.
//!
//! A [command](forwarded_command) serves any listener, and a [call](etcd::forwarding) etcd's API. An operation
//! of the control plane is opaque here; it serves what is no command, and nodes of release 0.11.

use std::fmt::Display;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use vaylix_consensus::{BoxFuture, Consistency, ForwardHandler, ForwardTarget, NodeId};
use vaylix_proto::{Code, ErrorReply};

use crate::auth::identity::Identity;
use crate::errors;
use crate::etcd;
use crate::gateway::Gateway;
use crate::rbac::policy::Policy;
use crate::request::{ClientContext, forwarded_command};

/// How long a response waits for this node to catch up with the leader.
pub(crate) const CATCH_UP_TIME_MAX: Duration = Duration::from_secs(1);

/// A client that another node has authenticated.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ForwardedLogin {
    /// None on servers without authentication.
    user: Option<ForwardedUser>,
    /// The address of the client.
    pub peer: SocketAddr,
    /// Its connection, as the node that it asked counts them.
    pub connection_id: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct ForwardedUser {
    name: String,
    /// Tells the user from a later one of the same name.
    created_revision: u64,
    /// All zeros for a login by an API token, which a new password does not end.
    password_digest: [u8; 32],
    /// The id of that token. Nodes that do not know the field belong to no cluster that has tokens.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    token: Option<String>,
}

impl ForwardedUser {
    fn of(policy: &Policy, identity: &Identity) -> Option<Self> {
        let (name, user) = policy.enabled_user(identity.user())?;
        let token = identity.token_id().map(ToString::to_string);
        let password_digest =
            if token.is_some() { [0; 32] } else { Sha256::digest(user.password_hash.as_bytes()).into() };
        Some(Self {
            name: name.to_string(),
            created_revision: identity.created_revision()?,
            password_digest,
            token,
        })
    }
}

impl Gateway {
    /// Has this node execute what other nodes forward, while it leads: commands itself, and all other
    /// requests with `operations`.
    pub fn accept_forwarded(&self, operations: ForwardHandler) {
        // The node keeps the handler, and must not be kept by it.
        let gateway = Arc::downgrade(&self.0);
        self.0.node.set_forward_handler(Arc::new(move |request| {
            if etcd::forwarding::is_call(&request) {
                Box::pin(etcd::forwarding::answer(gateway.upgrade().map(Self), request))
            } else if forwarded_command::is_command(&request) {
                Box::pin(forwarded_command::answer(gateway.upgrade().map(Self), request))
            } else {
                operations(request)
            }
        }));
    }

    /// Where this node forwards changes to; none if it leads, knows no leader, or the leader is of release
    /// 0.10.
    pub fn forward_target(&self) -> BoxFuture<'_, Option<ForwardTarget>> {
        Box::pin(async move {
            if self.0.node.is_leader() {
                return None;
            }
            self.0.node.forward_target().await
        })
    }

    /// The login of a client, for the leader; none before a login.
    ///
    /// # Errors
    /// `SRV-026` when the access records are unreadable.
    pub fn forwarded_login(&self, client: &ClientContext) -> Result<Option<ForwardedLogin>, ErrorReply> {
        let Some(identity) = client.identity() else { return Ok(None) };
        let user = match identity.created_revision() {
            Some(_) => {
                let user = ForwardedUser::of(&*self.policy()?, identity);
                if user.is_none() {
                    return Ok(None);
                }
                user
            }
            None => None,
        };
        Ok(Some(ForwardedLogin { user, peer: client.peer(), connection_id: client.connection_id() }))
    }

    /// The context of a client that another node has authenticated.
    ///
    /// # Errors
    /// `SRV-007` when the login does not hold on this node.
    pub fn client_from_forwarded(&self, login: &ForwardedLogin) -> Result<ClientContext, ErrorReply> {
        let mut client = self.new_client(login.connection_id, login.peer);
        if let Some(user) = &login.user {
            let policy = self.policy()?;
            let identity = match &user.token {
                Some(id) => policy.identify_by_token(id, self.0.node.local().now_ms),
                None => policy.identify(&user.name),
            };
            let identity =
                identity.filter(|identity| ForwardedUser::of(&policy, identity).as_ref() == Some(user));
            client.set_identity(Some(identity.ok_or_else(errors::login_required)?));
        }
        Ok(client)
    }

    /// Has the leader execute an operation that is no command, and returns its response once this node has
    /// applied what the leader has done. `None` if the leader has certainly not executed it.
    ///
    /// # Errors
    /// `SRV-036` without a response: the request may have been executed.
    pub fn forward_operation<'a>(
        &'a self,
        leader: &'a ForwardTarget,
        request: Bytes,
        timeout: Duration,
    ) -> BoxFuture<'a, Result<Option<Bytes>, ErrorReply>> {
        Box::pin(async move {
            let response = self.send_to_leader(leader, request, timeout).await?;
            if response.is_some() {
                // The client reads here next. If this node cannot catch up now, it answers from the past, as
                // followers do.
                drop(
                    tokio::time::timeout(CATCH_UP_TIME_MAX, self.0.node.read(Consistency::Linearizable))
                        .await,
                );
            }
            Ok(response)
        })
    }

    /// Has the control plane of another member answer a request that changes nothing; `None` without an
    /// answer in time.
    pub fn ask_member(
        &self,
        node: NodeId,
        request: Bytes,
        timeout: Duration,
    ) -> BoxFuture<'_, Option<Bytes>> {
        self.0.node.ask_member(node, request, timeout)
    }

    /// Sends a request to the leader, once. `None` if the leader has certainly not executed it.
    pub(crate) async fn send_to_leader(
        &self,
        leader: &ForwardTarget,
        request: Bytes,
        timeout: Duration,
    ) -> Result<Option<Bytes>, ErrorReply> {
        match self.0.node.forward(leader, request, timeout).await {
            Ok(response) => Ok(Some(response)),
            Err(error) if error.is_unsent || error.code == Some(Code::UnsupportedRemoteCommand) => Ok(None),
            Err(error) => Err(no_answer(leader, error)),
        }
    }
}

/// The error for a request that the leader may have executed.
pub(crate) fn no_answer(leader: &ForwardTarget, reason: impl Display) -> ErrorReply {
    let message = format!(
        "replication write acknowledgement is unavailable: the leader at {} did not answer ({reason}); the outcome is \
         unknown, so read before writing again",
        leader.address()
    );
    ErrorReply::new(Code::ReplicationAcknowledgementUnavailable, message)
}

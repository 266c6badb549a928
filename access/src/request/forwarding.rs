//! Requests that a follower forwards to the leader for its clients.
//!
//! The follower authenticates the client. The leader authorizes, executes and audits the request as one of the same user,
//! from the same address. No password travels between them: the leader is told who logged in, and which password that user
//! had then, as a digest of its stored hash. So a login ends for the leader when it ends for every other node.

use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use vaylix_consensus::{BoxFuture, Consistency, ForwardHandler, Peer};
use vaylix_proto::{Code, ErrorReply};

use crate::errors;
use crate::gateway::Gateway;
use crate::rbac::policy::Policy;
use crate::request::ClientContext;

/// How long a response waits for this node to catch up with the leader.
const CATCH_UP_TIME_MAX: Duration = Duration::from_secs(1);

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
    password_digest: [u8; 32],
}

impl ForwardedUser {
    fn of(policy: &Policy, name: &str, created_revision: u64) -> Option<Self> {
        let hash = policy.password_hash(name)?;
        let password_digest = Sha256::digest(hash.as_bytes()).into();
        Some(Self { name: name.to_owned(), created_revision, password_digest })
    }
}

/// The leader, which executes what its followers forward.
#[derive(Debug)]
pub struct ForwardTarget(Peer);

impl Gateway {
    /// Has this node execute what other nodes forward, while it leads.
    pub fn set_forward_handler(&self, handler: ForwardHandler) {
        self.0.node.set_forward_handler(handler);
    }

    /// Where this node forwards changes to; none if it leads, knows no leader, or the leader is of an earlier release.
    pub fn forward_target(&self) -> BoxFuture<'_, Option<ForwardTarget>> {
        Box::pin(async move {
            if self.0.node.is_leader() {
                return None;
            }
            self.0.node.forward_target().await.map(ForwardTarget)
        })
    }

    /// The login of a client, for the leader; none before a login.
    ///
    /// # Errors
    /// `SRV-026` when the access records are unreadable.
    pub fn forwarded_login(&self, client: &ClientContext) -> Result<Option<ForwardedLogin>, ErrorReply> {
        let Some(identity) = client.identity() else { return Ok(None) };
        let user = match identity.created_revision() {
            Some(created_revision) => {
                let user = ForwardedUser::of(&*self.policy()?, identity.user(), created_revision);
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
            let identity = policy.identify(&user.name).filter(|identity| {
                let created_revision = identity.created_revision().unwrap_or_default();
                ForwardedUser::of(&policy, &user.name, created_revision).as_ref() == Some(user)
            });
            client.set_identity(Some(identity.ok_or_else(errors::login_required)?));
        }
        Ok(client)
    }

    /// Has the leader execute a request, and returns its response once this node has applied what the leader has done.
    ///
    /// # Errors
    /// `SRV-036` without a response: the request may have been executed.
    pub fn forward<'a>(
        &'a self,
        leader: &'a ForwardTarget,
        request: Bytes,
        timeout: Duration,
    ) -> BoxFuture<'a, Result<Bytes, ErrorReply>> {
        Box::pin(async move {
            let response = self.0.node.forward(&leader.0, request, timeout).await.map_err(|error| {
                let message = format!(
                    "replication write acknowledgement is unavailable: the leader at {} did not answer ({error}); the outcome is \
                     unknown, so read before writing again",
                    leader.0.address
                );
                ErrorReply::new(Code::ReplicationAcknowledgementUnavailable, message)
            })?;
            // The client reads here next. If this node cannot catch up now, it answers from the past, as followers do.
            drop(tokio::time::timeout(CATCH_UP_TIME_MAX, self.0.node.read(Consistency::Linearizable)).await);
            Ok(response)
        })
    }
}

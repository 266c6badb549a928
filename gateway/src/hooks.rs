//! All that the gateway asks of the services.

use tokio::sync::OwnedMutexGuard;
use vaylix_consensus::{BoxFuture, Payload};
use vaylix_engine::prefixes::ManagedPrefixes;
use vaylix_proto::{ErrorReply, Reply, WriteId};

use crate::auth::jwt::{Accepted, Rejection};
use crate::request::admission::AuthorizedCommand;
use crate::{Effects, Listener, Policy, RequestContext};

/// The calls that the services implement. The gateway knows them in no other way.
pub trait Hooks: Send + Sync {
    /// Executes a command that the gateway has authorized, and does not execute itself.
    fn execute<'a>(
        &'a self,
        authorized: AuthorizedCommand,
        context: &'a mut RequestContext,
    ) -> BoxFuture<'a, Result<Reply, ErrorReply>>;

    /// The rule that every write under a managed prefix must pass.
    fn write_rule(&self) -> &dyn WriteRule;

    /// Accepts a bearer JWT if these rules do, without waiting for newer rules or keys.
    fn accept_jwt(&self, policy: &Policy, token: &str) -> Option<Accepted>;

    /// Decides whether a JWT stands for `user`, or else for any user. Returns none if no issuer is configured.
    fn verify_jwt<'a>(
        &'a self,
        token: &'a str,
        user: Option<&'a str>,
    ) -> BoxFuture<'a, Result<Option<Result<Accepted, Rejection>>, ErrorReply>>;
}

/// What a [`WriteRule`] knows about the origin of a write.
#[derive(Clone, Copy, Debug)]
pub struct Requester {
    /// Where the write arrived.
    pub listener: Listener,
    /// See [`Caller::allow_ending_pauses`](crate::Caller::allow_ending_pauses).
    pub may_end_pauses: bool,
}

/// A service's rule for the writes under managed prefixes. Only the leader applies it, before it proposes.
pub trait WriteRule: Sync {
    /// Checks each value by itself. Returns whether the write also needs [`lock_and_check`](Self::lock_and_check).
    fn check_values(&self, effects: &Effects<'_>, prefixes: &ManagedPrefixes) -> Result<bool, ErrorReply>;

    /// Checks a write against the state. The result holds while the caller keeps the returned locks.
    fn lock_and_check<'a>(
        &'a self,
        payload: &'a Payload,
        write: Option<WriteId>,
        requester: Requester,
    ) -> BoxFuture<'a, Result<Vec<OwnedMutexGuard<()>>, ErrorReply>>;

    /// Whether the limits on memory must let this write pass.
    fn is_urgent(&self, effects: &Effects<'_>, prefixes: &ManagedPrefixes) -> bool;
}

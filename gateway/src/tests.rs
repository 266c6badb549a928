//! What the tests of the gateway and of the services share. Other crates need the feature `testing`.
#![allow(clippy::unwrap_used, reason = "only tests call this module")]

#[cfg(test)]
mod alone;
pub(crate) mod costs;

use std::net::SocketAddr;
use std::ops::ControlFlow;
use std::path::Path;
use std::time::Instant;

use vaylix_consensus::Node;
use vaylix_proto::{Command, ErrorReply, Reply};

#[cfg(test)]
pub(crate) use self::alone::open;
pub use self::costs::{Costs, take_costs};
use crate::{
    Admission, Authentication, ClientContext, Connection, Gateway, Limits, Listener, Lockout, ServerInfo,
    SessionState, Settings, audit,
};

/// The logins with one API token that the audit log has in full.
pub const TOKEN_LOGIN_BURST: u32 = crate::limits::TOKEN_LOGIN_EVENTS.burst;

/// A connection to the data plane from the loopback address.
pub fn connection(id: u64) -> Connection {
    Listener::DataPlane.connection(id, SocketAddr::from(([127, 0, 0, 1], 1)))
}

/// The settings of a server in `dir`, without logins or a memory limit.
pub fn settings(node: &Node, dir: &Path) -> Settings {
    Settings {
        authentication: Authentication::Disabled,
        lockout: Lockout::default(),
        limits: Limits::default(),
        backups: vaylix_engine::BackupDir::open_or_create(&dir.join("backups"), node.data_dir()).unwrap(),
        audit: audit::Settings::new(dir.join("audit.log")),
        report: ServerInfo::example(dir),
        memory_limit_bytes: Some(0),
    }
}

/// Admits and executes a command, as a session does.
pub async fn call(
    gateway: &Gateway,
    client: &mut ClientContext,
    command: Command,
) -> Result<Reply, ErrorReply> {
    let opcode = Some(command.opcode());
    let now = Instant::now();
    let context = match client.context([1; 16], opcode, now) {
        Some(context) => context,
        None => match client.wait_for_context([1; 16], opcode, now).await {
            ControlFlow::Continue(context) => context,
            ControlFlow::Break(answer) => return answer.complete(),
        },
    };
    match gateway.admit(client, SessionState::default(), command, context) {
        Admission::Run(admitted) => gateway.execute(admitted).await,
        Admission::Login(login) => gateway.login(client, login).await,
        Admission::Refused(answer) => answer,
        other => panic!("{other:?}"),
    }
    .complete()
}

/// The gateway's audit log.
pub fn audit_log(gateway: &Gateway) -> &audit::Log {
    &gateway.recorder.audit
}

/// Makes every later password hash fail.
pub fn close_hasher(gateway: &Gateway) {
    gateway.auth.hasher.close();
}

/// Keeps all password hashes waiting until the result is dropped.
pub async fn pause_hasher(gateway: &Gateway) -> impl Sized {
    gateway.auth.hasher.pause().await
}

/// Takes one of the user's login attempts from the address of [`connection`], until the result is dropped.
pub async fn begin_attempt<'a>(gateway: &'a Gateway, user: &'a str) -> impl Sized {
    let attempt = gateway.auth.failures.attempt(user, || Ok(None), connection(1).peer.ip());
    attempt.await.unwrap().unwrap()
}

/// Makes the gateway act as if the memory limit were reached, or not.
pub fn set_memory_full(gateway: &Gateway, is_full: bool) {
    gateway.memory.set_full(is_full);
}

//! A gateway without services, for tests of the commands that it executes itself.

use std::path::Path;
use std::sync::{Arc, LazyLock};

use tokio::sync::OwnedMutexGuard;
use vaylix_consensus::{BoxFuture, Config, Node, Payload};
use vaylix_engine::prefixes::ManagedPrefixes;
use vaylix_proto::{ErrorReply, Reply, WriteId};

use super::settings;
use crate::auth::jwt::{Accepted, Rejection};
use crate::hooks::{Hooks, Requester, WriteRule};
use crate::request::admission::AuthorizedCommand;
use crate::{Effects, Gateway, Policy, RequestContext, Settings, audit};

/// A standalone node without logins. A memory limit of 0 is none.
pub(crate) async fn open(dir: &Path, memory_limit_bytes: u64) -> (Node, Gateway) {
    static HOOKS: LazyLock<Arc<dyn Hooks>> = LazyLock::new(|| Arc::new(NoServices));

    let node = Node::start(Config::new(dir)).await.unwrap();
    let settings = Settings { memory_limit_bytes: Some(memory_limit_bytes), ..settings(&node, dir) };
    let log = audit::Log::open(settings.audit.clone()).unwrap();
    let gateway = Gateway::open(node.clone(), &settings, log).await.unwrap();
    gateway.hooks.get_or_init(|| Arc::downgrade(&HOOKS));
    (node, gateway)
}

/// Has no commands, issuers or rules for writes.
struct NoServices;

impl Hooks for NoServices {
    fn execute<'a>(
        &'a self,
        authorized: AuthorizedCommand,
        _: &'a mut RequestContext,
    ) -> BoxFuture<'a, Result<Reply, ErrorReply>> {
        panic!("{:?} needs a service", authorized.command.opcode())
    }

    fn write_rule(&self) -> &dyn WriteRule {
        self
    }

    fn accept_jwt(&self, _: &Policy, _: &str) -> Option<Accepted> {
        None
    }

    fn verify_jwt<'a>(
        &'a self,
        _: &'a str,
        _: Option<&'a str>,
    ) -> BoxFuture<'a, Result<Option<Result<Accepted, Rejection>>, ErrorReply>> {
        Box::pin(async { Ok(None) })
    }
}

impl WriteRule for NoServices {
    fn check_values(&self, _: &Effects<'_>, _: &ManagedPrefixes) -> Result<bool, ErrorReply> {
        Ok(false)
    }

    fn lock_and_check<'a>(
        &'a self,
        _: &'a Payload,
        _: Option<WriteId>,
        _: Requester,
    ) -> BoxFuture<'a, Result<Vec<OwnedMutexGuard<()>>, ErrorReply>> {
        Box::pin(async { Ok(Vec::new()) })
    }

    fn is_urgent(&self, _: &Effects<'_>, _: &ManagedPrefixes) -> bool {
        false
    }
}

//! [`Caller::end_sessions`](crate::Caller::end_sessions) in single steps. Only a test of the data plane uses them.

#![allow(missing_docs, reason = "see `Caller::end_sessions`")]

use std::ops::ControlFlow;
use std::time::Instant;

use vaylix_proto::request::RequestId;

use crate::{CallError, ClientContext, Gateway, RequestContext, SessionChoice};

pub enum AdminOperation {
    EndSessions { who: SessionChoice },
}

pub enum Outcome {
    Ended(usize),
}

pub struct Admitted(SessionChoice, RequestContext);

impl ClientContext {
    pub async fn operation_context(
        &self,
        id: RequestId,
        AdminOperation::EndSessions { who }: &AdminOperation,
        _: Instant,
    ) -> ControlFlow<CallError, RequestContext> {
        let operation = who.operation();
        let context = self.reserve(id, operation.audited_as, operation.details).await;
        context.map_or_else(ControlFlow::Break, ControlFlow::Continue)
    }
}

impl Gateway {
    pub fn admit_operation(
        &self,
        client: &mut ClientContext,
        AdminOperation::EndSessions { who }: AdminOperation,
        context: RequestContext,
    ) -> Result<Admitted, CallError> {
        match self.check_operation(client, &who.operation()) {
            Ok(()) => Ok(Admitted(who, context)),
            Err(refusal) => context.conclude(Err(refusal)),
        }
    }

    pub async fn execute_operation(&self, Admitted(who, context): Admitted) -> Result<Outcome, CallError> {
        context.conclude(Ok::<_, CallError>(Outcome::Ended(self.end_sessions(&who))))
    }
}

//! Forwards calls of etcd's data model from a follower to the leader, in one round trip.

use std::borrow::Cow;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use vaylix_engine::etcd::{Answer, Refusal};
use vaylix_gateway::for_services::{CatchUp, LEADER_TIME_MAX, WireError};
use vaylix_gateway::{Caller, Format, ForwardedLogin, errors};
use vaylix_proto::request::RequestId;

use super::{Error, Etcd, LeaderCall, Outcome, leader};

#[derive(Serialize, Deserialize)]
pub(crate) enum Request<'c> {
    Call {
        login: ForwardedLogin,
        id: RequestId,
        call: Cow<'c, LeaderCall>,
        /// Why the keys are changed. Only the control plane sends a message.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        message: Option<String>,
    },
    /// Where the node of this name serves etcd's API, if it does.
    Announce { name: String, url: Option<String> },
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Response {
    result: Result<(Answer, u64), Failure>,
    /// The index of the leader's last applied entry, if the request has changed something.
    applied_index: Option<u64>,
}

#[derive(Serialize, Deserialize)]
enum Failure {
    Refused(Refusal),
    Failed(WireError),
}

impl Etcd {
    pub(crate) async fn forward_call(&self, caller: &mut Caller, call: &LeaderCall) -> Outcome {
        self.gateway.revalidate(&*self.gateway.policy()?, &mut caller.client);
        let login = self.gateway.forwarded_login(&caller.client)?.ok_or_else(errors::login_required)?;
        let message = caller.client.message.as_deref().map(str::to_owned);
        self.ask_leader(&Request::Call { login, id: caller.request_id, call: Cow::Borrowed(call), message })
            .await
    }

    /// Sends a request once, and waits until this node has applied its result: as on etcd, a serializable
    /// read here sees the client's own write. `SRV-037` if no leader has executed it.
    pub(crate) async fn ask_leader(&self, request: &Request<'_>) -> Outcome {
        let no_leader = || errors::not_leader(None);
        let leader = self.gateway.forward_target().await.ok_or_else(no_leader)?;
        let read = |response: Bytes| {
            let Response { result, applied_index } = Format::Etcd.decode(&response)?;
            Ok((result, applied_index.map_or(CatchUp::Nothing, CatchUp::Index)))
        };
        let result =
            self.gateway.forward(&leader, Format::Etcd.encode(request), LEADER_TIME_MAX, read).await?;
        result.ok_or_else(no_leader)?.map_err(|failure| match failure {
            Failure::Refused(refusal) => Error::Refused(refusal),
            Failure::Failed(error) => Error::Failed(error.into()),
        })
    }

    /// Executes a request on this node; `SRV-037` unless this node leads.
    pub(crate) async fn lead_request(&self, request: Request<'_>) -> Outcome {
        match request {
            Request::Call { login, id, call, message } => {
                let mut caller =
                    Caller::new(self.gateway.clone(), self.gateway.client_from_forwarded(&login)?, id);
                caller.set_message(message.as_deref().unwrap_or_default())?;
                leader::lead(&mut caller, &call).await
            }
            Request::Announce { name, url } => {
                self.store_url(&name, url).await?;
                Ok((Answer::Done, self.gateway.revision()))
            }
        }
    }
}

/// Executes what a follower has forwarded. `etcd` is none after the server has stopped.
pub(crate) async fn answer(etcd: Option<&Etcd>, request: Bytes) -> Bytes {
    let mut applied_index = None;
    let outcome = async {
        let etcd = etcd.ok_or_else(errors::closed)?;
        let request: Request<'_> = Format::Etcd.decode(&request)?;
        let is_change =
            !matches!(&request, Request::Call { call, .. } if !matches!(**call, LeaderCall::Change(_)));
        let answer = etcd.lead_request(request).await?;
        if is_change {
            applied_index = Some(etcd.gateway.node.applied_index());
            etcd.gateway.node.announce_commit();
        }
        Ok(answer)
    };
    let result = outcome.await.map_err(|error| match error {
        Error::Refused(refusal) => Failure::Refused(refusal),
        Error::Failed(error) | Error::KeyTooLong(error) => Failure::Failed(error.into()),
    });
    Format::Etcd.encode(&Response { result, applied_index })
}

//! The time of a trust reset. It is compared with the `iat` of tokens, so it must follow an issuer's clock that is
//! ahead. Any member may have accepted the tokens that show this.

use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::timeout;
use vaylix_consensus::NodeId;
use vaylix_gateway::convert::now_ms;
use vaylix_gateway::for_services::{LEADER_TIME_MAX, WireError};
use vaylix_gateway::{Format, Gateway};
use vaylix_proto::ErrorReply;

use super::Issuers;
use super::leader::{Request, Response};
use super::verification::LEEWAY_SECONDS;

/// How long a silent member can delay a reset.
const RESPONSE_TIME_MAX: Duration = Duration::from_secs(1);

impl Issuers {
    /// The present time of a rule's issuer, as far as the members know it; 0 if it is unknown.
    pub(super) async fn issuer_time_ms(&self, rule: &str) -> Result<u64, ErrorReply> {
        let keys: Vec<_> = {
            let policy = self.gateway.policy()?;
            let issuer = policy.trust_rules.get(rule).and_then(|rule| policy.issuers.get(&*rule.issuer));
            let Some(issuer) = issuer else { return Ok(0) };
            issuer.keys.iter().map(|key| key.fingerprint.clone()).collect()
        };

        let status = self.gateway.node.status();
        let members = status.cluster.iter().flat_map(|cluster| &cluster.members);
        let mut calls = JoinSet::new();
        for member in members.filter(|member| member.node != status.identity.node) {
            calls.spawn(ask(self.gateway.clone(), member.node, keys.clone()));
        }
        let of_others_ms = calls.join_all().await.into_iter().flatten().max().unwrap_or(0);
        let own_ms = self.gateway.auth.jwts.issuer_clocks.now_ms(&keys);

        // A member with a wrong clock must not lock out the tokens of the coming days.
        Ok(own_ms.max(of_others_ms).min(now_ms() + LEEWAY_SECONDS * 1000))
    }
}

/// `None` if the member does not respond, or runs a release without this request.
async fn ask(gateway: Gateway, member: NodeId, keys: Vec<String>) -> Option<u64> {
    let request = Format::Identity.encode(&Request::IssuerTime { keys });
    // A timeout of the transport would close a connection that other requests use.
    let bytes = timeout(RESPONSE_TIME_MAX, gateway.ask_member(member, request, LEADER_TIME_MAX)).await;
    let response: Result<Response, WireError> = Format::Identity.decode(&bytes.ok()?.ok()?).ok()?;
    match response {
        Ok(Response::IssuerTimeMs(time_ms)) => Some(time_ms),
        Ok(_) | Err(_) => None,
    }
}

//! The figures of all members, which any node collects for its clients.
//!
//! The node that serves the stream checks the client's permission. The other members answer it as a peer.

use std::collections::HashMap;

use bytes::Bytes;
use prost::Message as _;
use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval};
use vaylix_admin_proto::v1::MemberFigures;
use vaylix_services::Format;
use vaylix_services::NodeId;

use crate::api::forwarding;
use crate::auth::RequestAuth;
use crate::error::{ApiError, Result};
use crate::lifecycle::Lifecycle;
use crate::limits::{EVENTS_BUFFERED_MAX, MEMBER_FIGURES_TIMEOUT, SAMPLE_INTERVAL};
use crate::stream::{self, Messages};
use crate::stream_limits::StreamKind;

/// Asks a member for its figures.
#[derive(Serialize, Deserialize)]
pub(crate) struct FiguresRequest {
    /// By the clock of that member.
    figures_after_ms: u64,
}

impl FiguresRequest {
    /// The figures of this node.
    pub(crate) async fn answer(&self, lifecycle: &Lifecycle) -> Result<MemberFigures> {
        let services = lifecycle.services().ok_or_else(ApiError::starting)?;
        let report = services.reports.node_report()?;
        Ok(MemberFigures {
            node_id: report.status.identity.node.to_string(),
            figures: lifecycle.metrics_history().figures_after(self.figures_after_ms),
            version: report.report.version,
            ready: report.health.ready,
            reason: report.health.reason.to_owned(),
            draining: report.health.draining,
            key_count: services.reports.key_count().await? as u64,
            memory_limit_bytes: report.memory_limit_bytes.unwrap_or(0),
            last_backup_at_ms: report.last_backup_ms,
        })
    }
}

/// A message for each member that answers, every second. A member that hangs delays no other.
pub(crate) async fn messages(auth: RequestAuth) -> Result<Messages<MemberFigures>> {
    let mut caller = auth.identify().await?;
    let services = auth.services()?;
    let own = services.reports.overview(&mut caller).await?.status.identity.node;
    auth.begin_stream(&caller, StreamKind::Monitor)?;
    let lifecycle = auth.lifecycle;
    Ok(stream::spawn(EVENTS_BUFFERED_MAX, |sender| async move {
        let (mut changes, mut ticks) = (lifecycle.changes(), interval(SAMPLE_INTERVAL));
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        // The time of the last figures of each member; none while a request to it is under way.
        let mut known: HashMap<NodeId, Option<u64>> = HashMap::new();
        let mut requests = JoinSet::new();
        loop {
            tokio::select! {
                () = sender.closed() => return Ok(()),
                () = changes.stopping() => return Err(ApiError::stopping()),
                _ = ticks.tick() => {
                    caller.check_login()?;
                    for node in services.reports.overview(&mut caller).await?.members.iter().map(|member| member.node) {
                        let Some(after_ms) = known.entry(node).or_insert(Some(0)).take() else { continue };
                        let request = ask(lifecycle.clone(), (node != own).then_some(node), after_ms);
                        requests.spawn(async move { (node, after_ms, request.await) });
                    }
                }
                Some(Ok((node, after_ms, answer))) = requests.join_next() => {
                    let last = answer.as_ref().and_then(|answer| answer.figures.last());
                    known.insert(node, Some(last.map_or(after_ms, |last| last.at_ms)));
                    if let Some(answer) = answer {
                        stream::send(&sender, answer).await?;
                    }
                }
            }
        }
    }))
}

/// The figures of another member, or without one of this node. `None` if the member gives none: the status
/// says why.
async fn ask(lifecycle: Lifecycle, member: Option<NodeId>, figures_after_ms: u64) -> Option<MemberFigures> {
    let request = FiguresRequest { figures_after_ms };
    let Some(member) = member else { return request.answer(&lifecycle).await.ok() };
    let gateway = lifecycle.gateway()?;
    let response: Bytes =
        gateway.ask_member(member, Format::Figures.encode(&request), MEMBER_FIGURES_TIMEOUT).await.ok()?;
    MemberFigures::decode(forwarding::decode_response(&response).ok()?).ok()
}

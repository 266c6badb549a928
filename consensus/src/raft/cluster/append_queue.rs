//! The appends of one connection, answered in the order of their arrival.
//!
//! openraft syncs each request separately. A leader has up to a window of requests in flight, so a follower
//! with a slow disk would need that many syncs to answer the last one. This queue merges the waiting requests
//! into one.

use bytes::Bytes;
use openraft::raft::AppendEntriesResponse;
use tokio::sync::mpsc;
use vaylix_engine::shared_bytes;
use vaylix_proto::ErrorReply;

use super::peers::{decode, encode};
use super::replication::AppendRequest;
use super::rpc_handler::RpcHandler;
use crate::limits::{LOG_READ_BYTES_MAX, PARALLEL_APPEND_BYTES_MAX, WINDOW_ENTRIES_MAX};
use crate::raft::codec;
use crate::transport::{NodeIdentity, PeerCall};

/// The maximum number of waiting requests. Each entry in flight may be followed by a request with a new
/// commit index.
const WAITING_MAX: usize = 2 * WINDOW_ENTRIES_MAX;

/// Takes the answer to one request.
type Respond = Box<dyn FnOnce(Result<Bytes, ErrorReply>) + Send>;

/// Queues the [appends](PeerCall::Append) of one connection. Queued appends are still answered after the
/// queue is dropped.
#[derive(Clone)]
pub struct AppendQueue(mpsc::Sender<(Bytes, Respond)>);

impl AppendQueue {
    /// A queue for the appends of `caller`, with a task that answers them.
    #[must_use]
    pub fn start(handler: RpcHandler, caller: NodeIdentity) -> Self {
        let (sender, receiver) = mpsc::channel(WAITING_MAX);
        tokio::spawn(serve(handler, caller, receiver));
        Self(sender)
    }

    /// Adds a request, and waits while the queue is full. `respond` gets what [`RpcHandler::answer`] would return,
    /// or is dropped when the runtime ends.
    pub async fn push(&self, body: Bytes, respond: Respond) {
        if self.0.send((body, respond)).await.is_err() {
            tracing::debug!("append dropped: the node is stopping");
        }
    }
}

async fn serve(handler: RpcHandler, caller: NodeIdentity, mut receiver: mpsc::Receiver<(Bytes, Respond)>) {
    let mut arrived = Vec::new();
    while receiver.recv_many(&mut arrived, WAITING_MAX).await > 0 {
        let mut run: Vec<(AppendRequest, Respond)> = Vec::new();
        let mut whole: Option<AppendRequest> = None;
        for (body, respond) in arrived.drain(..) {
            let request = match decode_append(&body) {
                Ok(request) => request,
                Err(malformed) => {
                    respond(Err(malformed));
                    continue;
                }
            };
            if !whole.as_mut().is_some_and(|whole| extend(whole, &request))
                && let Some(complete) = whole.replace(request.clone())
            {
                answer(&handler, &caller, complete, std::mem::take(&mut run)).await;
            }
            run.push((request, respond));
        }
        if let Some(complete) = whole {
            answer(&handler, &caller, complete, run).await;
        }
    }
}

/// The log keeps its newest entries in memory. Those of a short message are copied, or they would keep the
/// connection's whole buffer there. A long message has a buffer of its own.
fn decode_append(body: &Bytes) -> Result<AppendRequest, ErrorReply> {
    if body.len() > PARALLEL_APPEND_BYTES_MAX {
        shared_bytes::with_source(body, || decode(body))
    } else {
        decode(body)
    }
}

/// Merges `next` into `whole`, if success of the merged request implies success of both. Returns whether they
/// were merged.
///
/// The requests of one leadership are parts of one log. So a follower that has an entry of that log has all
/// earlier entries.
fn extend(whole: &mut AppendRequest, next: &AppendRequest) -> bool {
    let last = whole.entries.last().map_or(whole.prev_log_id, |entry| Some(entry.log_id));
    let follows = if next.entries.is_empty() { next.prev_log_id <= last } else { next.prev_log_id == last };
    let bytes: usize = whole.entries.iter().chain(&next.entries).map(codec::body_len).sum();
    if next.vote != whole.vote || !follows || bytes > LOG_READ_BYTES_MAX {
        return false;
    }
    whole.entries.extend(next.entries.iter().cloned());
    whole.leader_commit = whole.leader_commit.max(next.leader_commit);
    true
}

/// Answers the requests of `run`, which together are `whole`.
async fn answer(
    handler: &RpcHandler,
    caller: &NodeIdentity,
    whole: AppendRequest,
    run: Vec<(AppendRequest, Respond)>,
) {
    if let Err(refusal) = handler.admit(caller, PeerCall::Append).await {
        return run.into_iter().for_each(|(_, respond)| respond(Err(refusal.clone())));
    }
    let is_stored = run.len() > 1
        && matches!(handler.0.replication.handle_append(whole).await, Ok(Ok(AppendEntriesResponse::Success)));
    for (request, respond) in run {
        // If the merged request did not succeed, each request needs its own answer. Repeating an append does
        // no harm.
        let answer = if is_stored {
            Ok(Ok(AppendEntriesResponse::Success))
        } else {
            handler.0.replication.handle_append(request).await
        };
        respond(answer.map(|answer| encode(&answer)));
    }
}

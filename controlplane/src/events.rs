//! Event streams over HTTP (Server-Sent Events), for the web console.
//!
//! A stream ends when its client stops reading, loses the permission, or when the server stops. In the last two cases
//! an event `end` gives the reason.

use std::convert::Infallible;
use std::fmt::Display;
use std::time::Duration;

use axum::body::Body;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use http::header;
use serde::Serialize;
use tokio::sync::{OwnedSemaphorePermit, mpsc};
use tokio::time::timeout;
use tokio_stream::StreamExt as _;
use tokio_stream::wrappers::ReceiverStream;
use vaylix_access::{Caller, LeaderReport};
use vaylix_admin_proto::v1::{
    LiveStatus, NodeStatus, Role, StreamEnd, TailEventsRequest, TailEventsResponse, WatchRequest,
    WatchResponse,
};

use crate::auth::RequestAuth;
use crate::error::{ApiError, Result};
use crate::lifecycle::Lifecycle;
use crate::limits::{
    EVENT_KEEPALIVE_INTERVAL, EVENT_STALL_MAX, EVENTS_BUFFERED_MAX, LEADER_REPORT_TIMEOUT,
    WATCH_MESSAGES_BUFFERED_MAX,
};
use crate::service::{audit, cluster, watch as key_watch};
use crate::stream::Messages;

/// The history, and then the node's status with its metrics every second.
pub(crate) async fn status(auth: RequestAuth) -> Result<Response> {
    let lifecycle = auth.lifecycle.clone();
    let mut caller = auth.identify().await?;
    let first = node_status(&mut caller).await?;
    let (events, response) = open_stream(lifecycle.metrics_history().acquire_stream()?);
    tokio::spawn(async move {
        if let Err(EndReason::Error(error)) = watch(&lifecycle, &mut caller, first, &events).await {
            events.end(&error).await;
        }
    });
    Ok(response)
}

async fn watch(
    lifecycle: &Lifecycle,
    caller: &mut Caller,
    mut status: NodeStatus,
    events: &EventSender,
) -> Result<(), EndReason> {
    let mut changes = lifecycle.changes();
    let mut metrics = lifecycle.metrics_history().subscribe();
    events.send("history", &lifecycle.metrics_history().to_proto()).await?;
    let mut leader_watcher = LeaderWatcher::default();
    loop {
        let figures = *metrics.borrow_and_update();
        let leader_admin_address = leader_watcher.add_leader_report(caller, &mut status).await;
        events.send("status", &LiveStatus { status: Some(status), figures, leader_admin_address }).await?;
        tokio::select! {
            () = events.sender.closed() => return Err(EndReason::ClientGone),
            () = changes.stopping() => return Err(EndReason::Error(ApiError::stopping())),
            changed = metrics.changed() => {
                // The sender is dropped only when the server stops.
                changed.map_err(|_| EndReason::Error(ApiError::stopping()))?;
            }
        }
        caller.check_login().map_err(ApiError::from)?;
        status = node_status(caller).await?;
    }
}

/// Keeps the last report of the leader.
#[derive(Default)]
struct LeaderWatcher {
    /// The leader and its term.
    leader: Option<(String, u64)>,
    report: LeaderReport,
}

impl LeaderWatcher {
    /// Adds the leader's information on the members to the status of this node. Returns the control plane address of
    /// the leader; empty if this node is the leader, and while the address is unknown.
    async fn add_leader_report(&mut self, caller: &Caller, status: &mut NodeStatus) -> String {
        let leader = status.leader.as_ref().filter(|_| Role::Leader != status.role());
        let leader = leader.map(|leader| (leader.node_id.clone(), status.term));
        if self.leader != leader {
            *self = Self { leader, ..Self::default() };
        }
        if self.leader.is_none() {
            return String::new();
        }
        // The stream does not wait for a slow leader: its last report stays valid, unless this node has lost contact
        // with it.
        match timeout(LEADER_REPORT_TIMEOUT, caller.gateway().query_leader()).await {
            Ok(Some(report)) => self.report = report,
            Ok(None) | Err(_) if !status.ready => self.report.members.clear(),
            Ok(None) | Err(_) => {}
        }
        cluster::add_leader_report(status, &self.report);
        self.report.admin_address.clone().unwrap_or_default()
    }
}

/// The current status. The caller's permission is checked each time.
async fn node_status(caller: &mut Caller) -> Result<NodeStatus> {
    Ok(cluster::status(&caller.overview().await?))
}

/// The events of the audit log, as they are written.
pub(crate) async fn audit(auth: RequestAuth, request: TailEventsRequest) -> Result<Response> {
    let lifecycle = auth.lifecycle.clone();
    let mut incoming = audit::tail(auth, request).await?;
    let (events, response) = open_stream(lifecycle.metrics_history().acquire_stream()?);
    // A browser that reconnects sends the id of the last event it received.
    let describe = |response: &TailEventsResponse| {
        let sequence = response.event.as_ref().map(|event| event.sequence.to_string());
        ("audit".to_owned(), sequence)
    };
    tokio::spawn(async move { events.forward(&mut incoming, describe).await });
    Ok(response)
}

/// The keys that match a pattern, and then their changes. The id of an event is the token after which a watch resumes.
pub(crate) async fn keys(auth: RequestAuth, request: WatchRequest) -> Result<Response> {
    let mut incoming = key_watch::messages(auth, request).await?;
    // The watch has the permit. It makes no more messages than the client takes.
    let (events, response) = open_buffered(None, WATCH_MESSAGES_BUFFERED_MAX);
    let describe = |message: &WatchResponse| {
        (message.kind.clone(), Some(message.token.clone()).filter(|token| !token.is_empty()))
    };
    tokio::spawn(async move { events.forward(&mut incoming, describe).await });
    Ok(response)
}

/// Why a stream ends.
enum EndReason {
    /// The client has gone or does not read.
    ClientGone,
    Error(ApiError),
}

impl From<ApiError> for EndReason {
    fn from(error: ApiError) -> Self {
        Self::Error(error)
    }
}

/// The sender of a stream.
struct EventSender {
    sender: mpsc::Sender<Bytes>,
    /// How long an event may wait for space in the buffer.
    send_timeout: Duration,
    _permit: Option<OwnedSemaphorePermit>,
}

fn open_stream(permit: OwnedSemaphorePermit) -> (EventSender, Response) {
    open_buffered(Some(permit), EVENTS_BUFFERED_MAX)
}

fn open_buffered(permit: Option<OwnedSemaphorePermit>, events_max: usize) -> (EventSender, Response) {
    let (sender, receiver) = mpsc::channel(events_max);
    let body = Body::from_stream(ReceiverStream::new(receiver).map(Ok::<_, Infallible>));
    let headers = [(header::CONTENT_TYPE, "text/event-stream")];
    let events = EventSender { sender, send_timeout: EVENT_STALL_MAX, _permit: permit };
    (events, (headers, body).into_response())
}

impl EventSender {
    /// Sends the messages as events until there are no more, or the client has gone. `describe` returns the name and the
    /// id of the event.
    async fn forward<M: Serialize>(
        &self,
        incoming: &mut Messages<M>,
        describe: impl Fn(&M) -> (String, Option<String>),
    ) {
        loop {
            let next = tokio::select! {
                () = self.sender.closed() => return,
                next = timeout(EVENT_KEEPALIVE_INTERVAL, incoming.next()) => next,
            };
            let sent = match next {
                Ok(Some(Ok(message))) => {
                    let (name, id) = describe(&message);
                    let Ok(event) = event(&name, id, &message) else { return };
                    self.send_bytes(event).await
                }
                Ok(Some(Err(error))) => return self.end(&error).await,
                Ok(None) => return,
                Err(_elapsed) => self.send_bytes(Bytes::from_static(b": nothing new\n\n")).await,
            };
            if sent.is_err() {
                return;
            }
        }
    }

    /// Sends an event.
    async fn send(&self, name: &str, data: &impl Serialize) -> Result<(), EndReason> {
        self.send_bytes(event(name, None::<u64>, data)?).await
    }

    /// Sends the reason why the stream ends.
    async fn end(&self, error: &ApiError) {
        let end = StreamEnd { code: error.code.clone(), detail: error.message.clone() };
        // The client may have gone.
        drop(self.send("end", &end).await);
    }

    async fn send_bytes(&self, bytes: Bytes) -> Result<(), EndReason> {
        match timeout(self.send_timeout, self.sender.send(bytes)).await {
            Ok(Ok(())) => Ok(()),
            Ok(Err(_closed)) => Err(EndReason::ClientGone),
            Err(_elapsed) => {
                tracing::debug!(target: "admin.events", "closed event stream: client stopped reading");
                Err(EndReason::ClientGone)
            }
        }
    }
}

/// An event in its wire format. The data is one line, because compact JSON has no line breaks.
fn event(name: &str, id: Option<impl Display>, data: &impl Serialize) -> Result<Bytes> {
    let data = serde_json::to_string(data).map_err(|_| ApiError::unexpected_reply())?;
    let id = id.map_or_else(String::new, |id| format!("id: {id}\n"));
    Ok(Bytes::from(format!("event: {name}\n{id}data: {data}\n\n")))
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use super::*;

    #[test]
    fn line_breaks_in_the_data_are_escaped() {
        let end = StreamEnd { code: "SRV-005".to_owned(), detail: "a\n\nevent: b\r\ndata: c".to_owned() };
        let sent = event("end", None::<u64>, &end).unwrap();
        let lines: Vec<&str> = std::str::from_utf8(&sent).unwrap().split('\n').collect();
        assert_eq!((lines.len(), lines[0], &lines[2..]), (4, "event: end", &["", ""][..]));
        assert!(lines[1].starts_with("data: {\"code\":\"SRV-005\"") && !lines[1].contains('\r'));
    }

    #[tokio::test]
    async fn a_client_that_does_not_read_is_disconnected() {
        let history = crate::metrics_history::MetricsHistory::default();
        let (mut events, response) = open_stream(history.acquire_stream().unwrap());
        events.send_timeout = Duration::from_millis(50);
        let end = StreamEnd::default();
        for _ in 0..EVENTS_BUFFERED_MAX {
            assert!(events.send("x", &end).await.is_ok());
        }
        let begun = Instant::now();
        assert!(matches!(events.send("x", &end).await, Err(EndReason::ClientGone)));
        assert!(begun.elapsed() >= events.send_timeout);
        drop(response);
        assert!(matches!(events.send("x", &end).await, Err(EndReason::ClientGone)));
    }
}

//! A watch in gRPC whose token does not hold. etcd cancels the watch, and keeps the stream open.
//!
//! jetcd logs in again only after that answer. It closes its half and opens a new stream, and it takes an end of
//! the old one for the end of its watch. Node's etcd3 takes the answer for a success, and tries again only when
//! the stream fails. So the stream fails unless the client closes its half.

use tokio::time::timeout;
use vaylix_etcd_proto::etcdserverpb::watch_request::RequestUnion;
use vaylix_etcd_proto::etcdserverpb::{WatchRequest, WatchResponse};

use crate::incoming::Incoming;
use crate::limits::EXPIRED_WATCH_GRACE;
use crate::outgoing::Outgoing;
use crate::request::Request;
use crate::status::{Result, Status};
use crate::watch::NO_WATCH;

pub(crate) async fn cancel(request: Request, mut incoming: Incoming, outgoing: &Outgoing) -> Result<()> {
    let first: WatchRequest = incoming.only().await?;
    let Some(RequestUnion::CreateRequest(watch)) = first.request_union else {
        return Err(Status::INVALID_TOKEN);
    };
    let shared = &request.origin.shared;
    let _permit =
        shared.expired_watches.acquire(request.origin.stranger()).map_err(|_| Status::INVALID_TOKEN)?;
    // etcd3 resumes after the revision of this header, and must skip no event.
    let header = match watch.start_revision {
        start @ 1.. => request.header(start.cast_unsigned() - 1),
        _ => request.present_header(),
    };
    let canceled = WatchResponse {
        header,
        watch_id: NO_WATCH,
        created: true,
        canceled: true,
        cancel_reason: Status::INVALID_TOKEN.as_reason(),
        ..WatchResponse::default()
    };
    outgoing.send(&canceled).await?;
    let next = timeout(EXPIRED_WATCH_GRACE, incoming.next::<WatchRequest>()).await;
    if !matches!(next, Ok(Ok(None))) {
        return Err(Status::INVALID_TOKEN);
    }
    shared.stopping().await;
    Err(Status::STOPPED)
}

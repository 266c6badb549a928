//! flagd's sync protocol, `flagd.sync.v1`, over gRPC.
//!
//! A version of a set is encoded once, and all streams send those bytes. A stream has no task and no queue.

use axum::body::Body;
use bytes::Bytes;
use futures_util::stream;
use http::{Request, Response};
use prost::Message;
use tokio::sync::watch;
use vaylix_access::SharedConnection;
use vaylix_access::errors::{self, invalid};
use vaylix_access::flags::FlagStream;
use vaylix_http::grpc;
use vaylix_proto::{Code, ErrorReply};

use crate::listener::{Answer, Listener};
use crate::request::permit;

const SYNC_FLAGS: &str = "/flagd.sync.v1.FlagSyncService/SyncFlags";
const FETCH_ALL_FLAGS: &str = "/flagd.sync.v1.FlagSyncService/FetchAllFlags";

/// Providers begin with this method, which has no selector. They go on only if it is unimplemented.
pub(crate) const GET_METADATA: &str = "/flagd.sync.v1.FlagSyncService/GetMetadata";

/// The request of both methods.
#[derive(Message)]
struct FlagsRequest {
    #[prost(string, tag = "2")]
    selector: String,
}

/// The response of both methods.
#[derive(Message)]
struct FlagsResponse {
    #[prost(string, tag = "1")]
    flag_configuration: String,
}

pub(crate) async fn answer(
    listener: &Listener,
    connection: &SharedConnection,
    request: Request<Body>,
) -> Result<Answer, ErrorReply> {
    let (head, body) = request.into_parts();
    let body = listener.body(connection, body).await?;
    if ![SYNC_FLAGS, FETCH_ALL_FLAGS].contains(&head.uri.path()) {
        const MESSAGE: &str = "unsupported remote command: this port has SyncFlags and FetchAllFlags of \
                               flagd.sync.v1; set FLAGD_RESOLVER=in-process";
        return Err(ErrorReply::new(Code::UnsupportedRemoteCommand, MESSAGE));
    }
    let FlagsRequest { selector } = decode(&body)?;
    let (mut caller, set) = listener.identify(connection, &head.headers, &selector).await?;
    let permit = permit(&listener.streams, &caller, "too many streams; see --flags-max-connections")?;
    let response = if head.uri.path() == SYNC_FLAGS {
        versions(caller.stream_flags(set).await?, listener.stopping.clone())
    } else {
        grpc::answer(caller.read_flags(set).await?.message(encode))
    };
    Ok((response, Some(permit)))
}

/// The response with each version of a set, until the stream fails or the listener stops.
fn versions(flags: FlagStream, stopping: watch::Receiver<bool>) -> Response<Body> {
    let messages = stream::unfold((flags, stopping), |(mut flags, mut stopping)| async move {
        let next = tokio::select! {
            next = flags.next_version() => next,
            _ = stopping.wait_for(|is_stopping| *is_stopping) => Err(errors::closed()),
        };
        let message = next.map(|snapshot| snapshot.message(encode)).map_err(|failure| status(&failure));
        Some((message, (flags, stopping)))
    });
    grpc::stream(Box::pin(messages))
}

fn decode(body: &[u8]) -> Result<FlagsRequest, ErrorReply> {
    match body.split_first_chunk() {
        Some((prefix, message)) if grpc::message_len(prefix) == Some(message.len()) => {
            FlagsRequest::decode(message).map_err(invalid)
        }
        _ => Err(invalid("the request must be one message without compression")),
    }
}

fn encode(document: &str) -> Bytes {
    let message = FlagsResponse { flag_configuration: document.to_owned() }.encode_to_vec();
    let prefix = grpc::prefix(message.len()).expect("a set has a few MiB at most");
    [&prefix[..], &message].concat().into()
}

pub(crate) fn status(failure: &ErrorReply) -> grpc::Status {
    let code = match failure.known_code() {
        Some(Code::InvalidArguments) => 3,
        Some(Code::RequestDeadlineExceeded) => 4,
        Some(Code::PermissionDenied) => 7,
        Some(Code::RateLimitExceeded | Code::QuotaExceeded) => 8,
        Some(Code::UnsupportedRemoteCommand) => 12,
        Some(Code::AuthenticationRequired) => 16,
        // UNAVAILABLE: providers try again.
        _ => 14,
    };
    grpc::Status::new(code, &format!("{}: {}", failure.code, failure.message))
}

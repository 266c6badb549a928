//! flagd's sync protocol, `flagd.sync.v1`, over gRPC.
//!
//! A version of a set is encoded once, and all streams send those bytes. A stream has no task and no queue.

use std::convert::Infallible;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use axum::body::Body;
use bytes::Bytes;
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderValue, Request, Response};
use http_body::Frame;
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use prost::Message;
use tokio::sync::watch;
use vaylix_access::flags::FlagStream;
use vaylix_access::{BoxFuture, errors};
use vaylix_proto::{Code, ErrorReply};

use crate::listener::{Answer, Connection, Listener};
use crate::request::{invalid, permit};

const SYNC_FLAGS: &str = "/flagd.sync.v1.FlagSyncService/SyncFlags";
const FETCH_ALL_FLAGS: &str = "/flagd.sync.v1.FlagSyncService/FetchAllFlags";

/// Providers begin with this method, which has no selector. They go on only if it is unimplemented.
pub(crate) const GET_METADATA: &str = "/flagd.sync.v1.FlagSyncService/GetMetadata";

/// What `grpc-message` escapes, besides all that is not ASCII.
const ESCAPED: &AsciiSet = &CONTROLS.add(b'%');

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
    connection: &Connection,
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
    let first = if head.uri.path() == SYNC_FLAGS {
        next_of(caller.stream_flags(set).await?, listener.stopping.clone())
    } else {
        let message = caller.read_flags(set).await?.message(encode);
        Box::pin(async { Step::Send(message, Box::pin(async { Step::End(None) })) })
    };
    Ok((response(Body::new(Messages(Some(first)))), Some(permit)))
}

/// The response of a call that has failed before its first message.
pub(crate) fn refusal(refusal: &ErrorReply) -> Response<Body> {
    let mut response = response(Body::empty());
    response.headers_mut().extend(trailers(Some(refusal)));
    response
}

fn response(body: Body) -> Response<Body> {
    let mut response = Response::new(body);
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    response
}

/// Reads one message: whether it is compressed, its length, and its content.
fn decode(body: &[u8]) -> Result<FlagsRequest, ErrorReply> {
    match body.split_first_chunk() {
        Some((&[0, a, b, c, d], message)) if u32::from_be_bytes([a, b, c, d]) as usize == message.len() => {
            FlagsRequest::decode(message).map_err(invalid)
        }
        _ => Err(invalid("the request must be one message without compression")),
    }
}

fn encode(document: &str) -> Bytes {
    let message = FlagsResponse { flag_configuration: document.to_owned() }.encode_to_vec();
    let len = u32::try_from(message.len()).expect("a set has a few MiB at most");
    [&[0], &len.to_be_bytes()[..], &message].concat().into()
}

fn trailers(failure: Option<&ErrorReply>) -> HeaderMap {
    let status: u16 = match failure.map(ErrorReply::known_code) {
        None => 0,
        Some(Some(Code::InvalidArguments)) => 3,
        Some(Some(Code::RequestDeadlineExceeded)) => 4,
        Some(Some(Code::PermissionDenied)) => 7,
        Some(Some(Code::RateLimitExceeded | Code::QuotaExceeded)) => 8,
        Some(Some(Code::UnsupportedRemoteCommand)) => 12,
        Some(Some(Code::AuthenticationRequired)) => 16,
        // UNAVAILABLE: providers try again.
        Some(_) => 14,
    };
    let mut trailers = HeaderMap::with_capacity(2);
    trailers.insert("grpc-status", status.into());
    let message = failure
        .map(|failure| format!("{}: {}", failure.code, utf8_percent_encode(&failure.message, ESCAPED)));
    if let Some(Ok(message)) = message.map(HeaderValue::try_from) {
        trailers.insert("grpc-message", message);
    }
    trailers
}

/// What a body does next.
enum Step {
    Send(Bytes, BoxFuture<'static, Step>),
    End(Option<ErrorReply>),
}

fn next_of(mut stream: FlagStream, mut stopping: watch::Receiver<bool>) -> BoxFuture<'static, Step> {
    Box::pin(async move {
        let next = tokio::select! {
            next = stream.next_version() => next,
            _ = stopping.wait_for(|is_stopping| *is_stopping) => Err(errors::closed()),
        };
        match next {
            Ok(snapshot) => Step::Send(snapshot.message(encode), next_of(stream, stopping)),
            Err(reason) => Step::End(Some(reason)),
        }
    })
}

/// A body of messages, and then the status.
struct Messages(Option<BoxFuture<'static, Step>>);

impl http_body::Body for Messages {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        let Some(step) = &mut self.0 else { return Poll::Ready(None) };
        let (frame, next) = match ready!(step.as_mut().poll(context)) {
            Step::Send(message, next) => (Frame::data(message), Some(next)),
            Step::End(failure) => (Frame::trailers(trailers(failure.as_ref())), None),
        };
        self.0 = next;
        Poll::Ready(Some(Ok(frame)))
    }
}

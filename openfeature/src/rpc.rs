//! A call on the wire: as gRPC, or as [Connect](https://connectrpc.com/docs/protocol), which flagd's providers for
//! browsers and for Go speak.

use std::convert::Infallible;

use axum::body::Body;
use bytes::Bytes;
use futures_util::{Stream, StreamExt as _};
use http::header::{CACHE_CONTROL, CONTENT_ENCODING, CONTENT_TYPE};
use http::{HeaderMap, HeaderValue, Request, Response};
use serde_json::{Value, json};
use vaylix_http::grpc;
pub(crate) use vaylix_http::grpc::Code as Status;
use vaylix_proto::api_token::redact;
use vaylix_proto::{Code, ErrorReply};
use vaylix_services::errors::invalid;

/// The flag in the prefix of Connect's last message, which says how the stream has ended.
const END_OF_STREAM: u8 = 2;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Form {
    Grpc,
    /// One request and one response of Connect, without prefixes.
    Unary(Codec),
    /// A stream of Connect. Its messages have the prefix of gRPC.
    Stream(Codec),
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Codec {
    Protobuf,
    Json,
}

/// `[/…/SELECTOR]/SERVICE/METHOD`. The provider for browsers has a setting for the start of the path, and none for a
/// header.
#[derive(Clone, Copy)]
pub(crate) struct Path<'r> {
    /// Empty if there is none.
    pub(crate) selector: &'r str,
    pub(crate) service: &'r str,
    pub(crate) method: &'r str,
}

impl<'r> Path<'r> {
    pub(crate) fn of(path: &'r str) -> Self {
        let mut parts = path.rsplit('/').filter(|part| !part.is_empty());
        let [method, service, before] = [(); 3].map(|()| parts.next().unwrap_or_default());
        Self { selector: if before.contains('=') { before } else { "" }, service, method }
    }
}

/// A request that has arrived.
pub(crate) struct Call<'r> {
    pub(crate) form: Form,
    pub(crate) path: Path<'r>,
    pub(crate) headers: &'r HeaderMap,
    /// Without a prefix.
    pub(crate) message: &'r [u8],
}

fn name_in_connect(status: Status) -> &'static str {
    match status {
        Status::Ok | Status::Unknown => "unknown",
        Status::Cancelled => "canceled",
        Status::InvalidArgument => "invalid_argument",
        Status::DeadlineExceeded => "deadline_exceeded",
        Status::NotFound => "not_found",
        Status::AlreadyExists => "already_exists",
        Status::PermissionDenied => "permission_denied",
        Status::ResourceExhausted => "resource_exhausted",
        Status::FailedPrecondition => "failed_precondition",
        Status::Aborted => "aborted",
        Status::OutOfRange => "out_of_range",
        Status::Unimplemented => "unimplemented",
        Status::Internal => "internal",
        Status::Unavailable => "unavailable",
        Status::DataLoss => "data_loss",
        Status::Unauthenticated => "unauthenticated",
    }
}

/// Why a call has failed.
pub(crate) struct Failure {
    pub(crate) status: Status,
    pub(crate) message: String,
}

impl From<&ErrorReply> for Failure {
    fn from(refusal: &ErrorReply) -> Self {
        let status = match refusal.known_code() {
            Some(Code::InvalidArguments) => Status::InvalidArgument,
            Some(Code::RequestDeadlineExceeded) => Status::DeadlineExceeded,
            Some(Code::PermissionDenied) => Status::PermissionDenied,
            Some(Code::RateLimitExceeded | Code::QuotaExceeded) => Status::ResourceExhausted,
            Some(Code::UnsupportedRemoteCommand) => Status::Unimplemented,
            Some(Code::AuthenticationRequired) => Status::Unauthenticated,
            // Providers try again.
            _ => Status::Unavailable,
        };
        Self { status, message: format!("{}: {}", refusal.code, redact(&refusal.message)) }
    }
}

impl Failure {
    fn in_grpc(&self) -> grpc::Status {
        grpc::Status::new(self.status, &self.message)
    }

    fn in_connect(&self) -> Value {
        json!({ "code": name_in_connect(self.status), "message": self.message })
    }

    fn end_of_stream(&self) -> Bytes {
        prefixed(END_OF_STREAM, json!({ "error": self.in_connect() }).to_string().as_bytes())
    }
}

impl Form {
    /// None if the request is no call.
    pub(crate) fn of<B>(request: &Request<B>) -> Option<Self> {
        if grpc::is_grpc(request.headers()) {
            return Some(Self::Grpc);
        }
        let media_type = request.headers().get(CONTENT_TYPE)?.to_str().ok()?.split(';').next()?.trim();
        let forms = [Codec::Protobuf, Codec::Json].map(|codec| [Self::Unary(codec), Self::Stream(codec)]);
        let form =
            forms.into_iter().flatten().find(|form| form.media_type().eq_ignore_ascii_case(media_type))?;
        // OFREP has JSON too, and any name may follow its path.
        let path = request.uri().path();
        (!path.starts_with("/ofrep/") && Path::of(path).service.ends_with("Service")).then_some(form)
    }

    fn media_type(self) -> &'static str {
        match self {
            Self::Grpc => "application/grpc",
            Self::Unary(Codec::Protobuf) => "application/proto",
            Self::Unary(Codec::Json) => "application/json",
            Self::Stream(Codec::Protobuf) => "application/connect+proto",
            Self::Stream(Codec::Json) => "application/connect+json",
        }
    }

    pub(crate) fn codec(self) -> Codec {
        match self {
            Self::Grpc => Codec::Protobuf,
            Self::Unary(codec) | Self::Stream(codec) => codec,
        }
    }

    /// The one message in the body of a request.
    pub(crate) fn message<'b>(self, headers: &HeaderMap, body: &'b [u8]) -> Result<&'b [u8], ErrorReply> {
        let is_plain = headers.get(CONTENT_ENCODING).is_none_or(|encoding| encoding == "identity");
        match (self, body.split_first_chunk()) {
            (Self::Unary(_), _) if is_plain => Ok(body),
            (Self::Grpc | Self::Stream(_), Some((prefix, message)))
                if grpc::message_len(prefix) == Some(message.len()) =>
            {
                Ok(message)
            }
            _ => Err(invalid("the request must be a single uncompressed message")),
        }
    }

    /// The response with one message. A [stream](Self::Stream) has none.
    pub(crate) fn answer(self, message: Vec<u8>) -> Response<Body> {
        match self {
            Self::Grpc => grpc::answer(with_prefix(&message)),
            _ => self.response(message.into()),
        }
    }

    /// The response with these messages, which have their prefixes. A failure is the last item.
    pub(crate) fn stream(
        self,
        messages: impl Stream<Item = Result<Bytes, Failure>> + Send + 'static,
    ) -> Response<Body> {
        if self == Self::Grpc {
            return grpc::stream(Box::pin(
                messages.map(|message| message.map_err(|failure| failure.in_grpc())),
            ));
        }
        let parts = messages
            .map(|message| Ok::<_, Infallible>(message.unwrap_or_else(|failure| failure.end_of_stream())));
        let mut response = self.response(Body::from_stream(parts));
        crate::streams::forbid_buffering(response.headers_mut());
        response
    }

    /// The response of a call that has failed before its first message.
    pub(crate) fn refusal(self, failure: &Failure) -> Response<Body> {
        match self {
            Self::Grpc => grpc::refusal(failure.in_grpc()),
            Self::Stream(_) => self.response(failure.end_of_stream().into()),
            Self::Unary(_) => {
                let mut response = Self::Unary(Codec::Json).response(failure.in_connect().to_string().into());
                *response.status_mut() = grpc::http_status(failure.status);
                response
            }
        }
    }

    fn response(self, body: Body) -> Response<Body> {
        let mut response = Response::new(body);
        response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(self.media_type()));
        response.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
        response
    }
}

/// A message of gRPC, or of a stream of Connect.
pub(crate) fn with_prefix(message: &[u8]) -> Bytes {
    prefixed(0, message)
}

fn prefixed(flags: u8, message: &[u8]) -> Bytes {
    let [_, len @ ..] = grpc::prefix(message.len()).expect("a set has a few MiB at most");
    [&[flags][..], &len, message].concat().into()
}

pub(crate) fn unknown_method() -> ErrorReply {
    const MESSAGE: &str =
        "unsupported remote command: this port serves flagd.evaluation.v1 and v2, and flagd.sync.v1";
    ErrorReply::new(Code::UnsupportedRemoteCommand, MESSAGE)
}

//! gRPC on the wire, for services that encode their messages themselves: the prefix of a message, the body
//! of a response, and its status.

use std::convert::Infallible;
use std::num::TryFromIntError;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use axum::body::Body;
use bytes::Bytes;
use futures_util::{Stream, StreamExt as _, stream};
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderValue, Response, StatusCode};
use http_body::Frame;
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
pub use tonic::Code;

/// What precedes a message: whether it is compressed, and its length.
pub const PREFIX_LEN: usize = 5;

const MEDIA_TYPE: &str = "application/grpc";

/// What `grpc-message` escapes, besides all that is not ASCII.
const ESCAPED: &AsciiSet = &CONTROLS.add(b'%');

/// Whether a request with these headers is a call of gRPC.
#[must_use]
pub fn is_grpc(headers: &HeaderMap) -> bool {
    headers.get(CONTENT_TYPE).is_some_and(|value| value.as_bytes().starts_with(MEDIA_TYPE.as_bytes()))
}

/// The prefix of a message of `len` bytes without compression.
///
/// # Errors
/// For a message of 4 GiB or more.
pub fn prefix(len: usize) -> Result<[u8; PREFIX_LEN], TryFromIntError> {
    let [a, b, c, d] = u32::try_from(len)?.to_be_bytes();
    Ok([0, a, b, c, d])
}

/// The length of the message behind a prefix; none if the message is compressed.
#[must_use]
pub fn message_len(&[is_compressed, len @ ..]: &[u8; PREFIX_LEN]) -> Option<usize> {
    (is_compressed == 0).then_some(u32::from_be_bytes(len) as usize)
}

/// The HTTP status for a code, as in `google.rpc.Code`. A cancelled call gets 500: 499 is no standard status.
#[must_use]
pub fn http_status(code: Code) -> StatusCode {
    match code {
        Code::Ok => StatusCode::OK,
        Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        Code::PermissionDenied => StatusCode::FORBIDDEN,
        Code::NotFound => StatusCode::NOT_FOUND,
        Code::AlreadyExists | Code::Aborted => StatusCode::CONFLICT,
        Code::InvalidArgument | Code::FailedPrecondition | Code::OutOfRange => StatusCode::BAD_REQUEST,
        Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
        Code::Unimplemented => StatusCode::NOT_IMPLEMENTED,
        Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        Code::DeadlineExceeded => StatusCode::GATEWAY_TIMEOUT,
        Code::Cancelled | Code::Unknown | Code::Internal | Code::DataLoss => {
            StatusCode::INTERNAL_SERVER_ERROR
        }
    }
}

/// How a call has ended, as the trailers that say it.
#[derive(Debug)]
pub struct Status(HeaderMap);

impl Status {
    /// A failure with a code of gRPC.
    #[must_use]
    pub fn new(code: Code, message: &str) -> Self {
        let message = utf8_percent_encode(message, ESCAPED).to_string();
        let mut trailers = HeaderMap::with_capacity(2);
        trailers.insert("grpc-status", i32::from(code).into());
        trailers.insert("grpc-message", message.try_into().expect("only visible ASCII is left"));
        Self(trailers)
    }

    fn ok() -> Self {
        let mut trailers = HeaderMap::with_capacity(1);
        trailers.insert("grpc-status", HeaderValue::from_static("0"));
        Self(trailers)
    }
}

/// The response with one message, which has its prefix.
pub fn answer(message: Bytes) -> Response<Body> {
    stream(stream::iter([Ok(message)]))
}

/// The response with these messages, which have their prefixes. The first failure ends it.
pub fn stream(
    messages: impl Stream<Item = Result<Bytes, Status>> + Unpin + Send + 'static,
) -> Response<Body> {
    response(Body::new(Messages(Some(messages))))
}

/// The response of a call that has failed before its first message.
pub fn refusal(status: Status) -> Response<Body> {
    let mut response = response(Body::empty());
    response.headers_mut().extend(status.0);
    response
}

fn response(body: Body) -> Response<Body> {
    let mut response = Response::new(body);
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(MEDIA_TYPE));
    response
}

/// A body of messages, and then the status. It is empty once the status has been sent.
struct Messages<S>(Option<S>);

impl<S: Stream<Item = Result<Bytes, Status>> + Unpin> http_body::Body for Messages<S> {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        let Some(messages) = &mut self.0 else { return Poll::Ready(None) };
        let status = match ready!(messages.poll_next_unpin(context)) {
            Some(Ok(message)) => return Poll::Ready(Some(Ok(Frame::data(message)))),
            Some(Err(status)) => status,
            None => Status::ok(),
        };
        self.0 = None;
        Poll::Ready(Some(Ok(Frame::trailers(status.0))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_message_of_a_failure_fits_into_a_header() {
        let refusal = refusal(Status::new(Code::InvalidArgument, "100% \0\n\x7f é"));
        assert_eq!(refusal.headers()["grpc-status"], "3");
        assert_eq!(refusal.headers()["grpc-message"], "100%25 %00%0A%7F %C3%A9");
    }
}

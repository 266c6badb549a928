//! The responses of a call, as gRPC or as JSON.

use std::convert::Infallible;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use axum::body::Body;
use bytes::Bytes;
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderValue, Response};
use http_body::Frame;
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use serde::Serialize;
use serde_json::json;
use tokio::sync::{OwnedSemaphorePermit, mpsc};

use crate::room::{Room, Use};
use crate::status::{Code, Result, Status};

/// What precedes a message in gRPC: whether it is compressed, and its length.
pub(crate) const GRPC_PREFIX_LEN: usize = 5;

/// What `grpc-message` escapes, besides all that is not ASCII.
const ESCAPED: &AsciiSet = &CONTROLS.add(b'%');

/// How messages are written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Form {
    Grpc,
    Json,
}

/// A message that the server sends.
pub(crate) trait Reply: prost::Message + Serialize {}

impl<T: prost::Message + Serialize> Reply for T {}

impl Form {
    /// The bytes of a message, once there is room for them. In JSON those of a stream are lines.
    pub(crate) async fn encode(self, room: &Room, message: &impl Reply, is_streamed: bool) -> Result<Bytes> {
        let len = message.encoded_len();
        let room = room.for_message(Use::Response, len).await;
        let mut bytes = Vec::with_capacity(GRPC_PREFIX_LEN + len);
        if self == Self::Grpc {
            bytes.push(0);
            bytes.extend(u32::try_from(len).map_err(internal)?.to_be_bytes());
            message.encode(&mut bytes).map_err(internal)?;
        } else {
            let (before, after) = if is_streamed { ("{\"result\":", "}\n") } else { ("", "") };
            bytes.extend(before.bytes());
            serde_json::to_writer(&mut bytes, message).map_err(internal)?;
            bytes.extend(after.bytes());
        }
        Ok(match room {
            Some(room) => Bytes::from_owner(Large { bytes, _room: room }),
            None => bytes.into(),
        })
    }

    /// The response with the one message of a call.
    pub(crate) fn answer(self, message: Bytes) -> Response<Body> {
        self.response(match self {
            Self::Grpc => {
                Body::new(Messages { form: self, first: Some(message), more: None, has_ended: false })
            }
            Self::Json => message.into(),
        })
    }

    /// The response of a stream, and what writes it.
    pub(crate) fn stream(self, room: Room) -> (Response<Body>, Outgoing) {
        let (sender, more) = mpsc::channel(1);
        let body = Messages { form: self, first: None, more: Some(more), has_ended: false };
        (self.response(Body::new(body)), Outgoing { room, form: self, sender })
    }

    /// The response of a call that has failed before its first message.
    pub(crate) fn refusal(self, status: &Status) -> Response<Body> {
        if self == Self::Grpc {
            let mut response = self.response(Body::empty());
            response.headers_mut().extend(trailers(Some(status)));
            return response;
        }
        let document =
            json!({ "error": status.message, "code": status.code as u8, "message": status.message });
        let mut response = self.response(document.to_string().into());
        *response.status_mut() = status.code.http();
        response
    }

    fn response(self, body: Body) -> Response<Body> {
        let mut response = Response::new(body);
        let content_type = if self == Self::Grpc { "application/grpc" } else { "application/json" };
        response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
        response
    }
}

/// Writes the messages of a stream. The stream ends when this is dropped.
pub(crate) struct Outgoing {
    room: Room,
    form: Form,
    sender: mpsc::Sender<Result<Bytes>>,
}

impl Outgoing {
    /// Waits until the client has taken the message before.
    pub(crate) async fn send(&self, message: &impl Reply) -> Result<()> {
        let place = self.sender.reserve().await.map_err(|_| Status::STOPPED)?;
        place.send(Ok(self.form.encode(&self.room, message, true).await?));
        Ok(())
    }

    /// Runs what writes the stream until it ends or the client has gone, and tells the client its error.
    pub(crate) async fn run(&self, work: impl Future<Output = Result<()>>) {
        tokio::select! {
            ended = work => if let Err(status) = ended {
                // The client may have gone meanwhile.
                drop(self.sender.send(Err(status)).await);
            },
            () = self.sender.closed() => {}
        }
    }
}

/// A message that holds its room until it has been sent.
struct Large {
    bytes: Vec<u8>,
    _room: OwnedSemaphorePermit,
}

impl AsRef<[u8]> for Large {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

/// A body of messages, and then the status.
struct Messages {
    form: Form,
    first: Option<Bytes>,
    more: Option<mpsc::Receiver<Result<Bytes>>>,
    has_ended: bool,
}

impl http_body::Body for Messages {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<std::result::Result<Frame<Bytes>, Infallible>>> {
        if self.has_ended {
            return Poll::Ready(None);
        }
        let next = match &mut self.more {
            Some(more) => ready!(more.poll_recv(context)),
            None => self.first.take().map(Ok),
        };
        let failure = match next {
            Some(Ok(message)) => return Poll::Ready(Some(Ok(Frame::data(message)))),
            end => end.and_then(Result::err),
        };
        self.has_ended = true;
        let last = match self.form {
            Form::Grpc => Some(Frame::trailers(trailers(failure.as_ref()))),
            Form::Json => failure.map(|Status { code, message }| {
                let error =
                    json!({ "grpc_code": code as u8, "http_code": code.http().as_u16(), "message": message });
                Frame::data(format!("{}\n", json!({ "error": error })).into())
            }),
        };
        Poll::Ready(last.map(Ok))
    }
}

fn trailers(failure: Option<&Status>) -> HeaderMap {
    let mut trailers = HeaderMap::with_capacity(2);
    let code = failure.map_or(HeaderValue::from_static("0"), |status| (status.code as u16).into());
    trailers.insert("grpc-status", code);
    let message = failure.map(|status| utf8_percent_encode(&status.message, ESCAPED).to_string());
    if let Some(Ok(message)) = message.map(HeaderValue::try_from) {
        trailers.insert("grpc-message", message);
    }
    trailers
}

fn internal(error: impl std::fmt::Display) -> Status {
    Status::own(Code::Internal, format_args!("cannot encode the response: {error}"))
}

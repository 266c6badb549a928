//! The responses of a call, as gRPC or as JSON.

use std::convert::Infallible;

use axum::body::Body;
use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use http::header::CONTENT_TYPE;
use http::{HeaderValue, Response, StatusCode};
use serde::Serialize;
use serde_json::json;
use tokio::sync::mpsc;
use vaylix_http::grpc;

use crate::room::{Room, Taken, Use};
use crate::status::{Code, Result, Status};

/// The header, or metadata of gRPC, with the [reason](Status::reason) of a refusal. Clients match etcd's
/// messages whole.
const REASON_HEADER: &str = "vaylix-reason";

/// How messages are written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Form {
    Grpc,
    Json,
}

/// A message that the server sends.
pub(crate) trait Reply: prost::Message + Serialize {}

impl<T: prost::Message + Serialize> Reply for T {}

/// What answers a call.
pub(crate) trait Respond {
    /// The response, once there is room for it.
    async fn respond(self, form: Form, room: Room) -> Result<Response<Body>>;
}

impl<T: Reply> Respond for T {
    async fn respond(self, form: Form, room: Room) -> Result<Response<Body>> {
        Ok(form.answer(form.encode(&room, &self, false).await?))
    }
}

impl Form {
    /// The bytes of a message, once there is room for them. In JSON those of a stream are lines.
    pub(crate) async fn encode(self, room: &Room, message: &impl Reply, is_streamed: bool) -> Result<Bytes> {
        let len = message.encoded_len();
        room.shared.metrics.count_sent(len);
        let room = room.for_message(Use::Response, len).await;
        let mut bytes = Vec::with_capacity(grpc::PREFIX_LEN + len);
        if self == Self::Grpc {
            bytes.extend(grpc::prefix(len).map_err(internal)?);
            message.encode(&mut bytes).map_err(internal)?;
        } else {
            let (before, after) = if is_streamed { ("{\"result\":", "}\n") } else { ("", "") };
            bytes.extend(before.bytes());
            serde_json::to_writer(&mut bytes, message).map_err(internal)?;
            bytes.extend(after.bytes());
        }
        Ok(holding(room, bytes))
    }

    /// The response with the one message of a call.
    pub(crate) fn answer(self, message: Bytes) -> Response<Body> {
        match self {
            Self::Grpc => grpc::answer(message),
            Self::Json => json_response(message.into()),
        }
    }

    /// The two ends of a stream.
    pub(crate) fn stream(self, room: Room) -> (Messages, Outgoing) {
        let (sender, receiver) = mpsc::channel(1);
        (Messages { form: self, receiver }, Outgoing { room, form: self, sender })
    }

    /// The response of a call that has failed before its first message.
    pub(crate) fn refusal(self, status: &Status) -> Response<Body> {
        let mut response = match self {
            Self::Grpc => grpc::refusal(grpc_status(status)),
            Self::Json => json_refusal(status),
        };
        if let Some(reason) = &status.reason {
            // A header takes visible ASCII only.
            let escaped = reason.as_bytes().escape_ascii().to_string().replace("\\'", "'");
            response.headers_mut().insert(REASON_HEADER, escaped.try_into().expect("it is escaped"));
        }
        response
    }
}

/// What an [`Outgoing`] has written.
pub(crate) struct Messages {
    form: Form,
    receiver: mpsc::Receiver<Result<Bytes>>,
}

impl Messages {
    /// The response of the stream. It waits for the first message if it `may_wait`, as in etcd: the head then
    /// leaves in the same write, and a refusal in JSON has its status of HTTP.
    pub(crate) async fn into_response(self, may_wait: bool) -> Response<Body> {
        let Self { form, mut receiver } = self;
        let mut messages = stream::poll_fn(move |context| receiver.poll_recv(context));
        let first = if may_wait { messages.next().await } else { None };
        if form == Form::Grpc {
            return grpc::stream(stream::iter(first).chain(messages).map_err(|status| grpc_status(&status)));
        }
        let status =
            if let Some(Err(refusal)) = &first { grpc::http_status(refusal.code) } else { StatusCode::OK };
        let lines = stream::iter(first).chain(messages).map(|message| message.unwrap_or_else(error_line));
        let mut response = json_response(Body::from_stream(lines.map(Ok::<_, Infallible>)));
        *response.status_mut() = status;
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

    /// Whether [`send_encoded`](Self::send_encoded) can be used.
    pub(crate) fn is_grpc(&self) -> bool {
        self.form == Form::Grpc
    }

    /// As [`send`](Self::send), for `count` messages of gRPC with their prefixes.
    pub(crate) async fn send_encoded(&self, messages: Vec<u8>, count: usize) -> Result<()> {
        let place = self.sender.reserve().await.map_err(|_| Status::STOPPED)?;
        self.room.shared.metrics.count_sent(messages.len() - count * grpc::PREFIX_LEN);
        let room = self.room.for_message(Use::Response, messages.len()).await;
        place.send(Ok(holding(room, messages)));
        Ok(())
    }

    /// Waits for the same, so that the next message need not be in memory meanwhile.
    pub(crate) async fn wait_until_taken(&self) -> Result<()> {
        self.sender.reserve().await.map(drop).map_err(|_| Status::STOPPED)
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

fn holding(room: Option<Taken>, bytes: Vec<u8>) -> Bytes {
    match room {
        Some(room) => Bytes::from_owner(Large { bytes, _room: room }),
        None => bytes.into(),
    }
}

/// A message that holds its room until it has been sent.
struct Large {
    bytes: Vec<u8>,
    _room: Taken,
}

impl AsRef<[u8]> for Large {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

pub(crate) fn grpc_status(status: &Status) -> grpc::Status {
    grpc::Status::new(status.code, &status.message)
}

fn json_refusal(status: &Status) -> Response<Body> {
    let document = json!({ "error": status.message, "code": status.code as u8, "message": status.message });
    let mut response = json_response(document.to_string().into());
    *response.status_mut() = grpc::http_status(status.code);
    response
}

pub(crate) fn json_response(body: Body) -> Response<Body> {
    let mut response = Response::new(body);
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response
}

/// The last line of a stream in JSON that has failed. etcd 3.7 writes `code`; clients of earlier releases read
/// `grpc_code` and `http_code`.
fn error_line(Status { code, message, .. }: Status) -> Bytes {
    let http_code = grpc::http_status(code).as_u16();
    let code = code as u8;
    let error = json!({ "code": code, "grpc_code": code, "http_code": http_code, "message": message });
    format!("{}\n", json!({ "error": error })).into()
}

pub(crate) fn internal(error: impl std::fmt::Display) -> Status {
    Status::own(Code::Internal, format_args!("cannot encode the response: {error}"))
}

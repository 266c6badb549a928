//! The responses of a call, as gRPC or as JSON.

use std::convert::Infallible;

use axum::body::Body;
use bytes::{Buf as _, Bytes};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use http::header::CONTENT_TYPE;
use http::{HeaderValue, Response, StatusCode};
use serde::Serialize;
use serde_json::json;
use tokio::sync::mpsc;
use vaylix_fairness::HeldRoom;
use vaylix_http::{grpc, holding};
use vaylix_services::BoxFuture;

use crate::limits::{LARGE_MESSAGE_BYTES, SLICE_BYTES, SLICES_MAX};
use crate::room::{Grant, Room};
use crate::status::{Code, Result, Status};

/// The header, or metadata of gRPC, with the [reason](Status::reason) of a refusal. Clients match etcd's
/// messages whole.
const REASON_HEADER: &str = "vaylix-reason";

/// What surrounds each message of a stream in JSON.
pub(crate) const LINE: [&str; 2] = ["{\"result\":", "}\n"];

/// How messages are written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Form {
    Grpc,
    Json,
}

/// A message that the server sends.
pub(crate) trait Reply: prost::Message + Serialize + 'static {}

impl<T: prost::Message + Serialize + 'static> Reply for T {}

/// What answers a call.
pub(crate) trait Respond {
    /// The response, once there is room for it.
    async fn respond(self, form: Form, room: Room) -> Result<Response<Body>>;
}

impl<T: Reply> Respond for T {
    async fn respond(self, form: Form, room: Room) -> Result<Response<Body>> {
        let len = self.encoded_len();
        if len > LARGE_MESSAGE_BYTES {
            let held = room.responses().admit(room.user, len).map_err(|_| Status::TOO_MANY_REQUESTS)?;
            return form.answer_whole(&room, &self, len, held);
        }
        form.answer_small(room, self, len)
    }
}

/// The response to a write, which cannot be refused.
pub(crate) struct Written<T> {
    pub(crate) response: T,
    /// The room that the write has waited for.
    pub(crate) reserved: HeldRoom,
}

impl<T: Reply> Respond for Written<T> {
    async fn respond(self, form: Form, room: Room) -> Result<Response<Body>> {
        let Self { response, reserved } = self;
        let len = response.encoded_len();
        if len > LARGE_MESSAGE_BYTES {
            let held = room.responses().charge(room.user, len);
            drop(reserved);
            return form.answer_whole(&room, &response, len, held);
        }
        drop(reserved);
        form.answer_small(room, response, len)
    }
}

impl Form {
    /// The bytes of a message that has `len` bytes in protobuf. In JSON those of a stream are lines.
    fn encode(self, message: &impl Reply, len: usize, is_streamed: bool) -> Result<Bytes> {
        let mut bytes = Vec::with_capacity(grpc::PREFIX_LEN + len);
        if self == Self::Grpc {
            bytes.extend(grpc::prefix(len).map_err(internal)?);
            message.encode(&mut bytes).map_err(internal)?;
        } else {
            let [before, after] = if is_streamed { LINE } else { [""; 2] };
            bytes.extend(before.bytes());
            serde_json::to_writer(&mut bytes, message).map_err(internal)?;
            bytes.extend(after.bytes());
        }
        Ok(bytes.into())
    }

    /// The response with a message of `len` bytes in protobuf, which has its room.
    pub(crate) fn answer_whole(
        self,
        room: &Room,
        message: &impl Reply,
        len: usize,
        held: HeldRoom,
    ) -> Result<Response<Body>> {
        room.count_sent(len);
        Ok(self.answer(charged(held, self.encode(message, len, false)?)))
    }

    /// The same for a message that is no longer than a slice. Without room, it is encoded when its client reads.
    fn answer_small(self, room: Room, message: impl Reply, len: usize) -> Result<Response<Body>> {
        if let Some(held) = room.try_for_response(len) {
            return self.answer_whole(&room, &message, len, held);
        }
        Ok(self.answer_from_task(room, move |outgoing| {
            Box::pin(async move { outgoing.write(len, || self.encode(&message, len, false)).await })
        }))
    }

    /// The response with one message, which a task writes while the client reads it. An error breaks it off.
    pub(crate) fn answer_from_task(
        self,
        room: Room,
        write: impl FnOnce(&Outgoing) -> BoxFuture<'_, Result<()>> + Send + 'static,
    ) -> Response<Body> {
        let (Messages { mut receiver, .. }, outgoing) = self.stream(room);
        vaylix_fairness::spawn(async move { outgoing.run(write(&outgoing)).await });
        let bytes = stream::poll_fn(move |context| receiver.poll_recv(context));
        match self {
            Self::Grpc => grpc::stream(bytes.map_err(|status| grpc_status(&status))),
            Self::Json => json_response(Body::from_stream(bytes.map_err(|status| status.message))),
        }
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
    pub(crate) room: Room,
    form: Form,
    sender: mpsc::Sender<Result<Bytes>>,
}

impl Outgoing {
    /// Waits until the client has taken the message before. Dropping the future can leave a long message incomplete.
    pub(crate) async fn send(&self, message: &impl Reply) -> Result<()> {
        let len = message.encoded_len();
        self.write(len, || self.form.encode(message, len, true)).await
    }

    /// Whether [`send_encoded`](Self::send_encoded) can be used.
    pub(crate) fn is_grpc(&self) -> bool {
        self.form == Form::Grpc
    }

    /// As [`send`](Self::send), for `count` messages of gRPC with their prefixes.
    pub(crate) async fn send_encoded(&self, messages: Vec<u8>, count: usize) -> Result<()> {
        let messages = Bytes::from(messages);
        self.write(messages.len() - count * grpc::PREFIX_LEN, || Ok(messages.clone())).await
    }

    /// Sends what `encode` returns, which has `len` bytes in protobuf. Without room, this calls it again for each slice,
    /// so that the rest takes no memory while the client reads.
    pub(crate) async fn write(&self, len: usize, encode: impl Fn() -> Result<Bytes>) -> Result<()> {
        self.room.count_sent(len);
        let mut sent_len = 0;
        loop {
            let place = self.sender.reserve().await.map_err(|_| Status::STOPPED)?;
            let grant = match self.room.try_for_response(len) {
                Some(held) => Grant::Whole(held),
                None => Box::pin(self.room.for_response(len)).await,
            };

            let mut bytes = encode()?;
            let slice_len = bytes.len().div_ceil(len.div_ceil(SLICE_BYTES).clamp(1, SLICES_MAX));
            bytes.advance(sent_len);
            match grant {
                Grant::Whole(held) => {
                    place.send(Ok(charged(held, bytes)));
                    return Ok(());
                }
                Grant::Slice(permit) => {
                    let slice = Bytes::copy_from_slice(&bytes[..slice_len.min(bytes.len())]);
                    place.send(Ok(holding(permit, slice)));
                    if bytes.len() <= slice_len {
                        return Ok(());
                    }
                    sent_len += slice_len;
                }
            }
        }
    }

    /// As [`write`](Self::write), if that takes no waiting. Returns whether it has sent the bytes.
    pub(crate) fn try_write(&self, len: usize, encode: impl FnOnce() -> Result<Bytes>) -> Result<bool> {
        let (Ok(place), Some(held)) = (self.sender.try_reserve(), self.room.try_for_response(len)) else {
            return Ok(false);
        };
        self.room.count_sent(len);
        place.send(Ok(charged(held, encode()?)));
        Ok(true)
    }

    /// Waits until the client has taken the message before, so that the next message need not be in memory meanwhile.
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

/// Bytes that hold their room until they have been sent. In JSON they are longer than expected.
fn charged(mut held: HeldRoom, bytes: Bytes) -> Bytes {
    if held.bytes() == 0 {
        return bytes;
    }
    held.raise_to(bytes.len());
    holding(held, bytes)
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

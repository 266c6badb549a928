//! The messages of a request, from gRPC or from JSON. Memory grows only with the bytes that have arrived.

#[cfg(test)]
mod fuzz;

use axum::body::{Body, HttpBody};
use bytes::{Buf, Bytes, BytesMut};
use futures_util::FutureExt as _;
use http_body_util::BodyExt as _;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::time::timeout;
use vaylix_http::grpc;

use crate::documents::Search;
use crate::limits::{JSON_VALUES_MAX, LARGE_MESSAGE_BYTES, MESSAGE_TIME_MAX, STREAM_WINDOW_BYTES};
use crate::outgoing::Form;
use crate::room::{Room, Taken};
use crate::status::{Code, Result, Status};

/// A message that a client sends.
pub(crate) trait Received: prost::Message + Default + DeserializeOwned {}

impl<T: prost::Message + Default + DeserializeOwned> Received for T {}

/// The body of a request.
pub(crate) struct Incoming {
    room: Room,
    body: Body,
    form: Form,
    buffer: BytesMut,
    /// For the end of a stream's next message in JSON.
    search: Search,
    has_ended: bool,
    /// The one message of a call, once it has arrived.
    only: Option<Bytes>,
    /// The longest message, on the wire.
    bytes_max: usize,
    permit: Option<Taken>,
}

impl Incoming {
    /// A body whose messages have at most `bytes_max` bytes in protobuf.
    pub(crate) fn new(room: Room, body: Body, form: Form, bytes_max: usize) -> Self {
        // JSON has values in base64.
        let bytes_max = if form == Form::Json { bytes_max / 3 * 4 } else { bytes_max };
        Self {
            room,
            body,
            form,
            buffer: BytesMut::new(),
            search: Search::default(),
            has_ended: false,
            only: None,
            bytes_max,
            permit: None,
        }
    }

    /// Whether the first message is sure to come: in gRPC it has arrived, and in JSON the request has a length.
    /// Otherwise the client may wait for the head of the response before it sends.
    pub(crate) fn is_first_certain(&mut self) -> Result<bool> {
        if self.form == Form::Json {
            return Ok(HttpBody::size_hint(&self.body).exact().is_some());
        }
        self.fill().now_or_never().transpose()?;
        let len = self.buffer.first_chunk().and_then(grpc::message_len);
        Ok(len.is_some_and(|len| self.buffer.len() >= grpc::PREFIX_LEN + len))
    }

    /// The one message of a call.
    pub(crate) async fn only<T: Received>(&mut self) -> Result<T> {
        self.arrival().await?;
        self.form.decode(self.only.take().unwrap_or_default())
    }

    /// Waits until that message has arrived.
    pub(crate) async fn arrival(&mut self) -> Result<()> {
        if self.only.is_some() {
            return Ok(());
        }
        let read = async {
            if self.form == Form::Grpc {
                return self.next_frame().await?.ok_or_else(|| invalid("the request has no message"));
            }
            while self.fill().await? {}
            Ok(self.buffer.split().freeze())
        };
        let late = |_| Status::own(Code::DeadlineExceeded, "the request did not arrive in time");
        let message = timeout(MESSAGE_TIME_MAX, read).await.map_err(late)??;
        // The call may take long, and needs only the room of what has arrived.
        if let Some(permit) = &mut self.permit {
            permit.shrink_to(message.len());
        }
        self.only = Some(message);
        Ok(())
    }

    /// Discards whatever the client sends from now on. An unread body would keep a window of it in memory.
    pub(crate) fn discard_rest(&mut self) {
        self.body = Body::empty();
        self.buffer = BytesMut::new();
    }

    /// The next message of a stream; none when the client has closed its half. Dropping the future loses
    /// nothing.
    pub(crate) async fn next<T: Received>(&mut self) -> Result<Option<T>> {
        let bytes =
            if self.form == Form::Grpc { self.next_frame().await? } else { self.next_document().await? };
        // A stream lasts, and must not keep the memory of a large message.
        if self.permit.take().is_some() {
            self.buffer = BytesMut::from(&*self.buffer);
        }
        bytes.map(|bytes| self.form.decode(bytes)).transpose()
    }

    async fn next_frame(&mut self) -> Result<Option<Bytes>> {
        loop {
            if let Some(message) = take_frame(&mut self.buffer, self.bytes_max)? {
                return Ok(Some(message));
            }
            if !self.fill().await? {
                return self.end();
            }
        }
    }

    async fn next_document(&mut self) -> Result<Option<Bytes>> {
        loop {
            if let Some(len) = self.search.resume(&self.buffer) {
                return Ok(Some(self.buffer.split_to(len).freeze()));
            }
            self.buffer.advance(self.search.skip_space());
            if !self.fill().await? {
                return self.end();
            }
        }
    }

    /// The body has ended.
    fn end(&self) -> Result<Option<Bytes>> {
        if self.buffer.is_empty() {
            Ok(None)
        } else {
            Err(invalid("the request ends in the middle of a message"))
        }
    }

    /// Reads more, after the buffer was found to have no whole message. `false` at the end of the body.
    async fn fill(&mut self) -> Result<bool> {
        if self.buffer.len() > grpc::PREFIX_LEN + self.bytes_max {
            return Err(too_large(self.bytes_max));
        }
        if self.buffer.len() > LARGE_MESSAGE_BYTES && self.permit.is_none() {
            // Only large messages need the backlog. Boxing its futures keeps those of all other calls small.
            Box::pin(self.reserve()).await?;
        }
        while !self.has_ended {
            let frame = if self.permit.is_some() {
                let connection = &self.room.connection;
                Box::pin(connection.rooms.backlog.receive(connection.shared.client.peer, self.body.frame()))
                    .await
            } else {
                self.body.frame().await
            };
            let frame = frame.transpose().map_err(|error| self.form.broken_body(&error))?;
            match frame.map(|frame| frame.into_data()) {
                Some(Ok(data)) => {
                    self.room.count_received(data.len());
                    self.buffer.extend_from_slice(&data);
                    return Ok(true);
                }
                Some(Err(_trailers)) => {}
                None => self.has_ended = true,
            }
        }
        Ok(false)
    }

    /// Waits for room for the message that begins in the buffer.
    async fn reserve(&mut self) -> Result<()> {
        let len = self.announced_len().unwrap_or(usize::MAX).min(grpc::PREFIX_LEN + self.bytes_max);
        let unread_bytes = len.saturating_sub(self.buffer.len()).min(STREAM_WINDOW_BYTES as usize);

        let room = self.room.for_request(len);
        let admitted = self.room.connection.rooms.backlog.wait(unread_bytes, room).await;
        self.permit = admitted.ok_or(Status::TOO_MANY_REQUESTS)?;
        Ok(())
    }

    /// The most bytes that the message in the buffer can have, according to its gRPC prefix or `Content-Length`.
    fn announced_len(&self) -> Option<usize> {
        match self.form {
            Form::Grpc => grpc::message_len(self.buffer.first_chunk()?)?.checked_add(grpc::PREFIX_LEN),
            Form::Json => {
                let remaining = HttpBody::size_hint(&self.body).exact()?;
                usize::try_from(remaining).ok()?.checked_add(self.buffer.len())
            }
        }
    }
}

/// Takes the first message of gRPC from the buffer, once it is whole.
fn take_frame(buffer: &mut BytesMut, bytes_max: usize) -> Result<Option<Bytes>> {
    let Some(prefix) = buffer.first_chunk() else { return Ok(None) };
    let Some(len) = grpc::message_len(prefix) else {
        return Err(Status::own(Code::Unimplemented, "compressed messages are not supported"));
    };
    if len > bytes_max {
        return Err(too_large(bytes_max));
    }
    if buffer.len() < grpc::PREFIX_LEN + len {
        return Ok(None);
    }
    buffer.advance(grpc::PREFIX_LEN);
    Ok(Some(buffer.split_to(len).freeze()))
}

fn too_large(bytes_max: usize) -> Status {
    Status::own(
        Code::ResourceExhausted,
        format_args!("a message for this call can have at most {bytes_max} bytes"),
    )
}

impl Form {
    /// A gRPC request fails to arrive only if its stream or connection has ended, as when a client exits.
    fn broken_body(self, error: &axum::Error) -> Status {
        match self {
            Self::Grpc => Status::own(Code::Cancelled, error),
            Self::Json => invalid(error),
        }
    }

    fn decode<T: Received>(self, bytes: Bytes) -> Result<T> {
        match self {
            Self::Grpc => T::decode(bytes).map_err(invalid),
            Self::Json if bytes.trim_ascii().is_empty() => Ok(T::default()),
            Self::Json => serde_json::from_slice(&without_nulls(&bytes)?).map_err(invalid),
        }
    }
}

/// The same JSON without the fields that are `null`: they count as missing. Whole numbers lose their `.0`.
fn without_nulls(json: &[u8]) -> Result<Vec<u8>> {
    fn strip(value: &mut Value) {
        match value {
            Value::Object(fields) => {
                fields.retain(|_, field| !field.is_null());
                fields.values_mut().for_each(strip);
            }
            Value::Array(items) => items.iter_mut().for_each(strip),
            Value::Number(number) if number.is_f64() => {
                if let Some(whole) = number.as_f64().and_then(|float| float.to_string().parse::<i64>().ok()) {
                    *number = whole.into();
                }
            }
            _ => {}
        }
    }
    if json.iter().filter(|byte| b"{[,".contains(byte)).count() > JSON_VALUES_MAX {
        return Err(invalid(format_args!("it has more than {JSON_VALUES_MAX} values")));
    }
    vaylix_settings::check_json_names(json).map_err(invalid)?;
    let mut value = serde_json::from_slice(json).map_err(invalid)?;
    strip(&mut value);
    serde_json::to_vec(&value).map_err(invalid)
}

fn invalid(reason: impl std::fmt::Display) -> Status {
    // The reason may quote the request.
    let reason: String = reason.to_string().chars().take(200).collect();
    Status::own(Code::InvalidArgument, format_args!("cannot read the request: {reason}"))
}

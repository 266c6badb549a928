//! Joins the gRPC responses of many watches, so that they leave in one write.

use prost::Message as _;
use vaylix_etcd_proto::etcdserverpb::WatchResponse;
use vaylix_etcd_proto::mvccpb::Event;
use vaylix_etcd_proto::mvccpb::event::EventType;
use vaylix_http::grpc;
use vaylix_services::etcd::KeyEvent;

use crate::kv::key_value;
use crate::outgoing::{Outgoing, internal};
use crate::status::Result;

/// The tag and the value of a watch's id.
const ID_BYTES_MAX: usize = 11;

#[derive(Default)]
pub(crate) struct Batch {
    /// Whole messages, with their prefixes.
    messages: Vec<u8>,
    message_count: usize,
}

impl Batch {
    /// Adds a response that consists of `head` and these events for each of the watches.
    pub(crate) fn push(&mut self, mut head: WatchResponse, ids: &[i64], events: &[KeyEvent]) -> Result<()> {
        // In protobuf, concatenated messages are merged. So the events are encoded only once.
        let tail = WatchResponse { events: events.iter().map(event).collect(), ..WatchResponse::default() };
        let tail = tail.encode_to_vec();
        self.messages
            .reserve(ids.len() * (grpc::PREFIX_LEN + head.encoded_len() + ID_BYTES_MAX + tail.len()));
        for id in ids {
            head.watch_id = *id;
            self.messages.extend(grpc::prefix(head.encoded_len() + tail.len()).map_err(internal)?);
            head.encode(&mut self.messages).map_err(internal)?;
            self.messages.extend_from_slice(&tail);
        }
        self.message_count += ids.len();
        Ok(())
    }

    /// Sends the responses, if there are any.
    pub(crate) async fn send(&mut self, outgoing: &Outgoing) -> Result<()> {
        match std::mem::take(&mut self.message_count) {
            0 => Ok(()),
            count => outgoing.send_encoded(std::mem::take(&mut self.messages), count).await,
        }
    }
}

pub(crate) fn event(event: &KeyEvent) -> Event {
    let kind = if event.is_delete() { EventType::Delete } else { EventType::Put };
    Event {
        r#type: kind.into(),
        kv: Some(key_value(event.current())),
        prev_kv: event.previous().map(key_value),
    }
}

//! Joins the gRPC responses of many watches, so that they leave in one write. An event that goes to several
//! watches of a stream is encoded once.

use std::collections::HashMap;

use prost::Message as _;
use vaylix_etcd_proto::etcdserverpb::WatchResponse;
use vaylix_etcd_proto::mvccpb::Event;
use vaylix_etcd_proto::mvccpb::event::EventType;
use vaylix_http::grpc;
use vaylix_services::etcd::{EventId, KeyEvent};

use crate::kv::key_value;
use crate::outgoing::{Outgoing, internal};
use crate::status::Result;

/// The encoded events that a busy stream keeps. An idle one keeps none.
const ENCODED_BYTES_MAX: usize = 128 * 1024;

#[derive(Default)]
pub(crate) struct Batch {
    /// Whole messages, with their prefixes.
    messages: Vec<u8>,
    message_count: usize,
    /// Each is a response with only that event. In protobuf, concatenated messages are merged.
    encoded: HashMap<EventId, Vec<u8>>,
    encoded_bytes: usize,
}

impl Batch {
    /// Adds the response that consists of `head` and these events.
    pub(crate) fn push(&mut self, head: &WatchResponse, events: &[KeyEvent]) -> Result<()> {
        let start = self.messages.len();
        self.messages.extend([0; grpc::PREFIX_LEN]);
        head.encode(&mut self.messages).map_err(internal)?;
        for key_event in events {
            let encoded = self.encoded.entry(key_event.id()).or_insert_with(|| {
                let response = WatchResponse { events: vec![event(key_event)], ..WatchResponse::default() };
                let encoded = response.encode_to_vec();
                self.encoded_bytes += size_of::<(EventId, Vec<u8>)>() + encoded.len();
                encoded
            });
            self.messages.extend_from_slice(encoded);
        }
        let (prefix, message) = self.messages[start..].split_at_mut(grpc::PREFIX_LEN);
        prefix.copy_from_slice(&grpc::prefix(message.len()).map_err(internal)?);
        self.message_count += 1;
        Ok(())
    }

    /// Sends the responses, if there are any.
    pub(crate) async fn send(&mut self, outgoing: &Outgoing) -> Result<()> {
        if self.encoded_bytes > ENCODED_BYTES_MAX {
            self.forget_events();
        }
        match std::mem::take(&mut self.message_count) {
            0 => Ok(()),
            count => outgoing.send_encoded(std::mem::take(&mut self.messages), count).await,
        }
    }

    /// Frees the encoded events.
    pub(crate) fn forget_events(&mut self) {
        self.encoded = HashMap::new();
        self.encoded_bytes = 0;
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

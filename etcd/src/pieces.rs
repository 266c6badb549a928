//! Writes a message with a long list in pieces while the client reads it, so that it takes little room whatever its
//! size. The list is the last field: in protobuf and in JSON, the order of fields has no meaning.

use bytes::Bytes;
use prost::Message as _;
use prost::encoding::{self, WireType};
use vaylix_etcd_proto::etcdserverpb::response_op::Response;
use vaylix_etcd_proto::etcdserverpb::{ResponseOp, TxnResponse, WatchResponse};
use vaylix_http::grpc;
use vaylix_services::etcd::{KeyEvent, Listing};

use crate::kv::key_value;
use crate::limits::PIECE_BYTES;
use crate::outgoing::{LINE, Outgoing, Reply, internal};
use crate::status::Result;
use crate::watch_batch::event;

/// A field of a message, as `rpc.proto` defines it.
#[derive(Clone, Copy)]
pub(crate) struct Field {
    tag: u32,
    name: &'static str,
}

pub(crate) const KVS: Field = Field { tag: 2, name: "kvs" };
const EVENTS: Field = Field { tag: 11, name: "events" };
const RESPONSES: Field = Field { tag: 3, name: "responses" };
const RESPONSE_RANGE: Field = Field { tag: 1, name: "response_range" };
const RESPONSE_TXN: Field = Field { tag: 4, name: "response_txn" };

impl Field {
    /// What these items of the field take in protobuf.
    pub(crate) fn len_of(self, items: &[impl Reply]) -> usize {
        encoding::message::encoded_len_repeated(self.tag, items)
    }

    /// What a value of `len` bytes takes in protobuf.
    fn len_with(self, len: usize) -> usize {
        encoding::key_len(self.tag) + encoding::encoded_len_varint(len as u64) + len
    }

    /// In protobuf, what precedes a value of `len` bytes.
    fn head(self, len: usize) -> Vec<u8> {
        let mut bytes = Vec::new();
        encoding::encode_key(self.tag, WireType::LengthDelimited, &mut bytes);
        encoding::encode_varint(len as u64, &mut bytes);
        bytes
    }
}

/// The first items, as many as one piece has.
pub(crate) fn piece<T: Reply>(items: impl Iterator<Item = T>) -> Vec<T> {
    let mut piece = Vec::new();
    let mut bytes = 0;
    for item in items {
        bytes += size_of::<T>() + item.encoded_len();
        piece.push(item);
        if bytes >= PIECE_BYTES {
            break;
        }
    }
    piece
}

/// The keys of the ranges of a transaction that are not written yet, each with their length in protobuf.
pub(crate) type Listings<'l> = std::slice::Iter<'l, (Listing, usize)>;

/// The length in protobuf of a transaction whose ranges get their keys from `listings`.
pub(crate) fn txn_len(txn: &TxnResponse, listings: &mut Listings<'_>) -> usize {
    let head = TxnResponse { responses: Vec::new(), ..*txn };
    let of_step = |step| {
        let (field, len) = content_of(step, listings);
        RESPONSES.len_with(field.len_with(len))
    };
    head.encoded_len() + txn.responses.iter().map(of_step).sum::<usize>()
}

/// The field of a step of such a transaction, and the length of its value.
fn content_of(step: &ResponseOp, listings: &mut Listings<'_>) -> (Field, usize) {
    match &step.response {
        Some(Response::ResponseTxn(inner)) => (RESPONSE_TXN, txn_len(inner, listings)),
        Some(Response::ResponseRange(head)) => {
            let (_, keys_len) = listings.next().expect("each range has a listing");
            (RESPONSE_RANGE, head.encoded_len() + keys_len)
        }
        Some(Response::ResponsePut(_) | Response::ResponseDeleteRange(_)) | None => {
            unreachable!("the transaction only reads")
        }
    }
}

impl Outgoing {
    /// Sends `head` with these events. A revision can have any number of them.
    pub(crate) async fn send_events(&self, head: WatchResponse, events: &[KeyEvent]) -> Result<()> {
        if events.len() <= 1 || events.iter().map(KeyEvent::bytes).sum::<usize>() <= PIECE_BYTES {
            return self.send(&WatchResponse { events: events.iter().map(event).collect(), ..head }).await;
        }

        // The events share their keys and values with the history.
        let _held = self.room.responses().charge(self.room.user, size_of_val(events));
        let events_len: usize = events.iter().map(|one| EVENTS.len_with(event(one).encoded_len())).sum();
        let prefix = grpc::prefix(head.encoded_len() + events_len).map_err(internal)?;
        self.write_either(&prefix, LINE[0]).await?;
        Box::pin(self.write_list(&head, EVENTS, |first| events[first..].iter().map(event))).await?;
        self.write_either(&[], LINE[1]).await
    }

    /// Begins the one message of a call, which has `len` bytes in protobuf.
    pub(crate) async fn write_prefix(&self, len: usize) -> Result<()> {
        self.write_either(&grpc::prefix(len).map_err(internal)?, "").await
    }

    /// Writes `head` with the items of `field`. `from` returns the items from a position on.
    pub(crate) async fn write_list<T: Reply, I: Iterator<Item = T>>(
        &self,
        head: &impl Reply,
        field: Field,
        from: impl Fn(usize) -> I,
    ) -> Result<()> {
        if from(0).next().is_none() {
            return self.write_whole(head).await;
        }
        self.open_list(head, field).await?;
        let mut first = 0;
        loop {
            self.wait_until_taken().await?;
            let items = piece(from(first));
            let count = items.len();
            let len = field.len_of(&items);
            if count == 0 {
                return self.write_either(&[], "]}").await;
            }

            let encode = |items: Vec<T>| self.encode_items(field, &items, first == 0);
            // A piece that has to wait is made again later, so that it takes no memory meanwhile.
            if !self.try_write(len, || encode(items))? {
                self.write(len, || encode(from(first).take(count).collect())).await?;
            }
            first += count;
        }
    }

    /// Writes the response to a transaction that only reads, without a prefix. Its ranges get their keys from `listings`.
    pub(crate) async fn write_txn(&self, txn: &TxnResponse, listings: &mut Listings<'_>) -> Result<()> {
        if txn.responses.is_empty() {
            return self.write_whole(txn).await;
        }
        self.open_list(&TxnResponse { responses: Vec::new(), ..*txn }, RESPONSES).await?;
        for (position, step) in txn.responses.iter().enumerate() {
            let (field, len) = content_of(step, &mut listings.clone());
            let separator = if position == 0 { "" } else { "," };
            self.write_either(&RESPONSES.head(field.len_with(len)), separator).await?;
            self.open_step(field, len).await?;
            if let Some(Response::ResponseTxn(inner)) = &step.response {
                Box::pin(self.write_txn(inner, listings)).await?;
            } else if let Some(Response::ResponseRange(head)) = &step.response {
                let (listing, _) = listings.next().expect("each range has a listing");
                self.write_list(head, KVS, |first| listing.keys_from(first).map(key_value)).await?;
            }
            self.write_either(&[], "}").await?;
        }
        self.write_either(&[], "]}").await
    }

    async fn open_step(&self, field: Field, len: usize) -> Result<()> {
        self.write_either(&field.head(len), &format!("{{\"{}\":", field.name)).await
    }

    /// Writes a message up to the first item of its list.
    async fn open_list(&self, head: &impl Reply, field: Field) -> Result<()> {
        let mut json = serde_json::to_string(head).map_err(internal)?;
        json.pop();
        let separator = if json == "{" { "" } else { "," };
        self.write_either(&head.encode_to_vec(), &format!("{json}{separator}\"{}\":[", field.name)).await
    }

    fn encode_items(&self, field: Field, items: &[impl Reply], is_first: bool) -> Result<Bytes> {
        let mut bytes = Vec::with_capacity(field.len_of(items));
        if self.is_grpc() {
            encoding::message::encode_repeated(field.tag, items, &mut bytes);
            return Ok(bytes.into());
        }
        for (position, item) in items.iter().enumerate() {
            if position > 0 || !is_first {
                bytes.push(b',');
            }
            serde_json::to_writer(&mut bytes, item).map_err(internal)?;
        }
        Ok(bytes.into())
    }

    async fn write_whole(&self, message: &impl Reply) -> Result<()> {
        let encode = || {
            let bytes = if self.is_grpc() {
                message.encode_to_vec()
            } else {
                serde_json::to_vec(message).map_err(internal)?
            };
            Ok(bytes.into())
        };
        self.write(message.encoded_len(), encode).await
    }

    /// Writes the few bytes that belong to the form of the response.
    async fn write_either(&self, protobuf: &[u8], json: &str) -> Result<()> {
        let bytes = if self.is_grpc() { protobuf } else { json.as_bytes() };
        if bytes.is_empty() {
            return Ok(());
        }
        self.write(bytes.len(), || Ok(Bytes::copy_from_slice(bytes))).await
    }
}

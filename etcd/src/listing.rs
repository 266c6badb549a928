//! The response to a Range. A long one is encoded in pieces while the client reads it, so it takes little memory
//! whatever its size: kube-apiserver has to list all that the store has accepted.

use axum::body::Body;
use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use http::Response;
use prost::Message as _;
use vaylix_access::etcd::Listing;
use vaylix_etcd_proto::etcdserverpb::{RangeResponse, ResponseHeader};
use vaylix_etcd_proto::mvccpb::KeyValue;
use vaylix_http::grpc;

use crate::kv::key_value;
use crate::limits::{PIECE_BYTES, WHOLE_LISTING_BYTES_MAX};
use crate::outgoing::{Form, Respond, grpc_status, internal, json_response};
use crate::room::{Room, Use};
use crate::status::Result;

/// The keys of a Range, and the header of its response.
pub(crate) struct Listed {
    pub(crate) header: Option<ResponseHeader>,
    pub(crate) listing: Listing,
}

impl Respond for Listed {
    async fn respond(self, form: Form, room: Room) -> Result<Response<Body>> {
        let Self { header, listing } = self;
        let (more, count) = (listing.has_more, listing.count.cast_signed());
        let head = RangeResponse { header, kvs: Vec::new(), more, count };
        if listing.bytes <= WHOLE_LISTING_BYTES_MAX {
            let kvs = listing.keys_from(0).map(key_value).collect();
            return RangeResponse { kvs, ..head }.respond(form, room).await;
        }
        // The listing keeps values in memory that are replaced meanwhile.
        let taken = room.for_message(Use::Response, listing.bytes).await;
        let first = match form {
            Form::Grpc => grpc_head(&head, &listing).await?,
            Form::Json => json_head(&head)?,
        };
        let rest = stream::unfold((listing, 0, taken), move |(listing, first, taken)| async move {
            tokio::task::yield_now().await;
            let kvs = piece(&listing, first)?;
            let next = first + kvs.len();
            let encoded = match form {
                Form::Grpc => Ok(only_keys(kvs).encode_to_vec().into()),
                Form::Json => json_piece(&kvs, listing.keys_from(next).len() == 0),
            };
            Some((encoded, (listing, next, taken)))
        });
        let pieces = stream::iter([Ok(first)]).chain(rest);
        let pieces = pieces.inspect_ok(move |piece| room.shared.metrics.count_sent(piece.len())).boxed();
        Ok(match form {
            Form::Grpc => grpc::stream(pieces.map_err(|status| grpc_status(&status))),
            Form::Json => json_response(Body::from_stream(pieces.map_err(|status| status.message))),
        })
    }
}

/// The keys of the piece that begins at this position; none at the end.
fn piece(listing: &Listing, first: usize) -> Option<Vec<KeyValue>> {
    let (mut kvs, mut bytes) = (Vec::new(), 0);
    for kv in listing.keys_from(first).map(key_value) {
        bytes += size_of::<KeyValue>() + kv.key.len() + kv.value.len();
        kvs.push(kv);
        if bytes >= PIECE_BYTES {
            break;
        }
    }
    (!kvs.is_empty()).then_some(kvs)
}

/// In protobuf, messages that follow each other are one message with the fields of all.
fn only_keys(kvs: Vec<KeyValue>) -> RangeResponse {
    RangeResponse { kvs, ..RangeResponse::default() }
}

/// The length of the whole message, and its fields but the keys.
async fn grpc_head(head: &RangeResponse, listing: &Listing) -> Result<Bytes> {
    let (mut len, mut first) = (head.encoded_len(), 0);
    while let Some(kvs) = piece(listing, first) {
        first += kvs.len();
        len += only_keys(kvs).encoded_len();
        tokio::task::yield_now().await;
    }
    let mut bytes = grpc::prefix(len).map_err(internal)?.to_vec();
    head.encode(&mut bytes).map_err(internal)?;
    Ok(bytes.into())
}

/// The document up to its first key. It has other fields, since its count is not zero.
fn json_head(head: &RangeResponse) -> Result<Bytes> {
    let mut bytes = serde_json::to_vec(head).map_err(internal)?;
    bytes.pop();
    bytes.extend(br#","kvs":["#);
    Ok(bytes.into())
}

/// Keys, and what follows them in the document.
fn json_piece(kvs: &[KeyValue], is_last: bool) -> Result<Bytes> {
    let mut bytes = Vec::new();
    for kv in kvs {
        serde_json::to_writer(&mut bytes, kv).map_err(internal)?;
        bytes.push(b',');
    }
    if is_last {
        bytes.pop();
        bytes.extend(b"]}");
    }
    Ok(bytes.into())
}

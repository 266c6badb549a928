//! The response to a Range, or to a transaction that only reads. Unless it is short and has room at once, it is
//! encoded in [pieces](crate::pieces): kube-apiserver has to list all that the store has accepted.
//!
//! A listing shares its values with the store, and so keeps those in memory that are replaced meanwhile. They take room
//! only while the node is short of memory.

use axum::body::Body;
use http::Response;
use prost::Message as _;
use tokio::time::{sleep, timeout};
use vaylix_access::BoxFuture;
use vaylix_access::etcd::Listing;
use vaylix_etcd_proto::etcdserverpb::{RangeResponse, ResponseHeader, ResponseOp, TxnResponse, response_op};
use vaylix_etcd_proto::mvccpb::KeyValue;

use crate::kv::key_value;
use crate::limits::{MEMORY_POLL, WHOLE_LISTING_BYTES_MAX};
use crate::outgoing::{Form, Outgoing, Respond};
use crate::pieces::{KVS, piece};
use crate::room::{Room, Taken, Use};
use crate::status::{Code, Result, Status};

/// A read copies a value up to this size, and shares a longer one with the store.
const COPIED_VALUE_BYTES_MAX: usize = 1024;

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
        if listing.bytes <= WHOLE_LISTING_BYTES_MAX
            && let Ok(taken) = room.try_for_response(listing.bytes)
        {
            let response = RangeResponse { kvs: listing.keys_from(0).map(key_value).collect(), ..head };
            return form.answer_whole(&room, &response, response.encoded_len(), taken);
        }

        let size =
            Size { own_bytes: listing.keys_from(0).len() * size_of::<usize>(), shared_bytes: listing.bytes };
        let response = in_pieces(form, room, size, move |outgoing| {
            Box::pin(async move {
                if outgoing.is_grpc() {
                    outgoing.write_prefix(head.encoded_len() + encoded_len(&listing).await).await?;
                }
                outgoing.write_list(&head, KVS, |first| listing.keys_from(first).map(key_value)).await
            })
        });
        Ok(Box::pin(response).await)
    }
}

/// What the keys of a listing take in protobuf.
async fn encoded_len(listing: &Listing) -> usize {
    let (mut len, mut first) = (0, 0);
    while listing.keys_from(first).len() > 0 {
        let kvs = piece(listing.keys_from(first).map(key_value));
        first += kvs.len();
        len += KVS.len_of(&kvs);
        tokio::task::yield_now().await;
    }
    len
}

/// The response to a transaction.
pub(crate) struct Transacted {
    pub(crate) response: TxnResponse,
    /// The values that a write returns may have left the store.
    pub(crate) has_written: bool,
}

impl Respond for Transacted {
    async fn respond(self, form: Form, room: Room) -> Result<Response<Body>> {
        let Self { response, has_written } = self;
        if has_written {
            return response.respond(form, room).await;
        }
        let len = response.encoded_len();
        if !room.is_huge(len)
            && let Ok(taken) = room.try_for_response(len)
        {
            return form.answer_whole(&room, &response, len, taken);
        }

        let size = Size { own_bytes: own_bytes(&response), shared_bytes: len };
        let response = in_pieces(form, room, size, move |outgoing| {
            Box::pin(async move {
                outgoing.write_prefix(len).await?;
                outgoing.write_txn(&response).await
            })
        });
        Ok(Box::pin(response).await)
    }
}

/// The memory that the response to a read does not share with the store.
fn own_bytes(txn: &TxnResponse) -> usize {
    let of_key =
        |kv: &KeyValue| size_of::<KeyValue>() + kv.key.len() + kv.value.len().min(COPIED_VALUE_BYTES_MAX);
    let of_step = |step: &ResponseOp| match &step.response {
        Some(response_op::Response::ResponseRange(range)) => range.kvs.iter().map(of_key).sum(),
        Some(response_op::Response::ResponseTxn(inner)) => own_bytes(inner),
        _ => 0,
    };
    txn.responses.iter().map(|step| size_of::<ResponseOp>() + of_step(step)).sum()
}

/// The memory of a response that is not encoded yet.
struct Size {
    own_bytes: usize,
    shared_bytes: usize,
}

async fn in_pieces(
    form: Form,
    room: Room,
    Size { own_bytes, shared_bytes }: Size,
    write: impl FnOnce(&Outgoing) -> BoxFuture<'_, Result<()>> + Send + 'static,
) -> Response<Body> {
    let is_long = shared_bytes > WHOLE_LISTING_BYTES_MAX;
    let mut of_values = None;
    if is_long && room.shared.gateway.is_memory_short() {
        of_values = room.for_message(Use::HugeResponse, shared_bytes).await;
    }
    let of_keys = room.for_message(Use::Keys, own_bytes).await;

    form.answer_from_task(room, move |outgoing| {
        Box::pin(async move {
            let _of_keys = of_keys;
            tokio::select! {
                written = write(outgoing) => written,
                lack = keep_values(&outgoing.room, shared_bytes, of_values), if is_long => Err(lack),
            }
        })
    })
}

/// Holds room for values of so many bytes once the node is short of memory. Returns only if there is none.
async fn keep_values(room: &Room, bytes: usize, mut taken: Option<Taken>) -> Status {
    while taken.is_none() {
        sleep(MEMORY_POLL).await;
        if room.shared.gateway.is_memory_short() {
            let Ok(granted) = timeout(MEMORY_POLL, room.for_message(Use::HugeResponse, bytes)).await else {
                let reason =
                    "this node is short of memory, and its clients are reading too many long responses";
                return Status::own(Code::Unavailable, reason);
            };
            taken = granted;
        }
    }
    std::future::pending().await
}

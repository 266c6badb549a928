//! The response to a Range, or to a transaction that only reads. Unless it is short and has room at once, it is
//! encoded in [pieces](crate::pieces): kube-apiserver has to list all that the store has accepted.
//!
//! A listing shares its values with the store, and so keeps those in memory that are replaced meanwhile. They take room
//! only while the node is short of memory.

use axum::body::Body;
use http::Response;
use prost::Message as _;
use tokio::time::{sleep, timeout};
use vaylix_etcd_proto::etcdserverpb::{RangeResponse, ResponseHeader, ResponseOp, TxnResponse, response_op};
use vaylix_fairness::{HeldRoom, Need};
use vaylix_services::BoxFuture;
use vaylix_services::etcd::Listing;

use crate::kv::key_value;
use crate::limits::{LISTING_WAIT_MAX, MEMORY_POLL, UNCHARGED_RESPONSE_BYTES, WHOLE_LISTING_BYTES_MAX};
use crate::outgoing::{Form, Outgoing, Respond, Written};
use crate::pieces::{KVS, piece, txn_len};
use crate::room::Room;
use crate::status::{Code, Result, Status};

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
            && let Some(held) = room.try_for_response(listing.bytes)
        {
            let response = RangeResponse { kvs: listing.keys_from(0).map(key_value).collect(), ..head };
            return form.answer_whole(&room, &response, response.encoded_len(), held);
        }

        let size = Size { own_bytes: own_bytes(&listing), shared_bytes: listing.bytes };
        let response = in_pieces(form, room, size, move |outgoing| {
            Box::pin(async move {
                if outgoing.is_grpc() {
                    outgoing.write_prefix(head.encoded_len() + encoded_len(&listing).await).await?;
                }
                outgoing.write_list(&head, KVS, |first| listing.keys_from(first).map(key_value)).await
            })
        });
        Box::pin(response).await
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
pub(crate) enum Transacted {
    Written(Written<TxnResponse>),
    /// The ranges of the response have no keys. Those are in the listings, in the order of the steps.
    Read(TxnResponse, Vec<Listing>),
}

impl Respond for Transacted {
    async fn respond(self, form: Form, room: Room) -> Result<Response<Body>> {
        let (mut response, listings) = match self {
            Self::Written(written) => return written.respond(form, room).await,
            Self::Read(response, listings) => (response, listings),
        };
        let bytes = response.encoded_len() + listings.iter().map(|listing| listing.bytes).sum::<usize>();
        if bytes <= WHOLE_LISTING_BYTES_MAX
            && let Some(held) = room.try_for_response(bytes)
        {
            add_keys(&mut response, &mut listings.iter());
            return form.answer_whole(&room, &response, response.encoded_len(), held);
        }

        let of_step = |listing| size_of::<ResponseOp>() + own_bytes(listing);
        let size = Size { own_bytes: listings.iter().map(of_step).sum(), shared_bytes: bytes };
        let response = in_pieces(form, room, size, move |outgoing| {
            Box::pin(async move {
                let mut measured = Vec::with_capacity(listings.len());
                for listing in listings {
                    // JSON has no lengths.
                    let len = if outgoing.is_grpc() { encoded_len(&listing).await } else { 0 };
                    measured.push((listing, len));
                }
                outgoing.write_prefix(txn_len(&response, &mut measured.iter())).await?;
                outgoing.write_txn(&response, &mut measured.iter()).await
            })
        });
        Box::pin(response).await
    }
}

/// Gives each range of a transaction the keys of the next listing.
fn add_keys(txn: &mut TxnResponse, listings: &mut std::slice::Iter<'_, Listing>) {
    for step in &mut txn.responses {
        if let Some(response_op::Response::ResponseTxn(inner)) = &mut step.response {
            add_keys(inner, listings);
        } else if let Some(response_op::Response::ResponseRange(range)) = &mut step.response {
            let listing = listings.next().expect("each range has a listing");
            range.kvs = listing.keys_from(0).map(key_value).collect();
        }
    }
}

/// The memory that a listing does not share with the store: a reference to each key.
fn own_bytes(listing: &Listing) -> usize {
    size_of::<Listing>() + listing.keys_from(0).len() * size_of::<usize>()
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
) -> Result<Response<Body>> {
    let is_long = shared_bytes > WHOLE_LISTING_BYTES_MAX;
    // One listing leaves room for others, however long it is.
    let shared_bytes = shared_bytes.min(room.responses().share_bytes() / 2);
    let mut of_values = None;
    if is_long && room.shared.gateway.is_memory_short() {
        of_values = Some(room.responses().reserve(room.user, shared_bytes).await);
    }

    // A read of many keys still has its turn, so only a few long lists wait here.
    let mut of_keys = HeldRoom::default();
    if own_bytes > UNCHARGED_RESPONSE_BYTES {
        let taken = room.responses().take(room.user, own_bytes, Need::Required);
        of_keys = timeout(LISTING_WAIT_MAX, taken).await.map_err(|_| Status::TOO_MANY_REQUESTS)?;
    }

    Ok(form.answer_from_task(room, move |outgoing| {
        Box::pin(async move {
            let _of_keys = of_keys;
            tokio::select! {
                written = write(outgoing) => written,
                lack = keep_values(&outgoing.room, shared_bytes, of_values), if is_long => Err(lack),
            }
        })
    }))
}

/// Holds room for values of so many bytes once the node is short of memory. Returns only if there is none.
async fn keep_values(room: &Room, bytes: usize, mut taken: Option<HeldRoom>) -> Status {
    while taken.is_none() {
        sleep(MEMORY_POLL).await;
        if room.shared.gateway.is_memory_short() {
            let Ok(granted) = timeout(MEMORY_POLL, room.responses().reserve(room.user, bytes)).await else {
                let reason =
                    "this node is short of memory, and its clients are reading too many long responses";
                return Status::own(Code::Unavailable, reason);
            };
            taken = Some(granted);
        }
    }
    std::future::pending().await
}

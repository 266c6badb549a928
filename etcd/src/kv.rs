//! The service KV.

use prost::Message;
use vaylix_etcd_proto::etcdserverpb::response_op::Response;
use vaylix_etcd_proto::etcdserverpb::{
    CompactionRequest, CompactionResponse, DeleteRangeRequest, DeleteRangeResponse, PutRequest, PutResponse,
    RangeRequest, RangeResponse, ResponseHeader, ResponseOp, TxnRequest, TxnResponse,
};
use vaylix_etcd_proto::mvccpb;
use vaylix_fairness::HeldRoom;
use vaylix_services::Work;
use vaylix_services::etcd::{self, Answer, Change, Content, KeyValue, Step, Txn};

use crate::checks;
use crate::limits::{PIECE_BYTES, UNRESERVED_KEYS_MAX, WRITE_RESPONSE_BYTES_MAX};
use crate::listing::{Listed, Transacted};
use crate::outgoing::Written;
use crate::request::Request;
use crate::status::{Code, Result, Status};

pub(crate) async fn range(request: &mut Request, message: RangeRequest) -> Result<Listed> {
    let is_serializable = message.serializable;
    let range = checks::range(message)?;
    let charge = request.caller.await_limit(Work::Range(&range)).await?;
    let (listing, revision) = request.list(range, is_serializable).await?;
    charge.add_bytes(|| listing.bytes);
    Ok(Listed { header: request.header(revision), listing })
}

pub(crate) async fn put(request: &mut Request, message: PutRequest) -> Result<Written<PutResponse>> {
    let len = message.encoded_len();
    match write_one(request, checks::put(message)?, len).await? {
        (Some(Response::ResponsePut(response)), reserved) => Ok(Written { response, reserved }),
        _ => Err(unexpected()),
    }
}

pub(crate) async fn delete_range(
    request: &mut Request,
    message: DeleteRangeRequest,
) -> Result<Written<DeleteRangeResponse>> {
    let len = message.encoded_len();
    match write_one(request, checks::delete(message)?, len).await? {
        (Some(Response::ResponseDeleteRange(response)), reserved) => Ok(Written { response, reserved }),
        _ => Err(unexpected()),
    }
}

pub(crate) async fn txn(request: &mut Request, message: TxnRequest) -> Result<Transacted> {
    let len = message.encoded_len();
    let is_serializable = checks::is_serializable(&message);
    let txn = checks::txn(message, request.origin.shared.settings.branch_len_max)?;
    if txn.writes() {
        let (answer, revision, reserved) = write(request, txn, len).await?;
        let response = txn_response(answer, request.header(revision))?;
        return Ok(Transacted::Written(Written { response, reserved }));
    }

    let charge = request.caller.await_limit(Work::Txn(&txn)).await?;
    let ((answer, listings), revision) = request.list_txn(txn, is_serializable).await?;
    charge.add_bytes(|| listings.iter().map(|listing| listing.bytes).sum());
    Ok(Transacted::Read(txn_response(answer, request.header(revision))?, listings))
}

fn txn_response(answer: Answer, header: Option<ResponseHeader>) -> Result<TxnResponse> {
    match response(answer, header) {
        Some(Response::ResponseTxn(response)) => Ok(response),
        _ => Err(unexpected()),
    }
}

pub(crate) async fn compact(request: &mut Request, message: CompactionRequest) -> Result<CompactionResponse> {
    let (_, revision) = change(request, Change::Compact(message.revision)).await?;
    Ok(CompactionResponse { header: request.header(revision) })
}

/// Has the leader make a change. Returns the answer and its revision.
pub(crate) async fn change(request: &mut Request, change: Change) -> Result<(Answer, u64)> {
    let charge = request.caller.await_limit(Work::Change(&change)).await?;
    let outcome = request
        .origin
        .shared
        .etcd
        .call(&mut request.caller, &etcd::LeaderCall::Change(change))
        .await
        .map_err(Status::from);
    match &outcome {
        Ok((answer, _)) => charge.add_bytes(|| returned_bytes(answer)),
        Err(status) => request.origin.shared.metrics.count_failed_change(status),
    }
    outcome
}

fn returned_bytes(answer: &Answer) -> usize {
    match answer {
        Answer::Range { keys, .. } | Answer::Delete { previous: keys, .. } => bytes_of(keys),
        Answer::Put(previous) => bytes_of(previous.as_slice()),
        Answer::Txn { answers, .. } => answers.iter().map(returned_bytes).sum(),
        Answer::Lease { .. } | Answer::Done => 0,
    }
}

/// The bytes of keys and their values.
pub(crate) fn bytes_of(keys: &[KeyValue]) -> usize {
    keys.iter().map(|found| found.key.len() + found.value.len()).sum()
}

/// Executes the transaction of a request of `len` bytes. Returns the answer, its revision, and its room.
async fn write(request: &mut Request, txn: Txn, len: usize) -> Result<(Answer, u64, HeldRoom)> {
    if len > request.origin.shared.request_bytes_max {
        return Err(Status::TOO_LARGE);
    }
    let reserved = reserve_room(request, &txn).await?;
    let (answer, revision) = change(request, Change::Txn(txn)).await?;
    Ok((answer, revision, reserved))
}

/// Waits for the room of the response to a write.
async fn reserve_room(request: &Request, txn: &Txn) -> Result<HeldRoom> {
    let keys_max = txn.steps().map(returned_keys_max).fold(0, u64::saturating_add);
    if keys_max == 0 {
        return Ok(HeldRoom::default());
    }
    let shared = &request.origin.shared;
    let room = shared.gateway.response_room();
    let user = request.user();
    // The estimate may have to wait for the state. Kubernetes and locks return a key or two with each write.
    if keys_max <= UNRESERVED_KEYS_MAX && room.page_bytes_max(user) >= PIECE_BYTES {
        return Ok(HeldRoom::default());
    }
    let bytes = shared.etcd.expected_bytes(txn).await?;
    Ok(Box::pin(room.reserve(user, bytes.min(WRITE_RESPONSE_BYTES_MAX))).await)
}

/// How many keys a step can return, without the steps that are nested in it.
fn returned_keys_max(step: &Step) -> u64 {
    match step {
        Step::Range(range) if range.content == Content::Count => 0,
        Step::Range(range) if range.span.is_one() => 1,
        Step::Range(range) if range.limit > 0 => range.limit,
        Step::Delete { span, returns_previous: true } if span.is_one() => 1,
        Step::Range(_) | Step::Delete { returns_previous: true, .. } => u64::MAX,
        Step::Put(put) => u64::from(put.returns_previous),
        Step::Delete { .. } | Step::Txn(_) => 0,
    }
}

async fn write_one(request: &mut Request, step: Step, len: usize) -> Result<(Option<Response>, HeldRoom)> {
    let (answer, revision, reserved) = write(request, Txn::of(step), len).await?;
    Ok((only(request, answer, revision), reserved))
}

/// The response to the one step of a transaction.
fn only(request: &Request, answer: Answer, revision: u64) -> Option<Response> {
    let Answer::Txn { mut answers, .. } = answer else { return None };
    response(answers.pop()?, request.header(revision))
}

fn response(answer: Answer, header: Option<ResponseHeader>) -> Option<Response> {
    let all = |keys: Vec<KeyValue>| keys.into_iter().map(key_value).collect();
    Some(match answer {
        Answer::Range { keys, has_more, count } => Response::ResponseRange(RangeResponse {
            header,
            kvs: all(keys),
            more: has_more,
            count: count.cast_signed(),
        }),
        Answer::Put(previous) => {
            Response::ResponsePut(PutResponse { header, prev_kv: previous.map(key_value) })
        }
        Answer::Delete { count, previous } => Response::ResponseDeleteRange(DeleteRangeResponse {
            header,
            deleted: count.cast_signed(),
            prev_kvs: all(previous),
        }),
        Answer::Txn { succeeded, answers } => {
            // Kubernetes takes the revision of a write from the header of its step.
            let inner = header
                .map(|header| ResponseHeader { revision: header.revision, ..ResponseHeader::default() });
            let responses =
                answers.into_iter().map(|answer| ResponseOp { response: response(answer, inner) });
            Response::ResponseTxn(TxnResponse { header, succeeded, responses: responses.collect() })
        }
        Answer::Lease { .. } | Answer::Done => return None,
    })
}

pub(crate) fn key_value(
    KeyValue { key, value, created, modified, version, lease }: KeyValue,
) -> mvccpb::KeyValue {
    mvccpb::KeyValue {
        key,
        value,
        create_revision: created.cast_signed(),
        mod_revision: modified.cast_signed(),
        version: version.cast_signed(),
        lease: lease.cast_signed(),
    }
}

/// The gateway has answered something else than was asked.
pub(crate) fn unexpected() -> Status {
    Status::own(Code::Internal, "the response type does not match the call")
}

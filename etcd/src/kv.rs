//! The service KV.

use prost::Message;
use vaylix_access::etcd::{self, Answer, Change, KeyValue, Step, Txn};
use vaylix_etcd_proto::etcdserverpb::response_op::Response;
use vaylix_etcd_proto::etcdserverpb::{
    CompactionRequest, CompactionResponse, DeleteRangeRequest, DeleteRangeResponse, PutRequest, PutResponse,
    RangeRequest, RangeResponse, ResponseHeader, ResponseOp, TxnRequest, TxnResponse,
};
use vaylix_etcd_proto::mvccpb;

use crate::checks;
use crate::listing::{Listed, Transacted};
use crate::request::Request;
use crate::status::{Code, Result, Status};

pub(crate) async fn range(request: &mut Request, message: RangeRequest) -> Result<Listed> {
    let is_serializable = message.serializable;
    let (listing, revision) = request.list(checks::range(message)?, is_serializable).await?;
    Ok(Listed { header: request.header(revision), listing })
}

pub(crate) async fn put(request: &mut Request, message: PutRequest) -> Result<PutResponse> {
    let len = message.encoded_len();
    match write_one(request, checks::put(message)?, len).await? {
        Some(Response::ResponsePut(response)) => Ok(response),
        _ => Err(unexpected()),
    }
}

pub(crate) async fn delete_range(
    request: &mut Request,
    message: DeleteRangeRequest,
) -> Result<DeleteRangeResponse> {
    let len = message.encoded_len();
    match write_one(request, checks::delete(message)?, len).await? {
        Some(Response::ResponseDeleteRange(response)) => Ok(response),
        _ => Err(unexpected()),
    }
}

pub(crate) async fn txn(request: &mut Request, message: TxnRequest) -> Result<Transacted> {
    let len = message.encoded_len();
    let is_serializable = checks::is_serializable(&message);
    let txn = checks::txn(message, request.origin.shared.settings.branch_len_max)?;
    let has_written = txn.writes();
    let (answer, revision) = if has_written {
        write(request, txn, len).await?
    } else {
        request.read(txn, is_serializable).await?
    };
    match response(answer, request.header(revision)) {
        Some(Response::ResponseTxn(response)) => Ok(Transacted { response, has_written }),
        _ => Err(unexpected()),
    }
}

pub(crate) async fn compact(request: &mut Request, message: CompactionRequest) -> Result<CompactionResponse> {
    let (_, revision) = change(request, Change::Compact(message.revision)).await?;
    Ok(CompactionResponse { header: request.header(revision) })
}

/// Has the leader make a change. Returns the answer and its revision.
pub(crate) async fn change(request: &mut Request, change: Change) -> Result<(Answer, u64)> {
    let outcome = request
        .origin
        .shared
        .etcd
        .call(&mut request.caller, &etcd::LeaderCall::Change(change))
        .await
        .map_err(Status::from);
    outcome.inspect_err(|status| request.origin.shared.metrics.count_failed_change(status))
}

/// Executes the transaction of a request of `len` bytes.
async fn write(request: &mut Request, txn: Txn, len: usize) -> Result<(Answer, u64)> {
    if len > request.origin.shared.request_bytes_max {
        return Err(Status::TOO_LARGE);
    }
    change(request, Change::Txn(txn)).await
}

async fn write_one(request: &mut Request, step: Step, len: usize) -> Result<Option<Response>> {
    let (answer, revision) = write(request, Txn::of(step), len).await?;
    Ok(only(request, answer, revision))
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

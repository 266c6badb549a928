//! etcd's requests about keys as those of the engine. What etcd refuses by its form is refused here, in the
//! same order.

use std::collections::BTreeMap;

use bytes::Bytes;
use vaylix_etcd_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use vaylix_etcd_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use vaylix_etcd_proto::etcdserverpb::request_op::Request;
use vaylix_etcd_proto::etcdserverpb::{self as pb, DeleteRangeRequest, PutRequest, RangeRequest, TxnRequest};
use vaylix_services::etcd::{
    Compare, Content, DEPTH_MAX, Operand, Put, Range, Relation, Sort, Span, Step, Txn,
};

use crate::limits::TXN_WEIGHT_MAX;
use crate::status::{Code, Result, Status};

pub(crate) fn span(key: Bytes, end: Bytes) -> Result<Span> {
    if key.is_empty() { Err(Status::EMPTY_KEY) } else { Ok(Span { key, end }) }
}

pub(crate) fn range(request: RangeRequest) -> Result<Range> {
    let span = span(request.key, request.range_end)?;
    let order = SortOrder::try_from(request.sort_order).map_err(|_| Status::INVALID_SORT)?;
    let sort = match SortTarget::try_from(request.sort_target).map_err(|_| Status::INVALID_SORT)? {
        SortTarget::Key => Sort::Key,
        SortTarget::Version => Sort::Version,
        SortTarget::Create => Sort::Created,
        SortTarget::Mod => Sort::Modified,
        SortTarget::Value => Sort::Value,
    };
    Ok(Range {
        span,
        revision: request.revision.try_into().unwrap_or(0),
        limit: request.limit.try_into().unwrap_or(0),
        sort,
        is_descending: order == SortOrder::Descend,
        content: match (request.count_only, request.keys_only) {
            (true, _) => Content::Count,
            (false, true) => Content::Keys,
            (false, false) => Content::All,
        },
        created: (request.min_create_revision, request.max_create_revision),
        modified: (request.min_mod_revision, request.max_mod_revision),
    })
}

pub(crate) fn put(request: PutRequest) -> Result<Step> {
    if request.key.is_empty() {
        return Err(Status::EMPTY_KEY);
    }
    if request.ignore_value && !request.value.is_empty() {
        return Err(Status::VALUE_PROVIDED);
    }
    if request.ignore_lease && request.lease != 0 {
        return Err(Status::LEASE_PROVIDED);
    }
    Ok(Step::Put(Put {
        key: request.key.into(),
        value: (!request.ignore_value).then_some(request.value),
        lease: (!request.ignore_lease).then_some(request.lease.cast_unsigned()),
        returns_previous: request.prev_kv,
    }))
}

pub(crate) fn delete(request: DeleteRangeRequest) -> Result<Step> {
    Ok(Step::Delete { span: span(request.key, request.range_end)?, returns_previous: request.prev_kv })
}

/// A transaction whose branches may have `len_max` steps.
pub(crate) fn txn(request: TxnRequest, len_max: usize) -> Result<Txn> {
    let txn = nested(request, len_max, DEPTH_MAX)?;
    if weight(&txn, 1) > TXN_WEIGHT_MAX {
        return Err(Status::TOO_MANY_OPERATIONS);
    }
    for branch in txn.all().flat_map(|txn| [&txn.success, &txn.failure]) {
        check_overlaps(branch)?;
    }
    if txn.writes() && txn.steps().any(|step| matches!(step, Step::Range(range) if range.revision > 0)) {
        return Err(Status::own(
            Code::Unimplemented,
            "a transaction that writes cannot read at a specific revision",
        ));
    }
    Ok(txn)
}

/// Whether the node may answer from its own state: all steps are reads that allow it.
pub(crate) fn is_serializable(request: &TxnRequest) -> bool {
    let mut steps = request.success.iter().chain(&request.failure).peekable();
    steps.peek().is_some()
        && steps.all(|step| matches!(&step.request, Some(Request::RequestRange(range)) if range.serializable))
}

/// See [`TXN_WEIGHT_MAX`]. The outermost transaction has the `depth` 1.
fn weight(txn: &Txn, depth: usize) -> usize {
    let of_step =
        |step: &Step| depth + if let Step::Txn(nested) = step { weight(nested, depth + 1) } else { 0 };
    depth * txn.compares.len() + txn.success.iter().chain(&txn.failure).map(of_step).sum::<usize>()
}

/// A transaction whose branches may have `len_max` steps, with `depth_max` levels.
fn nested(request: TxnRequest, len_max: usize, depth_max: usize) -> Result<Txn> {
    let len = request.compare.len().max(request.success.len()).max(request.failure.len());
    let len_max = len_max.checked_sub(len).ok_or(Status::TOO_MANY_OPERATIONS)?;
    let too_deep = || {
        Status::own(
            Code::InvalidArgument,
            format_args!("transactions can be nested at most {DEPTH_MAX} deep"),
        )
    };
    let depth_max = depth_max.checked_sub(1).ok_or_else(too_deep)?;
    let step = |operation: pb::RequestOp| match operation.request.ok_or(Status::KEY_NOT_FOUND)? {
        Request::RequestRange(request) => range(request).map(Step::Range),
        Request::RequestPut(request) => put(request),
        Request::RequestDeleteRange(request) => delete(request),
        Request::RequestTxn(request) => nested(request, len_max, depth_max).map(Step::Txn),
    };
    Ok(Txn {
        compares: request.compare.into_iter().map(compare).collect::<Result<_>>()?,
        success: request.success.into_iter().map(step).collect::<Result<_>>()?,
        failure: request.failure.into_iter().map(step).collect::<Result<_>>()?,
    })
}

fn compare(compare: pb::Compare) -> Result<Compare> {
    let span = span(compare.key, compare.range_end)?;
    let unknown = |_| Status::own(Code::InvalidArgument, "a comparison has an unknown target or result");
    let relation = match CompareResult::try_from(compare.result).map_err(unknown)? {
        CompareResult::Equal => Relation::Equal,
        CompareResult::Greater => Relation::Greater,
        CompareResult::Less => Relation::Less,
        CompareResult::NotEqual => Relation::NotEqual,
    };
    // As in etcd, an operand of another kind than the target counts as zero.
    let operand = match (CompareTarget::try_from(compare.target).map_err(unknown)?, compare.target_union) {
        (CompareTarget::Version, Some(TargetUnion::Version(version))) => Operand::Version(version),
        (CompareTarget::Version, _) => Operand::Version(0),
        (CompareTarget::Create, Some(TargetUnion::CreateRevision(revision))) => Operand::Created(revision),
        (CompareTarget::Create, _) => Operand::Created(0),
        (CompareTarget::Mod, Some(TargetUnion::ModRevision(revision))) => Operand::Modified(revision),
        (CompareTarget::Mod, _) => Operand::Modified(0),
        (CompareTarget::Value, Some(TargetUnion::Value(value))) => Operand::Value(value),
        (CompareTarget::Value, _) => Operand::Value(Bytes::new()),
        (CompareTarget::Lease, Some(TargetUnion::Lease(lease))) => Operand::Lease(lease),
        (CompareTarget::Lease, _) => Operand::Lease(0),
    };
    Ok(Compare { span, relation, operand })
}

/// Refuses a branch in which one step may put a key that another one puts or deletes. So a revision has one
/// event for each key, and it tells all that has happened.
fn check_overlaps(branch: &[Step]) -> Result<()> {
    if branch.len() < 2 {
        return Ok(());
    }
    let (mut puts, mut deletes) = (BTreeMap::new(), Vec::new());
    for (position, step) in branch.iter().enumerate() {
        let inner = if let Step::Txn(nested) = step { Some(nested.steps()) } else { None };
        for step in inner.into_iter().flatten().chain([step]) {
            match step {
                Step::Put(put) if *puts.entry(&*put.key).or_insert(position) != position => {
                    return Err(Status::DUPLICATE_KEY);
                }
                Step::Delete { span, .. } => deletes.push((span, position)),
                _ => {}
            }
        }
    }
    let puts = Vec::from_iter(puts);
    let runs: Vec<_> = puts.chunk_by(|one, other| one.1 == other.1).collect();
    // Of two runs that follow each other, one is that of another step.
    let hits_put = |(span, position): &(&Span, usize)| {
        let is_before = |(key, _): &(&[u8], usize)| **key < *span.key;
        let later = &runs[runs.partition_point(|run| run.last().is_some_and(is_before))..];
        let mut firsts = later.iter().take(2).map(|run| run[run.partition_point(is_before)]);
        firsts.any(|(key, other)| other != *position && span.contains(key))
    };
    if deletes.iter().any(hits_put) { Err(Status::DUPLICATE_KEY) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::BRANCH_LEN_DEFAULT;

    fn step(request: Request) -> pb::RequestOp {
        pb::RequestOp { request: Some(request) }
    }

    fn write(key: &'static str) -> pb::RequestOp {
        step(Request::RequestPut(PutRequest { key: key.into(), ..PutRequest::default() }))
    }

    fn erase(key: &'static str, end: &'static str) -> pb::RequestOp {
        step(Request::RequestDeleteRange(DeleteRangeRequest {
            key: key.into(),
            range_end: end.into(),
            prev_kv: false,
        }))
    }

    fn either(success: Vec<pb::RequestOp>, failure: Vec<pb::RequestOp>) -> pb::RequestOp {
        step(Request::RequestTxn(TxnRequest { compare: Vec::new(), success, failure }))
    }

    fn refusal(success: Vec<pb::RequestOp>) -> Option<Status> {
        txn(TxnRequest { success, ..TxnRequest::default() }, BRANCH_LEN_DEFAULT).err()
    }

    #[test]
    fn no_path_of_a_transaction_writes_a_key_twice() {
        let twice = Some(Status::DUPLICATE_KEY);
        assert_eq!(refusal(vec![write("a"), write("a")]), twice);
        assert_eq!(refusal(vec![write("b"), erase("a", "\0")]), twice);
        assert_eq!(refusal(vec![either(vec![], vec![erase("a", "c")]), write("b")]), twice);
        assert_eq!(refusal(vec![either(vec![write("a"), write("a")], vec![])]), twice);
        assert_eq!(
            refusal(vec![either(vec![write("a")], vec![write("a"), erase("b", "")]), write("c")]),
            None
        );
        assert_eq!(refusal(vec![erase("a", "b"), erase("a", ""), write("b")]), None);
        let own = |end| either(vec![write("a"), write("b"), write("c"), write("e")], vec![erase("b", end)]);
        assert_eq!(refusal(vec![own("d"), write("d")]), None);
        assert_eq!(refusal(vec![own("e"), write("d")]), twice);
    }

    #[test]
    fn nesting_is_bounded_in_depth_and_in_total() {
        let deep = |levels| (1..levels).fold(vec![write("a")], |inner, _| vec![either(inner, vec![])]);
        assert_eq!(refusal(deep(DEPTH_MAX)), None);
        assert_eq!(refusal(deep(DEPTH_MAX + 1)).unwrap().code, Code::InvalidArgument);
        let wide = |len, inner| vec![either(vec![inner; len], vec![erase("a", ""); len]); len];
        assert_eq!(refusal(wide(64, erase("a", ""))), None, "the widest that etcd takes in two levels");
        assert_eq!(refusal(wide(65, erase("a", ""))), Some(Status::TOO_MANY_OPERATIONS));
        let third = either(vec![erase("a", ""); 30], vec![]);
        assert_eq!(refusal(wide(30, third)), Some(Status::TOO_MANY_OPERATIONS));
    }
}

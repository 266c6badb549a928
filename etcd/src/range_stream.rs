//! RangeStream of etcd 3.7: the answer of Range in parts. The last part has the header, `more` and `count`.

use vaylix_etcd_proto::etcdserverpb::{RangeRequest, RangeResponse, RangeStreamResponse};
use vaylix_services::Work;
use vaylix_services::etcd::Sort;

use crate::checks;
use crate::incoming::Incoming;
use crate::kv::{bytes_of, key_value};
use crate::limits::{SLICE_BYTES, STREAM_PART_BYTES};
use crate::outgoing::Outgoing;
use crate::request::Request;
use crate::room::Taken;
use crate::status::{Result, Status};

pub(crate) async fn range_stream(
    mut request: Request,
    mut incoming: Incoming,
    outgoing: &Outgoing,
) -> Result<()> {
    let message: RangeRequest = incoming.only().await?;
    let is_serializable = message.serializable;
    let range = checks::range(message)?;
    // After these refusals, as from etcd, clients fall back to Range.
    if range.sort != Sort::Key || range.is_descending {
        return Err(Status::SORTED_STREAM);
    }
    if range.created != (0, 0) || range.modified != (0, 0) {
        return Err(Status::FILTERED_STREAM);
    }
    let charge = request.caller.await_limit(Work::Range(&range)).await?;
    let room = request.room();
    let mut counting = None;
    let turn = Box::pin(async { counting = room.for_long_read().await });
    let mut parts =
        request.origin.shared.etcd.begin_range(&mut request.caller, range, is_serializable, turn).await?;
    drop(counting);
    loop {
        // In this order, a client that does not read holds no turn of its user, and only small parts outside of its room.
        outgoing.wait_until_taken().await?;
        let turn = room.for_long_read().await;
        let has_room = room.try_for_response(STREAM_PART_BYTES).is_some();
        let bytes_max = if has_room { STREAM_PART_BYTES } else { SLICE_BYTES };
        let keys = request.origin.shared.etcd.next_part(&mut request.caller, &mut parts, bytes_max).await?;
        charge.add_bytes(|| bytes_of(&keys));
        let _turn = turn.map(Taken::of_connection);
        let mut part =
            RangeResponse { kvs: keys.into_iter().map(key_value).collect(), ..RangeResponse::default() };
        if parts.has_ended() {
            part.header = request.header(parts.revision);
            part.more = parts.has_more;
            part.count = parts.count.cast_signed();
        }
        outgoing.send(&RangeStreamResponse { range_response: Some(part) }).await?;
        if parts.has_ended() {
            return Ok(());
        }
    }
}

//! A client of etcd's API that stays with one node, and records its calls.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use vaylix_checker::etcd::{Record, Unanswered};
use vaylix_checker::replay::{Saw, Step};
use vaylix_etcd_proto::etcdserverpb::compare::{CompareTarget, TargetUnion};
use vaylix_etcd_proto::etcdserverpb::{
    Compare, DeleteRangeRequest, DeleteRangeResponse, LeaseGrantRequest, LeaseGrantResponse, PutRequest,
    PutResponse, RangeRequest, RangeResponse, RequestOp, TxnRequest, TxnResponse, request_op, response_op,
};
use vaylix_etcd_proto::mvccpb::KeyValue;
use vaylix_testkit::wait::POLL_INTERVAL;

use super::connection::{Connection, Failure, prefix_end, revision_of};
use super::{KEYS, PREFIX, Shared, number, roll};

type Seen = Vec<(String, Saw)>;
type Writes = Vec<(String, Option<i64>)>;

/// Which state a read asks for.
#[derive(Clone, Copy)]
enum Read {
    Linearizable,
    Serializable,
    /// That of the answer before the last one.
    Old,
}

struct Caller {
    shared: Arc<Shared>,
    connection: Connection,
    record: Record,
    /// When the current call was invoked.
    invoked: u64,
    /// The keys at the last read.
    listed: Vec<KeyValue>,
}

pub(super) async fn run(shared: Arc<Shared>, node: usize, address: SocketAddr) -> Record {
    let connection = Connection::new(address);
    let mut caller = Caller { shared, connection, record: Record::default(), invoked: 0, listed: Vec::new() };
    while !caller.shared.stop.load(Ordering::Relaxed) {
        if caller.call().await.is_ok() {
            caller.shared.answers[node].fetch_add(1, Ordering::Relaxed);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    caller.record
}

impl Caller {
    async fn call(&mut self) -> Result<(), Failure> {
        let value = self.shared.next_value();
        let choice = roll(value, 12 * KEYS.len());
        let [key, other] = [choice, choice + 2].map(|at| KEYS[at % KEYS.len()]);
        self.invoked = self.shared.now();
        match choice / KEYS.len() {
            0..3 => self.put(key, value).await,
            3..6 => self.compare_and_put(key, other, value).await,
            6 => self.delete(&key[..key.len() - 1]).await,
            7 | 8 => self.list(Read::Linearizable).await,
            9 => self.list(Read::Serializable).await,
            10 => self.list(Read::Old).await,
            // The grant and the end of a lease take revisions that have no events.
            _ => {
                let grant = LeaseGrantRequest { ttl: 1, id: 0 };
                self.connection
                    .call::<LeaseGrantResponse>("/etcdserverpb.Lease/LeaseGrant", grant)
                    .await
                    .map(drop)
            }
        }
    }

    async fn put(&mut self, key: &'static str, value: i64) -> Result<(), Failure> {
        let writes = vec![(key.to_owned(), Some(value))];
        let answer = self.connection.call("/etcdserverpb.KV/Put", put_request(key, value)).await;
        let PutResponse { header, prev_kv } = self.note_failure(answer, &[], &writes)?;
        self.note(revision_of(header), seen(key, prev_kv.as_slice()), writes);
        Ok(())
    }

    /// Changes two keys if the first is as at the last read. Otherwise reads it.
    async fn compare_and_put(
        &mut self,
        key: &'static str,
        other: &'static str,
        value: i64,
    ) -> Result<(), Failure> {
        let modified = self.listed.iter().find(|kv| kv.key == key).map_or(0, |kv| kv.mod_revision);
        let compared = |holds| vec![(key.to_owned(), Saw::Modified(u64::try_from(modified).unwrap(), holds))];
        let compare = Compare {
            key: key.into(),
            target: CompareTarget::Mod.into(),
            target_union: Some(TargetUnion::ModRevision(modified)),
            ..Compare::default()
        };
        let step = |request| RequestOp { request: Some(request) };
        let read = RangeRequest { key: key.into(), ..RangeRequest::default() };
        let request = TxnRequest {
            compare: vec![compare],
            success: [key, other]
                .map(|key| step(request_op::Request::RequestPut(put_request(key, value))))
                .to_vec(),
            failure: vec![step(request_op::Request::RequestRange(read))],
        };
        let writes = [key, other].map(|key| (key.to_owned(), Some(value))).to_vec();
        let answer = self.connection.call("/etcdserverpb.KV/Txn", request).await;
        let TxnResponse { header, succeeded, responses } =
            self.note_failure(answer, &compared(true), &writes)?;
        if succeeded {
            self.note(revision_of(header), compared(true), writes);
            return Ok(());
        }
        let Some(response_op::Response::ResponseRange(found)) = &responses[0].response else {
            panic!("a Range is answered with {responses:?}")
        };
        self.note(revision_of(header), [compared(false), seen(key, &found.kvs)].concat(), vec![]);
        self.listed.clone_from(&found.kvs);
        Ok(())
    }

    async fn delete(&mut self, prefix: &'static str) -> Result<(), Failure> {
        let writes: Writes = keys(prefix).map(|key| (key.to_owned(), None)).collect();
        let request = DeleteRangeRequest { key: prefix.into(), range_end: prefix_end(prefix), prev_kv: true };
        let answer = self.connection.call("/etcdserverpb.KV/DeleteRange", request).await;
        let DeleteRangeResponse { header, deleted, prev_kvs } = self.note_failure(answer, &[], &writes)?;
        self.note(revision_of(header), seen(prefix, &prev_kvs), if deleted > 0 { writes } else { vec![] });
        Ok(())
    }

    async fn list(&mut self, read: Read) -> Result<(), Failure> {
        let old = self
            .record
            .steps
            .iter()
            .nth_back(1)
            .map(|step| step.revision)
            .filter(|_| matches!(read, Read::Old));
        let request = RangeRequest {
            key: PREFIX.into(),
            range_end: prefix_end(PREFIX),
            revision: i64::try_from(old.unwrap_or(0)).unwrap(),
            serializable: matches!(read, Read::Serializable),
            ..RangeRequest::default()
        };
        let RangeResponse { header, kvs, .. } =
            self.connection.call("/etcdserverpb.KV/Range", request).await?;
        if !matches!(read, Read::Linearizable) {
            // Such a read must show the state at its revision, however long ago that was.
            self.invoked = 0;
        }
        self.note(old.unwrap_or(revision_of(header)), seen(PREFIX, &kvs), vec![]);
        self.listed = kvs;
        Ok(())
    }

    fn note(&mut self, revision: u64, saw: Seen, wrote: Writes) {
        let (invoked, returned) = (self.invoked, self.shared.now());
        // The header has the exact revision, also that of a read.
        self.record.steps.push(Step { invoked, returned, revision, is_read: false, saw, wrote });
    }

    fn note_failure<T>(
        &mut self,
        answer: Result<T, Failure>,
        needs: &[(String, Saw)],
        writes: &Writes,
    ) -> Result<T, Failure> {
        if matches!(answer, Err(Failure::Unknown)) {
            let write = Unanswered { invoked: self.invoked, needs: needs.to_vec(), writes: writes.clone() };
            self.record.unanswered.push(write);
        }
        answer
    }
}

fn put_request(key: &'static str, value: i64) -> PutRequest {
    PutRequest { key: key.into(), value: value.to_string().into(), prev_kv: true, ..PutRequest::default() }
}

fn keys(prefix: &str) -> impl Iterator<Item = &'static str> {
    KEYS.into_iter().filter(move |key| key.starts_with(prefix))
}

/// What a list of the keys with this prefix says about each of them.
fn seen(prefix: &str, list: &[KeyValue]) -> Seen {
    let of_key = |key: &str| {
        let found = list.iter().find(|kv| kv.key == key);
        let modified = found.map_or(0, |kv| u64::try_from(kv.mod_revision).unwrap());
        [Saw::Value(found.map(|kv| number(&kv.value))), Saw::Modified(modified, true)]
            .map(|saw| (key.to_owned(), saw))
    };
    keys(prefix).flat_map(of_key).collect()
}

//! One client, and its calls.

use std::net::SocketAddr;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use prost::Message;
use tokio_stream::StreamExt as _;
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::{Channel, Endpoint};
use tonic::{Request, Streaming};
use tonic_prost::ProstCodec;
use vaylix_etcd_proto::etcdserverpb::compare::{CompareTarget, TargetUnion};
use vaylix_etcd_proto::etcdserverpb::request_op::Request as Step;
use vaylix_etcd_proto::etcdserverpb::watch_request::RequestUnion;
use vaylix_etcd_proto::etcdserverpb::{
    Compare, PutRequest, PutResponse, RangeRequest, RangeResponse, RequestOp, ResponseHeader, TxnRequest,
    TxnResponse, WatchCreateRequest, WatchRequest, WatchResponse,
};

use crate::{Options, Workload};

const PREFIX: &str = "/registry/bench/";
const PREFIX_END: &str = "/registry/bench0";
/// The first keys are written this many at a time.
const KEYS_PER_TXN: usize = 100;

#[derive(Clone)]
pub(crate) struct Connection(Grpc<Channel>);

impl Connection {
    pub(crate) async fn open(node: SocketAddr) -> Result<Self> {
        let channel = Endpoint::from_shared(format!("http://{node}"))?.tcp_nodelay(true).connect().await?;
        Ok(Self(Grpc::new(channel).max_decoding_message_size(usize::MAX)))
    }

    async fn call<A: Message + Default + 'static>(
        &mut self,
        path: &'static str,
        request: impl Message + 'static,
    ) -> Result<A> {
        self.0.ready().await?;
        let path = PathAndQuery::from_static(path);
        Ok(self.0.unary(Request::new(request), path, ProstCodec::default()).await?.into_inner())
    }

    /// Returns the revision of a transaction that must succeed.
    async fn txn(&mut self, request: TxnRequest) -> Result<i64> {
        let response: TxnResponse = self.call("/etcdserverpb.KV/Txn", request).await?;
        ensure!(response.succeeded, "a comparison has failed");
        revision(response.header)
    }

    async fn range(&mut self, key: Bytes, range_end: Bytes, expected: usize) -> Result<()> {
        let request = RangeRequest { key, range_end, ..RangeRequest::default() };
        let RangeResponse { kvs, .. } = self.call("/etcdserverpb.KV/Range", request).await?;
        ensure!(kvs.len() == expected, "a Range has {} keys, not {expected}", kvs.len());
        Ok(())
    }

    async fn watch(&mut self, key: Bytes, start_revision: i64) -> Result<Streaming<WatchResponse>> {
        let create = WatchCreateRequest { key, start_revision, ..WatchCreateRequest::default() };
        let create = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        let requests = Request::new(tokio_stream::once(create).chain(tokio_stream::pending()));
        self.0.ready().await?;
        let path = PathAndQuery::from_static("/etcdserverpb.Watch/Watch");
        let mut responses: Streaming<WatchResponse> =
            self.0.streaming(requests, path, ProstCodec::default()).await?.into_inner();
        let first = responses.message().await?.context("a watch has ended")?;
        ensure!(first.created && !first.canceled, "a watch is refused: {}", first.cancel_reason);
        Ok(responses)
    }
}

/// A key that only one client writes.
struct Key {
    name: Bytes,
    modified: i64,
    watch: Option<Streaming<WatchResponse>>,
}

pub(crate) struct Client {
    options: Options,
    connection: Connection,
    value: Bytes,
    /// It uses them in turn.
    keys: Vec<Key>,
    calls: usize,
}

impl Client {
    /// Writes the keys with these numbers, and watches each that comes with a connection.
    pub(crate) async fn prepare(
        options: Options,
        mut connection: Connection,
        numbers: Vec<(usize, Option<Connection>)>,
    ) -> Result<Self> {
        let (value, mut keys) = (Bytes::from(vec![b'x'; options.value_size]), Vec::new());
        let name = |number: usize| Bytes::from(format!("{PREFIX}{number:08}"));
        for some in numbers.chunks(KEYS_PER_TXN) {
            let puts = some.iter().map(|(number, _)| step(Step::RequestPut(put(name(*number), &value))));
            let modified =
                connection.txn(TxnRequest { success: puts.collect(), ..TxnRequest::default() }).await?;
            for (number, watching) in some {
                let watch = match watching.clone() {
                    Some(mut watching) => Some(watching.watch(name(*number), modified + 1).await?),
                    None => None,
                };
                keys.push(Key { name: name(*number), modified, watch });
            }
        }
        Ok(Self { options, connection, value, keys, calls: 0 })
    }

    pub(crate) async fn call(&mut self) -> Result<()> {
        let at = self.calls % self.keys.len();
        self.calls += 1;
        let (key, connection) = (&mut self.keys[at], &mut self.connection);
        let name = key.name.clone();
        match self.options.workload {
            Workload::Put | Workload::Watch => {
                let PutResponse { header, .. } =
                    connection.call("/etcdserverpb.KV/Put", put(name, &self.value)).await?;
                key.modified = revision(header)?;
            }
            Workload::ComparePut => {
                key.modified = connection.txn(update(name, key.modified, &self.value)).await?
            }
            Workload::Get => connection.range(name, Bytes::new(), 1).await?,
            Workload::List => connection.range(PREFIX.into(), PREFIX_END.into(), self.options.keys).await?,
        }
        if let Some(watch) = &mut key.watch {
            let events = watch.message().await?.context("a watch has ended")?.events;
            let revisions = events.iter().flat_map(|event| &event.kv).map(|kv| kv.mod_revision);
            ensure!(revisions.eq([key.modified]), "a watch has got {events:?} for revision {}", key.modified);
        }
        Ok(())
    }
}

fn put(key: Bytes, value: &Bytes) -> PutRequest {
    PutRequest { key, value: value.clone(), ..PutRequest::default() }
}

fn step(request: Step) -> RequestOp {
    RequestOp { request: Some(request) }
}

fn update(key: Bytes, modified: i64, value: &Bytes) -> TxnRequest {
    let compare = Compare {
        key: key.clone(),
        target: CompareTarget::Mod.into(),
        target_union: Some(TargetUnion::ModRevision(modified)),
        ..Compare::default()
    };
    TxnRequest {
        compare: vec![compare],
        success: vec![step(Step::RequestPut(put(key.clone(), value)))],
        failure: vec![step(Step::RequestRange(RangeRequest { key, ..RangeRequest::default() }))],
    }
}

fn revision(header: Option<ResponseHeader>) -> Result<i64> {
    Ok(header.context("an answer has no header")?.revision)
}

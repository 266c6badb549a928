//! One client, and its calls.

use std::net::SocketAddr;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use prost::Message;
use tokio_stream::StreamExt as _;
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::metadata::AsciiMetadataValue;
use tonic::transport::{Certificate, Channel, ClientTlsConfig, Endpoint};
use tonic::{Request, Streaming};
use tonic_prost::ProstCodec;
use vaylix_etcd_proto::etcdserverpb::compare::{CompareTarget, TargetUnion};
use vaylix_etcd_proto::etcdserverpb::request_op::Request as Step;
use vaylix_etcd_proto::etcdserverpb::watch_request::RequestUnion;
use vaylix_etcd_proto::etcdserverpb::{
    AuthenticateRequest, AuthenticateResponse, Compare, PutRequest, PutResponse, RangeRequest, RangeResponse,
    RequestOp, ResponseHeader, TxnRequest, TxnResponse, WatchCreateRequest, WatchRequest, WatchResponse,
};

use crate::random::Random;
use crate::{Options, Workload};

/// These bound the memory of the different values that a client writes.
const VALUES_PER_CLIENT_MAX: usize = 128;
const VALUE_BYTES_PER_CLIENT: usize = 256 << 10;

const PREFIX: &str = "/registry/bench/";
const PREFIX_END: &str = "/registry/bench0";
/// The first keys are written this many at a time.
const KEYS_PER_TXN: usize = 100;
const KEYS_PER_PAGE: i64 = 500;

#[derive(Clone)]
pub(crate) struct Connection {
    grpc: Grpc<Channel>,
    token: Option<AsciiMetadataValue>,
}

impl Connection {
    /// Connects, with TLS and a login if the options have them.
    pub(crate) async fn open(node: SocketAddr, options: &Options) -> Result<Self> {
        let endpoint = match &options.ca_cert {
            Some(path) => {
                let authority = Certificate::from_pem(std::fs::read(path)?);
                let tls = ClientTlsConfig::new().ca_certificate(authority);
                Endpoint::from_shared(format!("https://{node}"))?.tls_config(tls)?
            }
            None => Endpoint::from_shared(format!("http://{node}"))?,
        };
        let channel = endpoint.tcp_nodelay(true).connect().await?;
        let mut connection =
            Self { grpc: Grpc::new(channel).max_decoding_message_size(usize::MAX), token: None };
        if let Some((name, password)) = options.user.clone().zip(options.password.clone()) {
            let request = AuthenticateRequest { name, password };
            let AuthenticateResponse { token, .. } =
                connection.call("/etcdserverpb.Auth/Authenticate", request).await?;
            connection.token = Some(token.parse()?);
        }
        Ok(connection)
    }

    fn request<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        if let Some(token) = &self.token {
            request.metadata_mut().insert("token", token.clone());
        }
        request
    }

    async fn call<A: Message + Default + 'static>(
        &mut self,
        path: &'static str,
        request: impl Message + 'static,
    ) -> Result<A> {
        self.grpc.ready().await?;
        let path = PathAndQuery::from_static(path);
        let request = self.request(request);
        Ok(self.grpc.unary(request, path, ProstCodec::default()).await?.into_inner())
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

    /// Reads all keys in pages at one revision, as kube-apiserver does.
    async fn read_pages(&mut self, expected: usize) -> Result<()> {
        let mut request = RangeRequest {
            key: PREFIX.into(),
            range_end: PREFIX_END.into(),
            limit: KEYS_PER_PAGE,
            ..RangeRequest::default()
        };
        let mut left = expected;
        while left > 0 {
            let page: RangeResponse = self.call("/etcdserverpb.KV/Range", request.clone()).await?;
            ensure!(usize::try_from(page.count) == Ok(left), "a page counts {} keys, not {left}", page.count);
            let last = page.kvs.last().context("a page is empty")?;
            request.key = [&last.key[..], b"\0"].concat().into();
            if request.revision == 0 {
                request.revision = revision(page.header)?;
            }
            left = left.checked_sub(page.kvs.len()).context("a page has more keys than it counts")?;
        }
        Ok(())
    }

    async fn watch(&mut self, key: Bytes, start_revision: i64) -> Result<Streaming<WatchResponse>> {
        let create = WatchCreateRequest { key, start_revision, ..WatchCreateRequest::default() };
        let create = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        let requests = self.request(tokio_stream::once(create).chain(tokio_stream::pending()));
        self.grpc.ready().await?;
        let path = PathAndQuery::from_static("/etcdserverpb.Watch/Watch");
        let mut responses: Streaming<WatchResponse> =
            self.grpc.streaming(requests, path, ProstCodec::default()).await?.into_inner();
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
    /// The client uses its values and its keys in turn.
    values: Vec<Bytes>,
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
        let first_number = numbers.first().map_or(0, |(number, _)| *number);
        let values = random_values(options.value_size, first_number);
        let mut keys = Vec::new();
        let name = |number: usize| Bytes::from(format!("{PREFIX}{number:08}"));
        for some in numbers.chunks(KEYS_PER_TXN) {
            let puts = some.iter().zip(values.iter().cycle());
            let puts = puts.map(|((number, _), value)| step(Step::RequestPut(put(name(*number), value))));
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
        Ok(Self { options, connection, values, keys, calls: 0 })
    }

    pub(crate) async fn call(&mut self) -> Result<()> {
        let at = self.calls % self.keys.len();
        let value = &self.values[self.calls % self.values.len()];
        self.calls += 1;
        let (key, connection) = (&mut self.keys[at], &mut self.connection);
        let name = key.name.clone();
        match self.options.workload {
            Workload::Put | Workload::Watch => {
                let PutResponse { header, .. } =
                    connection.call("/etcdserverpb.KV/Put", put(name, value)).await?;
                key.modified = revision(header)?;
            }
            Workload::ComparePut => key.modified = connection.txn(update(name, key.modified, value)).await?,
            Workload::Get => connection.range(name, Bytes::new(), 1).await?,
            Workload::List => connection.range(PREFIX.into(), PREFIX_END.into(), self.options.keys).await?,
            Workload::Pages => connection.read_pages(self.options.keys).await?,
        }
        if let Some(watch) = &mut key.watch {
            let events = watch.message().await?.context("a watch has ended")?.events;
            let revisions = events.iter().flat_map(|event| &event.kv).map(|kv| kv.mod_revision);
            ensure!(revisions.eq([key.modified]), "a watch has got {events:?} for revision {}", key.modified);
        }
        Ok(())
    }
}

/// Values that do not compress: equal bytes would favour a server that compresses its snapshots.
fn random_values(len: usize, stream: usize) -> Vec<Bytes> {
    let mut random = Random::new(0, stream as u64);
    let count = (VALUE_BYTES_PER_CLIENT / len.max(1)).clamp(1, VALUES_PER_CLIENT_MAX);
    (0..count).map(|_| (0..len).map(|_| random.below(256).to_le_bytes()[0]).collect()).collect()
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

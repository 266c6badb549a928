//! A connection to the etcd API of one node. It repeats nothing.

use std::error::Error as _;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use tokio_stream::Stream;
use tonic::client::Grpc;
use tonic::codec::Codec;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::metadata::AsciiMetadataValue;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, ConnectError, Request, Status, Streaming};
use tonic_prost::ProstCodec;
use vaylix_etcd_proto::etcdserverpb::{
    AuthenticateRequest, AuthenticateResponse, RangeRequest, RangeResponse, ResponseHeader, WatchRequest,
    WatchResponse,
};
use vaylix_testkit::wire::DEFAULT_LOGIN;

use super::PREFIX;

/// A client gives a call up after this time. That is no failure: the call has an unknown outcome.
const PATIENCE: Duration = Duration::from_secs(10);
/// Well below the lifetime of a token, so that no node may refuse one.
const TOKEN_AGE_MAX: Duration = Duration::from_secs(60);

/// Why a call has no answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Failure {
    /// The call had no effect.
    Refused,
    /// It may take effect.
    Unknown,
}

impl From<Status> for Failure {
    /// Panics at an error that etcd's clients take as final: a fault is no reason for one.
    fn from(status: Status) -> Self {
        let mut causes = std::iter::successors(status.source(), |&cause| cause.source());
        if causes.any(|cause| cause.is::<ConnectError>()) {
            return Self::Refused;
        }
        match (status.code(), status.message()) {
            (Code::Unavailable, "etcdserver: no leader" | "etcdserver: not capable") => Self::Refused,
            (Code::Unavailable, _) => Self::Unknown,
            // The client has made this status of a broken connection.
            _ if status.source().is_some() => Self::Unknown,
            (_, message) if message.starts_with("h2 protocol error") => Self::Unknown,
            _ => panic!("a call is refused for good: {status:?}"),
        }
    }
}

pub(super) struct Connection {
    grpc: Grpc<Channel>,
    login: Option<(Instant, AsciiMetadataValue)>,
}

impl Connection {
    /// It connects and logs in when it has to.
    pub(super) fn new(address: SocketAddr) -> Self {
        let endpoint = Endpoint::from_shared(format!("http://{address}")).unwrap();
        Self { grpc: Grpc::new(endpoint.connect_lazy()).max_decoding_message_size(usize::MAX), login: None }
    }

    pub(super) async fn call<Q, A>(&mut self, path: &'static str, message: Q) -> Result<A, Failure>
    where
        ProstCodec<Q, A>: Codec<Encode = Q, Decode = A> + Send + 'static,
        Q: Send + Sync + 'static,
        A: Send + Sync + 'static,
    {
        let request = self.with_token(message).await?;
        self.send(path, request).await
    }

    /// The revision of a linearizable read.
    pub(super) async fn revision(&mut self) -> Option<u64> {
        let request = RangeRequest { key: PREFIX.into(), ..RangeRequest::default() };
        let response: RangeResponse = self.call("/etcdserverpb.KV/Range", request).await.ok()?;
        Some(revision_of(response.header))
    }

    pub(super) async fn watch(
        &mut self,
        requests: impl Stream<Item = WatchRequest> + Send + 'static,
        needs_leader: bool,
    ) -> Result<Streaming<WatchResponse>, Failure> {
        let mut request = self.with_token(requests).await?;
        if needs_leader {
            request.metadata_mut().insert("hasleader", AsciiMetadataValue::from_static("true"));
        }
        let path = PathAndQuery::from_static("/etcdserverpb.Watch/Watch");
        patiently(async {
            self.grpc.ready().await.map_err(|_| Failure::Refused)?;
            Ok(self.grpc.streaming(request, path, ProstCodec::default()).await?.into_inner())
        })
        .await
    }

    async fn with_token<T>(&mut self, message: T) -> Result<Request<T>, Failure> {
        let token = match &self.login {
            Some((since, token)) if since.elapsed() < TOKEN_AGE_MAX => token.clone(),
            _ => {
                let login =
                    AuthenticateRequest { name: DEFAULT_LOGIN.0.into(), password: DEFAULT_LOGIN.1.into() };
                let answer = self.send("/etcdserverpb.Auth/Authenticate", Request::new(login)).await;
                let AuthenticateResponse { token, .. } = answer.map_err(|_| Failure::Refused)?;
                self.login.insert((Instant::now(), token.parse().unwrap())).1.clone()
            }
        };
        let mut request = Request::new(message);
        request.metadata_mut().insert("token", token);
        Ok(request)
    }

    async fn send<Q, A>(&mut self, path: &'static str, request: Request<Q>) -> Result<A, Failure>
    where
        ProstCodec<Q, A>: Codec<Encode = Q, Decode = A> + Send + 'static,
        Q: Send + Sync + 'static,
        A: Send + Sync + 'static,
    {
        let (path, codec) = (PathAndQuery::from_static(path), ProstCodec::<Q, A>::default());
        patiently(async {
            self.grpc.ready().await.map_err(|_| Failure::Refused)?;
            Ok(self.grpc.unary(request, path, codec).await?.into_inner())
        })
        .await
    }
}

async fn patiently<T>(call: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
    tokio::time::timeout(PATIENCE, call).await.unwrap_or(Err(Failure::Unknown))
}

pub(super) fn revision_of(header: Option<ResponseHeader>) -> u64 {
    u64::try_from(header.expect("every answer has a header").revision).unwrap()
}

/// The end of the range of all keys that begin so.
pub(super) fn prefix_end(prefix: &str) -> bytes::Bytes {
    let mut end = prefix.as_bytes().to_vec();
    *end.last_mut().unwrap() += 1;
    end.into()
}

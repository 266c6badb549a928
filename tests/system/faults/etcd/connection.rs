//! A connection to the etcd API of one node. It repeats nothing.

use std::error::Error as _;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use prost::Message;
use tokio_stream::Stream;
use tonic::metadata::AsciiMetadataValue;
use tonic::transport::Channel;
use tonic::{Code, ConnectError, Request, Status, Streaming};
use vaylix_etcd_proto::etcdserverpb::{
    AuthenticateRequest, AuthenticateResponse, RangeRequest, RangeResponse, ResponseHeader, WatchRequest,
    WatchResponse,
};
use vaylix_testkit::grpc;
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
    channel: Channel,
    login: Option<(Instant, String)>,
}

impl Connection {
    /// It connects and logs in when it has to.
    pub(super) fn new(address: SocketAddr) -> Self {
        Self { channel: grpc::endpoint(address).connect_lazy(), login: None }
    }

    pub(super) async fn call<A: Message + Default + 'static>(
        &mut self,
        path: &str,
        message: impl Message + 'static,
    ) -> Result<A, Failure> {
        let request = self.with_token(message).await?;
        patiently(grpc::unary(&self.channel, path, request)).await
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
        patiently(grpc::streaming(&self.channel, "/etcdserverpb.Watch/Watch", request)).await
    }

    async fn with_token<T>(&mut self, message: T) -> Result<Request<T>, Failure> {
        let token = match &self.login {
            Some((since, token)) if since.elapsed() < TOKEN_AGE_MAX => token.clone(),
            _ => {
                let login =
                    AuthenticateRequest { name: DEFAULT_LOGIN.0.into(), password: DEFAULT_LOGIN.1.into() };
                let call = grpc::unary(&self.channel, "/etcdserverpb.Auth/Authenticate", Request::new(login));
                let AuthenticateResponse { token, .. } =
                    patiently(call).await.map_err(|_| Failure::Refused)?;
                self.login.insert((Instant::now(), token)).1.clone()
            }
        };
        Ok(grpc::with_metadata("token", &token, message))
    }
}

async fn patiently<T>(call: impl Future<Output = Result<T, Status>>) -> Result<T, Failure> {
    let answer = tokio::time::timeout(PATIENCE, call).await.map_err(|_| Failure::Unknown)?;
    Ok(answer?)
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

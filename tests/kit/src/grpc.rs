//! Calls of gRPC by their path, without generated clients.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::net::SocketAddr;

use prost::Message;
use tonic::client::Grpc;
use tonic::codegen::tokio_stream::Stream;
use tonic::transport::{Channel, Endpoint};
use tonic::{Request, Status, Streaming};
use tonic_prost::ProstCodec;

/// The settings of a connection without TLS.
pub fn endpoint(address: SocketAddr) -> Endpoint {
    Endpoint::from_shared(format!("http://{address}")).unwrap()
}

/// A connection without TLS.
pub async fn channel(address: SocketAddr) -> Channel {
    endpoint(address).connect().await.unwrap()
}

/// A request with this `authorization` header.
pub fn with_authorization<T>(authorization: &str, message: T) -> Request<T> {
    with_metadata("authorization", authorization, message)
}

/// A request with one header.
pub fn with_metadata<T>(name: &'static str, value: &str, message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.metadata_mut().insert(name, value.parse().unwrap());
    request
}

/// A call with one request and one answer.
pub async fn unary<A: Message + Default + 'static>(
    channel: &Channel,
    path: &str,
    request: Request<impl Message + 'static>,
) -> Result<A, Status> {
    let mut client = ready(channel, path).await;
    Ok(client.unary(request, path.parse().unwrap(), ProstCodec::default()).await?.into_inner())
}

/// A call with a stream of answers. For a single request, pass `tokio_stream::once`.
pub async fn streaming<A: Message + Default + 'static>(
    channel: &Channel,
    path: &str,
    requests: Request<impl Stream<Item: Message + 'static> + Send + 'static>,
) -> Result<Streaming<A>, Status> {
    let mut client = ready(channel, path).await;
    Ok(client.streaming(requests, path.parse().unwrap(), ProstCodec::default()).await?.into_inner())
}

async fn ready(channel: &Channel, path: &str) -> Grpc<Channel> {
    let mut client = Grpc::new(channel.clone());
    // etcd's clients take answers of any size. All others keep gRPC's default of 4 MiB.
    if path.starts_with("/etcdserverpb.") {
        client = client.max_decoding_message_size(usize::MAX);
    }
    client.ready().await.expect("a channel reports a lost connection in the call");
    client
}

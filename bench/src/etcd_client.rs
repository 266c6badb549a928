//! Writes over the gRPC API of etcd, with the field numbers of its `rpc.proto`.

use std::net::SocketAddr;

use anyhow::Result;
use prost::Message;
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::{Channel, Endpoint};
use tonic_prost::ProstCodec;

#[derive(Clone, PartialEq, Message)]
struct PutRequest {
    #[prost(bytes = "vec", tag = "1")]
    key: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    value: Vec<u8>,
}

#[derive(Clone, PartialEq, Message)]
struct PutResponse {}

pub(crate) async fn connect(server: SocketAddr) -> Result<Grpc<Channel>> {
    Ok(Grpc::new(Endpoint::from_shared(format!("http://{server}"))?.tcp_nodelay(true).connect().await?))
}

pub(crate) async fn put(client: &mut Grpc<Channel>, key: Vec<u8>, value: Vec<u8>) -> Result<()> {
    client.ready().await?;
    let codec = ProstCodec::<PutRequest, PutResponse>::default();
    let path = PathAndQuery::from_static("/etcdserverpb.KV/Put");
    client.unary(tonic::Request::new(PutRequest { key, value }), path, codec).await?;
    Ok(())
}

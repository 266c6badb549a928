//! Watches and writes over the gRPC API of etcd. Sessions share connections, as they do in etcd's own client: one stream is one session.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use prost::Message;
use tokio_stream::StreamExt as _;
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::Channel;
use tonic_prost::ProstCodec;

use crate::etcd_client::{connect, put};
use crate::{Options, Times, key, prefix, value, wait_until_due};

/// Streams on one connection.
const SESSIONS_PER_CONNECTION: usize = 100;

// The messages that are needed, with the field numbers of etcd's `rpc.proto` and `kv.proto`.

#[derive(Clone, PartialEq, Message)]
struct WatchRequest {
    #[prost(message, optional, tag = "1")]
    create: Option<WatchCreateRequest>,
}

#[derive(Clone, PartialEq, Message)]
struct WatchCreateRequest {
    #[prost(bytes = "vec", tag = "1")]
    key: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    range_end: Vec<u8>,
}

#[derive(Clone, PartialEq, Message)]
struct WatchResponse {
    #[prost(bool, tag = "3")]
    created: bool,
    #[prost(message, repeated, tag = "11")]
    events: Vec<Event>,
}

#[derive(Clone, PartialEq, Message)]
struct Event {
    #[prost(message, optional, tag = "2")]
    kv: Option<KeyValue>,
}

#[derive(Clone, PartialEq, Message)]
struct KeyValue {
    #[prost(bytes = "vec", tag = "5")]
    value: Vec<u8>,
}

pub(crate) async fn watch(options: &Options, servers: &[SocketAddr], times: &Arc<Times>) -> Result<()> {
    let sessions: Vec<u64> = (0..u64::from(options.sessions)).collect();
    for (connection, some) in sessions.chunks(SESSIONS_PER_CONNECTION).enumerate() {
        let client = connect(servers[connection % servers.len()]).await?;
        let opened = some.iter().map(|session| {
            let (client, times) = (client.clone(), Arc::clone(times));
            tokio::spawn(open_session(client, *session, u64::from(options.watches), times))
        });
        for session in opened.collect::<Vec<_>>() {
            session.await??;
        }
    }
    Ok(())
}

async fn open_session(
    mut client: Grpc<Channel>,
    session: u64,
    watches: u64,
    times: Arc<Times>,
) -> Result<()> {
    let creations = (0..watches).map(move |watch| {
        let key = prefix(session, watch).into_bytes();
        // The prefix ends with a slash, and this is the byte after it.
        let mut range_end = key.clone();
        range_end.pop();
        range_end.push(b'0');
        WatchRequest { create: Some(WatchCreateRequest { key, range_end }) }
    });
    // The stream of requests stays open: its end would end the watches.
    let requests = tokio_stream::iter(creations).chain(tokio_stream::pending());
    client.ready().await?;
    let codec = ProstCodec::<WatchRequest, WatchResponse>::default();
    let path = PathAndQuery::from_static("/etcdserverpb.Watch/Watch");
    let mut responses = client.streaming(tonic::Request::new(requests), path, codec).await?.into_inner();
    for _ in 0..watches {
        let created = responses.next().await.context("the stream has ended")??.created;
        ensure!(created, "the watch was not created");
    }
    tokio::spawn(async move {
        // The end of the stream shows in the changes that are missing.
        while let Some(Ok(response)) = responses.next().await {
            response.events.into_iter().filter_map(|event| event.kv).for_each(|kv| times.arrived(&kv.value));
        }
    });
    Ok(())
}

pub(crate) async fn write(
    options: &Options,
    writes: impl Iterator<Item = usize>,
    begun: Instant,
    times: &Times,
) -> Result<()> {
    let mut client = connect(options.leader).await?;
    for write in writes {
        wait_until_due(options, write, begun).await;
        let (key, value) = (key(options, write).into_bytes(), value(options, write).into_bytes());
        times.record(&times.sent, write);
        put(&mut client, key, value).await?;
        times.record(&times.acknowledged, write);
    }
    Ok(())
}

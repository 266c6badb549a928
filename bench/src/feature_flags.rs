//! `vaylix-bench-flags`: streams of flagd's sync protocol, and evaluations by OFREP. `bench/flags` runs it.
//!
//! The node has one flag set, with the flags `switched`, which is off, and `flag-0`.

use std::io::Write as _;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use bytes::Bytes;
use clap::Parser;
use prost::Message;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::Endpoint;
use tonic_prost::ProstCodec;

/// Connections that evaluate, each with one request at a time.
const EVALUATORS: u64 = 32;

/// Only a lost change takes this long.
const ARRIVAL_TIME_MAX: Duration = Duration::from_secs(60);

/// Measures the listener for feature flags.
#[derive(Debug, Parser)]
#[command(name = "vaylix-bench-flags", version)]
struct Options {
    /// The listener for flags
    #[arg(long)]
    node: SocketAddr,
    /// The control plane
    #[arg(long)]
    control_plane: SocketAddr,
    /// API token that may read and write the flags
    #[arg(long, env = "VAYLIX_PASSWORD", hide_env_values = true)]
    token: String,
    /// Process of the node, whose memory is measured
    #[arg(long)]
    process: u32,
    /// Streams, each on a connection of its own
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u64).range(1..))]
    streams: u64,
    /// Switches
    #[arg(long, default_value_t = 5)]
    rounds: u32,
    /// Seconds of each kind of evaluations
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u64).range(1..))]
    duration: u64,
}

#[derive(Message)]
struct SyncFlagsRequest {
    #[prost(string, tag = "2")]
    selector: String,
}

#[derive(Message)]
struct SyncFlagsResponse {
    #[prost(bytes = "bytes", tag = "1")]
    flag_configuration: Bytes,
}

#[tokio::main]
async fn main() -> Result<()> {
    let (options, mut out) = (Options::parse(), std::io::stdout());
    for (path, what) in [("/flag-0", "one flag"), ("", "all flags")] {
        writeln!(out, "OFREP, {what}: {} requests/s", evaluate(&options, path).await?)?;
    }

    let before = resident_kib(options.process)?;
    let (sender, mut arrivals) = mpsc::channel(usize::try_from(options.streams)?);
    let mut document_bytes = 0;
    for _ in 0..options.streams {
        document_bytes = open_stream(&options, sender.clone()).await?;
    }
    for round in 0..options.rounds {
        let variant = if round % 2 == 0 { "on" } else { "off" };
        let mut connection = BufReader::new(TcpStream::connect(options.control_plane).await?);
        let (begun, body) = (Instant::now(), format!(r#"{{"name":"switched","variant":"{variant}"}}"#));
        post(&mut connection, "/v1/flags/switch", &options.token, &body).await?;
        let mut times = Vec::new();
        for _ in 0..options.streams {
            let arrival = tokio::time::timeout(ARRIVAL_TIME_MAX, arrivals.recv()).await.ok().flatten();
            times.push(arrival.context("a stream has missed the change")?.duration_since(begun).as_millis());
        }
        times.sort_unstable();
        let (half, all) = (times[times.len() / 2], times[times.len() - 1]);
        writeln!(
            out,
            "a switch reaches half of {} streams in {half} ms, and all in {all} ms",
            options.streams
        )?;
    }
    let after = resident_kib(options.process)?;
    let each = after.saturating_sub(before) / options.streams;
    Ok(writeln!(
        out,
        "memory: {} MiB, {each} KiB for each stream; the set has {document_bytes} bytes",
        after / 1024
    )?)
}

/// Opens a stream that reports when each later version arrives. Returns the size of the first.
async fn open_stream(options: &Options, arrivals: mpsc::Sender<Instant>) -> Result<usize> {
    let mut client = Grpc::new(Endpoint::from_shared(format!("http://{}", options.node))?.connect().await?);
    client.ready().await?;
    let request = tonic::Request::new(SyncFlagsRequest { selector: format!("token={}", options.token) });
    let path = PathAndQuery::from_static("/flagd.sync.v1.FlagSyncService/SyncFlags");
    let codec = ProstCodec::<SyncFlagsRequest, SyncFlagsResponse>::default();
    let mut versions = client.server_streaming(request, path, codec).await?.into_inner();
    let first = versions.message().await?.context("the stream has ended")?;
    tokio::spawn(async move {
        // The end of a stream shows in the change that it misses.
        while let Ok(Some(_)) = versions.message().await
            && arrivals.send(Instant::now()).await.is_ok()
        {}
        drop(client);
    });
    Ok(first.flag_configuration.len())
}

/// Requests per second, each for another user.
async fn evaluate(options: &Options, path: &str) -> Result<u64> {
    let (until, mut clients) = (Instant::now() + Duration::from_secs(options.duration), JoinSet::new());
    for client in 0..EVALUATORS {
        let mut connection = BufReader::new(TcpStream::connect(options.node).await?);
        let (path, token) = (format!("/ofrep/v1/evaluate/flags{path}"), options.token.clone());
        clients.spawn(async move {
            let mut count = 0;
            while Instant::now() < until {
                let body = format!(r#"{{"context":{{"targetingKey":"user-{client}-{count}"}}}}"#);
                post(&mut connection, &path, &token, &body).await?;
                count += 1;
            }
            anyhow::Ok(count)
        });
    }
    Ok(clients.join_all().await.into_iter().sum::<Result<u64>>()? / options.duration)
}

/// One request of HTTP/1.1 that must succeed.
async fn post(connection: &mut BufReader<TcpStream>, path: &str, token: &str, body: &str) -> Result<()> {
    let request = format!(
        "POST {path} HTTP/1.1\r\nhost: localhost\r\nauthorization: Bearer {token}\r\n\
         content-type: application/json\r\ncontent-length: {}\r\n\r\n{body}",
        body.len()
    );
    connection.write_all(request.as_bytes()).await?;
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        ensure!(connection.read_line(&mut head).await? > 0, "the server has closed the connection");
    }
    let len = head.lines().find_map(|line| line.strip_prefix("content-length: ")).context("no length")?;
    let mut answer = vec![0; len.parse()?];
    connection.read_exact(&mut answer).await?;
    ensure!(head.starts_with("HTTP/1.1 200"), "{path}: {}", String::from_utf8_lossy(&answer));
    Ok(())
}

fn resident_kib(process: u32) -> Result<u64> {
    let status = std::fs::read_to_string(format!("/proc/{process}/status"))?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).context("no VmRSS")?;
    Ok(line.trim_end_matches("kB").trim().parse()?)
}

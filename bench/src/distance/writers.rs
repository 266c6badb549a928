//! Clients that each have their own connection, and one write at a time.

use std::io::Write;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use clap::ValueEnum;
use hdrhistogram::Histogram;
use tokio::task::JoinSet;
use tonic::client::Grpc;
use tonic::transport::Channel;
use vaylix_client::protocol::{Config, Connection};
use vaylix_proto::{Command, SetOptions};

use crate::etcd_client;
use crate::random::Random;

const KEYS: u64 = 1_000;
const VALUE: [u8; 64] = [b'x'; 64];
/// The same load before the measurement.
const WARMUP: Duration = Duration::from_millis(500);

#[derive(Debug, clap::Args)]
pub(crate) struct Options {
    /// What is measured; Vaylix must run with --disable-auth
    #[arg(long, value_enum)]
    system: System,
    /// Server that takes the writes
    #[arg(long)]
    leader: SocketAddr,
    /// Number of clients, each with a connection of its own
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..=10_000))]
    clients: u64,
    /// Seconds to measure
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
    seconds: u32,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum System {
    Vaylix,
    Etcd,
}

enum Client {
    Vaylix(Box<Connection>),
    Etcd(Grpc<Channel>),
}

impl Client {
    async fn connect(options: &Options) -> Result<Self> {
        Ok(match options.system {
            System::Vaylix => {
                let (host, port) = (options.leader.ip().to_string(), options.leader.port());
                let config = Config { host, port, ..Config::default() };
                Self::Vaylix(Box::new(Connection::connect(&config).await?))
            }
            System::Etcd => Self::Etcd(etcd_client::connect(options.leader).await?),
        })
    }

    async fn write(&mut self, key: String) -> Result<()> {
        match self {
            Self::Vaylix(connection) => {
                let set =
                    Command::Set { key: key.into(), value: VALUE[..].into(), options: SetOptions::default() };
                connection.call(&set).await??;
                Ok(())
            }
            Self::Etcd(client) => etcd_client::put(client, key.into_bytes(), VALUE.into()).await,
        }
    }
}

pub(crate) fn run(options: &Options) -> Result<()> {
    let Measurement { micros, writes_with_warmup } =
        tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(measure(options))?;
    ensure!(!micros.is_empty(), "no write was answered");
    let millis = |quantile| Duration::from_micros(micros.value_at_quantile(quantile)).as_secs_f64() * 1e3;
    let report = serde_json::json!({
        "requests_per_second": micros.len() / u64::from(options.seconds),
        "writes_with_warmup": writes_with_warmup,
        "latency_ms": { "p50": millis(0.5), "p99": millis(0.99) },
    });
    Ok(writeln!(std::io::stdout(), "{report}")?)
}

struct Measurement {
    /// The latencies of the measured writes, in microseconds.
    micros: Histogram<u64>,
    /// All acknowledged writes. The servers must have stored as many.
    writes_with_warmup: u64,
}

async fn measure(options: &Options) -> Result<Measurement> {
    let mut clients = Vec::new();
    for _ in 0..options.clients {
        clients.push(Client::connect(options).await?);
    }
    let begin = Instant::now() + WARMUP;
    let end = begin + Duration::from_secs(options.seconds.into());
    let mut tasks = JoinSet::new();
    for (mut client, number) in clients.into_iter().zip(0..) {
        tasks.spawn(async move {
            let (mut random, mut times) = (Random::new(1, number), Vec::new());
            let mut writes = 0;
            while Instant::now() < end {
                let sent = Instant::now();
                client.write(format!("key:{}", random.below(KEYS))).await?;
                writes += 1;
                times.extend((begin..end).contains(&sent).then(|| sent.elapsed()));
            }
            anyhow::Ok((times, writes))
        });
    }
    let mut micros = Histogram::new(4)?;
    let mut writes_with_warmup = 0;
    while let Some(ended) = tasks.join_next().await {
        let (times, writes) = ended??;
        writes_with_warmup += writes;
        for time in times {
            micros.record(time.as_micros().try_into()?)?;
        }
    }
    Ok(Measurement { micros, writes_with_warmup })
}

//! A native client on the keys of the etcd clients. It repeats its calls, so each has an answer.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use vaylix_checker::etcd::Record;
use vaylix_checker::replay::{Saw, Step};
use vaylix_client::protocol::{Cluster, ClusterConfig, Config, Credentials, Endpoint};
use vaylix_proto::{Command, Reply, Text};
use vaylix_testkit::wait::POLL_INTERVAL;
use vaylix_testkit::wire::DEFAULT_LOGIN;

use super::{KEYS, NODES, Shared, number, roll};
use crate::trial::TIMEOUT;

pub(super) async fn run(shared: Arc<Shared>, addresses: Vec<SocketAddr>) -> Record {
    let credentials = Some(Credentials::new(DEFAULT_LOGIN.0, DEFAULT_LOGIN.1));
    let connection = Config { credentials, linearizable_reads: true, ..Config::default() };
    let seeds = addresses.into_iter().map(Endpoint::from).collect();
    let config = ClusterConfig { deadline: TIMEOUT, ..ClusterConfig::new(seeds, connection) };
    let mut cluster = Cluster::connect(config).await.unwrap();
    cluster.log_in().await.unwrap().unwrap();
    let mut record = Record::default();
    while !shared.stop.load(Ordering::Relaxed) {
        let value = shared.next_value();
        let choice = roll(value, 4 * KEYS.len());
        let keys = [choice, choice + 1].map(|at| KEYS[at % KEYS.len()]);
        let texts = keys.map(Text::from);
        let command = match choice / KEYS.len() {
            0 | 1 => Command::MSet { pairs: texts.map(|key| (key, value.to_string().into())).to_vec() },
            2 => Command::Del { keys: texts.to_vec() },
            _ => Command::MGet { keys: texts.to_vec() },
        };
        let invoked = shared.now();
        let reply = cluster.call(&command).await.unwrap().unwrap();
        let (returned, revision) = (shared.now(), cluster.revision());
        let keys = keys.map(str::to_owned).into_iter();
        let (saw, wrote) = match (&command, reply) {
            (Command::MSet { .. }, _) => (vec![], keys.map(|key| (key, Some(value))).collect()),
            (_, Reply::Count(0)) => (keys.map(|key| (key, Saw::Exists(false))).collect(), vec![]),
            (_, Reply::Count(_)) => (vec![], keys.map(|key| (key, None)).collect()),
            (_, Reply::Strings(found)) => {
                let values = found.iter().map(|value| Saw::Value(value.as_ref().map(|value| number(value))));
                (keys.zip(values).collect(), vec![])
            }
            (_, reply) => panic!("{command:?}: {reply:?}"),
        };
        let is_read = matches!(command, Command::MGet { .. });
        record.steps.push(Step { invoked, returned, revision, is_read, saw, wrote });
        shared.answers[NODES].fetch_add(1, Ordering::Relaxed);
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    record
}

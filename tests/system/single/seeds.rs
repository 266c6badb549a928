//! The client library and several real servers, which are killed and frozen. They have the id of one cluster,
//! and each has its own data, which is how a test can tell them apart.

use std::time::Duration;

use tempfile::TempDir;
use vaylix_client::protocol::{CallError, Cluster, ClusterConfig, Config, Credentials, Endpoint};
use vaylix_proto::{Command, Reply};
use vaylix_testkit::process::TIMEOUT;
use vaylix_testkit::wire;
use vaylix_testkit::{Server, wait};

fn config(servers: &[&Server]) -> ClusterConfig {
    let seeds = servers.iter().map(|server| Endpoint::from(server.address())).collect();
    let connection = Config { credentials: Some(Credentials::new("vaylix", "vaylix")), ..Config::default() };
    // A server that is slow is not one that has gone.
    ClusterConfig { deadline: TIMEOUT, attempt_timeout: TIMEOUT, ..ClusterConfig::new(seeds, connection) }
}

/// Servers on copies of one data directory.
fn copies<const N: usize>(parent: &TempDir) -> [Server; N] {
    let original = parent.path().join("original");
    Server::start_in(&original, &[]).unwrap().stop("TERM").unwrap();
    std::array::from_fn(|number| {
        let copy = parent.path().join(number.to_string());
        assert!(
            std::process::Command::new("cp").arg("-a").arg(&original).arg(&copy).status().unwrap().success()
        );
        Server::start_in(&copy, &[]).unwrap()
    })
}

fn get() -> Command {
    Command::Get { key: "who".into() }
}

#[tokio::test]
async fn a_client_switches_to_the_next_server_and_logs_in_there() {
    let parent = TempDir::new().unwrap();
    let mut servers = copies::<3>(&parent);
    for (number, server) in servers.iter().enumerate() {
        wire::set(server.address(), "who", number.to_string().as_bytes()).unwrap();
    }
    let mut cluster = Cluster::connect(config(&servers.each_ref())).await.unwrap();
    cluster.log_in().await.unwrap().unwrap();
    for (number, server) in servers.iter_mut().enumerate() {
        assert_eq!(cluster.at(), &Endpoint::from(server.address()));
        let answer = cluster.call(&get()).await.unwrap();
        assert_eq!(answer, Ok(Reply::Value(number.to_string().into())));
        server.kill().unwrap();
        if number < 2 {
            // It is a read: however the end of the connection shows, the next server answers it.
            let answer = cluster.call(&get()).await.unwrap();
            assert_eq!(answer, Ok(Reply::Value((number + 1).to_string().into())));
        }
    }
}

#[tokio::test]
async fn a_write_to_a_frozen_server_has_an_unknown_outcome_and_the_next_uses_another_server() {
    let parent = TempDir::new().unwrap();
    let servers = copies::<2>(&parent);
    // Long enough for the logins, too.
    let settings = ClusterConfig { deadline: Duration::from_secs(5), ..config(&servers.each_ref()) };
    let mut cluster = Cluster::connect(settings).await.unwrap();
    cluster.log_in().await.unwrap().unwrap();
    servers[0].signal("STOP").unwrap();
    // Nothing tells a repeated one from another.
    let write = Command::CreateRole { role: "written".into() };
    let answer = cluster.call(&write).await;
    assert!(matches!(answer, Err(CallError::Unanswered(_))), "{answer:?}");
    assert_eq!(cluster.call(&write).await.unwrap(), Ok(Reply::Ok));
    assert_eq!(cluster.at(), &Endpoint::from(servers[1].address()));

    // Unknown means unknown: the frozen server had the request all along.
    servers[0].signal("CONT").unwrap();
    wait::until("the write is executed", || {
        let mut connection = wire::Connection::login(servers[0].address()).unwrap();
        let refusal = connection.call(&write).unwrap().err()?;
        (refusal.code == "SRV-021").then_some(())
    });
}

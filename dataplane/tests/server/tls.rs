//! TLS, spoken with the client library.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::Notify;
use vaylix_client::protocol::{Config, Connection, Credentials, TlsOptions};
use vaylix_dataplane::server::Settings;
use vaylix_proto::{Command, Reply};
use vaylix_services::Metric;
use vaylix_tls::{CertReloader, Source};

use crate::support::{
    Client, Options, PASSWORD, Server, client_config, command, patient, plain_hello, soon, value,
};

fn data(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../clients/rust/tests/data/tls").join(name)
}

fn files() -> Source {
    Source::of_files(data("server.pem"), data("server.key"), None)
}

/// A server that speaks TLS.
async fn start(mut options: Options) -> (Server, CertReloader) {
    let reloader = CertReloader::open(files()).await.unwrap();
    options.settings.tls = Some(reloader.current());
    (Server::start(options).await, reloader)
}

/// The configuration of a client that trusts the server.
fn trusting(server: &Server) -> Config {
    let tls = TlsOptions { ca_cert: Some(data("ca.pem")), ..TlsOptions::default() };
    Config { tls: Some(tls), ..client_config(server) }
}

#[tokio::test]
async fn sessions_over_tls() {
    let (server, reloader) = start(Options::default()).await;
    let client_config_with_tls = trusting(&server);
    let mut client = soon(Connection::connect(&client_config_with_tls)).await.unwrap();
    let big = Command::Set {
        key: "big".into(),
        value: vec![9; 250_000].into(),
        options: vaylix_proto::SetOptions::default(),
    };
    assert_eq!(soon(client.call(&big)).await.unwrap(), Ok(Reply::Ok));
    for _ in 0..100 {
        client.send(&command("incr n")).unwrap();
    }
    client.send(&command("get big")).unwrap();
    soon(client.flush()).await.unwrap();
    for n in 1..=100 {
        assert_eq!(soon(client.receive()).await.unwrap(), Ok(Reply::Integer(n)));
    }
    assert!(
        matches!(soon(client.receive()).await.unwrap(), Ok(Reply::Value(value)) if value.len() == 250_000)
    );

    // Another protocol on a TLS port is no session.
    let mut anonymous = Client::silent(server.address).await;
    anonymous.send(b"GET / HTTP/1.1\r\n\r\n").await;
    let mut alert = Vec::new();
    soon(anonymous.stream.read_to_end(&mut alert)).await.unwrap();
    assert_eq!(alert.first(), Some(&21), "an alert in TLS: {alert:?}");

    // A new certificate is used for new connections; the session continues with the old one.
    let asked = Arc::new(Notify::new());
    asked.notify_one();
    let (reports, mut reported) = tokio::sync::mpsc::channel(1);
    let report = move |result: Result<&vaylix_tls::TlsConfig, _>| reports.try_send(result.map(drop)).unwrap();
    let following = tokio::spawn(reloader.follow(Box::new(report), asked));
    soon(reported.recv()).await.unwrap().unwrap();
    let mut second = soon(Connection::connect(&client_config_with_tls)).await.unwrap();
    assert_eq!(soon(second.call(&command("ping"))).await.unwrap(), Ok(value("PONG")));
    assert_eq!(soon(client.call(&command("ping"))).await.unwrap(), Ok(value("PONG")));
    assert_eq!(server.metric(Metric::ConnectionsAccepted), 3);
    server.wait_for_metric(Metric::TlsHandshakeFailures, 1).await;
    following.abort();
    drop((client, second));
    server.close().await;
}

#[tokio::test]
async fn a_silent_connection_is_closed_and_is_no_failed_handshake() {
    let hello_timeout = Duration::from_millis(50);
    let settings = Settings { hello_timeout, ..patient() };
    let (server, _reloader) = start(Options { settings, ..Options::default() }).await;
    Client::silent(server.address).await.expect_close().await;
    server.wait_for_metric(Metric::ConnectionsCompleted, 1).await;
    assert_eq!(server.metric(Metric::TlsHandshakeFailures), 0);
    server.close().await;
}

#[tokio::test]
async fn a_client_without_tls_gets_a_rejection_in_its_own_protocol() {
    let (server, _reloader) = start(Options::default()).await;
    let (mut client, hello) = Client::handshake(server.address, &plain_hello()).await;
    assert!(hello.agreement().is_none(), "{hello:?}");
    assert_eq!(hello.rejection.code.as_deref(), Some("SRV-011"));
    client.expect_close().await;
    let error = soon(Connection::connect(&client_config(&server))).await.unwrap_err();
    assert_eq!(error.code().code(), "TRN-014");
    assert!(error.to_string().contains("--ssl"), "{error}");
    server.wait_for_metric(Metric::TlsHandshakeFailures, 2).await;
    server.close().await;
}

/// Connects and sends the first bytes of a TLS record that announces 512 bytes of a handshake.
async fn hesitant(server: &Server, bytes: usize) -> Client {
    let mut client = Client::silent(server.address).await;
    client.send(&[22, 3, 1, 2, 0, 1, 0, 1][..bytes]).await;
    client
}

#[tokio::test]
async fn unfinished_handshakes_delay_no_other_client() {
    const HESITANT: usize = 100;
    let (server, _reloader) = start(Options::default()).await;
    let mut clients = Vec::new();
    for number in 0..HESITANT {
        clients.push(hesitant(&server, number % 9).await);
    }
    server.wait_for_metric(Metric::ConnectionsActive, HESITANT as u64).await;
    let mut client = soon(Connection::connect(&trusting(&server))).await.unwrap();
    assert_eq!(soon(client.call(&command("ping"))).await.unwrap(), Ok(value("PONG")));
    assert_eq!(server.metric(Metric::ConnectionsCompleted), 0, "served while all the others hesitate");
    drop((client, clients));
    server.close().await;
}

#[tokio::test]
async fn unfinished_handshakes_end_with_the_time_for_the_hello() {
    let hello_timeout = Duration::from_millis(500);
    let settings = Settings { hello_timeout, ..patient() };
    let (server, _reloader) = start(Options { settings, ..Options::default() }).await;
    let begun = Instant::now();
    let mut clients = Vec::new();
    for bytes in 0..9 {
        clients.push(hesitant(&server, bytes).await);
    }
    // One of them continues, a byte at a time, beyond the time limit.
    let mut dripping = clients.swap_remove(4);
    let drip = tokio::spawn(async move {
        while dripping.stream.write_all(&[0]).await.is_ok() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    });
    for client in &mut clients {
        let mut rest = Vec::new();
        // The connection may end in any way.
        drop(soon(client.stream.read_to_end(&mut rest)).await);
    }
    soon(drip).await.unwrap();
    assert!(begun.elapsed() >= hello_timeout, "time is not cut short");
    server.wait_for_metric(Metric::ConnectionsActive, 0).await;
    server.close().await;
}

/// Sessions are limited over TLS as they are without it, and unfinished handshakes take none of their slots.
#[tokio::test]
async fn unfinished_handshakes_take_no_session_slots() {
    let settings = Settings { sessions_max: 1, handshakes_max: 2, ..patient() };
    let (server, _reloader) = start(Options { settings, login: true, ..Options::default() }).await;
    let config = Config { credentials: Some(Credentials::new("root", PASSWORD)), ..trusting(&server) };
    let mut silent = Vec::new();
    for number in 1..=3 {
        silent.push(Client::silent(server.address).await);
        if number < 3 {
            server.wait_for_metric(Metric::ConnectionsActive, number).await;
        }
    }
    silent[0].expect_close().await;
    let mut user = soon(Connection::connect(&config)).await.unwrap();
    assert_eq!(soon(user.log_in(&config)).await.unwrap(), Ok(Reply::Ok));
    let mut guest = soon(Connection::connect(&config)).await.unwrap();
    let error = soon(guest.log_in(&config)).await.unwrap().unwrap_err();
    assert!(error.to_string().contains("max_connections is 1"), "{error}");
    drop(user);
    server.close().await;
}

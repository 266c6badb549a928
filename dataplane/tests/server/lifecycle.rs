//! Which connections are accepted and closed, and how the server stops.

use std::time::Duration;

use vaylix_client::protocol::Connection;
use vaylix_dataplane::server::{Settings, ShutdownSummary};
use vaylix_proto::request::Metadata;
use vaylix_proto::response::Shape;
use vaylix_proto::{Command, Reply, SetOptions};
use vaylix_services::Metric;

use crate::support::{
    Client, Options, PASSWORD, Server, client_config, command, hello_frame, id, patient, plain_hello,
    request_frame, soon, value,
};

/// The system probes both ends of a connection, so that the connection of a machine that has failed ends.
#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "reads /proc")]
async fn silent_connections_are_probed_with_keepalives() {
    let server = Server::start_without_login().await;
    let _client = Connection::connect(&client_config(&server)).await.unwrap();
    // The fields of a socket: two ends, state (1: established), queues, and the running timer (2: keepalive).
    let port = format!(":{:04X}", server.address.port());
    let is_probed = |end: usize| {
        std::fs::read_to_string("/proc/net/tcp").unwrap().lines().any(|line| {
            let fields: Vec<_> = line.split_whitespace().collect();
            fields[end].ends_with(&port) && fields[3] == "01" && fields[5].starts_with("02:")
        })
    };
    soon(async {
        while !(is_probed(1) && is_probed(2)) {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    })
    .await;
    server.close().await;
}

/// Clients that send no complete hello take no session slots, however many they are, and do not delay the stop.
#[tokio::test]
async fn silent_connections_take_no_session_slots() {
    const SILENT: usize = 100;
    let settings = Settings { sessions_max: 10, ..patient() };
    let mut server = Server::start(Options { settings, ..Options::default() }).await;
    let mut silent = Vec::new();
    for number in 0..SILENT {
        let mut client = Client::silent(server.address).await;
        let hello = hello_frame(&plain_hello());
        client.send(&hello[..number % hello.len()]).await;
        silent.push(client);
    }
    server.assert_serves_clients().await;
    server.wait_for_metric(Metric::ConnectionsActive, SILENT as u64).await;
    server.stop();
    assert_eq!(server.wait_until_stopped().await, ShutdownSummary { aborted: 0 });
    for mut client in silent {
        client.expect_close().await;
    }
    server.close().await;
}

#[tokio::test]
async fn a_missing_hello_ends_the_connection() {
    let settings = Settings { hello_timeout: Duration::from_millis(30), ..patient() };
    let server = Server::start(Options { settings, ..Options::default() }).await;
    let mut silent = Client::silent(server.address).await;
    let mut slow = Client::silent(server.address).await;
    slow.send(&hello_frame(&plain_hello())[..20]).await;
    silent.expect_close().await;
    slow.expect_close().await;
    server.wait_for_metric(Metric::ConnectionsActive, 0).await;
    assert_eq!(server.metric(Metric::ConnectionsCompleted), 2);
    assert_eq!(server.metric(Metric::ConnectionsAccepted), 2);
    server.close().await;
}

#[tokio::test]
async fn handshakes_are_limited_and_the_oldest_is_closed() {
    let settings = Settings { handshakes_max: 3, ..patient() };
    let server = Server::start(Options { settings, ..Options::default() }).await;
    let mut silent = Vec::new();
    for number in 1..=4 {
        silent.push(Client::silent(server.address).await);
        if number < 4 {
            server.wait_for_metric(Metric::ConnectionsActive, number).await;
        }
    }
    silent[0].expect_close().await;
    server.assert_serves_clients().await;
    server.close().await;
}

#[tokio::test]
async fn a_full_server_closes_the_longest_idle_unauthenticated_session() {
    let settings = Settings { sessions_max: 2, ..patient() };
    let server = Server::start(Options { settings, login: true, ..Options::default() }).await;
    let mut user = server.login().await;
    let mut anonymous = server.connect().await;
    assert_eq!(anonymous.call_line("ping").await, Ok(value("PONG")));
    let mut new_client = server.login().await;
    anonymous.expect_close().await;
    assert_eq!(user.call_line("set a 1").await, Ok(Reply::Ok));
    assert_eq!(new_client.call_line("get a").await, Ok(value("1")));

    let mut refused = server.connect().await;
    let refusal = refused.call_line(&format!("auth root \"{PASSWORD}\"")).await.unwrap_err();
    assert_eq!(refusal.code, "SRV-012");
    assert!(refusal.message.contains("max_connections is 2"), "{refusal}");
    refused.expect_close().await;
    drop(user);
    server.wait_for_metric(Metric::ConnectionsActive, 1).await;
    server.assert_serves_clients().await;
    server.close().await;
}

#[tokio::test]
async fn a_full_server_without_logins_rejects_the_hello() {
    let settings = Settings { sessions_max: 1, ..patient() };
    let server = Server::start(Options { settings, login: false, ..Options::default() }).await;
    let _first = server.connect().await;
    let (mut refused, hello) = Client::handshake(server.address, &plain_hello()).await;
    assert!(hello.agreement().is_none());
    assert_eq!(hello.rejection.code.as_deref(), Some("SRV-013"));
    assert_eq!(hello.rejection.name.as_deref(), Some("Quota Exceeded"));
    let message = hello.rejection.message.unwrap();
    assert!(message.contains("max_connections is 1"), "{message}");
    refused.expect_close().await;
    server.close().await;
}

#[tokio::test]
async fn stopping_closes_the_idle_and_answers_the_busy() {
    let mut server = Server::start_without_login().await;
    let (mut idle, mut busy) = (server.connect().await, server.connect().await);
    assert_eq!(idle.call_line("ping").await, Ok(value("PONG")));
    let mut input = bytes::BytesMut::new();
    for number in 1..=500 {
        input.extend_from_slice(&request_frame(id(number), &Metadata::default(), &command("incr n")));
    }
    busy.send(&input).await;
    // The first answer shows that the requests have arrived.
    assert_eq!(busy.response().await.id, id(1));
    server.stop();
    idle.expect_close().await;
    let mut answered = 1;
    while let Some(body) = busy.body().await {
        answered += 1;
        let response = vaylix_proto::response::Response::decode(body).unwrap();
        assert_eq!(response.id, id(answered), "in order and without gaps");
        assert!(response.reply(Shape::Integer).unwrap().is_ok());
    }
    let address = server.address;
    assert_eq!(server.wait_until_stopped().await, ShutdownSummary { aborted: 0 });
    let view = server.node.local();
    let stored = view.reader.get("n", view.now_ms).unwrap();
    assert_eq!(stored, answered.to_string(), "what was done was answered");
    assert!(soon(tokio::net::TcpStream::connect(address)).await.is_err(), "the listener is closed");
    server.close().await;
}

#[tokio::test]
async fn clients_that_do_not_read_are_aborted_after_the_grace_period() {
    let settings = Settings { shutdown_grace: Duration::from_millis(50), ..patient() };
    let mut server = Server::start(Options { settings, ..Options::default() }).await;
    let mut client = server.connect().await;
    for key in 0..31 {
        let value = vec![0; 256 * 1024].into();
        let set = Command::Set { key: format!("k{key}").into(), value, options: SetOptions::default() };
        assert_eq!(client.call(&set).await, Ok(Reply::Ok));
    }
    // Small requests whose answers, 8 MB each, are more than sockets hold. They arrive together.
    let handled = server.metric(Metric::Requests);
    let mut input = bytes::BytesMut::new();
    for number in 1..=32 {
        input.extend_from_slice(&request_frame(id(number), &Metadata::default(), &command("list")));
    }
    client.send(&input).await;
    soon(async {
        while server.metric(Metric::Requests) == handled {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    })
    .await;
    server.stop();
    assert_eq!(server.wait_until_stopped().await, ShutdownSummary { aborted: 1 });
    server.close().await;
}

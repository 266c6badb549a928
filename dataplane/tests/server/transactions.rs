//! MULTI, EXEC, DISCARD over a connection.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use vaylix_client::protocol::{Connection, Transaction};
use vaylix_proto::request::Metadata;
use vaylix_proto::response::Shape;
use vaylix_proto::{Command, Reply};
use vaylix_services::{Caller, Limits, Metric, Rate, SessionChoice};

use crate::support::{
    Client, Options, PASSWORD, Server, client_config, code, command, frame, id, quoted, request_frame, value,
};

async fn begin(client: &mut Client) {
    assert_eq!(client.call_line("multi").await, Ok(Reply::Ok));
}

async fn queue(client: &mut Client, line: &str) {
    assert_eq!(client.call_line(line).await, Ok(value("QUEUED")), "{line}");
}

#[tokio::test]
async fn all_or_nothing_and_invisible_before() {
    let server = Server::start_without_login().await;
    let (mut client, mut other) = (server.connect().await, server.connect().await);
    begin(&mut client).await;
    queue(&mut client, "set a 1").await;
    queue(&mut client, "incr a").await;
    queue(&mut client, "get a").await;
    queue(&mut client, "ping").await;
    assert_eq!(other.call_line("get a").await, Ok(Reply::NotFound));
    let results = vec![Reply::Ok, Reply::Integer(2), value("2"), value("PONG")];
    assert_eq!(client.call_line("exec").await, Ok(Reply::Exec(results)));
    assert_eq!(other.call_line("get a").await, Ok(value("2")));

    begin(&mut client).await;
    queue(&mut client, "set b text").await;
    queue(&mut client, "incr b").await;
    assert_eq!(code(&client.call_line("exec").await), "ENG-015");
    assert_eq!(client.call_line("get b").await, Ok(Reply::NotFound));
    assert_eq!(code(&client.call_line("exec").await), "SRV-015", "the transaction is gone");

    begin(&mut client).await;
    assert_eq!(client.call_line("exec").await, Ok(Reply::Exec(vec![])));
    assert_eq!(server.metric(Metric::TransactionsBegun), 3);
    assert_eq!(server.metric(Metric::TransactionsCommitted), 2);
    server.close().await;
}

/// Checks that EXEC refuses the transaction and names `reason`, that nothing of it was executed, and that it is over.
async fn expect_aborted(client: &mut Client, reason: &str) {
    let refusal = client.call_line("exec").await.unwrap_err();
    assert_eq!((&*refusal.code, &*refusal.name), ("SRV-100", "Transaction Aborted"), "{reason}");
    let message = format!("transaction aborted, nothing was executed: {reason}");
    assert!(refusal.message.starts_with(&message), "{reason}: {}", refusal.message);
    assert_eq!(code(&client.call_line("exec").await), "SRV-015", "{reason}: the transaction is over");
    assert_eq!(client.call_line("count").await, Ok(Reply::Count(0)), "{reason}");
}

#[tokio::test]
async fn after_a_refusal_exec_executes_nothing_and_names_the_first_one() {
    let server = Server::start_without_login().await;
    let mut client = server.connect().await;
    let numbered = Metadata { sequence: Some(5), ..Metadata::default() };
    let late = Metadata { deadline_ms: Some(0), ..Metadata::default() };
    let plain = Metadata::default();
    let long = Command::Get { key: "k".repeat(1025).into() };
    for (metadata, refused, reason) in [
        (&numbered, command("get a"), "command 2 (GET) was refused with TRN-018: protocol state violation: "),
        (&late, command("incr a"), "command 2 (INCR) was refused with TRN-016: request deadline exceeded"),
        (
            &plain,
            long,
            "command 2 (GET) was refused with SRV-013: request exceeds configured quotas: 1025 bytes in a key or name",
        ),
        (
            &plain,
            command("health"),
            "command 2 (HEALTH) was refused with SRV-016: unsupported remote command: ",
        ),
        (&plain, command("cluster remove n"), "command 2 (CLUSTER_REMOVE) was refused with SRV-016: "),
    ] {
        begin(&mut client).await;
        queue(&mut client, "set a 1").await;
        assert!(client.call_with(metadata, &refused).await.is_err(), "{reason}");
        queue(&mut client, "set b 1").await;
        assert_eq!(code(&client.call_line("info").await), "SRV-016", "a second refusal");
        expect_aborted(&mut client, reason).await;
    }
    // Requests that cannot be decoded: an opcode that does not exist, and a PING without its payload.
    for (opcode, reason) in [
        (0xFF, "command 1 was refused with TRN-002: unknown opcode: 0xff"),
        (0x02, "command 1 (PING) was refused with TRN-007: unexpected end of input"),
    ] {
        begin(&mut client).await;
        let mut body = vec![0; 17];
        body.push(opcode);
        client.send(&frame(&body)).await;
        assert!(client.response().await.reply(Shape::Value).unwrap().is_err());
        queue(&mut client, "set a 1").await;
        expect_aborted(&mut client, reason).await;
    }
    begin(&mut client).await;
    assert_eq!(code(&client.call_line("info").await), "SRV-016");
    assert_eq!(client.call_line("discard").await, Ok(Reply::Ok));
    assert_eq!(client.call_line("set a 1").await, Ok(Reply::Ok));
    server.close().await;
}

#[tokio::test]
async fn refusals_of_multi_and_auth_are_no_part_of_the_transaction() {
    let server = Server::start(Options { login: true, ..Options::default() }).await;
    let mut client = server.login().await;
    begin(&mut client).await;
    queue(&mut client, "set a 1").await;
    assert_eq!(code(&client.call_line("multi").await), "SRV-014");
    assert_eq!(code(&client.call_line("auth root wrong").await), "SRV-008");
    assert_eq!(client.call_line("exec").await, Ok(Reply::Exec(vec![Reply::Ok])));
    server.close().await;
}

/// Sends all of these lines at once. Returns the codes of the refusals, and `ok` for the others.
async fn send_together(client: &mut Client, requests: &[(Metadata, &str)]) -> Vec<String> {
    let mut input = BytesMut::new();
    for ((metadata, line), number) in requests.iter().zip(1..) {
        input.extend_from_slice(&request_frame(id(number), metadata, &command(line)));
    }
    client.send(&input).await;
    let mut codes = Vec::new();
    for _ in requests {
        let response = client.response().await;
        // The shape matters for results only.
        let refusal = response.reply(Shape::Empty).ok().and_then(Result::err);
        codes.push(refusal.map_or_else(|| "ok".to_owned(), |refusal| refusal.code.to_string()));
    }
    codes
}

fn plain(line: &str) -> (Metadata, &str) {
    (Metadata::default(), line)
}

#[tokio::test]
async fn a_transaction_behind_a_refused_one_starts_clean() {
    let server = Server::start_without_login().await;
    let mut client = server.connect().await;
    let numbered = |line| (Metadata { sequence: Some(1), ..Metadata::default() }, line);
    let requests = [
        plain("multi"),
        plain("set a 1"),
        plain("info"),
        plain("exec"),
        plain("multi"),
        plain("set b 1"),
        plain("exec"),
        // Here EXEC and DISCARD are refused themselves.
        plain("multi"),
        plain("set c 1"),
        numbered("exec"),
        plain("multi"),
        plain("set d 1"),
        numbered("discard"),
        plain("multi"),
        plain("set e 1"),
        plain("exec"),
    ];
    let codes = send_together(&mut client, &requests).await;
    assert_eq!(codes[2..4], ["SRV-016", "SRV-100"]);
    assert_eq!((&*codes[9], &*codes[12]), ("TRN-018", "TRN-018"));
    assert_eq!(codes.iter().filter(|code| *code == "ok").count(), requests.len() - 4, "{codes:?}");
    let ones = [false, true, false, false, true].map(|is_set| is_set.then(|| Bytes::from_static(b"1")));
    assert_eq!(client.call_line("mget a b c d e").await, Ok(Reply::Strings(ones.to_vec())));
    server.close().await;
}

/// The commands of a transaction that does not exist are not executed one by one.
#[tokio::test]
async fn what_was_sent_behind_a_refused_multi_is_refused() {
    let server = Server::start_without_login().await;
    let mut client = server.connect().await;
    let late = Metadata { deadline_ms: Some(0), ..Metadata::default() };
    let requests =
        [(late, "multi"), plain("set a 1"), plain("set b 1"), plain("exec"), plain("set c 1"), plain("ping")];
    let codes = send_together(&mut client, &requests).await;
    assert_eq!(codes, ["TRN-016", "SRV-100", "SRV-100", "SRV-015", "ok", "ok"]);
    assert_eq!(code(&client.call_with(&late, &Command::Multi).await), "TRN-016");
    assert_eq!(
        client.call_line("count").await,
        Ok(Reply::Count(1)),
        "a client that has read the refusal goes on"
    );
    server.close().await;
}

#[tokio::test]
async fn a_transaction_above_the_request_rate_is_refused_as_a_whole() {
    let limits = Limits { request_rate: Rate { per_second: 1, burst: 2 }, ..Limits::default() };
    let server = Server::start(Options { limits, ..Options::default() }).await;
    let mut client = server.connect().await;
    let lines = ["ping", "ping", "multi", "set a 1", "set b 1", "exec"];
    let codes = send_together(&mut client, &lines.map(plain)).await;
    assert_eq!(codes, ["ok", "ok", "ok", "SRV-012", "SRV-012", "SRV-100"]);
    server.close().await;
}

/// A session whose login an administrator has ended must not execute the rest of its transaction after a new login.
#[tokio::test]
async fn a_transaction_that_lost_its_login_is_not_executed_in_part() {
    let server = Server::start(Options { login: true, ..Options::default() }).await;
    let mut client = server.login().await;
    let login = format!("auth root {}", quoted(PASSWORD));
    begin(&mut client).await;
    queue(&mut client, "set a 1").await;
    end_sessions_of_root(&server).await;
    assert_eq!(code(&client.call_line("set b 1").await), "SRV-007");
    assert_eq!(client.call_line(&login).await, Ok(Reply::Ok));
    queue(&mut client, "set b 1").await;
    expect_aborted(&mut client, "command 2 (SET) was refused with SRV-007: ").await;

    // The client may also begin again.
    begin(&mut client).await;
    queue(&mut client, "set a 1").await;
    end_sessions_of_root(&server).await;
    assert_eq!(code(&client.call_line("set b 1").await), "SRV-007");
    assert_eq!(client.call_line(&login).await, Ok(Reply::Ok));
    begin(&mut client).await;
    queue(&mut client, "set c 1").await;
    assert_eq!(client.call_line("exec").await, Ok(Reply::Exec(vec![Reply::Ok])));
    assert_eq!(client.call_line("count").await, Ok(Reply::Count(1)));

    // Nothing was refused in between, and the same user goes on.
    begin(&mut client).await;
    queue(&mut client, "set d 1").await;
    end_sessions_of_root(&server).await;
    assert_eq!(client.call_line(&login).await, Ok(Reply::Ok));
    queue(&mut client, "set e 1").await;
    assert_eq!(client.call_line("exec").await, Ok(Reply::Exec(vec![Reply::Ok, Reply::Ok])));
    server.close().await;
}

/// Makes all sessions of the administrator log in again.
async fn end_sessions_of_root(server: &Server) {
    let gateway = &server.gateway;
    let certificate =
        vaylix_tls::CertifiedUser { name: "root", fingerprint: "a fingerprint", not_before_ms: 0 };
    let connection = vaylix_services::Listener::ControlPlane.connection(0, server.address);
    let admin = gateway.client_from_certificate(connection, id(1), certificate, false).await.unwrap();
    let mut caller = Caller::new(gateway.clone(), admin, id(2));
    assert!(matches!(
        server.services.users.end_sessions(&mut caller, SessionChoice::User("root".to_owned())).await,
        Ok(1..)
    ));
}

/// The client library takes the new answer for what it is: the end of the transaction.
#[tokio::test]
async fn the_client_library_knows_that_an_aborted_transaction_is_over() {
    let server = Server::start_without_login().await;
    let mut client = Connection::connect(&client_config(&server)).await.unwrap();
    let multi = client.call(&Command::Multi).await.unwrap();
    assert_eq!((multi, client.transaction()), (Ok(Reply::Ok), Transaction::Open));
    assert!(client.call(&command("info")).await.unwrap().is_err());
    assert_eq!(client.call(&command("set a 1")).await.unwrap(), Ok(value("QUEUED")));
    assert_eq!(code(&client.call(&Command::Exec).await.unwrap()), "SRV-100");
    assert_eq!(client.transaction(), Transaction::Closed);
    assert_eq!(client.call(&command("set a 1")).await.unwrap(), Ok(Reply::Ok));
    server.close().await;
}

#[tokio::test]
async fn the_queue_is_bounded_and_counts_multi() {
    let limits = Limits { transaction_commands_max: 4, ..Options::default().limits };
    let server = Server::start(Options { limits, ..Options::default() }).await;
    let mut client = server.connect().await;
    for commands in [3, 5] {
        begin(&mut client).await;
        for _ in 0..3 {
            queue(&mut client, "incr n").await;
        }
        for _ in 3..commands {
            assert_eq!(code(&client.call_line("incr n").await), "SRV-013");
        }
        if commands == 3 {
            let results = vec![Reply::Integer(1), Reply::Integer(2), Reply::Integer(3)];
            assert_eq!(client.call_line("exec").await, Ok(Reply::Exec(results)));
            assert_eq!(client.call_line("del n").await, Ok(Reply::Count(1)));
        } else {
            expect_aborted(&mut client, "command 4 (INCR) was refused with SRV-013: ").await;
        }
    }
    server.close().await;
}

#[tokio::test]
async fn what_arrived_before_the_client_knew_that_its_transaction_expired_is_refused() {
    let limits = Limits { transaction_time_max: Duration::ZERO, ..Options::default().limits };
    let server = Server::start(Options { limits, ..Options::default() }).await;
    let mut client = server.connect().await;
    let lines = ["multi", "set a 1", "set b 1", "exec", "set c 1"];
    let codes = send_together(&mut client, &lines.map(plain)).await;
    assert_eq!(codes, ["ok", "SRV-034", "SRV-034", "SRV-015", "ok"]);
    assert_eq!(client.call_line("count").await, Ok(Reply::Count(1)));
    server.close().await;
}

#[tokio::test]
async fn a_transaction_expires_and_later_commands_run_outside_it() {
    let limits = Limits { transaction_time_max: Duration::ZERO, ..Options::default().limits };
    let server = Server::start(Options { limits, ..Options::default() }).await;
    let mut client = server.connect().await;
    begin(&mut client).await;
    let expired = client.call_line("set a 1").await.unwrap_err();
    assert_eq!((&*expired.code, &*expired.message), ("SRV-034", "transaction expired after 0 seconds"));
    assert_eq!(client.call_line("set a 2").await, Ok(Reply::Ok));
    assert_eq!(client.call_line("get a").await, Ok(value("2")));
    begin(&mut client).await;
    assert_eq!(code(&client.call_line("exec").await), "SRV-034");
    assert_eq!(code(&client.call_line("exec").await), "SRV-015");
    assert_eq!(server.metric(Metric::TransactionsExpired), 2);
    server.close().await;
}

/// A user can neither execute nor see the commands that another user has queued.
#[tokio::test]
async fn login_as_another_user_drops_the_queue() {
    let server = Server::start(Options { login: true, ..Options::default() }).await;
    let mut client = server.login().await;
    assert_eq!(client.call_line("create user other password \"abcdefghijk1\"").await, Ok(Reply::Ok));
    assert_eq!(client.call_line("set secret 1").await, Ok(Reply::Ok));
    begin(&mut client).await;
    queue(&mut client, "get secret").await;
    queue(&mut client, "clear").await;
    assert_eq!(client.call_line("auth other \"abcdefghijk1\"").await, Ok(Reply::Ok));
    assert_eq!(code(&client.call_line("exec").await), "SRV-015");
    assert_eq!(server.metric(Metric::TransactionsDiscarded), 1);
    assert_eq!(server.login().await.call_line("get secret").await, Ok(value("1")));
    server.close().await;
}

#[tokio::test]
async fn a_login_keeps_the_queue_and_disconnecting_drops_it() {
    let server = Server::start(Options { login: true, ..Options::default() }).await;
    let mut client = server.login().await;
    begin(&mut client).await;
    queue(&mut client, "set a 1").await;
    assert_eq!(code(&client.call_line("auth root wrong").await), "SRV-008");
    assert_eq!(client.call_line(&format!("auth root {}", quoted(PASSWORD))).await, Ok(Reply::Ok));
    assert!(matches!(client.call_line("exec").await, Ok(Reply::Exec(results)) if results == [Reply::Ok]));
    begin(&mut client).await;
    queue(&mut client, "set a 2").await;
    drop(client);
    server.wait_for_metric(Metric::TransactionsDiscarded, 1).await;
    assert_eq!(server.login().await.call_line("get a").await, Ok(value("1")));
    server.close().await;
}

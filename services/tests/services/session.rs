//! One session: the order of checks, transactions, and writes in flight while the rules change.

use std::ops::ControlFlow;
use std::time::Duration;

use vaylix_proto::{Code, Command, Reply, WriteId};
use vaylix_services::{Admission, AuthorizedRequest, Limits, Pending, Pipeline, SessionState, Transaction};

use crate::support::{Server, parse, required, root, run};

const IN_FLIGHT: SessionState = SessionState { transaction: Transaction::Closed, writes_in_flight: true };

fn open(queued: usize, age: Duration) -> SessionState {
    SessionState { transaction: Transaction::Open { queued, age }, writes_in_flight: false }
}

async fn submit(server: &Server, write: AuthorizedRequest) -> Pending {
    match server.gateway.submit(write, None).await {
        ControlFlow::Continue(pending) => pending,
        ControlFlow::Break(answer) => panic!("{answer:?}"),
    }
}

#[test]
fn the_first_refusal_in_the_order_of_checks_answers() {
    run(async |dir| {
        let limits =
            Limits { key_bytes_max: 8, transaction_time_max: Duration::from_secs(3), ..Limits::default() };
        let server = Server::start_limited(&dir, required(root(true)), limits).await;
        let mut main = server.login("root", "rootpw").await;
        let mut bob = server.user_with(&mut main, "bob", &[("read", "k*")]).await;
        let old = open(0, Duration::from_millis(3001));
        let young = open(0, Duration::from_secs(3));
        let full = open(127, Duration::ZERO);
        let last = open(126, Duration::ZERO);
        let mut anonymous = server.connect();
        for (is_bob, state, line, expected) in [
            (false, old, "get 123456789", Err(Code::QuotaExceeded)),
            (false, old, "auth 123456789 x", Err(Code::QuotaExceeded)),
            (false, old, "auth root x", Ok(())),
            (false, old, "get k", Err(Code::AuthenticationRequired)),
            (false, old, "ping", Err(Code::TransactionExpired)),
            (true, old, "get x", Err(Code::TransactionExpired)),
            (true, old, "discard", Err(Code::TransactionExpired)),
            (true, young, "multi", Err(Code::TransactionAlreadyActive)),
            (true, full, "get x", Err(Code::QuotaExceeded)),
            (true, full, "info", Err(Code::QuotaExceeded)),
            (true, full, "exec", Ok(())),
            (true, last, "get k", Ok(())),
            (true, young, "info", Err(Code::UnsupportedRemoteCommand)),
            (true, young, "get x", Err(Code::PermissionDenied)),
            (true, young, "get k", Ok(())),
            (true, SessionState::default(), "exec", Err(Code::NoActiveTransaction)),
            (true, SessionState::default(), "discard", Err(Code::NoActiveTransaction)),
            (true, SessionState::default(), "info", Err(Code::PermissionDenied)),
        ] {
            let session = if is_bob { &mut bob } else { &mut anonymous };
            let decision = session.admit_as(state, parse(line));
            let decision = decision.map(drop).map_err(|refusal| refusal.known_code().unwrap());
            assert_eq!(decision, expected, "{line} with {state:?}");
        }
        let refusal = bob.admit_as(old, parse("get k")).unwrap_err();
        assert_eq!(refusal.message, "transaction expired after 3 seconds");
    });
}

#[test]
fn transactions_are_all_or_nothing_and_reads_alone_write_nothing() {
    run(async |dir| {
        let server = Server::start(&dir, required(root(true))).await;
        let mut main = server.login("root", "rootpw").await;
        main.check_replies(
            "> multi
            OK
            > set a 1
            QUEUED
            > incr a
            QUEUED
            > scan 0
            QUEUED
            > ping hi
            QUEUED
            > exec
            OK | 2 | cursor=0, keys=[a] | hi",
        )
        .await;
        let before = server.node.status().applied_index;
        main.check_replies(
            "> multi
            OK
            > get a
            QUEUED
            > mget a b
            QUEUED
            > getex a
            QUEUED
            > count
            QUEUED
            > list
            QUEUED
            > ttl a
            QUEUED
            > ping
            QUEUED
            > exec
            2 | 2, (nil) | 2 | 1 | a=2 | -1 | PONG
            > multi
            OK",
        )
        .await;
        assert_eq!(main.line("exec").await, "", "an empty queue");
        assert_eq!(server.node.status().applied_index, before, "reads are not in the log");
        main.check_replies("> multi\nOK\n> set b 1\nQUEUED\n> set a text\nQUEUED\n> incr a\nQUEUED").await;
        let failed = main.line("exec").await;
        assert!(
            failed.starts_with("ERROR [ENG-015] Invalid Integer Value: engine failure: value for key 'a'"),
            "{failed}"
        );
        main.check_replies("> list\na=2\n> exec\nERROR [SRV-015] No Active Transaction: no active transaction for this session").await;
        main.check_replies("> multi\nOK\n> set a 9\nQUEUED\n> discard\nOK\n> get a\n2").await;
    });
}

#[test]
fn pipelined_writes_keep_their_order_when_the_rules_change_between_them() {
    run(async |dir| {
        let server = Server::start(&dir, required(root(true))).await;
        let mut main = server.login("root", "rootpw").await;
        let mut bob = server.user_with(&mut main, "bob", &[("write", "*")]).await;
        // Two writes are admitted, the rules change, and only then the writes are submitted: both are stale.
        let mut admitted = Vec::new();
        for line in ["set k first", "set k second"] {
            match bob.admit(parse(line)).unwrap() {
                Admission::Run(write) => admitted.push(write),
                other => panic!("{other:?}"),
            }
        }
        assert!(admitted.iter().all(vaylix_services::AuthorizedRequest::is_write));
        assert_eq!(main.line("create role other").await, "OK");
        let mut pipeline = Pipeline::default();
        for write in admitted {
            pipeline.push(submit(&server, write).await);
        }
        // A third one must not overtake them.
        let third = bob.admit_as(IN_FLIGHT, parse("set k third")).unwrap();
        let Admission::AfterWrites(third) = third else { panic!("{third:?}") };
        while !pipeline.is_empty() {
            assert_eq!(server.gateway.finish(&mut pipeline).await.complete(), Ok(Reply::Ok));
        }
        assert_eq!(main.line("get k").await, "second");
        assert_eq!(bob.call(third.command.clone()).await, Ok(Reply::Ok));
        assert_eq!(main.line("get k").await, "third");
    });
}

/// With one thread, the worker takes all writes that were submitted without a wait into one log entry.
#[tokio::test]
async fn stale_writes_are_repeated_in_one_entry_unless_their_permission_is_revoked() {
    const ROUNDS: i64 = 50;
    let dir = tempfile::tempdir().unwrap();
    let server = Server::start(dir.path(), required(root(true))).await;
    let mut main = server.login("root", "rootpw").await;
    let mut bob = server.user_with(&mut main, "bob", &[("write", "kept"), ("write", "lost")]).await;
    bob.call(Command::RegisterWriter { writer: 7 }).await.unwrap();
    let numbered = |number| Some(WriteId { writer: 7, number, confirmed_below: 1 });

    let mut admitted = Vec::new();
    for (line, number) in (0..ROUNDS).flat_map(|_| ["incr kept", "incr lost"]).zip(1..) {
        let Admission::Run(write) = bob.admit(parse(line)).unwrap() else { panic!("{line}") };
        admitted.push(write.for_client(numbered(number), 1 << 20));
    }
    assert_eq!(main.line("revoke permission write on lost from bob-role").await, "OK");
    let entries = server.node.status().batches.batches;
    let mut pipeline = Pipeline::default();
    for write in admitted {
        pipeline.push(submit(&server, write).await);
    }

    for count in 1..=ROUNDS {
        assert_eq!(server.gateway.finish(&mut pipeline).await.complete(), Ok(Reply::Integer(count)));
        let refusal = server.gateway.finish(&mut pipeline).await.complete().unwrap_err();
        assert_eq!(refusal.known_code(), Some(Code::PermissionDenied));
    }
    assert_eq!(server.node.status().batches.batches, entries + 1);

    // A repeated write keeps its number, so the client's own retry gets the first answer.
    let Admission::Run(retry) = bob.admit(parse("incr kept")).unwrap() else { panic!() };
    let answer = server.gateway.execute(retry.for_client(numbered(1), 1 << 20)).await;
    assert_eq!(answer.complete(), Ok(Reply::Integer(1)));
    assert_eq!(main.line("get kept").await, ROUNDS.to_string());
    assert_eq!(main.line("get lost").await, "NOT_FOUND");
    server.stop().await;
}

#[test]
fn point_reads_are_answered_at_once_and_nothing_else_is() {
    run(async |dir| {
        let server = Server::start(&dir, required(root(true))).await;
        let mut main = server.login("root", "rootpw").await;
        assert_eq!(main.line("set k v").await, "OK");
        for (line, expected) in [
            ("get k", Some("v")),
            ("get nope", Some("NOT_FOUND")),
            ("exists k", Some("true")),
            ("ttl k", Some("-1")),
            ("mget k nope", Some("v, (nil)")),
            ("getex k", Some("v")),
            ("scan 0", Some("cursor=0, keys=[k]")),
            ("dbsize", Some("1")),
            ("ping", Some("PONG")),
            ("set k w", None),
            ("getex k persist", None),
            ("info", None),
            ("whoami", None),
        ] {
            let Admission::Run(admitted) = main.admit(parse(line)).unwrap() else { panic!("{line}") };
            let answer = match server.gateway.read_now(admitted) {
                ControlFlow::Break(answer) => Some(crate::support::format_reply(&answer.complete().unwrap())),
                ControlFlow::Continue(_) => None,
            };
            assert_eq!(answer.as_deref(), expected, "{line}");
        }
    });
}

/// A scan continues after the last key it returned, whatever has changed before that key.
#[test]
fn scans_do_not_drift() {
    run(async |dir| {
        let server = Server::start(&dir, required(root(true))).await;
        let mut main = server.login("root", "rootpw").await;
        main.check_replies(
            "> mset a 1 b 1 c 1 d 1 e 1
            OK
            > scan 0 count 2
            cursor=2, keys=[a, b]
            > del a
            1
            > scan 2 count 2
            cursor=4, keys=[c, d]
            > scan 4 count 2
            cursor=0, keys=[e]",
        )
        .await;
        // Another session does not have this cursor: there it is the offset.
        let mut other = server.login("root", "rootpw").await;
        assert_eq!(other.line("scan 2 count 2").await, "cursor=0, keys=[d, e]");
    });
}

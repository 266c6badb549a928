//! What a user can create is limited, stays the user's own, and ends with the user.

use std::ops::ControlFlow;
use std::time::Duration;

use vaylix_consensus::{Payload, Proposal};
use vaylix_proto::watch::Push;
use vaylix_proto::{Command, ErrorReply, Reply, WriteId};
use vaylix_services::{Admission, Limits, Metric, Pipeline};

use crate::support::{Server, Session, parse, required, root, run};
use crate::watching::Watcher;

const ALL_OF_APP: [(&str, &str); 2] = [("read", "app/*"), ("write", "app/*")];

async fn grant(session: &mut Session) -> u64 {
    session.line("lease 3600").await.parse().unwrap()
}

#[track_caller]
fn assert_names(answer: &str, option: &str) {
    assert!(answer.contains("SRV-013") && answer.ends_with(&format!("(--{option})")), "{answer}");
}

/// Puts a write in the queue of the log.
async fn submit(session: &mut Session, line: &str, write: Option<WriteId>) -> Result<Pipeline, ErrorReply> {
    let Admission::Run(admitted) = session.admit(parse(line))? else { panic!("{line}") };
    match session.gateway.submit(admitted.for_client(write, 1 << 20), None).await {
        ControlFlow::Continue(pending) => Ok(pending.into()),
        ControlFlow::Break(answer) => Err(answer.complete().unwrap_err()),
    }
}

#[test]
fn each_user_has_limited_leases_and_places_in_queues() {
    run(async |dir| {
        let limits = Limits { leases_per_user_max: 3, waiters_per_user_max: 1, ..Limits::default() };
        let server = Server::start_limited(&dir, required(root(true)), limits).await;
        let mut root = server.login("root", "rootpw").await;
        let mut ann = server.user_with(&mut root, "ann", &ALL_OF_APP).await;
        let [holder, waiter, third] = [grant(&mut ann).await, grant(&mut ann).await, grant(&mut ann).await];
        assert_names(&ann.line("lease 3600").await, "max-leases-per-user");
        let lock = |lease| format!("lock app/job lease {lease}");
        let token = ann.line(&lock(holder)).await;
        assert_eq!(ann.line(&lock(waiter)).await, "place=1");
        assert_names(&ann.line(&lock(third)).await, "max-lock-waiters-per-user");
        // What takes no new place goes on, and so do other users.
        assert_eq!((ann.line(&lock(holder)).await, ann.line(&lock(waiter)).await), (token, "place=1".into()));
        assert!(ann.line(&format!("lock app/free lease {third}")).await.starts_with("token="));
        let other = grant(&mut root).await;
        assert_eq!(root.line(&lock(other)).await, "place=2");
        root.line("metrics").await;
        let gauge = |metric| server.gateway.counters().get(metric);
        assert_eq!((gauge(Metric::Leases), gauge(Metric::LockWaiters)), (4, 2));

        assert_eq!(ann.line(&format!("drop lease {waiter}")).await, "1");
        assert_eq!(ann.line(&lock(third)).await, "place=2");
        grant(&mut ann).await;
        server.stop().await;
    });
}

#[test]
fn the_watches_of_one_user_keep_no_other_user_waiting() {
    run(async |dir| {
        let limits = Limits { watches_per_user_max: 3, transfers_per_user_max: 1, ..Limits::default() };
        let server = Server::start_limited(&dir, required(root(true)), limits).await;
        let mut root = server.login("root", "rootpw").await;
        server.user_with(&mut root, "ann", &ALL_OF_APP).await;
        for key in ["a", "b", "c"] {
            root.line(&format!("set app/{key} {}", "v".repeat(100_000))).await;
        }
        let watch = async |user, password, pattern| {
            let mut watcher = Watcher::new(server.login(user, password).await);
            watcher.watch(&format!("watch {pattern}")).await.map(|_| watcher)
        };
        let of_ann = async |pattern| watch("ann", "abcdefghijk1", pattern).await;
        let mut unread = of_ann("app/*").await.unwrap();
        assert!(matches!(unread.frame().await.content, Ok(Push::State(_))));
        let mut queued = of_ann("app/*").await.unwrap();
        // Neither a small state nor another user needs her permit.
        let mut small = of_ann("app/a").await.unwrap();
        assert!(small.next().await.starts_with("state app/a="));
        assert!(watch("root", "rootpw", "app/*").await.unwrap().next().await.starts_with("state app/a="));
        assert!((0..10).all(|_| queued.watches.next(1 << 20).is_none()) && !queued.watches.is_busy());
        assert_names(&of_ann("app/b").await.err().unwrap().to_string(), "max-watches-per-user");
        let resuming = of_ann("app/b after 0000000000000000-1").await.err().unwrap().to_string();
        assert!(resuming.contains("SRV-012"), "{resuming}");

        drop(unread);
        assert!(queued.next().await.starts_with("state app/a="));
        of_ann("app/b").await.unwrap();
        server.stop().await;
    });
}

#[test]
fn no_user_reaches_a_lease_that_is_being_granted_to_another() {
    run(async |dir| {
        let server = Server::start(&dir, required(root(true))).await;
        let mut root = server.login("root", "rootpw").await;
        let mut eve = server.user_with(&mut root, "eve", &ALL_OF_APP).await;
        for (line, harmless) in
            [("drop lease ID", Reply::Count(0)), ("unlock app/a lease ID", Reply::Bool(false))]
        {
            let next = server.gateway.revision() + 1;
            let Ok(Admission::Run(early)) = eve.admit(parse(&line.replace("ID", &next.to_string()))) else {
                panic!("{line}")
            };
            assert_eq!(grant(&mut root).await, next);
            root.line(&format!("lock app/a lease {next}")).await;
            assert_eq!(server.gateway.execute(early).await.complete(), Ok(harmless));
            assert_eq!(root.line(&format!("drop lease {next}")).await, "1");
        }
        let next = server.gateway.revision() + 1;
        let value = "v".into();
        let set = Command::SetLease { key: "app/a".into(), lease: next, value, options: Default::default() };
        let txn = Command::Txn { compares: vec![], then: vec![set.clone()], otherwise: vec![] };
        for command in [parse(&format!("lock app/a lease {next}")), set, txn] {
            assert_eq!(eve.admit(command).unwrap_err().code, "SRV-105");
        }
        let Ok(Admission::Run(early)) = eve.admit(Command::RenewLease { lease: next }) else { panic!() };
        assert_eq!(grant(&mut root).await, next);
        assert_eq!(server.gateway.execute(early).await.complete().unwrap_err().code, "SRV-017");
        server.stop().await;
    });
}

#[test]
fn leases_places_and_writers_end_with_their_user() {
    run(async |dir| {
        let server = Server::start(&dir, required(root(true))).await;
        let reader = server.node.local().reader;
        let mut root = server.login("root", "rootpw").await;
        let mut ann = server.user_with(&mut root, "ann", &ALL_OF_APP).await;
        let own = grant(&mut root).await;
        root.line(&format!("lock app/job lease {own}")).await;
        let of_root = reader.usage();
        let hers = grant(&mut ann).await;
        ann.line(&format!("lock app/job lease {hers}")).await;
        ann.line(&format!("lock app/hers lease {hers}")).await;
        ann.call(Command::RegisterWriter { writer: 7 }).await.unwrap();
        // More than one log entry ends.
        let mut grants = Vec::new();
        for _ in 0..600 {
            grants.push(submit(&mut ann, "lease 3600", None).await.unwrap());
        }
        for mut pending in grants {
            server.gateway.finish(&mut pending).await.complete().unwrap();
        }
        assert_eq!(root.line("drop user ann").await, "OK");
        assert_eq!((reader.usage(), root.line("get app/hers").await), (of_root, "NOT_FOUND".into()));

        // What a leader that failed, or an earlier release, has left of a user.
        let orphan = async || {
            let payload = Payload::GrantLease { ttl_ms: 3_600_000, owner: "ann".into() };
            let (span, access_revision) = (tracing::Span::none(), reader.access_revision());
            server
                .node
                .propose(Proposal { span, caller: 1, access_revision, payload, write: None, author: None })
                .await
                .unwrap()
        };
        orphan().await;
        let ended = async {
            while reader.usage() != of_root {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(60), ended).await.unwrap();
        orphan().await;
        assert_eq!(root.line("create user ann password abcdefghijk1").await, "OK");
        assert_eq!(reader.usage(), of_root, "a new user of the name inherits nothing");
        server.stop().await;
    });
}

#[test]
fn no_write_shows_a_value_to_a_user_who_may_not_read_it() {
    run(async |dir| {
        let server = Server::start(&dir, required(root(true))).await;
        let mut root = server.login("root", "rootpw").await;
        let grants = [&ALL_OF_APP[..], &[("write", "secret/*")]].concat();
        let mut ann = server.user_with(&mut root, "ann", &grants).await;
        root.line("mset secret/db hunter2 app/own hunter2").await;
        assert!(ann.line("incr app/own").await.ends_with("not a valid integer: hunter2"));
        let txn = Command::Txn { compares: vec![], then: vec![parse("decr secret/db")], otherwise: vec![] };
        let mut refusals = vec![ann.call(parse("incr secret/db")).await, ann.call(txn).await];
        ann.line("multi").await;
        ann.line("incr secret/db").await;
        refusals.push(ann.call(Command::Exec).await);
        // The kept answer comes back for any command with the same number.
        ann.call(Command::RegisterWriter { writer: 7 }).await.unwrap();
        for line in ["incr secret/db", "del app/other"] {
            let write = WriteId { writer: 7, number: 1, confirmed_below: 1 };
            let mut pending = submit(&mut ann, line, Some(write)).await.unwrap();
            refusals.push(server.gateway.finish(&mut pending).await.complete());
        }
        for refusal in refusals.into_iter().map(Result::unwrap_err) {
            assert!(
                refusal.message.contains("not a valid integer") && !refusal.message.contains("hunter2"),
                "{refusal}"
            );
        }
        for line in ["rename secret/db app/copy", "renamenx secret/db app/copy"] {
            assert!(ann.line(line).await.contains("SRV-017"), "{line}");
        }
        for line in ["rename secret/db secret/old", "rename app/own secret/new"] {
            assert_eq!(ann.line(line).await, "true", "{line}");
        }
        server.stop().await;
    });
}

#[test]
fn a_pattern_that_cannot_be_matched_in_linear_time_is_refused() {
    run(async |dir| {
        let server = Server::start(&dir, required(root(true))).await;
        let mut root = server.login("root", "rootpw").await;
        let pattern = format!("*a{}b*", "?".repeat(63));
        for line in
            ["watch P", "range P", "delrange P", "scan 0 match P", "grant permission read on P to admin"]
        {
            assert_eq!(
                root.admit(parse(&line.replace('P', &pattern))).unwrap_err().code,
                "SRV-013",
                "{line}"
            );
        }
        server.stop().await;
    });
}

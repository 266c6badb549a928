//! Writes in flight while the access rules change. The tests have one thread, so the worker takes all writes that
//! were submitted without a wait into one log entry.

use std::cell::Cell;
use std::ops::ControlFlow;
use std::time::Instant;

use vaylix_consensus::{NODE_ITSELF, Payload, Proposal};
use vaylix_engine::op::SystemChange;
use vaylix_gateway::for_services::{Forwarded, execute_in_order};
use vaylix_proto::{Code, Reply};

use super::{FLAG, Fixture, RULES, Way, command, connection};
use crate::{Admission, AuthorizedRequest, Execution, Listener, Pipeline, PrefixUpdate, SessionState};

const WRITES: i64 = 50;

impl Fixture {
    fn admit_all(&self, lines: &[&str]) -> Vec<AuthorizedRequest> {
        let gateway = &self.services.gateway;
        let mut client = gateway.new_client(connection(2));
        let admit = |line: &&str| {
            let command = command(line);
            let context = client.context([1; 16], Some(command.opcode()), Instant::now()).unwrap();
            match gateway.admit(&mut client, SessionState::default(), command, context) {
                Admission::Run(write) => write,
                other => panic!("{other:?}"),
            }
        };
        lines.iter().map(admit).collect()
    }

    async fn submit_all(&self, writes: Vec<AuthorizedRequest>) -> Pipeline {
        let mut pipeline = Pipeline::default();
        for write in writes {
            match self.services.gateway.submit(write, None).await {
                ControlFlow::Continue(pending) => pipeline.push(pending),
                ControlFlow::Break(answer) => panic!("{answer:?}"),
            }
        }
        pipeline
    }

    async fn next_reply(&self, pipeline: &mut Pipeline) -> Result<Reply, Code> {
        let reply = self.services.gateway.finish(pipeline).await.complete();
        reply.map_err(|refusal| refusal.known_code().unwrap())
    }

    async fn update(&self, prefix: &str, update: PrefixUpdate) {
        let mut caller = self.caller(Listener::ControlPlane);
        let configuration = &self.services.configuration;
        configuration.change_prefix(&mut caller, prefix.into(), Some(update), false).await.unwrap();
    }
}

#[tokio::test]
async fn forwarded_writes_are_repeated_in_one_entry() {
    let fixture = Fixture::open().await;
    let before = fixture.node.status();
    let changes = vec![SystemChange::Put { key: "rule".into(), value: vec![1].into() }];
    let change = Proposal {
        span: tracing::Span::none(),
        caller: NODE_ITSELF,
        access_revision: before.access_revision,
        payload: Payload::System { expect_revision: before.access_revision, changes },
        write: None,
        author: None,
    };
    let change = fixture.node.submit(change).await;

    let increment =
        |_| Forwarded { id: [1; 16], command: command("incr n"), execution: Execution::default() };
    let commands = (0..WRITES).map(increment).collect();
    let outcomes = execute_in_order(fixture.caller(Listener::DataPlane), commands).await;
    change.await.unwrap();

    let replies: Vec<_> = outcomes.into_iter().map(|outcome| outcome.unwrap().0).collect();
    assert_eq!(replies, Vec::from_iter((1..=WRITES).map(Reply::Integer)));
    let after = fixture.node.status().batches;
    assert_eq!(after.stale - before.batches.stale, WRITES.unsigned_abs());
    assert_eq!(after.batches - before.batches.batches, 2, "the change, and the repetition");
    fixture.close().await;
}

#[tokio::test]
async fn repeated_writes_follow_the_new_settings_of_their_prefixes() {
    let fixture = Fixture::open_with(|settings| settings.audit.commands = false).await;
    let rules = format!("set new/$evaluators {RULES:?}");
    let flag = format!("set new/a {FLAG:?}");
    let writes =
        fixture.admit_all(&["incr n", "set watched/key 1", "set new/a broken", &rules, &flag, "incr n"]);
    fixture.manage("new/", Some("new")).await.unwrap();
    let watched = PrefixUpdate { audit: Some(true), history: Some(true), ..PrefixUpdate::default() };
    fixture.update("watched/", watched).await;

    let mut pipeline = fixture.submit_all(writes).await;
    assert_eq!(fixture.next_reply(&mut pipeline).await, Ok(Reply::Integer(1)));
    // The writes from the first flag on have not been submitted again yet.
    fixture.manage("other/", None).await.unwrap();
    assert_eq!(fixture.run("get n").await, Reply::Value("1".into()));
    // The flag is valid only after its rules are written.
    let rest = [Ok(Reply::Ok), Err(Code::InvalidFlag), Ok(Reply::Ok), Ok(Reply::Ok), Ok(Reply::Integer(2))];
    for expected in rest {
        assert_eq!(fixture.next_reply(&mut pipeline).await, expected);
    }
    assert!(pipeline.is_empty());

    assert_eq!(fixture.audit_log().await.matches("watched/key").count(), 1);
    let root = fixture.services.gateway.reader.root();
    assert_eq!(&*root.key_history().of_key(b"watched/key").next().unwrap().origin.user, "anonymous");
    fixture.close().await;
}

#[tokio::test]
async fn a_series_of_changes_repeats_each_write_once_at_most() {
    let fixture = Fixture::open().await;
    let is_done = Cell::new(false);
    let changes = Cell::new(0);
    let change = async || {
        while !is_done.get() {
            changes.set(changes.get() + 1);
            let history_ms = Some(86_400_000 + 1_000 * changes.get());
            fixture.update("h/", PrefixUpdate { history_ms, ..PrefixUpdate::default() }).await;
        }
    };
    let stale = || fixture.node.status().batches.stale;
    let write = async {
        let mut count = 0;
        // Many writes must meet a change.
        while stale() < 10 * WRITES.unsigned_abs() {
            let before = stale();
            fixture.send(Way::EtcdPut, "key", "1").await.unwrap();
            assert!(stale() - before <= 1, "a Put was repeated {} times", stale() - before);

            let before = stale();
            let lines = Vec::from_iter((0..WRITES).map(|_| "incr n"));
            let mut pipeline = fixture.submit_all(fixture.admit_all(&lines)).await;
            for _ in 0..WRITES {
                count += 1;
                assert_eq!(fixture.next_reply(&mut pipeline).await, Ok(Reply::Integer(count)));
            }
            assert!(stale() - before <= WRITES.unsigned_abs(), "{} repetitions", stale() - before);
        }
        is_done.set(true);
    };
    tokio::join!(change(), change(), change(), write);
    fixture.close().await;
}

//! What watches and locks cost, in steps. Each test runs on one thread.

use std::cell::Cell;
use std::future::poll_fn;
use std::sync::Arc;

use tempfile::TempDir;
use vaylix_consensus::{Config, Node};

use super::*;
use crate::core::request::tests::{connection, settings};

thread_local! {
    static STEPS: Cell<usize> = const { Cell::new(0) };
}

/// Counts examined watches or keys.
pub(crate) fn count_steps(steps: usize) {
    STEPS.set(STEPS.get() + steps);
}

struct Fixture {
    access: Arc<crate::Access>,
    _dir: TempDir,
}

impl Fixture {
    async fn open() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let mut config = Config::new(dir.path());
        config.wal.sync = vaylix_engine::wal::SyncPolicy::Flush;
        let node = Node::start(config).await.unwrap();
        let access = crate::Access::open(node.clone(), settings(&node, dir.path())).await.unwrap();
        let fixture = Self { access, _dir: dir };
        // The first write gives the state its feature level.
        let mut client = fixture.access.gateway.new_client(connection(1));
        let first = vaylix_proto::Command::Incr { key: "first".into() };
        crate::core::request::tests::call(&fixture.access.gateway, &mut client, first).await.unwrap();
        fixture
    }

    fn caller(&self) -> Caller {
        Caller::new(self.access.gateway.clone(), self.access.gateway.new_client(connection(1)), [1; 16])
    }

    /// Returns the revision.
    async fn change(&self, change: Change) -> u64 {
        self.access.etcd.call(&mut self.caller(), &LeaderCall::Change(change)).await.unwrap().1
    }

    async fn put(&self, key: &str, lease: u64) -> u64 {
        let put =
            Put { key: key.into(), value: Some(Bytes::new()), lease: Some(lease), returns_previous: false };
        self.change(Change::Txn(Txn::of(Step::Put(put)))).await
    }

    async fn delete(&self, key: &str) {
        self.change(Change::Txn(Txn::of(Step::Delete { span: one(key), returns_previous: false }))).await;
    }

    /// A contender for `lock/` with the lease of this number.
    async fn contend(&self, number: u64) -> Contender {
        self.change(Change::Grant { id: LEASES + number, ttl_ms: 3_600_000 }).await;
        let created = self.put(&key_of(number), LEASES + number).await;
        self.access.etcd.contender(key_of(number).into(), created)
    }

    /// The key that a contender waits for.
    async fn awaited(&self, contender: &Contender) -> Option<String> {
        match self.access.etcd.turn(&mut self.caller(), contender).await.unwrap().0 {
            Turn::Holds(_) => None,
            Turn::Behind(key) => Some(key.to_string()),
            Turn::Gone => panic!("the key is gone"),
        }
    }
}

const LEASES: u64 = 1 << 40;

fn key_of(number: u64) -> String {
    format!("lock/{:x}", LEASES + number)
}

fn one(key: &str) -> Span {
    Span { key: key.to_owned().into(), end: Bytes::new() }
}

async fn next_notice(watches: &mut SpanWatches) -> Notice {
    let next = async {
        loop {
            if let Some(notice) = watches.next().unwrap() {
                return notice;
            }
            poll_fn(|context| watches.poll_ready(context)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), next).await.unwrap()
}

#[tokio::test]
async fn neither_a_new_watch_nor_an_event_looks_at_the_other_watches_of_a_stream() {
    const WATCHES: i64 = 1000;
    let fixture = Fixture::open().await;
    let mut watches = fixture.access.etcd.watches(fixture.caller(), false);
    for id in 0..WATCHES {
        watches.create(id, Subject { span: one(&format!("k/{id}")), ..Subject::default() }).await.unwrap();
        assert!(watches.next().unwrap().is_none());
    }
    for id in (0..WATCHES).step_by(100) {
        fixture.put(&format!("k/{id}"), 0).await;
        assert!(matches!(next_notice(&mut watches).await, Notice::Events { id: of, .. } if of == id));
    }
    assert!((1000..2000).contains(&STEPS.get()), "{}", STEPS.get());

    let revision = fixture.put("k/7", 0).await;
    watches.request_progress();
    assert!(matches!(next_notice(&mut watches).await, Notice::Events { id: 7, .. }));
    assert!(matches!(next_notice(&mut watches).await, Notice::Progress(at) if at == revision));
    fixture.access.gateway.close().await;
}

#[tokio::test]
async fn the_waiters_for_a_lock_get_it_in_order_after_two_scans() {
    const WAITERS: u64 = 50;
    let fixture = Fixture::open().await;
    let mut contenders = Vec::new();
    for number in 0..WAITERS {
        let contender = fixture.contend(number).await;
        assert_eq!(fixture.awaited(&contender).await, number.checked_sub(1).map(key_of));
        contenders.push(contender);
    }
    for (number, contender) in (0..).zip(contenders) {
        assert_eq!(fixture.awaited(&contender).await, None);
        fixture.delete(&key_of(number)).await;
        assert_eq!(fixture.access.etcd.turn(&mut fixture.caller(), &contender).await.unwrap().0, Turn::Gone);
    }
    assert!((50..60).contains(&STEPS.get()), "{}", STEPS.get());
    fixture.access.gateway.close().await;
}

#[tokio::test]
async fn any_older_key_below_the_name_holds_a_lock_up_also_a_contender_that_has_lost_its_lease() {
    let fixture = Fixture::open().await;
    fixture.put("lock/old/1", 0).await;
    let first = fixture.contend(0).await;
    let second = fixture.contend(1).await;
    fixture.put("lock/new", 0).await;
    let third = fixture.contend(2).await;
    assert_eq!(fixture.awaited(&first).await.as_deref(), Some("lock/old/1"));
    fixture.delete("lock/old/1").await;
    assert_eq!(fixture.awaited(&first).await, None);
    fixture.put(&key_of(0), 0).await;
    assert_eq!(fixture.awaited(&second).await, Some(key_of(0)));
    fixture.delete(&key_of(0)).await;
    assert_eq!(fixture.awaited(&second).await, None);
    fixture.delete(&key_of(1)).await;
    assert_eq!(fixture.awaited(&third).await.as_deref(), Some("lock/new"));
    fixture.access.gateway.close().await;
}

//! What watches and locks cost, in steps. Each test runs on one thread.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::sync::Arc;

use tempfile::TempDir;
use vaylix_consensus::{Config, Node};
use vaylix_gateway::tests::{connection, settings, take_costs};

use super::*;

thread_local! {
    static STEPS: Cell<usize> = const { Cell::new(0) };
}

/// Counts examined watches or keys.
pub(crate) fn count_steps(steps: usize) {
    STEPS.set(STEPS.get() + steps);
}

struct Fixture {
    services: Arc<crate::Services>,
    _dir: TempDir,
}

impl Fixture {
    async fn open() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let mut config = Config::new(dir.path());
        config.wal.sync = vaylix_engine::wal::SyncPolicy::Flush;
        let node = Node::start(config).await.unwrap();
        let services = crate::Services::open(node.clone(), settings(&node, dir.path())).await.unwrap();
        Self { services, _dir: dir }
    }

    fn caller(&self) -> Caller {
        Caller::new(self.services.gateway.clone(), self.services.gateway.new_client(connection(1)), [1; 16])
    }

    /// Returns the revision.
    async fn change(&self, change: Change) -> u64 {
        self.services.etcd.call(&mut self.caller(), &LeaderCall::Change(change)).await.unwrap().1
    }

    async fn put(&self, key: &str, lease: u64) -> u64 {
        self.put_bytes(key.to_owned().into(), lease).await
    }

    async fn put_bytes(&self, key: Bytes, lease: u64) -> u64 {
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
        self.services.etcd.contender(key_of(number).into(), created)
    }

    /// The key that a contender waits for.
    async fn awaited(&self, contender: &Contender) -> Option<String> {
        match self.services.etcd.turn(&mut self.caller(), contender).await.unwrap().0 {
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

/// The next `count` notices.
async fn notices(watches: &mut SpanWatches, count: usize) -> Vec<Notice> {
    let next = async {
        let mut notices = watches.next().unwrap();
        while notices.len() < count {
            poll_fn(|context| watches.poll_ready(context)).await;
            notices.extend(watches.next().unwrap());
        }
        notices
    };
    tokio::time::timeout(Duration::from_secs(60), next).await.unwrap()
}

/// The id of the watch, and the revisions of the events.
fn events_of(notice: &Notice) -> (i64, Vec<u64>) {
    let Notice::Events { ids, events, .. } = notice else { panic!("{notice:?}") };
    assert_eq!(ids.len(), 1);
    (ids[0], events.iter().map(|event| event.current().modified).collect())
}

#[tokio::test]
async fn neither_a_new_watch_nor_an_event_looks_at_the_other_watches_of_a_stream() {
    const WATCHES: i64 = 1000;
    let fixture = Fixture::open().await;
    let mut watches = fixture.services.etcd.watches(fixture.caller(), false);
    for id in 0..WATCHES {
        watches.create(id, Subject { span: one(&format!("k/{id}")), ..Subject::default() }).await.unwrap();
        assert!(watches.next().unwrap().is_empty());
    }
    for id in (0..WATCHES).step_by(100) {
        let revision = fixture.put(&format!("k/{id}"), 0).await;
        assert_eq!(events_of(&notices(&mut watches, 1).await[0]), (id, vec![revision]));
    }
    assert!((1000..2000).contains(&STEPS.get()), "{}", STEPS.get());

    let revision = fixture.put("k/7", 0).await;
    watches.request_progress();
    let both = notices(&mut watches, 2).await;
    assert_eq!(events_of(&both[0]), (7, vec![revision]));
    assert!(matches!(both[1..], [Notice::Progress(at)] if at == revision));
    fixture.services.gateway.close().await;
}

#[tokio::test]
async fn a_write_costs_only_the_watches_that_it_matches_for_any_key_or_range() {
    const WATCHES: i64 = 1000;
    let fixture = Fixture::open().await;
    let gateway = &fixture.services.gateway;
    let key = |start: &[u8], id: i64| Bytes::from([start, &id.to_be_bytes()].concat());
    let span_of = |id: i64| match id % 5 {
        0 => Span { key: key(b"\xfe", id), end: Bytes::new() },
        1 => Span { key: key(b"*", id), end: Bytes::new() },
        2 => Span { key: key(b"?", id), end: key(b"?", id + 1) },
        // Nested ranges without a common prefix, and ranges without an end. No write is in those.
        3 => Span { key: key(b"a", id), end: key(b"z", WATCHES - id) },
        _ => Span { key: key(b"\xff", id), ..Span::all() },
    };
    let mut watches = fixture.services.etcd.watches(fixture.caller(), false);
    for id in 0..WATCHES {
        watches.create(id, Subject { span: span_of(id), ..Subject::default() }).await.unwrap();
        assert!(watches.next().unwrap().is_empty());
    }
    take_costs(gateway).await;

    // The stream reads only after all writes, so each watch has the events of others between its own.
    let mut expected = [0, 101, 202, 505, 606, 997].map(|id| (id, Vec::new()));
    for _ in 0..3 {
        for (id, revisions) in &mut expected {
            revisions.push(fixture.put_bytes(span_of(*id).key, 0).await);
        }
    }
    let of_hub = take_costs(gateway).await;
    assert!(of_hub.examined < 18 * 100, "{of_hub:?}");
    assert_eq!(notices(&mut watches, 6).await.iter().map(events_of).collect::<Vec<_>>(), expected);
    let of_stream = take_costs(gateway).await;
    assert_eq!((of_stream.turns, of_stream.events_read), (6, 18));
    gateway.close().await;
}

/// The revisions of the events that each watch has received.
type Received = BTreeMap<i64, Vec<u64>>;

/// Adds the events of these notices. Returns whether they end with the response to a progress request.
fn receive(received: &mut Received, notices: Vec<Notice>) -> bool {
    for notice in &notices {
        if let Notice::Events { ids, events, .. } = notice {
            for id in ids {
                received.entry(*id).or_default().extend(events.iter().map(|event| event.current().modified));
            }
        }
    }
    matches!(notices.last(), Some(Notice::Progress(_)))
}

async fn receive_all(received: &mut Received, watches: &mut SpanWatches) {
    watches.request_progress();
    while !receive(received, notices(watches, 1).await) {}
}

#[tokio::test]
async fn equal_watches_read_an_event_once_and_still_count_one_by_one() {
    const WATCHES: i64 = 2000;
    let fixture = Fixture::open().await;
    let gateway = &fixture.services.gateway;
    let subject = Subject { span: one("k"), ..Subject::default() };
    let mut watches = fixture.services.etcd.watches(fixture.caller(), false);
    for id in 0..WATCHES {
        watches.create(id, subject.clone()).await.unwrap();
        assert!(watches.next().unwrap().is_empty());
    }
    take_costs(gateway).await;

    let first = fixture.put("k", 0).await;
    let mut received = Received::new();
    receive(&mut received, notices(&mut watches, 1).await);
    let costs = take_costs(gateway).await;
    assert_eq!((costs.examined, costs.turns, costs.events_read), (1, 1, 1));
    assert!(received.len() < 1000, "one batch has {} responses", received.len());

    // During the delivery, the watch that began the cursor ends, and a new one takes the id of a waiting one.
    assert!(watches.cancel(0) && watches.cancel(WATCHES - 1));
    watches.create(WATCHES - 1, subject).await.unwrap();
    let second = fixture.put("k", 0).await;
    receive_all(&mut received, &mut watches).await;
    let mut expected: Received = (1..WATCHES - 1).map(|id| (id, vec![first, second])).collect();
    expected.extend([(0, vec![first]), (WATCHES - 1, vec![second])]);
    assert_eq!(received, expected);

    assert_eq!(gateway.watches.open_by_user().into_values().collect::<Vec<_>>(), [1999]);
    drop(watches);
    assert!(gateway.watches.open_by_user().is_empty());
    gateway.close().await;
}

#[tokio::test]
async fn each_watch_gets_its_own_events_whenever_equal_ones_begin_and_end() {
    let fixture = Fixture::open().await;
    let mut random = fastrand::Rng::with_seed(7);
    let mut watches = fixture.services.etcd.watches(fixture.caller(), false);
    let mut writes = vec![("a", fixture.put("a", 0).await)];
    let mut begun = BTreeMap::new();
    let mut received = Received::new();
    for _ in 0..1500 {
        let key = ["a", "b"][random.usize(..2)];
        let id = random.i64(0..24);
        match random.u8(..4) {
            0 => writes.push((key, fixture.put(key, 0).await)),
            1 if watches.cancel(id) => {
                begun.remove(&id);
                received.remove(&id);
            }
            1 => {
                // In the past, now, or in the future.
                let start = (writes.last().unwrap().1 + random.u64(..6)).saturating_sub(2).max(writes[0].1);
                let subject = Subject { span: one(key), start: start.cast_signed(), ..Subject::default() };
                watches.create(id, subject).await.unwrap();
                begun.insert(id, (key, start));
            }
            _ => {
                tokio::task::yield_now().await;
                receive(&mut received, watches.next().unwrap());
            }
        }

        // No watch gets an event twice, too early, or after a hole.
        for (id, revisions) in &received {
            assert!(matching(&writes, begun[id]).starts_with(revisions), "watch {id}: {revisions:?}");
        }
        if random.u8(..20) == 0 && begun.values().all(|(_, start)| *start <= writes.last().unwrap().1) {
            receive_all(&mut received, &mut watches).await;
            for (id, watch) in &begun {
                assert_eq!(
                    received.get(id).cloned().unwrap_or_default(),
                    matching(&writes, *watch),
                    "watch {id}"
                );
            }
        }
    }
    fixture.services.gateway.close().await;
}

/// The revisions of the writes that a watch of this key from this start must receive.
fn matching(writes: &[(&str, u64)], (key, start): (&str, u64)) -> Vec<u64> {
    writes.iter().filter(|write| write.0 == key && write.1 >= start).map(|write| write.1).collect()
}

#[tokio::test]
async fn a_watch_that_is_far_behind_gets_all_its_events_and_can_then_be_idle() {
    let fixture = Fixture::open().await;
    let mut watches = fixture.services.etcd.watches(fixture.caller(), false);
    watches.create(0, Subject { span: one("watched"), ..Subject::default() }).await.unwrap();
    assert!(watches.next().unwrap().is_empty());
    let mut revisions = Vec::new();
    // More separate events than a slot can mark.
    for _ in 0..40 {
        revisions.push(fixture.put("watched", 0).await);
        fixture.put("other", 0).await;
    }
    assert_eq!(events_of(&notices(&mut watches, 1).await[0]), (0, revisions));

    let history = fixture.services.gateway.reader.history();
    history.set_bytes_max(2048);
    let idle_since = fixture.put("other", 0).await;
    while history.extent().floor <= idle_since {
        fixture.put("other", 0).await;
    }
    let revision = fixture.put("watched", 0).await;
    take_costs(&fixture.services.gateway).await;
    assert_eq!(events_of(&notices(&mut watches, 1).await[0]), (0, vec![revision]));
    fixture.services.gateway.close().await;
}

#[tokio::test]
async fn an_idle_watch_outlives_the_history_and_reports_the_present_revision() {
    let fixture = Fixture::open().await;
    let history = fixture.services.gateway.reader.history();
    history.set_bytes_max(2048);
    let mut watches = fixture.services.etcd.watches(fixture.caller(), false);
    let span = Span { key: Bytes::from_static(b"\xff"), ..Span::all() };
    let mut present = 0;
    let created = watches.create(0, Subject { span, notifies: true, ..Subject::default() }).await.unwrap();
    assert!(watches.next().unwrap().is_empty());
    while history.extent().floor <= created + 1 {
        present = fixture.put("other", 0).await;
    }
    watches.notify(false);
    let progress = notices(&mut watches, 1).await;
    assert!(
        matches!(&progress[..], [Notice::Events { revision, events, .. }] if *revision == present && events.is_empty())
    );
    while history.extent().floor <= present + 1 {
        fixture.put("other", 0).await;
    }
    let revision = fixture.put_bytes(Bytes::from_static(b"\xff\xff"), 0).await;
    assert_eq!(events_of(&notices(&mut watches, 1).await[0]), (0, vec![revision]));
    fixture.services.gateway.close().await;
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
        assert_eq!(
            fixture.services.etcd.turn(&mut fixture.caller(), &contender).await.unwrap().0,
            Turn::Gone
        );
    }
    assert!((50..60).contains(&STEPS.get()), "{}", STEPS.get());
    fixture.services.gateway.close().await;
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
    fixture.services.gateway.close().await;
}

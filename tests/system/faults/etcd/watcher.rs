//! Several watches on one stream. They ask for progress all the time, and move from node to node.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::MissedTickBehavior;
use tokio_stream::StreamExt as _;
use tokio_stream::wrappers::IntervalStream;
use vaylix_checker::etcd::{Entry, Event, Response, Selection, Watch};
use vaylix_etcd_proto::etcdserverpb::watch_create_request::FilterType;
use vaylix_etcd_proto::etcdserverpb::watch_request::RequestUnion;
use vaylix_etcd_proto::etcdserverpb::{
    WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse,
};
use vaylix_etcd_proto::mvccpb::{self, KeyValue, event::EventType};
use vaylix_testkit::wait::POLL_INTERVAL;

use super::connection::{Connection, Failure, prefix_end, revision_of};
use super::{PREFIX, Shared, number};

const EVERYTHING: Selection = Selection { prefix: PREFIX, puts: true, deletions: true, previous: true };
/// The watches of a stream. The first one gets everything. The id of a watch is its place here, plus one.
pub(super) const SELECTIONS: [Selection; 4] = [
    EVERYTHING,
    Selection { prefix: "e/a/", previous: false, ..EVERYTHING },
    Selection { prefix: "e/b/1", deletions: false, ..EVERYTHING },
    Selection { puts: false, ..EVERYTHING },
];
const PROGRESS_INTERVAL: Duration = Duration::from_millis(100);
/// The watches move to the next node after this time without a response, or after this many responses.
const SILENCE_MAX: Duration = Duration::from_secs(2);
const RESPONSES_PER_STREAM: usize = 100;

/// A watch, and the revision up to which it has all events.
struct Position {
    watch: Watch,
    complete: u64,
}

/// Watches the changes after a revision, until the test's last revision.
pub(super) async fn run(shared: Arc<Shared>, nodes: Vec<SocketAddr>, after: u64) -> Vec<Watch> {
    let mut connections: Vec<_> = nodes.into_iter().map(Connection::new).collect();
    let mut positions = SELECTIONS.map(|selection| Position {
        watch: Watch { selection, after, responses: Vec::new() },
        complete: after,
    });
    for turn in 0.. {
        let node = turn % connections.len();
        match follow(&shared, &mut connections[node], &mut positions, turn % 2 == 0).await {
            Ok(true) => break,
            Ok(false) => {}
            Err(_) => tokio::time::sleep(POLL_INTERVAL).await,
        }
    }
    positions.map(|position| position.watch).to_vec()
}

/// All events of a watch.
pub(super) fn events(watch: &Watch) -> Vec<Event> {
    let events = watch
        .responses
        .iter()
        .map(|response| if let Response::Events(events) = response { &events[..] } else { &[] });
    events.flatten().cloned().collect()
}

/// Reads one stream. Returns whether all watches have the last revision.
async fn follow(
    shared: &Shared,
    connection: &mut Connection,
    positions: &mut [Position],
    needs_leader: bool,
) -> Result<bool, Failure> {
    let creations: Vec<_> = (1..).zip(&*positions).map(|(id, position)| position.creation(id)).collect();
    let mut interval = tokio::time::interval(PROGRESS_INTERVAL);
    interval.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let progress =
        IntervalStream::new(interval).map(|_| RequestUnion::ProgressRequest(WatchProgressRequest {}));
    let requests = tokio_stream::iter(creations)
        .chain(progress)
        .map(|request| WatchRequest { request_union: Some(request) });
    let mut responses = connection.watch(requests, needs_leader).await?;
    for _ in 0..RESPONSES_PER_STREAM {
        let Ok(next) = tokio::time::timeout(SILENCE_MAX, responses.message()).await else { break };
        let Some(response) = next? else { break };
        assert!(!response.canceled && !response.fragment, "{response:?}");
        match usize::try_from(response.watch_id) {
            Ok(id) => positions[id - 1].note(&response),
            Err(_) => positions.iter_mut().for_each(|position| position.note(&response)),
        }
        // The first watch is the log, so it must not end before another one.
        let last = shared.last_revision.load(Ordering::Relaxed);
        if positions.iter().all(|position| (last..=positions[0].complete).contains(&position.complete)) {
            return Ok(true);
        }
    }
    Ok(false)
}

impl Position {
    fn creation(&self, watch_id: i64) -> RequestUnion {
        let Selection { prefix, puts, deletions, previous } = self.watch.selection;
        let filters = [(!puts).then_some(FilterType::Noput), (!deletions).then_some(FilterType::Nodelete)];
        RequestUnion::CreateRequest(WatchCreateRequest {
            key: prefix.into(),
            range_end: prefix_end(prefix),
            start_revision: i64::try_from(self.complete + 1).unwrap(),
            progress_notify: true,
            filters: filters.into_iter().flatten().map(Into::into).collect(),
            prev_kv: previous,
            watch_id,
            fragment: false,
        })
    }

    fn note(&mut self, response: &WatchResponse) {
        let events: Vec<Event> = response.events.iter().map(event).collect();
        self.watch.responses.push(if response.created {
            Response::Created
        } else if let Some(last) = events.last() {
            self.complete = last.revision;
            Response::Events(events)
        } else {
            self.complete = revision_of(response.header);
            Response::Progress(self.complete)
        });
    }
}

fn event(event: &mvccpb::Event) -> Event {
    let kv = event.kv.as_ref().expect("every event has a key");
    Event {
        revision: u64::try_from(kv.mod_revision).unwrap(),
        key: String::from_utf8(kv.key.to_vec()).unwrap(),
        entry: (event.r#type() == EventType::Put).then(|| entry(kv)),
        previous: event.prev_kv.as_ref().map(entry),
    }
}

fn entry(kv: &KeyValue) -> Entry {
    let [created, modified, version] =
        [kv.create_revision, kv.mod_revision, kv.version].map(|number| u64::try_from(number).unwrap());
    Entry { value: number(&kv.value), created, modified, version }
}

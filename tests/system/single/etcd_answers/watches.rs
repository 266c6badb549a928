//! The watches of one stream. The recording names each by a number, because the server may choose its id.

use std::collections::{BTreeMap, HashMap};

use serde_json::{Value, json};
use tokio::sync::mpsc;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::transport::Channel;
use tonic::{Request, Streaming};
use vaylix_etcd_proto::etcdserverpb::watch_request::RequestUnion;
use vaylix_etcd_proto::etcdserverpb::{
    WatchCancelRequest, WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse,
};
use vaylix_testkit::grpc;

use super::for_each_object;

/// The id in the answer to a request for progress.
const ALL_WATCHES: i64 = -1;

pub(super) struct Watches {
    requests: mpsc::UnboundedSender<WatchRequest>,
    responses: Streaming<WatchResponse>,
    /// The number of each watch that runs, by its id.
    numbers: HashMap<i64, String>,
    /// The events and compactions that are not compared yet, by the number of their watch.
    heard: BTreeMap<String, Vec<Value>>,
}

impl Watches {
    pub(super) async fn open(channel: &Channel) -> Self {
        let (requests, sent) = mpsc::unbounded_channel();
        let request = Request::new(UnboundedReceiverStream::new(sent));
        let responses = grpc::streaming(channel, "/etcdserverpb.Watch/Watch", request).await.unwrap();
        Self { requests, responses, numbers: HashMap::new(), heard: BTreeMap::new() }
    }

    /// Returns the answer in the form of the recording.
    pub(super) async fn create(&mut self, number: String, request: &Value) -> Value {
        let request: WatchCreateRequest = serde_json::from_value(request.clone()).unwrap();
        let names_id = request.watch_id != 0;
        let answer = self.ask(RequestUnion::CreateRequest(request), |response| response.created).await;
        if !answer.canceled {
            self.numbers.insert(answer.watch_id, number);
        }
        let id = (names_id || answer.canceled).then_some(answer.watch_id);
        json!({"canceled": answer.canceled, "reason": answer.cancel_reason, "id": id})
    }

    pub(super) async fn cancel(&mut self, number: &str) {
        let (&watch_id, _) = self.numbers.iter().find(|(_, known)| *known == number).expect("the watch runs");
        let request = RequestUnion::CancelRequest(WatchCancelRequest { watch_id });
        self.ask(request, |response| response.canceled && response.watch_id == watch_id).await;
        self.numbers.remove(&watch_id);
    }

    /// Takes what the watches have heard before the stream reports that it is complete up to this revision.
    pub(super) async fn settle(&mut self, revision: i64) -> Value {
        let request = RequestUnion::ProgressRequest(WatchProgressRequest {});
        let progress = self.ask(request, |response| response.watch_id == ALL_WATCHES).await;
        assert_eq!(progress.header.unwrap().revision, revision, "the revision of the progress");
        json!(std::mem::take(&mut self.heard))
    }

    /// Sends a request, and notes events and compactions until its answer comes.
    async fn ask(
        &mut self,
        request: RequestUnion,
        is_answer: impl Fn(&WatchResponse) -> bool,
    ) -> WatchResponse {
        self.requests.send(WatchRequest { request_union: Some(request) }).unwrap();
        loop {
            let response = self.responses.message().await.unwrap().expect("the stream goes on");
            if response.compact_revision != 0 {
                let number = self.numbers.remove(&response.watch_id).expect("the watch runs");
                let revision = response.compact_revision.to_string();
                let end = json!({"canceled": response.canceled, "compact_revision": revision});
                self.heard.entry(number).or_default().push(end);
            } else if !response.events.is_empty() {
                let number = self.numbers.get(&response.watch_id).expect("the watch runs");
                let events = response.events.iter().map(|event| json!(event));
                self.heard.entry(number.clone()).or_default().extend(events);
            } else if is_answer(&response) {
                return response;
            }
        }
    }
}

/// What watches have heard, without the entries before the changes at the compacted revision. etcd has
/// dropped those, and Vaylix may have them.
pub(super) fn comparable(mut heard: Value, compacted: &str) -> Value {
    for_each_object(&mut heard, &mut |event| {
        if event.get("kv").is_some_and(|entry| entry["mod_revision"] == compacted) {
            event.remove("prev_kv");
        }
    });
    heard
}

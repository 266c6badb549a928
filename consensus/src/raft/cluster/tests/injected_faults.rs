//! Tests each guarantee twice: on correct nodes, and with an injected fault that breaks it. The engine's
//! tests cover writes that are acknowledged before they are on disk.

use std::time::Duration;

use openraft::Vote;
use openraft::raft::{VoteRequest, VoteResponse};
use tokio::time::{Instant, sleep, timeout};
use vaylix_checker::{History, Input, Operation, Outcome, Output, Report};
use vaylix_proto::{Command, Expiration, Reply, SetOptions};

use super::trio::{CALM, HASTY, PATIENCE, Trio};
use crate::Consistency;
use crate::View;
use crate::fault_injection::Fault;
use crate::raft::cluster::peers::{VoteRpc, decode, encode};
use crate::raft::codec;
use crate::transport::PeerCall;

/// How long the test waits for an answer that a replaced leader must not give.
const ANSWER_WAIT: Duration = Duration::from_secs(1);

/// How far the faulty clock is ahead.
const AHEAD_MS: u64 = 60 * 60 * 1000;

/// What a client saw of the key `k`, one operation after the other.
struct Client {
    epoch: Instant,
    history: History,
}

impl Client {
    fn new() -> Self {
        Self { epoch: Instant::now(), history: History::new() }
    }

    fn now(&self) -> u64 {
        u64::try_from(self.epoch.elapsed().as_nanos()).unwrap()
    }

    fn record(&mut self, invoked: u64, input: Input, output: Output) {
        let outcome = Outcome::Acknowledged { returned: self.now(), output };
        self.history.record("k", Operation { client: 0, invoked, input, outcome });
    }

    /// Writes through the leader among `nodes`.
    async fn write(&mut self, trio: &Trio, nodes: &[usize], value: i64, expiration: Option<Expiration>) {
        let invoked = self.now();
        let options = SetOptions { expiration, ..SetOptions::default() };
        let set = Command::Set { key: "k".into(), value: value.to_string().into(), options };
        trio.write_through(nodes, set).await;
        self.record(invoked, Input::Write(value), Output::Done);
    }

    async fn add_one(&mut self, trio: &Trio, at: usize) {
        let invoked = self.now();
        let Ok(Reply::Integer(sum)) = trio.propose(at, Command::Incr { key: "k".into() }).await else {
            panic!("no sum")
        };
        self.record(invoked, Input::Add(1), Output::Integer(sum));
    }

    /// Reads from a node that thinks that it leads, if there is an answer within this time.
    async fn read_within(&mut self, trio: &Trio, at: usize, time: Duration) {
        let invoked = self.now();
        if let Ok(Ok(view)) = timeout(time, trio.node(at).read(Consistency::Linearizable)).await {
            self.record_value(invoked, &view);
        }
    }

    /// Reads from any node, as soon as it answers.
    async fn read(&mut self, trio: &Trio, at: usize) {
        let (invoked, begun) = (self.now(), Instant::now());
        loop {
            match trio.node(at).read(Consistency::Linearizable).await {
                Ok(view) => return self.record_value(invoked, &view),
                Err(refusal) => assert!(begun.elapsed() < PATIENCE, "{refusal}"),
            }
            sleep(HASTY.heartbeat).await;
        }
    }

    fn record_value(&mut self, invoked: u64, view: &View) {
        let value = view.reader.get("k", view.now_ms);
        let value = value.map(|value| std::str::from_utf8(&value).unwrap().parse().unwrap());
        self.record(invoked, Input::Read, Output::Value(value));
    }

    fn report(&self) -> Report {
        vaylix_checker::check(&self.history, PATIENCE)
    }
}

/// Whether a voter that has voted for one candidate, and crashed since, votes for a candidate of an earlier term.
async fn grants_a_vote_in_an_earlier_term(fault: Option<Fault>) -> bool {
    let mut trio = Trio::start([CALM, HASTY, CALM]).await;
    let (leader, voter, candidate) = (0, 1, 2);
    trio.await_applied(leader).await;
    // From here on, the voter gets only the requests that this test delivers.
    trio.cut_off(voter);
    if let Some(fault) = fault {
        trio.node(voter).inject(fault);
    }
    let status = trio.node(leader).status();
    let last_log_id = Some(codec::log_id(&vaylix_engine::wal::RecordId {
        term: status.term + 100,
        leader: status.identity.node.get(),
        index: status.last_index + 100,
    }));
    let later = Vote::new(status.term + 10, trio.node(candidate).identity().node.get());
    let earlier = Vote::new(status.term + 9, trio.node(leader).identity().node.get());

    // The voter refuses until the lease of its leader is over.
    let begun = Instant::now();
    while !request_vote(&trio, voter, candidate, VoteRequest::new(later, last_log_id)).await.vote_granted {
        assert!(begun.elapsed() < PATIENCE, "it never gives its vote");
        sleep(HASTY.heartbeat).await;
    }
    trio.restart(voter).await;
    let begun = Instant::now();
    loop {
        let answer = request_vote(&trio, voter, leader, VoteRequest::new(earlier, last_log_id)).await;
        if answer.vote_granted {
            return true;
        }
        if answer.vote == later {
            return false;
        }
        // After the restart, the voter may honour the lease of its former leader again.
        assert!(begun.elapsed() < PATIENCE, "it neither keeps its promise nor breaks it: {answer:?}");
        sleep(HASTY.heartbeat).await;
    }
}

/// What the voter answers to a candidate.
pub(super) async fn request_vote(
    trio: &Trio,
    voter: usize,
    candidate: usize,
    request: VoteRequest<u64>,
) -> VoteResponse<u64> {
    type Answer = Result<VoteResponse<u64>, openraft::error::RaftError<u64>>;
    let (voter, caller) = (trio.rpc_handler(voter), trio.rpc_handler(candidate).identity());
    let answer = voter.answer(&caller, PeerCall::Vote, encode(&VoteRpc::Vote(request))).await.unwrap();
    decode::<Answer>(&answer).unwrap().unwrap()
}

#[tokio::test]
async fn a_vote_outlives_a_crash() {
    assert!(!grants_a_vote_in_an_earlier_term(None).await);
}

#[tokio::test]
async fn a_vote_that_is_not_stored_is_noticed() {
    assert!(grants_a_vote_in_an_earlier_term(Some(Fault::VoteNotStored)).await);
}

/// Checks the history of a client that reads from a leader which does not know that it was replaced.
async fn reads_from_a_replaced_leader(fault: Option<Fault>) -> Report {
    let mut trio = Trio::start([CALM; 3]).await;
    let (replaced, others) = (0, [1, 2]);
    if let Some(fault) = fault {
        trio.node(replaced).inject(fault);
    }
    let mut client = Client::new();
    client.write(&trio, &[replaced], 1, None).await;
    trio.await_applied(replaced).await;
    trio.cut_off(replaced);
    for other in others {
        trio.restart_as(other, HASTY).await;
    }
    client.write(&trio, &others, 2, None).await;
    assert!(trio.node(replaced).is_leader(), "it must not know, or this shows nothing");
    client.read_within(&trio, replaced, ANSWER_WAIT).await;
    trio.heal();
    client.read(&trio, others[0]).await;
    client.report()
}

#[tokio::test]
async fn a_replaced_leader_does_not_answer_from_the_past() {
    let report = reads_from_a_replaced_leader(None).await;
    assert!(report.is_linearizable(), "{report}");
    assert_eq!(report.outcomes.0, 3, "it says nothing: {report}");
}

#[tokio::test]
async fn reads_without_confirmation_are_noticed() {
    let report = reads_from_a_replaced_leader(Some(Fault::ReadsUnconfirmed)).await;
    assert!(!report.violations.is_empty(), "{report}");
}

/// Checks the history of a client that increments a key and then reads it from a follower.
async fn counts_on_another_node(fault: Option<Fault>) -> Report {
    let trio = Trio::start([CALM; 3]).await;
    let (leader, other) = (0, 1);
    let mut client = Client::new();
    client.write(&trio, &[leader], 10, Some(Expiration::Millis(AHEAD_MS / 2))).await;
    trio.await_applied(leader).await;
    // With the fault, the follower's clock jumps past the key's deadline.
    if let Some(fault) = fault {
        trio.node(other).inject(fault);
    }
    client.add_one(&trio, leader).await;
    client.read(&trio, other).await;
    client.report()
}

#[tokio::test]
async fn what_expires_does_so_by_the_time_in_the_log() {
    let report = counts_on_another_node(None).await;
    assert!(report.is_linearizable() && report.outcomes.0 == 3, "{report}");
}

#[tokio::test]
async fn expiry_by_a_nodes_own_clock_is_noticed() {
    let report = counts_on_another_node(Some(Fault::ExpiryByOwnClock { ahead_ms: AHEAD_MS })).await;
    assert!(!report.violations.is_empty(), "{report}");
}

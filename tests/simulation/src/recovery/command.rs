//! `vaylix recover` on one host: it surveys the nodes, makes the real plan, and sends the request.
//!
//! It adds no nodes, because those of this release join by themselves.

use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::sleep;
use vaylix_consensus::recover::plan::{self, Decision, Intent, Node, Silence, Silent, Survey};
use vaylix_consensus::recover::{Caller, Query, Reach};
use vaylix_consensus::{ClusterId, Seed};

use super::promises::Promises;
use crate::network::CommandTransport;
use crate::world::{EPOCH_MS, World, name_of, seconds, whole_millis};

const REPEAT_INTERVAL: Duration = seconds(2);

/// If no cluster has formed this long after the faults, the operator gives up the chosen time and source.
const PATIENCE: Duration = seconds(45);

pub(super) struct Command {
    pub(super) host: usize,
    pub(super) intent: Intent,
    /// Whether the operator runs the command again after a request that has replaced no files.
    pub(super) is_repeated: bool,
}

impl Command {
    pub(super) async fn run(self, world: Arc<World>, promises: Arc<Promises>) {
        let transport = Arc::new(CommandTransport { world: Arc::clone(&world), host: self.host });
        let caller = Caller::unattached(transport, "vaylix recover").unwrap();

        loop {
            if self.is_repeated || promises.first_source().is_none() || promises.has_replaced_files() {
                let is_impatient = promises.healing_time() > PATIENCE;
                let intent = if is_impatient { &Intent::default() } else { &self.intent };
                self.run_once(&world, &promises, &caller, intent).await;
            }
            sleep(REPEAT_INTERVAL).await;
        }
    }

    async fn run_once(&self, world: &World, promises: &Promises, caller: &Caller, intent: &Intent) {
        let survey = self.survey(world, caller).await;
        // The time of the log can be ahead of the true time.
        let plan = match plan::decide(&survey, intent, u64::MAX) {
            Ok(Decision::Recover(plan)) if !plan.may_elect => plan,
            Ok(_) => return,
            Err(refusal) => {
                return world.note(format_args!("the command on {} refuses: {refusal}", survey.own.name));
            }
        };

        let new = ClusterId::from_bytes(world.rng().u128(1..).to_le_bytes());
        let request = plan.confirmed(new, EPOCH_MS + whole_millis(world.now()), survey.own.name.clone());
        world.note(format_args!(
            "the command on {} asks {} for cluster {new}",
            survey.own.name, request.source.name
        ));
        promises.note_request(&request);
        if let Err(error) = caller.begin(&request).await {
            world.note(format_args!("the request for cluster {new} has failed: {}", error.reason));
        }
    }

    async fn survey(&self, world: &World, caller: &Caller) -> Survey {
        let seed = |node: usize| Seed { name: name_of(node), address: node.to_string() };
        let own = seed(self.host);
        let mut survey =
            Survey { local_addresses: vec![own.address.clone()], ..Survey::new(own, Vec::new()) };

        let mut calls = JoinSet::new();
        for node in world.nodes() {
            let caller = caller.clone();
            let query = Query { inspects_files: true, ..Query::default() };
            calls.spawn(async move { (node, caller.report(&node.to_string(), query).await) });
        }
        let mut answers = calls.join_all().await;
        answers.sort_by_key(|(node, _)| *node);

        for (node, answer) in answers {
            match answer {
                Ok(mut report) => {
                    report.is_local = node == self.host;
                    survey.nodes.push(Node { seed: seed(node), report, reach: Reach::Confirmed });
                }
                Err(error) => {
                    survey.silent.push(Silent {
                        seed: seed(node),
                        silence: Silence::Down,
                        reason: error.reason,
                    });
                }
            }
        }
        survey
    }
}

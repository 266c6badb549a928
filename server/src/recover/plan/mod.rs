//! Every decision of the command, as functions of what the nodes have reported. They do no I/O.

mod finish;
mod refusal;
mod survey;
#[cfg(test)]
mod tests;

use std::cmp::Reverse;

use vaylix_consensus::recover::{Extent, Listed, Participant, Request};
use vaylix_consensus::{ClusterId, Seed};

pub(super) use self::finish::{Progress, check_clean, is_between_steps, missing_members, progress};
pub(super) use self::refusal::Refusal;
pub(super) use self::survey::{Node, Silence, Silent, Survey};

/// How many earlier clusters a recovered one remembers.
const REPLACED_CLUSTERS_MAX: usize = 32;

/// What the operator has asked for.
#[derive(Clone, Debug, Default)]
pub(super) struct Intent {
    pub(super) at_ms: Option<u64>,
    pub(super) from: Option<String>,
    /// Only together with `from`.
    pub(super) folder: Option<String>,
    pub(super) lost: Vec<String>,
}

impl Intent {
    pub(super) fn goes_back(&self) -> bool {
        self.at_ms.is_some() || self.folder.is_some()
    }

    pub(super) fn repeats(&self, request: &Request) -> bool {
        let is_same_source = self.from.as_ref().is_none_or(|from| *from == request.source.name);
        is_same_source && self.at_ms == request.at_ms && self.folder == request.folder
    }
}

#[derive(Debug)]
pub(super) enum Decision {
    /// The cluster has a leader, and was never recovered.
    Healthy,
    /// This request is in progress, or has created the cluster. At most its joins are left to do.
    Finish(Box<Request>),
    Recover(Box<Plan>),
}

/// A recovery that the operator has yet to confirm. [`Request`] explains the fields.
#[derive(Debug)]
pub(super) struct Plan {
    pub(super) old: ClusterId,
    pub(super) replaces: Vec<ClusterId>,
    pub(super) source: Seed,
    pub(super) extent: Extent,
    pub(super) participants: Vec<Participant>,
    pub(super) members: Vec<Seed>,
    /// The members that do not answer.
    pub(super) excluded: Vec<String>,
    /// Whether the running nodes could still elect a leader, which would make the recovery needless.
    pub(super) may_elect: bool,
}

impl Plan {
    /// Whether the source has a change after the wanted time, and so all changes up to it.
    pub(super) fn reaches_time(&self, intent: &Intent) -> bool {
        intent.at_ms.is_some() && self.extent.newest_ms > intent.at_ms
    }

    /// Whether the archive could have wanted writes that the source lacks.
    pub(super) fn may_lack_writes(&self, survey: &Survey, intent: &Intent) -> bool {
        let is_current = intent.folder.is_none() && survey.leader(Some(self.old)).is_some();
        !is_current && !self.reaches_time(intent)
    }

    /// Whether an operator who has confirmed this plan has confirmed `other` too.
    pub(super) fn covers(&self, other: &Self, intent: &Intent) -> bool {
        let ids = |plan: &Self| plan.participants.iter().map(|one| one.node).collect::<Vec<_>>();
        // The log of a working cluster keeps growing.
        let is_same_state = intent.at_ms.is_some() || self.extent.last == other.extent.last;

        is_same_state
            && self.old == other.old
            && self.source == other.source
            && self.members == other.members
            && self.excluded == other.excluded
            && ids(self) == ids(other)
    }
}

pub(super) fn decide(survey: &Survey, intent: &Intent, now_ms: u64) -> Result<Decision, Refusal> {
    if let Some(at_ms) = intent.at_ms.filter(|at_ms| *at_ms > now_ms) {
        return Err(Refusal::FutureTime { at_ms, now_ms });
    }

    let cluster = survey.check()?;
    let leader = survey.leader(cluster);
    let last_recovery = survey.last_recovery(cluster);

    if let Some(pending) = survey.nodes.iter().find_map(|node| node.report.pending.as_ref()) {
        let is_source_lost =
            intent.lost.contains(&pending.source.name) && survey.named(&pending.source.name).is_none();
        if survey.is_stopped || is_source_lost || !intent.repeats(pending) {
            return Err(Refusal::OtherRequest(Box::new(pending.clone())));
        }
        return Ok(Decision::Finish(Box::new(pending.clone())));
    }

    if let Some(leader) = leader {
        if survey.is_stopped {
            return Err(Refusal::StoppedBesideLeader(leader.seed.name.clone()));
        }
        match last_recovery {
            Some(last) if !intent.goes_back() || intent.repeats(last) => {
                return Ok(Decision::Finish(Box::new(last.clone())));
            }
            None if !intent.goes_back() => return Ok(Decision::Healthy),
            _ => {}
        }
    } else if let Some(node) = survey.nodes_of(cluster).find(|node| node.report.knows_leader) {
        return Err(Refusal::LeaderUnconfirmed(node.seed.name.clone()));
    }

    if let Some(last) = last_recovery {
        if intent.goes_back() && intent.repeats(last) {
            return Err(Refusal::AlreadyDone(last.time_ms));
        }
        if intent.folder.is_none() && intent.at_ms.is_some_and(|at_ms| at_ms < last.time_ms) {
            return Err(Refusal::BeforeRecovery { began_ms: last.time_ms, folders: survey.folders() });
        }
    }

    plan(survey, intent, cluster).map(|plan| Decision::Recover(Box::new(plan)))
}

fn plan(survey: &Survey, intent: &Intent, cluster: Option<ClusterId>) -> Result<Plan, Refusal> {
    if let Some(node) = survey.nodes_of(cluster).find(|node| node.report.is_earlier_release) {
        return Err(Refusal::EarlierRelease(node.seed.name.clone()));
    }

    let source = choose_source(survey, intent, cluster)?;
    let extent = source.report.extent.clone().ok_or_else(|| nothing_to_restore(survey, source))?;
    let old = cluster.or(extent.cluster).ok_or_else(|| nothing_to_restore(survey, source))?;
    let listed = survey.newest(cluster).map_or(&extent.members, |newest| &newest.report.members);
    let last_recovery = survey.last_recovery(cluster);

    let may_elect = !intent.goes_back() && has_quorum_with_data(survey, listed);
    if may_elect && intent.from.is_none() {
        return Err(if survey.is_stopped { Refusal::StartSuffices } else { Refusal::QuorumHasData });
    }
    let excluded = excluded(survey, intent, listed)?;

    // A node that was removed from the cluster, or never added, stays out.
    let invited = last_recovery.map_or(&[][..], |last| last.invited(listed));
    let belongs = |node: &&Node| {
        node.seed == source.seed
            || node.report.log_end.is_none() && invited.contains(&node.seed)
            || listed.iter().any(|member| member.seed.name == node.seed.name)
    };
    let present: Vec<_> = survey.nodes.iter().filter(belongs).collect();

    let mut participants = Vec::new();
    for node in &present {
        let gives_up_files = !survey.is_stopped && node.report.cluster == Some(old);
        if node.seed != source.seed && !gives_up_files {
            continue;
        }
        if let Some(obstacle) = &node.report.obstacle {
            return Err(Refusal::Obstacle { name: node.seed.name.clone(), obstacle: obstacle.clone() });
        }
        if node.report.missing_space > 0 && intent.from.is_none() {
            return Err(Refusal::NoSpace {
                name: node.name(),
                bytes: node.report.missing_space,
                source_name: source.name(),
            });
        }
        if !survey.is_stopped {
            let seed = node.seed.clone();
            participants.push(Participant { seed, node: node.report.node, log_end: node.report.log_end });
        }
    }

    // The sort is stable, so each name keeps the address at which it answers.
    let mut members: Vec<_> = present.iter().map(|node| node.seed.clone()).collect();
    members.extend(listed.iter().map(|member| member.seed.clone()));
    members.extend(invited.iter().cloned());
    members.retain(|seed| !seed.address.is_empty());
    members.sort_by(|one, other| one.name.cmp(&other.name));
    members.dedup_by(|one, other| one.name == other.name);

    let mut replaces = vec![old];
    replaces.extend(last_recovery.into_iter().flat_map(|last| &last.replaces));
    replaces.truncate(REPLACED_CLUSTERS_MAX);

    // A stopped copy can have settings with an address of its own.
    let as_member = listed.iter().find(|member| survey.is_stopped && member.seed.name == source.seed.name);
    let source = as_member.map_or(&source.seed, |member| &member.seed).clone();

    let may_elect = may_elect && !survey.is_stopped;
    Ok(Plan { old, replaces, source, extent, participants, members, excluded, may_elect })
}

fn choose_source<'a>(
    survey: &'a Survey,
    intent: &Intent,
    cluster: Option<ClusterId>,
) -> Result<&'a Node, Refusal> {
    let source = match &intent.from {
        Some(name) => named_source(survey, name, cluster)?,
        None => best_source(survey, intent, cluster)?,
    };

    if let Some(at_ms) = intent.at_ms
        && let Some(extent) = &source.report.extent
        && !retains(extent, at_ms)
    {
        return Err(Refusal::NotRetained(extent.oldest_ms));
    }
    if survey.is_stopped && !source.report.is_local {
        return Err(Refusal::StoppedIsNotSource(source.seed.name.clone()));
    }
    Ok(source)
}

fn named_source<'a>(survey: &'a Survey, name: &str, cluster: Option<ClusterId>) -> Result<&'a Node, Refusal> {
    let may_be_source = |node: &&Node| node.report.cluster.is_none() || node.report.cluster == cluster;
    survey.named(name).filter(may_be_source).ok_or_else(|| {
        let nodes = survey.nodes.iter().filter(may_be_source);
        Refusal::UnknownSource { name: name.to_owned(), known: nodes.map(Node::name).collect() }
    })
}

fn best_source<'a>(
    survey: &'a Survey,
    intent: &Intent,
    cluster: Option<ClusterId>,
) -> Result<&'a Node, Refusal> {
    let newest = survey.newest(cluster).ok_or_else(|| Refusal::NoData(survey.folders()))?;
    let end = newest.report.log_end.unwrap_or_default();

    let mut complete = Vec::new();
    for node in survey.nodes_of(cluster) {
        let Some(extent) = &node.report.extent else { continue };
        // A log of an earlier leader can end with entries that were never committed.
        let has_last_leader = (extent.last.term, extent.last.leader) == (end.term, end.leader);
        let passes_time = has_last_leader && intent.at_ms.is_some() && extent.newest_ms > intent.at_ms;
        if extent.last >= end && node.report.damage.is_none() || passes_time {
            complete.push((node, extent));
        }
    }
    if complete.is_empty() {
        return Err(nothing_to_restore(survey, newest));
    }

    let oldest_ms = complete.iter().filter_map(|(_, extent)| extent.oldest_ms).min();
    complete.retain(|(_, extent)| intent.at_ms.is_none_or(|at_ms| retains(extent, at_ms)));

    // A leader's old files have every acknowledged write, in case the operator undoes the recovery.
    // Among equals, the name decides, so that two operators choose the same node.
    let best = complete.into_iter().max_by_key(|(node, extent)| {
        let is_required = survey.is_stopped && node.report.is_local;
        (is_required, node.report.leads, extent.last, Reverse(node.name()))
    });
    best.map(|(node, _)| node).ok_or(Refusal::NotRetained(oldest_ms))
}

fn retains(extent: &Extent, at_ms: u64) -> bool {
    extent.oldest_ms.is_some_and(|oldest_ms| oldest_ms <= at_ms)
}

fn nothing_to_restore(survey: &Survey, node: &Node) -> Refusal {
    match &node.report.damage {
        Some(damage) => Refusal::Damaged { name: node.name(), damage: damage.clone() },
        None => Refusal::SourceIsEmpty { name: node.name(), folders: survey.folders() },
    }
}

/// Whether a node leads although no quorum of its voters has answered. A leader's lease briefly outlasts its quorum.
pub(super) fn may_lose_leader(survey: &Survey) -> bool {
    survey.nodes.iter().any(|node| node.report.leads && !has_quorum_with_data(survey, &node.report.members))
}

fn has_quorum_with_data(survey: &Survey, listed: &[Listed]) -> bool {
    let voters: Vec<_> = listed.iter().filter(|member| member.is_voter).collect();
    let present = voters.iter().filter(|voter| survey.has_id(voter.node));
    present.count() > voters.len() / 2
}

/// The members that do not answer. The operator must have named each of them.
fn excluded(survey: &Survey, intent: &Intent, listed: &[Listed]) -> Result<Vec<String>, Refusal> {
    let is_known = |name: &String| {
        survey.named(name).is_some()
            || survey.silent.iter().any(|silent| silent.seed.name == *name)
            || listed.iter().any(|member| member.seed.name == *name)
    };
    if let Some(name) = intent.lost.iter().find(|name| !is_known(name)) {
        let known = listed.iter().map(|member| member.seed.name.clone()).collect();
        return Err(Refusal::UnknownLost { name: name.clone(), known });
    }

    let mut names = Vec::new();
    for member in listed.iter().filter(|member| !survey.has_id(member.node)) {
        // If another node answers at this address, the member has lost its disk.
        let Some(silent) = survey.silent_at(&member.seed.address) else { continue };
        if silent.silence == Silence::Rejects {
            return Err(Refusal::Rejected { name: member.seed.name.clone(), reason: silent.reason.clone() });
        }
        names.push(member.seed.name.clone());
    }
    names.sort();
    names.dedup();

    if names.iter().all(|name| intent.lost.contains(name)) { Ok(names) } else { Err(Refusal::Silent(names)) }
}

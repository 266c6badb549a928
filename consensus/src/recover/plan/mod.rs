//! Every decision of the command, as functions of what the nodes have reported. They do no I/O.

mod finish;
mod rebuild;
mod refusal;
mod survey;
#[cfg(test)]
mod tests;

use std::cmp::Reverse;
use std::ops::Range;

use vaylix_engine::layout::DAMAGED_DIR;

use crate::recover::{
    ArchiveChoice, Clock, Extent, FromArchive, Listed, LockNames, Participant, Request, Wanted,
};
use crate::{ClusterId, Seed};

pub use self::finish::{Progress, check_clean, is_between_steps, missing_members, progress, reserved_nodes};
pub use self::rebuild::running_elsewhere;
pub use self::refusal::Refusal;
pub use self::survey::{Node, Silence, Silent, Survey};

/// How many earlier clusters a recovered one remembers.
const REPLACED_CLUSTERS_MAX: usize = 32;

/// As seconds since 1970, these numbers are the years 2001 to 2286. As milliseconds, no cluster has them.
const LIKELY_SECONDS: Range<u64> = 1_000_000_000..10_000_000_000;

/// What the operator has asked for.
#[derive(Clone, Debug, Default)]
pub struct Intent {
    /// The time to restore, in ms since 1970.
    pub at_ms: Option<u64>,
    /// The name of the source.
    pub from: Option<String>,
    /// The source's folder of old files. Only together with `from`.
    pub folder: Option<String>,
    /// The members that stay stopped.
    pub lost: Vec<String>,
    /// The archive to restore. Never together with `from`.
    pub archive: Option<ArchiveChoice>,
}

impl Intent {
    /// See [`Request::goes_back`].
    #[must_use]
    pub fn goes_back(&self) -> bool {
        self.at_ms.is_some() || self.folder.is_some()
    }

    /// Whether the request was made with the same options.
    #[must_use]
    pub fn repeats(&self, request: &Request) -> bool {
        let is_same_source = self.from.as_ref().is_none_or(|from| *from == request.source.name);
        let is_same_archive = match (&self.archive, &request.archive) {
            (Some(choice), Some(pinned)) => pinned.matches(choice),
            (choice, pinned) => choice.is_none() && pinned.is_none(),
        };
        is_same_source && is_same_archive && self.at_ms == request.at_ms && self.folder == request.folder
    }
}

/// What the command does.
#[derive(Debug)]
pub enum Decision {
    /// The cluster has a leader, and was never recovered.
    Healthy,
    /// This request is in progress, or has created the cluster. At most its joins are left to do.
    Finish(Box<Request>),
    /// The decision needs [`Survey::archived`].
    ReadArchive(Wanted),
    /// The cluster is replaced, if the operator confirms this plan.
    Recover(Box<Plan>),
}

/// A recovery that the operator has yet to confirm.
#[derive(Debug)]
pub struct Plan {
    /// See [`Request::old`].
    pub old: ClusterId,
    /// See [`Request::replaces`].
    pub replaces: Vec<ClusterId>,
    /// See [`Request::source`].
    pub source: Seed,
    /// What the source can restore, from its files or from the archive.
    pub extent: Extent,
    /// See [`Request::archive`].
    pub archive: Option<FromArchive>,
    /// See [`Request::keeps_held`].
    pub keeps_held: bool,
    /// See [`Request::participants`].
    pub participants: Vec<Participant>,
    /// See [`Request::members`].
    pub members: Vec<Seed>,
    /// See [`Request::may_join`].
    pub may_join: bool,
    /// The members that do not answer.
    pub excluded: Vec<String>,
    /// Whether the running nodes could still elect a leader, which would make the recovery needless.
    pub may_elect: bool,
}

impl Plan {
    /// The request that carries out this plan, which was made from `survey` and `intent`.
    #[must_use]
    pub fn request(
        &self,
        survey: &Survey,
        intent: &Intent,
        new: ClusterId,
        now_ms: u64,
        operator: String,
    ) -> Request {
        Request {
            old: self.old,
            new,
            replaces: self.replaces.clone(),
            source: self.source.clone(),
            folder: intent.folder.clone(),
            at_ms: intent.at_ms,
            last_index: self.extent.last.index,
            newest_log_end: survey.nodes_of(Some(self.old)).filter_map(|node| node.report.log_end).max(),
            participants: self.participants.clone(),
            members: self.members.clone(),
            revision: survey.nodes.iter().map(|node| node.report.revision).max().unwrap_or(0),
            time_ms: now_ms,
            operator,
            has_diverged: false,
            may_join: self.may_join,
            archive: self.archive.clone(),
            keeps_held: self.keeps_held,
            lost_locks: LockNames::default(),
        }
    }

    /// Whether a readable vote names the old cluster. If not, its archive cannot be compared, and its nodes do not stop.
    #[must_use]
    pub fn knows_old_cluster(&self) -> bool {
        self.old != ClusterId::NONE
    }

    /// Whether the source has a change after the wanted time, and so all changes up to it.
    #[must_use]
    pub fn reaches_time(&self, intent: &Intent) -> bool {
        intent.at_ms.is_some() && self.extent.newest_ms > intent.at_ms
    }

    /// Whether the archive could have wanted writes that the source lacks.
    #[must_use]
    pub fn may_lack_writes(&self, survey: &Survey, intent: &Intent) -> bool {
        let is_current = intent.folder.is_none() && survey.leader(Some(self.old)).is_some();
        self.archive.is_none() && !is_current && !self.reaches_time(intent)
    }

    /// The members whose release may not support the feature level of the restored data.
    #[must_use]
    pub fn needing_upgrade(&self, survey: &Survey) -> Vec<String> {
        let of_archive = self.archive.as_ref().map(|archive| archive.cluster);
        let restored = of_archive.or(self.extent.cluster).unwrap_or(self.old);
        let earlier: Vec<_> = survey.nodes.iter().filter(|node| node.report.held.is_none()).collect();

        // An earlier release can read this data.
        if earlier.iter().any(|node| node.seed == self.source || node.report.cluster == Some(restored)) {
            return Vec::new();
        }
        earlier.into_iter().filter(|node| self.members.contains(&node.seed)).map(Node::name).collect()
    }

    /// The nodes that may lack the space for the restored data. That is an estimate, so with `--from` they are part of
    /// the plan all the same.
    #[must_use]
    pub fn lacking_space<'a>(&self, survey: &'a Survey) -> Vec<&'a Node> {
        let takes_part = |node: &Node| {
            node.seed.name == self.source.name || self.participants.iter().any(|one| one.seed == node.seed)
        };
        survey.nodes.iter().filter(|node| node.report.missing_space > 0 && takes_part(node)).collect()
    }

    /// Whether an operator who has confirmed this plan has confirmed `other` too.
    #[must_use]
    pub fn covers(&self, other: &Self, intent: &Intent) -> bool {
        let ids = |plan: &Self| plan.participants.iter().map(|one| one.node).collect::<Vec<_>>();
        // The log of a working cluster keeps growing, and so does its archive.
        let without_end =
            |plan: &Self| plan.archive.clone().map(|archive| FromArchive { last_index: 0, ..archive });
        let is_same_state =
            intent.at_ms.is_some() || self.archive.is_some() || self.extent.last == other.extent.last;

        is_same_state
            && without_end(self) == without_end(other)
            && self.keeps_held == other.keeps_held
            && self.old == other.old
            && self.source == other.source
            && self.members == other.members
            && self.excluded == other.excluded
            && ids(self) == ids(other)
    }
}

/// Decides what the command does.
///
/// # Errors
/// Why it changes nothing.
pub fn decide(survey: &Survey, intent: &Intent, now_ms: u64) -> Result<Decision, Refusal> {
    if let Some(seconds) =
        intent.at_ms.filter(|at_ms| LIKELY_SECONDS.contains(at_ms) && LIKELY_SECONDS.end <= now_ms)
    {
        return Err(Refusal::Seconds { seconds });
    }
    let is_log_time = intent.archive.as_ref().is_some_and(|choice| choice.clock == Some(Clock::Log));
    if let Some(at_ms) = intent.at_ms.filter(|at_ms| *at_ms > now_ms && !is_log_time) {
        return Err(Refusal::FutureTime { at_ms, now_ms });
    }

    let cluster = survey.check()?;
    let leader = survey.leader(cluster);
    let last_recovery = survey.last_recovery(cluster);

    if let Some(pending) = survey.pending() {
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
        let restores = intent.goes_back() || intent.archive.is_some();
        match last_recovery {
            Some(last) if !restores || intent.repeats(last) => {
                return Ok(Decision::Finish(Box::new(last.clone())));
            }
            None if !restores => return Ok(Decision::Healthy),
            _ if !intent.goes_back() && leader.report.has_data() => {
                return Err(Refusal::ArchiveBesideLeader(leader.name()));
            }
            _ => {}
        }
    } else if let Some(node) = survey.nodes_of(cluster).find(|node| node.report.knows_leader) {
        return Err(Refusal::LeaderUnconfirmed(node.seed.name.clone()));
    }

    if let Some(last) = last_recovery {
        if intent.goes_back() && intent.repeats(last) {
            return Err(Refusal::AlreadyDone(last.time_ms));
        }
        let uses_current_files = intent.folder.is_none() && intent.archive.is_none();
        if uses_current_files && intent.at_ms.is_some_and(|at_ms| at_ms < last.time_ms) {
            return Err(Refusal::BeforeRecovery { began_ms: last.time_ms, folders: survey.folders() });
        }
    }

    if let Some(node) = survey.nodes_of(cluster).find(|node| node.report.is_earlier_release) {
        return Err(Refusal::EarlierRelease(node.seed.name.clone()));
    }

    let data = match (&intent.archive, &survey.archived) {
        (None, _) => data_of_node(survey, intent, cluster)?,
        (Some(choice), None) => {
            return rebuild::wanted(survey, intent, choice, cluster).map(Decision::ReadArchive);
        }
        (Some(choice), Some(archived)) => rebuild::data(survey, intent, choice, archived, cluster, now_ms)?,
    };
    plan(survey, intent, cluster, data).map(|plan| Decision::Recover(Box::new(plan)))
}

/// The data with which the new cluster begins.
struct Data<'a> {
    source: &'a Node,
    extent: Extent,
    archive: Option<FromArchive>,
    /// The cluster that the data comes from, if that is replaced even though no node belongs to it.
    replaced: Option<ClusterId>,
    /// The members, in case that no node knows any.
    members: Vec<Listed>,
}

fn data_of_node<'a>(
    survey: &'a Survey,
    intent: &Intent,
    cluster: Option<ClusterId>,
) -> Result<Data<'a>, Refusal> {
    let lacks_vote = survey.lacks_vote();
    if lacks_vote && intent.from.is_none() {
        return Err(Refusal::UnknownCluster(survey.local()?.name()));
    }

    let source = choose_source(survey, intent, cluster)?;
    let extent = source.report.extent.clone().ok_or_else(|| nothing_to_restore(survey, source))?;
    let members = if lacks_vote { source.report.members.clone() } else { extent.members.clone() };
    Ok(Data { source, replaced: extent.cluster, extent, archive: None, members })
}

fn plan(
    survey: &Survey,
    intent: &Intent,
    cluster: Option<ClusterId>,
    data: Data<'_>,
) -> Result<Plan, Refusal> {
    let Data { source, extent, archive, replaced, members: fallback } = data;
    // The current files of a node without a vote need not belong to the cluster of its folder.
    let of_files = if survey.lacks_vote() { None } else { replaced };
    let old = cluster.or(of_files).unwrap_or(ClusterId::NONE);
    let listed = survey.newest(cluster).map_or(&fallback, |newest| &newest.report.members);
    let last_recovery = survey.last_recovery(cluster);

    let may_elect = !intent.goes_back() && archive.is_none() && has_quorum_with_data(survey, listed);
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
        // An empty node could restore the archive for another operator, or bootstrap a cluster.
        let is_rival = archive.is_some() && node.report.cluster.is_none() && !node.report.is_earlier_release;
        let gives_up_files = !survey.is_stopped && (node.report.cluster == Some(old) || is_rival);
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
                source_name: archive.is_none().then(|| source.name()),
            });
        }
        if !survey.is_stopped {
            survey.check_reach(node)?;
            participants.push(node.as_participant());
        }
    }

    // The sort is stable, so each name keeps the address at which it answers.
    let mut members: Vec<_> = present.iter().map(|node| node.seed.clone()).collect();
    members.extend(listed.iter().map(|member| member.seed.clone()));
    members.extend(invited.iter().cloned());
    members.retain(|seed| !seed.address.is_empty());
    members.sort_by(|one, other| one.name.cmp(&other.name));
    members.dedup_by(|one, other| one.name == other.name);

    // This must never have the id `NONE`, which would stop all empty nodes.
    let mut replaces = Vec::from_iter(cluster.or(replaced));
    replaces.extend(last_recovery.into_iter().flat_map(|last| &last.replaces));
    replaces.truncate(REPLACED_CLUSTERS_MAX);

    let restored_ms = intent.at_ms.into_iter().chain(extent.newest_ms).min();
    // Only the archive and damaged files can be later than the logs of the nodes.
    let may_be_outdated = survey.leader(cluster).is_none()
        && (archive.is_some() || intent.folder.as_deref() == Some(DAMAGED_DIR));
    let tells_locks = |node: &&Node| {
        let takes_part = node.seed == source.seed || participants.iter().any(|one| one.seed == node.seed);
        // The locks of an earlier time would replace those of their later holders.
        let is_outdated =
            may_be_outdated && last_change_ms(node, intent) < restored_ms && !survey.has_all_archived(node);
        takes_part && node.report.has_data() && node.report.held.is_some() && !is_outdated
    };
    let keeps_held = intent.goes_back() && source.report.held.is_some() && present.iter().any(tells_locks);

    // A stopped copy can have settings with an address of its own.
    let as_member = listed.iter().find(|member| survey.is_stopped && member.seed.name == source.seed.name);
    let source = as_member.map_or(&source.seed, |member| &member.seed).clone();

    let may_join =
        last_recovery.is_none_or(|last| last.may_join || last.absent_members(listed).next().is_none());
    let may_elect = may_elect && !survey.is_stopped;
    Ok(Plan {
        old,
        replaces,
        source,
        extent,
        archive,
        keeps_held,
        participants,
        members,
        may_join,
        excluded,
        may_elect,
    })
}

/// The time of the last change in the current files of a node, as far as its report tells.
fn last_change_ms(node: &Node, intent: &Intent) -> Option<u64> {
    // With a folder, the extent describes that folder.
    let extent = if intent.folder.is_none() { node.report.extent.as_ref() } else { None };
    let in_log = extent.and_then(|extent| extent.newest_ms);
    in_log.max(node.report.held.as_ref().map(|held| held.time_ms))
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
        let keeps_held = intent.goes_back() && node.report.held.is_some();
        (
            is_required,
            !node.report.has_diverged,
            keeps_held,
            node.report.leads,
            extent.last,
            Reverse(node.name()),
        )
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
#[must_use]
pub fn may_lose_leader(survey: &Survey) -> bool {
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
            || survey.unlisted_survivors().any(|survivor| survivor == name)
    };
    if let Some(name) = intent.lost.iter().find(|name| !is_known(name)) {
        let known = listed.iter().map(|member| member.seed.name.clone()).collect();
        return Err(Refusal::UnknownLost { name: name.clone(), known });
    }

    let mut names = Vec::new();
    // A stopped node without a vote has no id.
    let is_local = |member: &Listed| survey.is_stopped && member.seed.name == survey.own.name;
    for member in listed.iter().filter(|member| !survey.has_id(member.node) && !is_local(member)) {
        // If another node answers at this address, the member has lost its disk.
        let Some(silent) = survey.silent_at(&member.seed.address) else { continue };
        if silent.silence == Silence::Rejects {
            return Err(Refusal::Rejected { name: member.seed.name.clone(), reason: silent.reason.clone() });
        }
        names.push(member.seed.name.clone());
    }
    names.sort();
    names.dedup();
    if !names.iter().all(|name| intent.lost.contains(name)) {
        return Err(Refusal::Silent(names));
    }

    if intent.archive.is_some() {
        names.extend(survey.unlisted_survivors().cloned());
        names.sort();
        names.dedup();
    }
    Ok(names)
}

//! Turns the totals and samples of all members into the load of the cluster. `web/activity` does the same.

use std::collections::{BTreeMap, VecDeque};

use serde::Serialize;
use vaylix_admin_proto::v1::*;

/// Rates cover the newest readings of a member that span at most this time, but at least two readings.
const WINDOW_MS: u64 = 10_000;

/// When users and keys are ranked, this much traffic counts as one more request.
const BYTES_PER_REQUEST: f64 = 16_384.0;

/// A user without requests is listed from this share of a thread. Less would be shown as a row of zeros.
const BUSY_THREADS_MIN: f64 = 0.01;

/// The load of the members that have answered. All lists begin with the busiest.
#[derive(Default, Serialize)]
pub(super) struct Load {
    /// The users who are active or have a limit.
    pub(super) users: Vec<UserLoad>,
    pub(super) subjects: Vec<SubjectLoad>,
    pub(super) addresses: Vec<BusyAddress>,
}

/// The rates of one user, summed over the members.
#[derive(Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct UserLoad {
    pub(super) user: String,
    pub(super) reads_per_second: f64,
    pub(super) writes_per_second: f64,
    pub(super) other_requests_per_second: f64,
    pub(super) refusals_per_second: f64,
    pub(super) watch_changes_per_second: f64,
    pub(super) received_bytes_per_second: f64,
    pub(super) sent_bytes_per_second: f64,
    /// Thread time per second: 1 is one thread that is always busy.
    pub(super) busy_threads: f64,
    /// The strictest limit of any member.
    pub(super) limit: Option<UserLimit>,
    /// The members that lack this limit, for example after a restart.
    pub(super) nodes_without_limit: Vec<String>,
}

/// The requests of one operation for one key, range or flag set, summed over the members.
#[derive(Serialize)]
pub(super) struct SubjectLoad {
    /// Its `address` is from the busiest member, and its `address_count` is the highest of any member.
    #[serde(flatten)]
    pub(super) subject: BusySubject,
    /// The members that have sampled these requests, busiest first.
    pub(super) nodes: Vec<String>,
}

/// The recent totals by node id, oldest first.
#[derive(Default)]
pub(super) struct LoadHistory(BTreeMap<String, VecDeque<MemberActivity>>);

impl LoadHistory {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Records a reading of each member, and returns the load.
    pub(super) fn add(&mut self, members: &[MemberActivity]) -> Load {
        self.0.retain(|node_id, _| members.iter().any(|member| member.node_id == *node_id));
        let mut users = BTreeMap::new();
        for member in members {
            let readings = self.0.entry(member.node_id.clone()).or_default();
            if readings.back().is_some_and(|last| last.uptime_ms >= member.uptime_ms) {
                readings.clear();
            }
            while readings.len() > 1 && member.uptime_ms - readings[0].uptime_ms > WINDOW_MS {
                readings.pop_front();
            }
            if let Some(oldest) = readings.front() {
                add_rates(&mut users, oldest, member);
            }
            readings.push_back(member.clone());
        }
        add_limits(&mut users, members);

        let mut users: Vec<_> = users.into_values().collect();
        users.retain(|user| {
            user.volume() > 0.0 || user.busy_threads >= BUSY_THREADS_MIN || user.limit.is_some()
        });
        rank(&mut users);
        Load { users, subjects: merge_subjects(members), addresses: merge_addresses(members) }
    }
}

impl UserLoad {
    /// Requests, watch changes and traffic as one rate.
    fn volume(&self) -> f64 {
        let requests = self.reads_per_second + self.writes_per_second + self.other_requests_per_second;
        let bytes = self.received_bytes_per_second + self.sent_bytes_per_second;
        requests + self.watch_changes_per_second + bytes / BYTES_PER_REQUEST
    }
}

/// Sorts users by their share of the volume plus their share of thread time. The latter counts twice, so that a few
/// expensive requests outrank many cheap ones. It is a share of at least one thread, because small times are mostly noise.
fn rank(users: &mut [UserLoad]) {
    let all_volume = users.iter().map(UserLoad::volume).sum::<f64>().max(1.0);
    let all_threads = users.iter().map(|user| user.busy_threads).sum::<f64>().max(1.0);
    let weight = |user: &UserLoad| user.volume() / all_volume + 2.0 * user.busy_threads / all_threads;
    users.sort_by(|a, b| weight(b).total_cmp(&weight(a)));
}

fn load_of<'a>(users: &'a mut BTreeMap<String, UserLoad>, user: &str) -> &'a mut UserLoad {
    users.entry(user.to_owned()).or_insert_with(|| UserLoad { user: user.to_owned(), ..UserLoad::default() })
}

fn totals_of<'a>(member: &'a MemberActivity, user: &str) -> Option<&'a UserTotals> {
    let at = member.users.binary_search_by(|totals| totals.user.as_str().cmp(user)).ok()?;
    Some(&member.users[at])
}

/// Adds what has happened on one member between two readings.
fn add_rates(users: &mut BTreeMap<String, UserLoad>, earlier: &MemberActivity, later: &MemberActivity) {
    let seconds = (later.uptime_ms - earlier.uptime_ms) as f64 / 1000.0;
    let newest_since_ms = earlier.users.iter().map(|totals| totals.since_ms).max().unwrap_or(0);
    let zero = UserTotals::default();
    for now in &later.users {
        let before = match totals_of(earlier, &now.user) {
            Some(before) if before.since_ms == now.since_ms => before,
            // The earlier reading has omitted this user, whose totals may be days old.
            None if earlier.truncated && now.since_ms <= newest_since_ms => continue,
            _ => &zero,
        };
        let rate = |total: fn(&UserTotals) -> u64| total(now).saturating_sub(total(before)) as f64 / seconds;
        let load = load_of(users, &now.user);
        load.reads_per_second += rate(|totals| totals.reads);
        load.writes_per_second += rate(|totals| totals.writes);
        load.other_requests_per_second += rate(|totals| totals.other_requests);
        load.refusals_per_second += rate(|totals| totals.refusals);
        load.watch_changes_per_second += rate(|totals| totals.watch_changes);
        load.received_bytes_per_second += rate(|totals| totals.received_bytes);
        load.sent_bytes_per_second += rate(|totals| totals.sent_bytes);
        load.busy_threads += rate(|totals| totals.busy_us) / 1e6;
    }
}

fn add_limits(users: &mut BTreeMap<String, UserLoad>, members: &[MemberActivity]) {
    for totals in members.iter().flat_map(|member| &member.users) {
        let Some(limit) = totals.limit else { continue };
        let load = load_of(users, &totals.user);
        if load.limit.is_none_or(|known| limit.requests_per_second < known.requests_per_second) {
            load.limit = Some(limit);
        }
    }
    for load in users.values_mut() {
        let Some(strictest) = load.limit else { continue };
        let lacks_it = |member: &&MemberActivity| {
            let limit = totals_of(member, &load.user).and_then(|totals| totals.limit);
            limit.is_none_or(|limit| limit.requests_per_second != strictest.requests_per_second)
        };
        load.nodes_without_limit =
            members.iter().filter(lacks_it).map(|member| member.node_name.clone()).collect();
    }
}

fn merge_subjects(members: &[MemberActivity]) -> Vec<SubjectLoad> {
    let weight = |subject: &BusySubject| {
        subject.requests_per_second + subject.large_bytes_per_second as f64 / BYTES_PER_REQUEST
    };
    let mut parts: Vec<_> = members
        .iter()
        .flat_map(|member| member.subjects.iter().map(move |subject| (subject, &member.node_name)))
        .collect();
    parts.sort_by(|(a, _), (b, _)| weight(b).total_cmp(&weight(a)));

    let mut merged = BTreeMap::<_, SubjectLoad>::new();
    for (part, node) in parts {
        let add = |sum: &mut SubjectLoad| {
            sum.subject.requests_per_second += part.requests_per_second;
            sum.subject.large_bytes_per_second += part.large_bytes_per_second;
            sum.subject.largest_bytes = sum.subject.largest_bytes.max(part.largest_bytes);
            sum.subject.address_count = sum.subject.address_count.max(part.address_count);
            sum.nodes.push(node.clone());
        };
        let first = || SubjectLoad { subject: part.clone(), nodes: vec![node.clone()] };
        merged
            .entry((&part.user, &part.operation, part.kind, &part.name))
            .and_modify(add)
            .or_insert_with(first);
    }
    let mut merged: Vec<_> = merged.into_values().collect();
    merged.sort_by(|a, b| weight(&b.subject).total_cmp(&weight(&a.subject)));
    merged
}

fn merge_addresses(members: &[MemberActivity]) -> Vec<BusyAddress> {
    let mut merged = BTreeMap::<_, BusyAddress>::new();
    for part in members.iter().flat_map(|member| &member.addresses) {
        let add = |sum: &mut BusyAddress| sum.requests_per_second += part.requests_per_second;
        merged.entry((&part.user, &part.address)).and_modify(add).or_insert_with(|| part.clone());
    }
    let mut merged: Vec<_> = merged.into_values().collect();
    merged.sort_by(|a, b| b.requests_per_second.total_cmp(&a.requests_per_second));
    merged
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A reading with each user's name, `since_ms` and reads.
    fn reading(node: &str, uptime_s: u64, users: &[(&str, u64, u64)]) -> MemberActivity {
        let totals = |&(user, since_ms, reads): &(&str, u64, u64)| UserTotals {
            user: user.to_owned(),
            since_ms,
            reads,
            ..UserTotals::default()
        };
        MemberActivity {
            node_id: node.to_owned(),
            node_name: node.to_owned(),
            uptime_ms: uptime_s * 1000,
            users: users.iter().map(totals).collect(),
            ..MemberActivity::default()
        }
    }

    fn reads(history: &mut LoadHistory, members: Vec<MemberActivity>) -> Vec<String> {
        let users = history.add(&members).users;
        users.iter().map(|load| format!("{} {}", load.user, load.reads_per_second)).collect()
    }

    #[test]
    fn rates_are_summed_over_members_and_cover_ten_seconds() {
        let mut history = LoadHistory::default();
        let members = |second: u64| {
            let ann = ("ann", 1, 1_000_000 + second.min(2) * 100);
            let bob = ("bob", 1, second * 30);
            vec![reading("n1", 500 + second, &[ann, bob]), reading("n2", 1 + second, &[bob])]
        };
        assert!(reads(&mut history, members(0)).is_empty());
        assert_eq!(reads(&mut history, members(2)), ["ann 100", "bob 60"]);
        assert_eq!(reads(&mut history, members(10)), ["bob 60", "ann 20"]);
        assert_eq!(reads(&mut history, members(12)), ["bob 60"]);
    }

    #[test]
    fn restarts_and_omitted_users_cause_no_false_rates() {
        let mut history = LoadHistory::default();
        let truncated = MemberActivity { truncated: true, ..reading("n1", 100, &[("evicted", 5, 900)]) };
        reads(&mut history, vec![truncated]);
        let later = reading("n1", 102, &[("evicted", 8, 4), ("new", 9, 6), ("omitted", 1, 1_000_000)]);
        assert_eq!(reads(&mut history, vec![later]), ["new 3", "evicted 2"]);
        assert!(
            reads(&mut history, vec![reading("n1", 1, &[("new", 20, 50)])]).is_empty(),
            "it has restarted"
        );
        assert_eq!(reads(&mut history, vec![reading("n1", 2, &[("new", 20, 57)])]), ["new 7"]);
    }

    #[test]
    fn a_user_without_requests_is_listed_only_with_visible_thread_time() {
        let is_listed = |busy_us| {
            let mut history = LoadHistory::default();
            history.add(&[reading("n1", 1, &[("anonymous", 1, 0)])]);
            let mut later = reading("n1", 2, &[("anonymous", 1, 0)]);
            later.users[0].busy_us = busy_us;
            !history.add(&[later]).users.is_empty()
        };
        assert_eq!([300, 30_000].map(is_listed), [false, true]);
    }

    #[test]
    fn thread_time_outranks_volume_only_when_it_is_large() {
        let first_with = |busy_threads| {
            let many = UserLoad {
                user: "many".to_owned(),
                reads_per_second: 5_000.0,
                busy_threads: 0.02,
                ..UserLoad::default()
            };
            let few = UserLoad {
                user: "few".to_owned(),
                reads_per_second: 3.0,
                busy_threads,
                ..UserLoad::default()
            };
            let mut users = [many, few];
            rank(&mut users);
            users[0].user.clone()
        };
        assert_eq!([0.2, 0.9].map(first_with), ["many", "few"]);
    }

    #[test]
    fn a_limit_is_shown_with_the_members_that_lack_it() {
        let limited = |node, requests_per_second| {
            let mut member = reading(node, 1, &[("ann", 1, 0)]);
            member.users[0].limit = Some(UserLimit { requests_per_second, remaining_ms: 1000 });
            member
        };
        let members = vec![limited("n1", 50), limited("n2", 5), reading("n3", 1, &[])];
        let load = LoadHistory::default().add(&members);
        assert_eq!(load.users[0].limit.map(|limit| limit.requests_per_second), Some(5));
        assert_eq!(load.users[0].nodes_without_limit, ["n1", "n3"]);
    }

    #[test]
    fn subjects_are_merged_and_large_responses_outweigh_small_ones() {
        let subject = |name: &str, requests_per_second, large_bytes_per_second| BusySubject {
            name: name.to_owned(),
            requests_per_second,
            large_bytes_per_second,
            ..BusySubject::default()
        };
        let member = |node, subjects| MemberActivity { subjects, ..reading(node, 1, &[]) };
        let members = vec![
            member("n1", vec![subject("hot", 10.0, 0)]),
            member("n2", vec![subject("list/*", 1.0, 4 << 20), subject("hot", 90.0, 0)]),
        ];
        let load = LoadHistory::default().add(&members);
        let shown = |SubjectLoad { subject, nodes }: &SubjectLoad| {
            format!("{} {} {}", subject.name, subject.requests_per_second, nodes.join(","))
        };
        assert_eq!(Vec::from_iter(load.subjects.iter().map(shown)), ["list/* 1 n2", "hot 100 n2,n1"]);
    }
}

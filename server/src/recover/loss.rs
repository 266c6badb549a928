//! The part of a plan that says what a recovery costs. It states only what a node has reported.

use vaylix_access::Maintenance;
use vaylix_consensus::recover::plan::{Intent, Node, Plan, Survey, running_elsewhere};
use vaylix_consensus::recover::{Archived, LockNames};
use vaylix_settings::timestamp::{shown_duration, shown_time};

pub(super) fn describe(survey: &Survey, intent: &Intent, plan: &Plan, now_ms: u64) -> Vec<String> {
    let mut lines = Vec::new();
    let mut origin = plan.source.name.clone();
    if let Some(folder) = &intent.folder {
        origin += &format!(":{folder}");
    }
    if let Some(archived) = &survey.archived {
        origin = format!("cluster {} in {}", archived.cluster, archived.location);
        lines.extend(warnings_of_archive(survey, intent, plan, archived, now_ms));
    }

    let restored_ms = if plan.reaches_time(intent) { intent.at_ms } else { plan.extent.newest_ms };
    match restored_ms {
        Some(ms) => {
            lines.push(format!("The new cluster gets the data of {origin} as of {}.", shown_time(ms)));
            lines.push(format!("That was {} ago.", shown_duration(now_ms.saturating_sub(ms))));
        }
        None => lines.push(format!("The new cluster gets the data of {origin}.")),
    }

    lines.extend(discarded(survey, intent, plan, restored_ms));
    if survey.leader(Some(plan.old)).is_none() && has_lost_nodes(survey, plan) {
        lines.push("The number of writes that only the lost nodes had is unknown.".to_owned());
    }
    lines.push("Later writes and revocations are lost. Clients lose their locks.".to_owned());
    if intent.goes_back() {
        lines.extend(held(survey, plan));
    }
    lines
}

fn warnings_of_archive(
    survey: &Survey,
    intent: &Intent,
    plan: &Plan,
    archived: &Archived,
    now_ms: u64,
) -> Vec<String> {
    let mut lines: Vec<_> = archived.warnings.iter().map(|warning| format!("Warning: {warning}.")).collect();
    if intent.at_ms.is_some_and(|at_ms| at_ms > archived.newest_ms) {
        lines.push("Warning: the archive ends before that time.".to_owned());
    }
    if let Some((cluster, _)) = running_elsewhere(survey, Some(plan.old), now_ms) {
        lines.push(format!("Warning: cluster {} still writes to the archive.", cluster.short()));
    }
    lines
}

/// Whether a node is gone that may have had writes which neither the others nor the archive have.
fn has_lost_nodes(survey: &Survey, plan: &Plan) -> bool {
    let newest = survey.newest(Some(plan.old)).filter(|node| node.report.has_data());
    newest.is_none_or(|node| node.report.members.iter().any(|member| !survey.has_id(member.node)))
}

/// The writes that still exist, and that the new cluster will lack.
fn discarded(survey: &Survey, intent: &Intent, plan: &Plan, restored_ms: Option<u64>) -> Option<String> {
    let newest = survey.newest(Some(plan.old)).filter(|node| node.report.has_data());
    if intent.folder.is_some() {
        let is_of_other_cluster = plan.extent.cluster != Some(plan.old);
        let last_recovery = if is_of_other_cluster { survey.last_recovery(Some(plan.old)) } else { None };
        let began_ms = last_recovery.map(|last| last.time_ms);
        let since =
            began_ms.map(|ms| format!(", with all writes since {}", shown_time(ms))).unwrap_or_default();
        return newest
            .map(|_| format!("This discards the present state of cluster {}{since}.", plan.old.short()));
    }

    let end =
        newest.and_then(|node| node.report.log_end).map_or(0, |end| end.index).max(plan.extent.last.index);
    if let Some((first, first_ms)) = plan.extent.first_later {
        let time = shown_time(first_ms);
        return Some(match (end + 1).saturating_sub(first) {
            1 => format!("This discards 1 log entry, from {time}."),
            count => format!("This discards {count} log entries. The first of them is from {time}."),
        });
    }
    if plan.archive.is_none() && !plan.reaches_time(intent) {
        let count = end - plan.extent.last.index;
        if count == 0 && !intent.goes_back() {
            return None;
        }
        return Some(format!("This discards {}.", entries(count)));
    }

    // An archive would have to be read for a count, and release 0.17 does not count.
    let discarded = if intent.goes_back() { newest } else { None };
    let of_nodes = discarded.and_then(|node| node.report.extent.as_ref()?.newest_ms);
    let of_archive = survey.archived.as_ref().map(|archived| archived.discards_until_ms);
    let last_ms = of_nodes.max(plan.extent.newest_ms).max(of_archive)?;
    let span_ms = last_ms.checked_sub(restored_ms?).filter(|span_ms| *span_ms > 0)?;
    Some(format!("This discards the writes of {}, up to {}.", shown_duration(span_ms), shown_time(last_ms)))
}

fn entries(count: u64) -> String {
    match count {
        1 => "1 log entry".to_owned(),
        _ => format!("{count} log entries"),
    }
}

/// What happens to the locks and to maintenance mode.
fn held(survey: &Survey, plan: &Plan) -> Vec<String> {
    let with_data: Vec<&Node> =
        survey.nodes_of(Some(plan.old)).filter(|node| node.report.has_data()).collect();
    let of_earlier_release = with_data.iter().filter(|node| node.report.held.is_none());
    let earlier: Vec<_> = of_earlier_release.map(|node| node.name()).collect();

    if !plan.keeps_held {
        let cause = if earlier.is_empty() {
            "no node knows the locks that are held now".to_owned()
        } else {
            format!("release 0.17, on {}, does not keep the locks that are held now", earlier.join(", "))
        };
        return vec![format!(
            "Warning: {cause}, so a lock can have two holders for up to its TTL. Maintenance mode returns to its \
             state at that time."
        )];
    }

    let takes_part = |node: &&&Node| {
        node.seed.name == plan.source.name || plan.participants.iter().any(|one| one.seed == node.seed)
    };
    let reporting =
        with_data.iter().filter(takes_part).filter_map(|node| Some((node, node.report.held.as_ref()?)));
    let Some((node, held)) = reporting.max_by_key(|(node, _)| (node.report.leads, node.report.log_end))
    else {
        return Vec::new();
    };

    // Without a leader, a node may lack entries, or may not have applied them.
    let now = match survey.leader(Some(plan.old)) {
        Some(_) => "now".to_owned(),
        None => format!("as far as {} knows", node.seed.name),
    };
    let mut lines = vec![match held.locks.count {
        0 => format!("No lock is held {now}."),
        1 => format!("1 lock is held {now}: {}. It stays taken until its TTL ends.", names(&held.locks)),
        count => format!(
            "{count} locks are held {now}: {}. They stay taken until their TTLs end.",
            names(&held.locks)
        ),
    }];
    if held.locks.count > 0 {
        lines.push(format!(
            "That takes up to {}, unless you run `vaylixctl lock break`. A key that had no lease at that time is \
             restored instead.",
            shown_duration(held.ttl_ms_max)
        ));
    }
    let is_of_archive = plan.archive.as_ref().is_some_and(|archive| archive.cluster == plan.old);
    if is_of_archive && survey.leader(Some(plan.old)).is_none() && !survey.has_all_archived(node) {
        lines.push(format!(
            "Warning: the archive has later entries than {}. A lock from those can have two holders for up to its TTL.",
            node.seed.name
        ));
    }
    if !earlier.is_empty() {
        lines.push(format!(
            "Warning: release 0.17, on {}, cannot report its locks. One that is granted just as the recovery begins \
             can have two holders.",
            earlier.join(", ")
        ));
    }
    if Maintenance::is_enabled_by(&held.maintenance) {
        lines.push("Maintenance mode is on, and stays on.".to_owned());
    }
    lines
}

pub(super) fn names(locks: &LockNames) -> String {
    let first = locks.first.join(", ");
    match locks.count.saturating_sub(locks.first.len()) {
        0 => first,
        more => format!("{first}, and {more} more"),
    }
}

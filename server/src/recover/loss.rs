//! The part of a plan that says what a recovery costs. It states only what a node has reported.

use vaylix_consensus::recover::plan::{Plan, Survey, running_elsewhere};
use vaylix_consensus::recover::{AccessSource, Archived, Request};
use vaylix_services::Maintenance;
use vaylix_settings::timestamp::{shown_duration, shown_time};

pub(super) fn describe(survey: &Survey, plan: &Plan, now_ms: u64) -> Vec<String> {
    let mut lines = Vec::new();
    let mut origin = plan.request.source.name.clone();
    if let Some(folder) = &plan.request.folder {
        origin += &format!(":{folder}");
    }
    if let Some(archived) = &survey.archived {
        origin = format!("cluster {} in {}", archived.serving.unwrap_or(archived.cluster), archived.location);
        lines.extend(warnings_of_archive(survey, plan, archived, now_ms));
    }

    let restored_ms = if plan.reaches_time() { plan.request.at_ms } else { plan.extent.newest_ms };
    match restored_ms {
        Some(ms) => {
            lines.push(format!("The new cluster gets the data of {origin} as of {}.", shown_time(ms)));
            lines.push(format!("That was {} ago.", shown_duration(now_ms.saturating_sub(ms))));
        }
        None => lines.push(format!("The new cluster gets the data of {origin}.")),
    }

    lines.extend(discarded(survey, plan, restored_ms));
    if survey.leader(Some(plan.request.old)).is_none() && has_lost_nodes(survey, plan) {
        lines.push("The number of writes that only the lost nodes had is unknown.".to_owned());
    }
    lines.push("Later writes are lost. Clients lose their locks.".to_owned());
    let has_later_access = survey.archived.as_ref().is_some_and(|archived| archived.access_end.is_some());
    if plan.request.goes_back() || has_later_access {
        lines.push(access(survey, plan, restored_ms));
    }
    lines.extend(administrator(&plan.request));
    if plan.request.goes_back() {
        lines.extend(held(survey, plan));
    }
    lines
}

/// What happens to the access rules.
fn access(survey: &Survey, plan: &Plan, restored_ms: Option<u64>) -> String {
    let request = &plan.request;
    let rules = "Users, credentials, grants, trust rules and secret patterns";
    let option = "To restore the earlier ones, add --with-users.";
    let returns = format!("{rules} go back too, so revoked access becomes valid again");
    let readable_in = |place: &str, time_ms: Option<u64>| {
        let time = time_ms.map(|ms| format!(", as of {}", shown_time(ms))).unwrap_or_default();
        format!("{rules} are the latest readable ones in {place}{time}. Later revocations are lost. {option}")
    };
    let of_data = || match survey.archived.as_ref().map(|archived| archived.access_end) {
        Some(Some((cluster, time_ms))) => {
            readable_in(&format!("the archive of cluster {}", cluster.short()), Some(time_ms))
        }
        Some(None) => readable_in("the archive", restored_ms),
        None => readable_in("those files", plan.extent.newest_ms),
    };

    // A running node has the rules in its memory, but a stopped one only in its files.
    let stopped = survey.named(&request.source.name).filter(|_| survey.is_stopped);
    match request.access {
        Some(AccessSource::Nodes) => match stopped.map(|node| &node.report.held) {
            Some(None) => of_data(),
            Some(Some(held)) if held.is_cut_short => {
                readable_in(&format!("the log of {}", request.source.name), Some(held.time_ms))
            }
            Some(Some(_)) | None => format!("{rules} stay as they are now. {option}"),
        },
        Some(AccessSource::EndOfData) => of_data(),
        Some(AccessSource::RestoredTime) => format!("{returns}."),
        None => format!("{returns}. To keep the present ones, upgrade {} first.", request.source.name),
    }
}

/// On a node that did not belong to the archived cluster, an unknown password counts as a new one.
fn administrator(request: &Request) -> Option<String> {
    let archive = request.archive.as_ref()?;
    let is_known = request.access == Some(AccessSource::Nodes) || request.replaces.contains(&archive.cluster);
    (!is_known).then(|| {
        format!(
            "If the settings of {} have an administrator password that the archived cluster does not \
             know as a present or retired one, it replaces the archived password.",
            request.source.name
        )
    })
}

fn warnings_of_archive(survey: &Survey, plan: &Plan, archived: &Archived, now_ms: u64) -> Vec<String> {
    let mut lines: Vec<_> = archived.warnings.iter().map(|warning| format!("Warning: {warning}.")).collect();
    if plan.request.at_ms.is_some_and(|at_ms| at_ms > archived.newest_ms) {
        lines.push("Warning: the archive ends before that time.".to_owned());
    }
    if let Some((cluster, _)) = running_elsewhere(survey, Some(plan.request.old), now_ms) {
        lines.push(format!("Warning: cluster {} still writes to the archive.", cluster.short()));
    }
    lines
}

/// Whether a node is gone that may have had writes which neither the others nor the archive have.
fn has_lost_nodes(survey: &Survey, plan: &Plan) -> bool {
    let newest = survey.newest(Some(plan.request.old)).filter(|node| node.report.has_data());
    newest.is_none_or(|node| node.report.members.iter().any(|member| !survey.has_id(member.node)))
}

/// The writes that still exist, and that the new cluster will lack.
fn discarded(survey: &Survey, plan: &Plan, restored_ms: Option<u64>) -> Option<String> {
    let newest = survey.newest(Some(plan.request.old)).filter(|node| node.report.has_data());
    if plan.request.folder.is_some() {
        let is_of_other_cluster = plan.extent.cluster != Some(plan.request.old);
        let last_recovery =
            if is_of_other_cluster { survey.last_recovery(Some(plan.request.old)) } else { None };
        let began_ms = last_recovery.map(|last| last.time_ms);
        let since =
            began_ms.map(|ms| format!(", with all writes since {}", shown_time(ms))).unwrap_or_default();
        return newest.map(|_| {
            format!("This discards the present state of cluster {}{since}.", plan.request.old.short())
        });
    }

    // A log entry can hold thousands of writes, so times tell more than a count.
    let of_nodes =
        newest.and_then(|node| node.report.extent.as_ref()?.newest_ms).filter(|_| plan.request.goes_back());
    let of_archive = survey.archived.as_ref().map(|archived| archived.discards_until_ms);
    let last_ms = of_nodes.max(plan.extent.newest_ms).max(of_archive);
    if let Some((_, first_ms)) = plan.extent.first_later {
        let last_ms = last_ms.unwrap_or(0).max(first_ms);
        return Some(format!(
            "This discards the writes from {} to {}.",
            shown_time(first_ms),
            shown_time(last_ms)
        ));
    }
    if plan.request.archive.is_none() && !plan.reaches_time() {
        let end = newest.and_then(|node| node.report.log_end).map_or(0, |end| end.index);
        return match end.saturating_sub(plan.extent.last.index) {
            0 if !plan.request.goes_back() => None,
            0 => Some("This discards no write.".to_owned()),
            1 => Some("This discards 1 log entry, which can hold many writes.".to_owned()),
            count => Some(format!("This discards {count} log entries, each of which can hold many writes.")),
        };
    }

    // An archive would have to be read for the first of them.
    let span_ms = last_ms?.checked_sub(restored_ms?).filter(|span_ms| *span_ms > 0)?;
    Some(format!("This discards the writes of {}, up to {}.", shown_duration(span_ms), shown_time(last_ms?)))
}

/// What happens to the locks and to maintenance mode.
fn held(survey: &Survey, plan: &Plan) -> Vec<String> {
    if !plan.request.keeps_held {
        return vec![
            "Warning: no node knows the locks that are held now, so a lock can have two holders for up to its TTL. \
             Maintenance mode returns to its state at that time."
                .to_owned(),
        ];
    }

    let with_data = survey.nodes_of(Some(plan.request.old)).filter(|node| node.report.has_data());
    let involved = with_data.filter(|node| plan.involves(node));
    let reporting = involved.filter_map(|node| Some((node, node.report.held.as_ref()?)));
    let Some((node, held)) = reporting.max_by_key(|(node, _)| (node.report.leads, node.report.log_end))
    else {
        return Vec::new();
    };

    // Without a leader, a node may lack entries, or may not have applied them.
    let now = match survey.leader(Some(plan.request.old)) {
        Some(_) => "now".to_owned(),
        None => format!("as far as {} knows", node.seed.name),
    };
    let mut lines = vec![match held.locks.count {
        0 => format!("No lock or other key has a lease {now}."),
        count => format!(
            "Locks and other keys with a lease {now} ({count}): {}. The longest TTL is {}.",
            held.locks,
            shown_duration(held.ttl_ms_max)
        ),
    }];
    lines.push(if plan.request.restores_leased {
        "Warning: all keys are restored as they were, so a lock that is held now can have two holders for up to its TTL."
    } else {
        "A leased key keeps its present value if it is new since that time, or has moved to another lease. To restore \
         those keys too, add --restore-leased-keys."
    }.to_owned());
    lines.push(
        "The leased keys of that time return. All leases restart, and expire after their TTL and up to a tenth more.".to_owned(),
    );
    let is_of_archive =
        plan.request.archive.as_ref().is_some_and(|archive| archive.cluster == plan.request.old);
    if is_of_archive && survey.leader(Some(plan.request.old)).is_none() && !survey.has_all_archived(node) {
        lines.push(format!(
            "Warning: the archive has later entries than {}. A lock from those can have two holders for up to its TTL.",
            node.seed.name
        ));
    }
    if Maintenance::is_enabled_by(&held.maintenance) {
        lines.push("Maintenance mode is on, and stays on.".to_owned());
    }
    lines
}

//! The audit logs of all members as one list.
//!
//! Each node has a chain of its own, so a page token has a position for each. The events of one node keep
//! their order, and those of different nodes are merged by the times that their clocks have given them.

use std::collections::{BTreeMap, VecDeque};

use prost::Message as _;
use vaylix_admin_proto::v1::*;
use vaylix_proto::OperationKind;
use vaylix_services::MemberStatus;

use crate::api::members::{Answers, ask_all};
use crate::auth::{RequestAuth, header};
use crate::error::Result;
use crate::limits::PAGE_BYTES_MAX;
use crate::pagination::{invalid_page_token, page_size};

/// By the id of a node. None if the node has missed a page: its events would come out of order, and each page
/// would wait for it.
type Positions = BTreeMap<String, Option<Position>>;

/// Where a list is in the log of one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Position {
    /// The last event that the list has passed.
    passed: u64,
    /// The newest event at the first page. Each page adds events, so a list without this end might have none.
    end: u64,
}

const MISSED_A_PAGE: &str = "it did not respond for an earlier page";
const IS_REMOVED: &str = "it is no longer a member";

pub(crate) async fn list(auth: RequestAuth, request: ListEventsRequest) -> Result<ListEventsResponse> {
    let PageRequest { size, token } = request.page.unwrap_or_default();
    let newest_first = request.newest_first;
    let positions = parse_token(&token).ok_or_else(invalid_page_token)?;
    let mut caller = auth.identify().await?;
    if caller.check_permission(OperationKind::ReadAudit).is_err() {
        // This node alone refuses and audits the request.
        auth.services()?.maintenance.open_audit(&mut caller, 0).await?;
    }
    let members = auth.services()?.reports.node_report()?.members;
    let is_member = |node: &String| members.iter().any(|member| member.node.to_string() == *node);
    if !positions.is_empty() && !positions.keys().any(is_member) {
        return Err(invalid_page_token());
    }
    let passed = |member: &MemberStatus| match positions.get(&member.node.to_string()) {
        Some(position) => position.map(|position| position.passed),
        None => Some(0),
    };
    let read = |member: &MemberStatus| {
        Some(ReadEventsRequest {
            after_sequence: passed(member)?,
            size,
            filter: request.filter.clone(),
            newest_first,
            with_kept: !newest_first,
        })
    };
    let Answers { given, mut missing, .. } = ask_all(&auth, &caller, read).await?;
    missing.extend(members.iter().filter(|member| passed(member).is_none()).map(|member| MissingMember {
        node_id: member.node.to_string(),
        node_name: member.name.clone(),
        reason: MISSED_A_PAGE.to_owned(),
    }));
    missing.extend(positions.keys().filter(|node| !is_member(node)).map(|node| MissingMember {
        node_id: node.clone(),
        node_name: node.clone(),
        reason: IS_REMOVED.to_owned(),
    }));

    let (members, pages): (Vec<_>, Vec<ReadEventsResponse>) = given.into_iter().unzip();
    let complete_since_ms = pages.iter().map(|page| page.complete_since_ms).max().unwrap_or(0);
    let mut logs: Vec<Log> = pages.into_iter().map(|page| Log::new(page, newest_first)).collect();
    let events = merge(&mut logs, page_size(size));
    let mut next: Positions = missing.iter().map(|member| (member.node_id.clone(), None)).collect();
    let mut has_more = false;
    for (member, log) in members.iter().zip(&logs) {
        let node = member.node.to_string();
        let end = positions.get(&node).copied().flatten().map_or(log.newest_sequence, |earlier| earlier.end);
        has_more |= (newest_first || log.passed() < end) && log.next_time_ms().is_some();
        next.insert(node, Some(Position { passed: log.passed(), end }));
    }
    Ok(ListEventsResponse {
        header: header(&caller),
        events,
        next_token: if has_more { format_token(&next) } else { String::new() },
        nodes: members.into_iter().map(|member| member.name).collect(),
        missing,
        complete_since_ms,
    })
}

/// What is left of the page of one node.
struct Log {
    events: VecDeque<AuditEvent>,
    /// The last event that the node has read for the page, wanted or not, and its time.
    read_sequence: u64,
    read_time_ms: u64,
    has_more: bool,
    newest_sequence: u64,
    is_backwards: bool,
}

impl Log {
    fn new(page: ReadEventsResponse, is_backwards: bool) -> Self {
        Self {
            events: page.events.into(),
            read_sequence: page.next_sequence,
            read_time_ms: page.read_until_ms,
            has_more: page.more,
            newest_sequence: page.newest_sequence,
            is_backwards,
        }
    }

    /// The first time that its next event can have; none at the end of the log.
    fn next_time_ms(&self) -> Option<u64> {
        self.events.front().map(|event| event.timestamp_ms).or(self.has_more.then_some(self.read_time_ms))
    }

    fn passed(&self) -> u64 {
        match self.events.front() {
            None => self.read_sequence,
            Some(next) if self.is_backwards => next.sequence.saturating_add(1),
            Some(next) => next.sequence.saturating_sub(1),
        }
    }

    /// The log with the lowest rank has the next event of the list.
    fn rank(&self) -> Option<(u64, bool)> {
        let time_ms = self.next_time_ms()?;
        Some((if self.is_backwards { u64::MAX - time_ms } else { time_ms }, self.events.is_empty()))
    }
}

/// Takes the events in order, until a node may have the next one and has not read it yet.
fn merge(logs: &mut [Log], count_max: usize) -> Vec<AuditEvent> {
    let mut merged = Vec::new();
    let mut bytes = 0;
    while merged.len() < count_max && bytes < PAGE_BYTES_MAX {
        let next = logs.iter_mut().filter(|log| log.rank().is_some()).min_by_key(|log| log.rank());
        let Some(event) = next.and_then(|log| log.events.pop_front()) else { break };
        bytes += event.encoded_len();
        merged.push(event);
    }
    merged
}

/// `ID:PASSED:END` for each node, or `ID:-`, with commas between them.
fn format_token(positions: &Positions) -> String {
    let format = |(node, position): (&String, &Option<Position>)| match position {
        Some(Position { passed, end }) => format!("{node}:{passed}:{end}"),
        None => format!("{node}:-"),
    };
    positions.iter().map(format).collect::<Vec<_>>().join(",")
}

fn parse_token(token: &str) -> Option<Positions> {
    let parse = |part: &str| match part.split_once(':')? {
        (node, "-") => Some((node.to_owned(), None)),
        (node, numbers) => {
            let (passed, end) = numbers.split_once(':')?;
            Some((node.to_owned(), Some(Position { passed: passed.parse().ok()?, end: end.parse().ok()? })))
        }
    };
    token.split_terminator(',').map(parse).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A page with events at these times, which are also their numbers.
    fn log(times: &[u64], read_until: u64, has_more: bool) -> Log {
        let event = |time: &u64| AuditEvent { sequence: *time, timestamp_ms: *time, ..AuditEvent::default() };
        Log {
            events: times.iter().map(event).collect(),
            read_sequence: read_until,
            read_time_ms: read_until,
            has_more,
            newest_sequence: read_until,
            is_backwards: false,
        }
    }

    fn times(logs: &mut [Log], count_max: usize) -> Vec<u64> {
        merge(logs, count_max).iter().map(|event| event.timestamp_ms).collect()
    }

    #[test]
    fn no_event_overtakes_one_that_a_node_has_not_read_yet() {
        let mut logs = [log(&[1, 4, 9], 12, false), log(&[2], 5, true), log(&[3], 3, false)];
        assert_eq!(times(&mut logs, 100), [1, 2, 3, 4]);
        assert_eq!(logs.each_ref().map(Log::passed), [8, 5, 3]);
    }

    #[test]
    fn that_holds_with_the_newest_first() {
        let logs = [log(&[12, 9, 4], 1, false), log(&[11], 8, true), log(&[10], 1, false)];
        let mut logs = logs.map(|log| Log { is_backwards: true, ..log });
        assert_eq!(times(&mut logs, 100), [12, 11, 10, 9]);
        assert_eq!(logs.each_ref().map(Log::passed), [5, 8, 1]);
    }

    #[test]
    fn a_full_page_leaves_the_rest_for_the_next() {
        let mut logs = [log(&[1, 4], 6, false), log(&[2, 3], 7, false)];
        assert_eq!(times(&mut logs, 3), [1, 2, 3]);
        assert_eq!(logs.each_ref().map(Log::passed), [3, 7]);
    }

    #[test]
    fn a_token_is_read_as_it_was_written() {
        let position = Position { passed: 7, end: 9 };
        let positions = Positions::from([("a".to_owned(), Some(position)), ("b".to_owned(), None)]);
        assert_eq!(parse_token(&format_token(&positions)), Some(positions));
        assert_eq!(parse_token(""), Some(Positions::new()));
        assert_eq!([parse_token("7"), parse_token("a:x:9")], [None, None]);
    }
}

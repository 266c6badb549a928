//! Judges when leases end, by replaying the times that the leaders have logged. A busy machine changes these times, but not the
//! rules between them.

use std::collections::BTreeMap;

use serde_json::Value;

/// Has a node log its counts and renewals.
pub(crate) const FLAGS: [&str; 3] = ["--log-format", "json", "RUST_LOG=server.leases=trace"];

/// The bounds of `docs/coordination.md`: how late the leader proposes an end,
/// and how much of its own pause it counts.
const LATE_MS_MAX: u64 = 500;
const PAUSE_MS_MAX: u64 = 250;

/// Each time is rounded down to milliseconds.
const ROUNDING_MS: u64 = 1;

#[derive(Clone, Debug)]
pub(crate) enum Record {
    Count(Count),
    Renewal { lease: u64, observed_ms: u64 },
}

/// The leader has looked at its leases. Times count from the beginning of its leadership.
#[derive(Clone, Debug, Default)]
pub(crate) struct Count {
    term: u64,
    elapsed_ms: u64,
    observed_ms: u64,
    /// The leases in the replicated state, whether the leader counts their time or not.
    leases: Vec<u64>,
    /// Whether an earlier proposal waits for its commit.
    is_committing: bool,
    /// The leases whose end the leader proposes.
    ending: Vec<u64>,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Violation {
    Early {
        lease: u64,
        term: u64,
    },
    Late {
        lease: u64,
        term: u64,
    },
    RenewedAfterEnd {
        lease: u64,
    },
    /// The observed time is not the elapsed time without pauses.
    WrongTime {
        term: u64,
        elapsed_ms: u64,
    },
}

/// The leases that leaders have ended, and how many of them an earlier leader had granted.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Ended {
    pub(crate) all: Vec<u64>,
    pub(crate) inherited: usize,
}

/// What one leader has logged about a lease.
#[derive(Default)]
struct Lease {
    /// The last count before its grant; `None` for a lease of an earlier leader.
    granted_ms: Option<u64>,
    renewed_ms: Option<u64>,
    is_ending: bool,
}

pub(crate) fn parse(log: &[String]) -> Vec<Record> {
    let lines = log.iter().filter(|line| line.contains(r#""server.leases""#));
    let record = |line: &String| {
        let line: Value = serde_json::from_str(line).unwrap();
        let number = |name: &str| line[name].as_u64().unwrap();
        let list = |name: &str| serde_json::from_str(line[name].as_str().unwrap()).unwrap();
        match line["message"].as_str().unwrap() {
            "lease renewed" => {
                Some(Record::Renewal { lease: number("lease"), observed_ms: number("observed_ms") })
            }
            "leases counted" => Some(Record::Count(Count {
                term: number("term"),
                elapsed_ms: number("elapsed_ms"),
                observed_ms: number("observed_ms"),
                leases: list("oldest"),
                is_committing: line["is_committing"].as_bool().unwrap(),
                ending: list("ending"),
            })),
            _ => None,
        }
    };
    lines.filter_map(record).collect()
}

/// Replays the records of each node. All leases have this TTL.
pub(crate) fn judge(nodes: &[Vec<Record>], ttl_ms: u64) -> Result<Ended, Violation> {
    let mut ended = Ended::default();
    for records in nodes {
        let mut leases = BTreeMap::<u64, Lease>::new();
        let mut last: Option<&Count> = None;
        for record in records {
            if matches!(record, Record::Count(count) if last.is_some_and(|last| last.term != count.term)) {
                (leases, last) = (BTreeMap::new(), None);
            }
            let new = || Lease { granted_ms: last.map(|last| last.observed_ms), ..Lease::default() };
            match record {
                Record::Renewal { lease: id, observed_ms } => {
                    let lease = leases.entry(*id).or_insert_with(new);
                    if lease.is_ending {
                        return Err(Violation::RenewedAfterEnd { lease: *id });
                    }
                    lease.renewed_ms = lease.renewed_ms.max(Some(*observed_ms));
                }
                Record::Count(count) => {
                    count.check_time(last.unwrap_or(&Count::default()))?;
                    for id in count.leases.iter().chain(&count.ending) {
                        let lease = leases.entry(*id).or_insert_with(new);
                        count.check_lease(*id, lease, ttl_ms)?;
                        if count.ending.contains(id) && !std::mem::replace(&mut lease.is_ending, true) {
                            ended.all.push(*id);
                            ended.inherited += usize::from(lease.granted_ms.is_none());
                        }
                    }
                    last = Some(count);
                }
            }
        }
    }
    Ok(ended)
}

impl Count {
    fn check_time(&self, last: &Self) -> Result<(), Violation> {
        let expected = last.observed_ms + (self.elapsed_ms - last.elapsed_ms).min(PAUSE_MS_MAX);
        if self.observed_ms.abs_diff(expected) > ROUNDING_MS {
            return Err(Violation::WrongTime { term: self.term, elapsed_ms: self.elapsed_ms });
        }
        Ok(())
    }

    fn check_lease(&self, id: u64, lease: &Lease, ttl_ms: u64) -> Result<(), Violation> {
        let earliest = lease.renewed_ms.or(lease.granted_ms).unwrap_or(0) + ttl_ms;
        let latest = earliest.max(lease.granted_ms.unwrap_or(ttl_ms / 10) + ttl_ms) + LATE_MS_MAX;
        match self.ending.contains(&id) {
            true if self.observed_ms < earliest => Err(Violation::Early { lease: id, term: self.term }),
            false if self.observed_ms > latest && !self.is_committing => {
                Err(Violation::Late { lease: id, term: self.term })
            }
            _ => Ok(()),
        }
    }
}

#[test]
fn planted_faults_of_lease_times_are_found() {
    const LEASE: u64 = 7;
    // A leader that counts every 100 ms, has the lease in its state from `from_ms` on, and ends it at `end_ms`.
    let leader = |term, from_ms, end_ms| -> Vec<Record> {
        let count = |at| Count {
            term,
            elapsed_ms: at,
            observed_ms: at,
            leases: Vec::from_iter((at >= from_ms).then_some(LEASE)),
            is_committing: false,
            ending: Vec::from_iter((at == end_ms).then_some(LEASE)),
        };
        (0..=end_ms).step_by(100).map(count).map(Record::Count).collect()
    };
    let verdict = |records: Vec<Record>| judge(&[records], 3_000).map(|ended| ended.all.len());
    let early = |term| Err(Violation::Early { lease: LEASE, term });
    let late = |term| Err(Violation::Late { lease: LEASE, term });

    assert_eq!(verdict(leader(1, 1_000, 4_000)), Ok(1));
    assert_eq!(verdict(leader(1, 1_000, 3_800)), early(1));
    assert_eq!(verdict(leader(1, 1_000, 4_600)), late(1));

    let renewed = |end_ms, position, observed_ms| {
        let mut records = leader(1, 1_000, end_ms);
        records.insert(position, Record::Renewal { lease: LEASE, observed_ms });
        verdict(records)
    };
    assert_eq!(renewed(5_000, 21, 2_000), Ok(1));
    assert_eq!(renewed(4_000, 21, 2_000), early(1), "the renewal is ignored");
    assert_eq!(renewed(7_000, 21, 2_000), late(1), "the renewal is added to the time left");
    assert_eq!(renewed(4_000, 41, 3_900), Err(Violation::RenewedAfterEnd { lease: LEASE }));

    let failover = |end_ms| verdict([&leader(1, 1_000, 4_000)[..30], &leader(2, 0, end_ms)].concat());
    assert_eq!(failover(3_300), Ok(1));
    assert_eq!(failover(1_100), early(2), "the next leader continues the count");
    assert_eq!(failover(4_000), late(2));

    let mut frozen = leader(1, 1_000, 4_000);
    frozen.drain(15..40);
    assert_eq!(
        verdict(frozen),
        Err(Violation::WrongTime { term: 1, elapsed_ms: 4_000 }),
        "the pause is counted"
    );
}

//! Reads the next entries of the log while a follower stores the previous ones, or this node applies them.

use tokio::task::JoinHandle;

use super::codec::Entry;
use crate::host;
use crate::leadership::LeaderId;

/// The read that one log reader has started. A clone has none, because each follower is at its own position.
#[derive(Default)]
pub(super) struct ReadAhead(Option<Started>);

struct Started {
    /// The node's vote when the read began. A leader's log is truncated only after a vote for another leader.
    vote: Option<LeaderId>,
    from: u64,
    entries: JoinHandle<Vec<Entry>>,
}

impl Clone for ReadAhead {
    fn clone(&self) -> Self {
        Self::default()
    }
}

impl ReadAhead {
    /// Starts `read`, which returns the entries from the index `from` on, or none if it fails.
    pub(super) fn start(
        &mut self,
        vote: Option<LeaderId>,
        from: u64,
        read: impl FnOnce() -> Vec<Entry> + Send + 'static,
    ) {
        self.0 = Some(Started { vote, from, entries: host::blocking(read) });
    }

    /// The first entries of `from..to`, if they were read ahead under this vote.
    pub(super) async fn take(&mut self, vote: Option<LeaderId>, from: u64, to: u64) -> Option<Vec<Entry>> {
        let started = self.0.take().filter(|started| started.vote == vote && started.from == from)?;
        let mut entries = started.entries.await.ok()?;
        entries.retain(|entry| entry.log_id.index < to);
        (!entries.is_empty()).then_some(entries)
    }
}

#[cfg(test)]
mod tests {
    use openraft::{CommittedLeaderId, LogId};

    use super::*;
    use crate::raft::codec;

    #[tokio::test]
    async fn entries_are_used_only_for_the_same_position_and_vote() {
        let leader = |term| CommittedLeaderId::new(term, 1);
        let taken = async |term, from, to| {
            let mut ahead = ReadAhead::default();
            let entry = move |index| codec::placeholder(LogId::new(leader(1), index));
            ahead.start(Some(leader(1).into()), 5, move || (5..8).map(entry).collect());
            let entries = ahead.take(Some(leader(term).into()), from, to).await?;
            Some(entries.iter().map(|entry| entry.log_id.index).collect::<Vec<_>>())
        };
        assert_eq!(taken(1, 5, 9).await, Some(vec![5, 6, 7]));
        assert_eq!(taken(1, 5, 7).await, Some(vec![5, 6]));
        assert_eq!([taken(1, 4, 9).await, taken(1, 6, 9).await, taken(2, 5, 9).await], [None, None, None]);
    }
}

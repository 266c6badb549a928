//! Which of the clusters at a location an operator means.
//!
//! The order of clusters follows from their objects, never from the times of files: a copy of an archive has
//! other ones. Clusters that were rebuilt from each other are a *family*. One of them is the family's present.

use vaylix_consensus::ClusterId;
use vaylix_engine::progress::ProgressTracker;

use crate::error::{Error, Result};
use crate::folder::{Archive, Folder, Object, RestoredFrom};
use crate::limits::OUTLIVED_MS;
use crate::location::parse_cluster;
use crate::moment::Moment;
use crate::restore::Restored;

/// When a cluster has archived, by the wall clocks of its leaders.
#[derive(Clone, Debug)]
pub(crate) struct Life {
    pub(crate) cluster: ClusterId,
    pub(crate) origin: Option<RestoredFrom>,
    began_ms: u64,
    pub(crate) last_ms: u64,
}

impl Life {
    fn parent(&self) -> Option<ClusterId> {
        parse_cluster(&self.origin.as_ref()?.cluster).ok()
    }

    /// Whether `other`, of the same family, has taken the place of this cluster, or this one was a rehearsal.
    fn is_superseded_by(&self, other: &Self) -> bool {
        let is_older = self.parent() == Some(other.cluster) || other.began_ms < self.began_ms;
        let has_followed = other.began_ms >= self.last_ms && self.parent() != Some(other.cluster);
        has_followed || is_older && other.last_ms > self.last_ms.saturating_add(OUTLIVED_MS)
    }
}

/// The one cluster that no other has superseded, if all are of one family.
fn present(lives: &[Life]) -> Option<ClusterId> {
    let ancestor = |life: &Life| {
        let mut cluster = life.cluster;
        for _ in lives {
            let parent = lives.iter().find(|life| life.cluster == cluster).and_then(Life::parent);
            cluster = parent.unwrap_or(cluster);
        }
        cluster
    };
    let family = ancestor(lives.first()?);
    if lives.iter().any(|life| ancestor(life) != family) {
        return None;
    }
    let is_superseded =
        |life: &Life| lives.iter().any(|other| other.cluster != life.cluster && life.is_superseded_by(other));
    match lives.iter().filter(|life| !is_superseded(life)).collect::<Vec<_>>()[..] {
        [only] => Some(only.cluster),
        _ => None,
    }
}

impl Archive {
    /// The folder of `cluster`, or else that of the cluster which has followed all others. `option` is how the
    /// operator names a cluster.
    ///
    /// # Errors
    /// [`Error::Unavailable`] without such a folder; that of the store.
    pub fn choose(&self, cluster: Option<ClusterId>, option: &str) -> Result<Folder> {
        let location = &self.location;
        if let Some(folder) = cluster.map(|id| self.folder(id))
            && !folder.bases()?.is_empty()
        {
            return Ok(folder);
        }
        let folders = self.folders()?;
        let ids = folders.iter().map(|folder| folder.cluster.to_string()).collect::<Vec<_>>().join(", ");
        let problem = match (cluster, &folders[..]) {
            (_, []) => format!(
                "{location} has no archive{}",
                self.hint()?.map(|hint| format!(": {hint}")).unwrap_or_default()
            ),
            (None, [only]) => return Ok(only.clone()),
            (None, several) => {
                let lives = several.iter().map(Folder::life).collect::<Result<Vec<_>>>()?;
                let last = lives.iter().max_by_key(|life| life.last_ms).expect("there are several").cluster;
                match present(&lives) {
                    Some(cluster) => {
                        self.require_no_later_folder(cluster, &lives, option)?;
                        return Ok(self.folder(cluster));
                    }
                    None => format!(
                        "{location} has several clusters: choose one of {ids} with {option}; {last} has \
                         archived last, and `vaylix archive list` describes them"
                    ),
                }
            }
            (Some(id), _) => format!("{location} has no cluster {id}, but {ids}"),
        };
        Err(Error::Unavailable(problem))
    }

    /// A later cluster that has lost its bases must not make an earlier one look like the present.
    fn require_no_later_folder(&self, cluster: ClusterId, lives: &[Life], option: &str) -> Result<()> {
        let last_ms = lives.iter().map(|life| life.last_ms).max().unwrap_or(0);
        for other in self.clusters()? {
            if lives.iter().all(|life| life.cluster != other) && self.folder(other).life()?.last_ms > last_ms
            {
                return Err(Error::Unavailable(format!(
                    "the cluster {other} has archived last in {}, but has no base: choose the earlier cluster \
                     {cluster} with {option}",
                    self.location
                )));
            }
        }
        Ok(())
    }
}

impl Folder {
    pub(crate) fn life(&self) -> Result<Life> {
        let bases = self.bases()?;
        let ends: Vec<_> = bases.first().into_iter().chain(bases.last()).cloned().collect();
        let heads = self.heads(&ends)?;
        // The name of a base has its time also if its key is not given.
        let mut times = ends.iter().zip(&heads).map(|(base, head)| match head {
            Ok(head) => head.written_ms(),
            Err(_) => base.time_ms,
        });
        let began_ms = times.next().unwrap_or(0);
        let newest_ms = times.next().unwrap_or(0);
        let end = self.last_head(bases.last().map_or(0, |base| base.number))?;
        let mark = self.last_mark()?;
        let last_ms = end.iter().chain(&mark).map(|head| head.written_ms()).fold(newest_ms, u64::max);
        Ok(Life { cluster: self.cluster, origin: self.origin(&bases)?, began_ms, last_ms })
    }

    /// What the newest readable base says that its cluster was restored from.
    fn origin(&self, bases: &[Object]) -> Result<Option<RestoredFrom>> {
        for base in bases.iter().rev() {
            match self.head(base) {
                Ok(head) => return Ok(head.meta.origin),
                Err(error) if error.is_of_object() => {}
                Err(error) => return Err(error),
            }
        }
        Ok(None)
    }

    /// As [`restore`](Self::restore), but takes a time before a rebuild from the cluster that was rebuilt.
    ///
    /// # Errors
    /// As [`restore`](Self::restore).
    pub fn restore_along_origins(&self, at: Option<Moment>, tracker: &ProgressTracker) -> Result<Restored> {
        let mut folder = self.clone();
        let mut visited = vec![self.cluster];
        while let Some(at) = at
            && let Some(earlier) = folder.earlier_at(at)?
            && !visited.contains(&earlier.cluster)
        {
            tracing::info!(cluster = %earlier.cluster, "the time is before a rebuild: reading the cluster before it");
            visited.push(earlier.cluster);
            folder = earlier;
        }
        folder.restore(at, tracker)
    }

    /// The folder of the origin, if this cluster did not exist at that moment and the location has its origin.
    fn earlier_at(&self, at: Moment) -> Result<Option<Folder>> {
        let bases = self.bases()?;
        let Some(first) = bases.first().filter(|first| at.ms < first.time_ms) else { return Ok(None) };
        let Some(origin) = self.origin(&bases)? else { return Ok(None) };
        let Ok(cluster) = parse_cluster(&origin.cluster) else { return Ok(None) };
        let earlier = self.archive.folder(cluster);
        if earlier.bases()?.is_empty() {
            return Ok(None);
        }
        // Retention may have deleted the first bases of this cluster. 0.12 does not record when it began.
        let began_ms = match origin.rebuilt_ms {
            Some(rebuilt_ms) => rebuilt_ms,
            None => first.time_ms.min(earlier.life()?.last_ms.saturating_add(1)),
        };
        Ok((at.ms < began_ms).then_some(earlier))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE_MS: u64 = 60_000;

    /// A cluster with its origin, and the minutes in which it began and ended.
    fn life(number: u8, parent: Option<u8>, began: u64, last: u64) -> Life {
        let id = |number| ClusterId::from_bytes([number; 16]);
        let origin = parent.map(|parent| RestoredFrom {
            cluster: id(parent).to_string(),
            time_ms: 0,
            rebuilt_ms: None,
        });
        Life { cluster: id(number), origin, began_ms: began * MINUTE_MS, last_ms: last * MINUTE_MS }
    }

    #[test]
    fn the_present_of_a_family_is_certain_or_is_not_named() {
        let first = life(1, None, 0, 100);
        for (what, others, expected) in [
            ("a rebuild", vec![life(2, Some(1), 110, 200)], Some(2)),
            ("two rebuilds", vec![life(2, Some(1), 110, 200), life(3, Some(2), 210, 220)], Some(3)),
            ("a second attempt", vec![life(2, Some(1), 110, 115), life(3, Some(1), 120, 130)], Some(3)),
            ("a past rehearsal", vec![life(2, Some(1), 20, 30)], Some(1)),
            (
                "a rehearsal, and a rebuild",
                vec![life(2, Some(1), 20, 99), life(3, Some(1), 110, 120)],
                Some(3),
            ),
            ("a rehearsal that has just ended", vec![life(2, Some(1), 20, 99)], None),
            ("a rehearsal that outlives production", vec![life(2, Some(1), 20, 9000)], None),
            ("a stranger", vec![life(2, None, 110, 200)], None),
        ] {
            let lives = [vec![first.clone()], others].concat();
            assert_eq!(present(&lives), expected.map(|number| ClusterId::from_bytes([number; 16])), "{what}");
        }
    }
}

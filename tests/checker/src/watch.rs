//! Judges what watchers got.
//!
//! All watchers together know the changes, and so do the clients that wrote. Each watcher must have got exactly those that match its prefix, from
//! the state that it began with:
//!
//! | Promise | A violation is |
//! |---|---|
//! | Ordered, unique | a revision at or below one that was complete |
//! | Atomic | a revision in two deliveries, unless the first said that it is continued |
//! | Reliable, filtered | a change that another client knows and this one missed, or one that does not match |
//! | Resumable | the same across connections: a watcher goes on after the last complete revision |
//! | Bookmarkable | the same for signs of life: nothing at or below their revision follows |
//! | Previous value, creation | a change that does not fit the state before it |
//! | Complete state | a state that another watcher, which followed the changes up to its revision, does not have |
//!
//! A watcher with `latest` may miss a change that a later one replaces. At each complete revision it must
//! have the last value of every key, and no key that is gone.

use std::collections::BTreeMap;

/// The state of some keys.
type Keys = BTreeMap<String, String>;

/// A change that a watcher got.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Seen {
    /// Its revision.
    pub revision: u64,
    /// The key.
    pub key: String,
    /// The value after it; none if the key is gone.
    pub value: Option<String>,
    /// The value before it; none if the key was missing.
    pub previous: Option<String>,
    /// Whether the server calls the key new.
    pub is_created: bool,
}

/// What a watcher got, in order.
#[derive(Clone, Debug)]
pub enum Delivery {
    /// It has connected again and goes on after the last complete revision.
    Resumed,
    /// What it knows is void; the state follows.
    Resync,
    /// Keys of the state.
    State(Vec<(String, String)>),
    /// The state is complete, at this revision.
    Synced(u64),
    /// Changes.
    Changes {
        /// The changes.
        seen: Vec<Seen>,
        /// It has every change up to this revision.
        complete: u64,
        /// The next delivery has more of the last revision.
        continued: bool,
    },
    /// It has every change up to this revision.
    Progress(u64),
}

/// A watcher and what it got.
#[derive(Clone, Debug)]
pub struct Watcher {
    /// Its name in the judgement.
    pub name: String,
    /// The prefix of the keys that it watched.
    pub prefix: String,
    /// Whether it has asked for `latest`.
    pub is_latest: bool,
    /// What it got.
    pub deliveries: Vec<Delivery>,
}

/// A change that a client has made: its revision, the key, and the value after it.
pub type Written = (u64, String, Option<String>);

/// The changes from one state on, without a gap.
struct Segment {
    prefix: String,
    start: u64,
    state: Keys,
    end: u64,
}

/// What the watchers got wrong. `written` are changes that were acknowledged.
#[must_use]
pub fn judge(watchers: &[Watcher], written: &[Written]) -> Vec<String> {
    let mut faults = Vec::new();
    let mut changes: BTreeMap<(u64, String), Option<String>> = BTreeMap::new();
    let seen = watchers.iter().flat_map(|watcher| &watcher.deliveries).flat_map(|delivery| match delivery {
        Delivery::Changes { seen, .. } => seen.as_slice(),
        _ => &[],
    });
    let seen = seen.map(|seen| (seen.revision, seen.key.clone(), seen.value.clone()));
    for (revision, key, value) in written.iter().cloned().chain(seen) {
        let known = changes.entry((revision, key.clone())).or_insert_with(|| value.clone());
        if *known != value {
            faults.push(format!("{key} has two values at revision {revision}: {known:?} and {value:?}"));
        }
    }
    let mut segments = Vec::new();
    for watcher in watchers {
        let mut follower = Follower::new(watcher, &changes);
        for delivery in &watcher.deliveries {
            if let Err(fault) = follower.take(delivery) {
                faults.push(format!("{}: {fault}", watcher.name));
                break;
            }
        }
        segments.extend(follower.end_segment());
        segments.append(&mut follower.segments);
    }
    for one in &segments {
        for other in &segments {
            let is_covered = other.start < one.start && one.start <= other.end;
            if is_covered && one.prefix.starts_with(&other.prefix) {
                let expected = replay(other, one, &changes);
                if expected != one.state {
                    faults.push(format!(
                        "the state at revision {} is {:?}, not {expected:?}",
                        one.start, one.state
                    ));
                }
            }
        }
    }
    faults
}

/// The state of `of`, made of that of another segment and the changes since then.
fn replay(from: &Segment, of: &Segment, changes: &BTreeMap<(u64, String), Option<String>>) -> Keys {
    let mut keys = from.state.clone();
    let range = (from.start + 1, String::new())..(of.start + 1, String::new());
    for ((_, key), value) in changes.range(range) {
        match value {
            Some(value) => keys.insert(key.clone(), value.clone()),
            None => keys.remove(key),
        };
    }
    keys.retain(|key, _| key.starts_with(&of.prefix));
    keys
}

struct Follower<'a> {
    watcher: &'a Watcher,
    changes: &'a BTreeMap<(u64, String), Option<String>>,
    /// The state that is being sent; none while changes are followed.
    incoming: Option<Keys>,
    keys: Keys,
    complete: u64,
    /// Changes of a revision that is not complete.
    partial: Vec<Seen>,
    segment: Option<(u64, Keys)>,
    segments: Vec<Segment>,
}

impl<'a> Follower<'a> {
    fn new(watcher: &'a Watcher, changes: &'a BTreeMap<(u64, String), Option<String>>) -> Self {
        Self {
            watcher,
            changes,
            incoming: Some(Keys::new()),
            keys: Keys::new(),
            complete: 0,
            partial: Vec::new(),
            segment: None,
            segments: Vec::new(),
        }
    }

    fn end_segment(&mut self) -> Option<Segment> {
        let (start, state) = self.segment.take()?;
        Some(Segment { prefix: self.watcher.prefix.clone(), start, state, end: self.complete })
    }

    fn take(&mut self, delivery: &Delivery) -> Result<(), String> {
        match delivery {
            Delivery::Resumed => {
                self.partial.clear();
                // A state that was not complete is sent again.
                self.incoming = self.incoming.take().map(|_| Keys::new());
            }
            Delivery::Resync => {
                let ended = self.end_segment();
                self.segments.extend(ended);
                self.partial.clear();
                self.incoming = Some(Keys::new());
            }
            Delivery::State(keys) => {
                let incoming = self.incoming.as_mut().ok_or("keys of the state between changes")?;
                for (key, value) in keys {
                    if incoming.insert(key.clone(), value.clone()).is_some() {
                        return Err(format!("the state has {key} twice"));
                    }
                }
            }
            Delivery::Synced(revision) => {
                self.keys = self.incoming.take().ok_or("the end of a state that did not begin")?;
                if *revision < self.complete {
                    return Err(format!("a state at revision {revision}, behind {}", self.complete));
                }
                self.complete = *revision;
                self.segment = Some((*revision, self.keys.clone()));
            }
            Delivery::Progress(complete) => self.advance(Vec::new(), *complete)?,
            Delivery::Changes { seen, complete, continued } => {
                if self.incoming.is_some() {
                    return Err("changes before the state was complete".into());
                }
                let mut seen: Vec<Seen> = self.partial.drain(..).chain(seen.iter().cloned()).collect();
                let open = seen.iter().position(|seen| seen.revision > *complete).unwrap_or(seen.len());
                self.partial = seen.split_off(open);
                if *continued == self.partial.is_empty() {
                    return Err(format!("a revision is divided without notice after {complete}"));
                }
                self.advance(seen, *complete)?;
            }
        }
        Ok(())
    }

    /// Applies the changes up to a complete revision.
    fn advance(&mut self, seen: Vec<Seen>, complete: u64) -> Result<(), String> {
        if complete < self.complete {
            return Err(format!("revision {complete} after {}", self.complete));
        }
        if !seen.is_sorted_by_key(|seen| seen.revision) {
            return Err(format!("changes are not in order: {seen:?}"));
        }
        let range = (self.complete + 1, String::new())..(complete + 1, String::new());
        let known = self.changes.range(range).filter(|((_, key), _)| key.starts_with(&self.watcher.prefix));
        let last_values: BTreeMap<_, _> =
            known.clone().map(|((_, key), value)| (key, value.as_ref())).collect();
        let mut expected: Vec<(u64, &str)> = known.map(|((revision, key), _)| (*revision, &**key)).collect();
        let mut got: Vec<(u64, &str)> = seen.iter().map(|seen| (seen.revision, &*seen.key)).collect();
        expected.sort_unstable();
        got.sort_unstable();
        if self.watcher.is_latest {
            expected.retain(|change| got.binary_search(change).is_ok());
        }
        if got != expected {
            let missing = expected.iter().find(|change| !got.contains(change));
            let surplus = got.iter().find(|change| !expected.contains(change));
            return Err(format!(
                "after revision {} and up to {complete}, missing {missing:?}, surplus {surplus:?}",
                self.complete
            ));
        }
        for seen in seen {
            let before = match &seen.value {
                Some(value) => self.keys.insert(seen.key.clone(), value.clone()),
                None => self.keys.remove(&seen.key),
            };
            // A deletion and a creation merge into a creation.
            let is_new =
                seen.value.is_some() && (before.is_none() || self.watcher.is_latest && seen.is_created);
            if before != seen.previous || seen.is_created != is_new {
                return Err(format!("the key had {before:?} before {seen:?}"));
            }
        }
        if let Some((key, _)) = last_values.iter().find(|(key, value)| self.keys.get(**key) != **value) {
            return Err(format!("at revision {complete}, {key} lacks its last change"));
        }
        self.complete = complete;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn change(revision: u64, key: &str, value: Option<&str>, previous: Option<&str>) -> Seen {
        let is_created = previous.is_none();
        let (value, previous) = (value.map(str::to_owned), previous.map(str::to_owned));
        Seen { revision, key: key.to_owned(), value, previous, is_created }
    }

    fn changes(seen: &[Seen], complete: u64, continued: bool) -> Delivery {
        Delivery::Changes { seen: seen.to_vec(), complete, continued }
    }

    /// Two watchers: of everything, and of `b`, from a later state on.
    fn watchers() -> Vec<Watcher> {
        let all = vec![
            Delivery::State(vec![("a".into(), "1".into())]),
            Delivery::Synced(1),
            changes(&[change(2, "b", Some("1"), None), change(3, "a", Some("2"), Some("1"))], 3, false),
            changes(&[change(4, "b", Some("2"), Some("1"))], 3, true),
            Delivery::Resumed,
            changes(&[change(4, "b", Some("2"), Some("1"))], 3, true),
            changes(&[change(4, "c", Some("1"), None)], 4, false),
            changes(&[change(6, "b", None, Some("2"))], 6, false),
            changes(&[change(8, "b", Some("3"), None)], 8, false),
        ];
        let some = vec![
            Delivery::State(vec![("b".into(), "2".into())]),
            Delivery::Synced(4),
            Delivery::Progress(5),
            changes(&[change(6, "b", None, Some("2"))], 6, false),
            Delivery::Resync,
            Delivery::State(vec![("b".into(), "3".into())]),
            Delivery::Synced(8),
        ];
        let watcher = |name: &str, prefix: &str, deliveries| Watcher {
            name: name.into(),
            prefix: prefix.into(),
            is_latest: false,
            deliveries,
        };
        vec![watcher("all", "", all), watcher("some", "b", some)]
    }

    #[test]
    fn what_holds_is_no_fault() {
        let written = vec![(3, "a".into(), Some("2".into())), (6, "b".into(), None)];
        assert_eq!(judge(&watchers(), &written), Vec::<String>::new());
    }

    #[test]
    fn a_watcher_of_the_latest_may_miss_only_what_a_later_change_replaces() {
        let write =
            |revision, key: &str, value: Option<&str>| (revision, key.into(), value.map(str::to_owned));
        let written = [
            write(2, "a", None),
            write(3, "b", Some("1")),
            write(4, "b", Some("2")),
            write(5, "c", Some("1")),
        ];
        let judged = |seen: &[Seen]| {
            let state = Delivery::State(vec![("a".into(), "1".into())]);
            let deliveries = vec![state, Delivery::Synced(1), changes(seen, 5, false)];
            judge(
                &[Watcher { name: "mirror".into(), prefix: String::new(), is_latest: true, deliveries }],
                &written,
            )
        };
        let all = [
            change(2, "a", None, Some("1")),
            change(4, "b", Some("2"), None),
            change(5, "c", Some("1"), None),
        ];
        assert_eq!(judged(&all), Vec::<String>::new());
        assert_eq!(judged(&all[1..]), ["mirror: at revision 5, a lacks its last change"]);
        let older = [all[0].clone(), change(3, "b", Some("1"), None), all[2].clone()];
        assert_eq!(judged(&older), ["mirror: at revision 5, b lacks its last change"]);
    }

    #[test]
    fn every_planted_fault_is_found() {
        type Plant = fn(&mut [Watcher]);
        let plants: [(&str, Plant); 9] = [
            ("a lost change", |all| _ = all[0].deliveries.remove(7)),
            ("an early sign of life", |all| all[1].deliveries[2] = Delivery::Progress(6)),
            ("a change twice", |all| {
                let again = all[0].deliveries[7].clone();
                all[0].deliveries.insert(8, again);
            }),
            ("an old state", |all| {
                all[1].deliveries[5] = Delivery::State(vec![("b".into(), "2".into())]);
            }),
            ("a state without a key", |all| _ = all[1].deliveries.remove(0)),
            ("a divided revision", |all| {
                all[0].deliveries[5] = changes(&[change(4, "b", Some("2"), Some("1"))], 4, false);
            }),
            ("a wrong previous value", |all| {
                all[1].deliveries[3] = changes(&[change(6, "b", None, Some("1"))], 6, false);
            }),
            ("two values", |all| {
                all[1].deliveries[3] = changes(&[change(6, "b", Some("9"), Some("2"))], 6, false);
            }),
            ("changes out of order", |all| {
                let Delivery::Changes { seen, .. } = &mut all[0].deliveries[2] else { panic!() };
                seen.reverse();
            }),
        ];
        for (name, plant) in plants {
            let mut planted = watchers();
            plant(&mut planted);
            assert!(!judge(&planted, &[]).is_empty(), "{name}");
        }
        // No watcher got a change that a client has made.
        assert!(!judge(&watchers(), &[(7, "b".into(), Some("7".into()))]).is_empty());
    }
}

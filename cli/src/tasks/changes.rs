//! The keys of a pattern as changes that always lead to the state of the database.
//!
//! The library's watch tells when changes are missing, and then brings the state again. This module remembers
//! a fingerprint of each key and tells what is different. So a program that applies all changes in their
//! order ends up with what the database has.

use std::collections::{HashMap, HashSet};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

use vaylix_client::{Cause, Entry, Error, Event, Options, ResyncReason, Value, Watch};
use vaylix_proto::Text;
use vaylix_proto::watch::Causes;

use crate::tasks::outage::Outage;
use crate::tasks::watching::Subject;

/// The cause of a key that was there when the watch began.
pub(crate) const EXISTING: &str = "existing";

/// The causes after which a key is gone.
const ENDS: [Cause; 3] = [Cause::Deleted, Cause::Expired, Cause::LeaseEnded];

/// What a watch has to tell.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Notice {
    /// A key has changed, or existed at the beginning.
    Change(Change),
    /// The state is complete, and has this many keys. Changes follow.
    Synced { keys: usize },
    /// Changes are missing. What is different now follows.
    Gap(ResyncReason),
}

/// What is known of a change.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Change {
    /// The name of a [`Cause`], or [`EXISTING`].
    pub(crate) cause: &'static str,
    pub(crate) key: String,
    /// The key as it is now; none if it is gone.
    pub(crate) entry: Option<Entry>,
    /// The value before. None if there was none, or it is not known.
    pub(crate) previous: Option<Value>,
    /// None if the key went in a gap.
    pub(crate) revision: Option<u64>,
}

/// A notice, and where another watch can resume without missing anything after it. Some changes up to it may come again.
pub(crate) type Told = (Notice, Option<String>);

/// A watch, and what it has told so far.
pub(crate) struct Changes {
    watch: Watch,
    known: Known,
    outage: Outage,
    token: Option<String>,
}

impl Changes {
    /// Connects, and watches the keys that match. `shows_state`: the keys that exist at the beginning are changes too.
    pub(crate) async fn open(client: Options, subject: &Subject, shows_state: bool) -> Result<Self, Error> {
        let Subject { pattern, after, options } = subject;
        let mut watch = client.connect().await?.watch_matching(pattern).only(asked_for(options.causes));
        if options.latest {
            watch = watch.latest();
        }
        if !options.keys_only {
            watch = watch.with_previous();
        }
        if let Some(token) = after {
            watch = watch.after(token);
        }
        // After a token the client does not know the state. If it comes all the same, each key of it may be news.
        let shows_state = shows_state || after.is_some();
        let known = Known { causes: options.causes, shows_state, ..Known::default() };
        let outage = Outage::new("client.watch", "waiting for a server");
        Ok(Self { watch, known, outage, token: after.as_ref().map(Text::to_string) })
    }

    /// Waits for the next notices. Dropping the future loses none.
    ///
    /// # Errors
    /// Why the watch has ended: waiting does not mend it.
    pub(crate) async fn next(&mut self) -> Result<Vec<Told>, Error> {
        loop {
            let events = self.next_events().await?;
            let mut notices = Vec::new();
            for event in events {
                self.known.take(event, &mut notices);
            }
            let before = self.token.take();
            self.token = self.watch.token().map(str::to_owned);
            if let Some(last) = notices.pop() {
                let earlier = notices.into_iter().map(|notice| (notice, before.clone()));
                return Ok(earlier.chain([(last, self.token.clone())]).collect());
            }
        }
    }

    /// Waits for the next events that belong together, and reports if no server serves the watch meanwhile.
    async fn next_events(&mut self) -> Result<Vec<Event>, Error> {
        loop {
            let is_served = self.watch.is_connected();
            let events = tokio::select! {
                biased;
                events = self.watch.next_step() => events?,
                never = self.outage.last(), if !is_served => never,
            };
            if self.watch.is_connected() {
                self.outage.end();
            }
            if !events.is_empty() {
                return Ok(events);
            }
        }
    }
}

/// The causes to ask the server for. To notice that a key is gone, the client has to know that it was there.
fn asked_for(causes: Causes) -> impl Iterator<Item = Cause> {
    let has_ends = ENDS.into_iter().any(|end| causes.contains(end));
    let is_needed = move |cause| has_ends && (cause == Cause::Created || ENDS.contains(&cause));
    Cause::ALL.into_iter().filter(move |cause| causes.contains(*cause) || is_needed(*cause))
}

/// Changes with every change of a key. The revision alone is not enough: another cluster counts from 1 again.
fn fingerprint(entry: &Entry) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one((entry.revision(), entry.value()))
}

/// The keys, as far as they are known.
#[derive(Default)]
struct Known {
    /// The causes of interest.
    causes: Causes,
    shows_state: bool,
    /// The [`fingerprint`] of each key.
    fingerprints: HashMap<String, u64>,
    /// The keys of the state, while it arrives.
    arriving: HashSet<String>,
    is_synced: bool,
}

impl Known {
    fn take(&mut self, event: Event, notices: &mut Vec<Notice>) {
        match event {
            Event::Reset(reason) => {
                self.arriving.clear();
                notices.push(Notice::Gap(reason));
            }
            Event::Present(entry) => notices.extend(self.arrive(entry).map(Notice::Change)),
            Event::Synced => {
                let arrived = std::mem::take(&mut self.arriving);
                let mut gone: Vec<_> =
                    self.fingerprints.keys().filter(|key| !arrived.contains(*key)).cloned().collect();
                gone.sort_unstable();
                for key in gone {
                    self.fingerprints.remove(&key);
                    if self.causes.contains(Cause::Deleted) {
                        let cause = Cause::Deleted.name();
                        let change = Change { cause, key, entry: None, previous: None, revision: None };
                        notices.push(Notice::Change(change));
                    }
                }
                self.is_synced = true;
                notices.push(Notice::Synced { keys: self.fingerprints.len() });
            }
            Event::Changed(change) => {
                if let Some(entry) = &change.entry {
                    self.fingerprints.insert(change.key.clone(), fingerprint(entry));
                } else {
                    self.fingerprints.remove(&change.key);
                }
                if self.causes.contains(change.cause) {
                    notices.push(Notice::Change(Change {
                        cause: change.cause.name(),
                        key: change.key,
                        entry: change.entry,
                        previous: change.previous,
                        revision: Some(change.revision),
                    }));
                }
            }
        }
    }

    /// Takes a key of the state. Returns it if it is news.
    fn arrive(&mut self, entry: Entry) -> Option<Change> {
        let key = entry.key().to_owned();
        self.arriving.insert(key.clone());
        let before = self.fingerprints.insert(key.clone(), fingerprint(&entry));
        let (cause, is_wanted) = match before {
            Some(before) if before == fingerprint(&entry) => return None,
            Some(_) => (Cause::Updated.name(), self.causes.contains(Cause::Updated)),
            None if self.is_synced => (Cause::Created.name(), self.causes.contains(Cause::Created)),
            None => (EXISTING, self.shows_state),
        };
        let revision = Some(entry.revision());
        is_wanted.then_some(Change { cause, key, entry: Some(entry), previous: None, revision })
    }
}

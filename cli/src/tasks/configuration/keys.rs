//! The keys of some prefixes, at whole revisions.
//!
//! Each prefix has a watch, which brings only complete revisions. Of a revision that changes several prefixes,
//! the parts arrive one after the other. So a revision counts only [`QUIET`] after its first part has arrived.

use std::collections::{BTreeMap, VecDeque};
use std::future::poll_fn;
use std::task::Poll;
use std::time::Duration;

use clap::Args;
use tokio::time::{Instant, timeout, timeout_at};
use vaylix_client::{Change, Error, Event, Options, Value, Watch};

use crate::error::TaskError;

/// Changes count after this time without a further one.
const QUIET: Duration = Duration::from_millis(200);

/// Changes count after this time, also if further ones keep coming.
const DELAY_MAX: Duration = Duration::from_secs(2);

/// How long the client waits for the first state. A server gives the transfer of a state as long.
const START_MAX: Duration = Duration::from_secs(60);

/// Values by the names of their keys, which are without the prefix.
pub(super) type Values = BTreeMap<String, Value>;

/// The options that select the keys.
#[derive(Debug, Args)]
pub(super) struct Selection {
    /// Take the keys that begin with this, under their names without it. Of several prefixes, the later wins
    #[arg(long = "prefix", value_name = "PREFIX", required = true, value_parser = prefix)]
    prefixes: Vec<String>,
    /// Accept a prefix without keys, and an empty result
    #[arg(long)]
    pub(super) allow_empty: bool,
}

fn prefix(text: &str) -> Result<String, &'static str> {
    if text.is_empty() {
        Err("an empty prefix would select all keys of the database")
    } else if text.contains(['*', '?']) {
        Err("a prefix is no pattern: leave out * and ?")
    } else {
        Ok(text.to_owned())
    }
}

/// The keys of a [`Selection`], and the watches that keep them current.
pub(super) struct Keys {
    watches: Vec<Watch>,
    /// In the order of `watches`.
    layers: Vec<Layer>,
    allows_empty: bool,
    /// Whether something has arrived that [`Keys::changed`] has not reported.
    has_news: bool,
}

impl Keys {
    /// Connects, and reads the keys.
    pub(super) async fn open(options: Options, selection: &Selection) -> Result<Self, TaskError> {
        let client = options.connect().await?;
        let mut keys = Self {
            watches: selection.prefixes.iter().map(|prefix| client.watch(prefix)).collect(),
            layers: selection.prefixes.iter().map(|prefix| Layer::new(prefix)).collect(),
            allows_empty: selection.allow_empty,
            has_news: false,
        };
        let reading = async {
            if keys.layers.len() > 1 {
                // The states can be those of different revisions.
                return keys.changed().await;
            }
            keys.await_states().await?;
            keys.advance(u64::MAX);
            Ok(())
        };
        timeout(START_MAX, reading).await.map_err(|_| TaskError::NoState(START_MAX))??;
        Ok(keys)
    }

    /// Each prefix with its values, the one that wins last.
    ///
    /// # Errors
    /// A prefix is probably not the one that the user meant, or has lost its keys.
    pub(super) fn layers(&self) -> Result<Vec<(&str, &Values)>, String> {
        for Layer { prefix, values, .. } in &self.layers {
            if values.is_empty() && !self.allows_empty {
                return Err(format!("no key begins with {prefix:?}; --allow-empty accepts that"));
            }
            if !prefix.ends_with('/') && values.keys().any(|name| name.starts_with('/')) {
                return Err(format!("the keys of {prefix:?} go on with a slash: write --prefix {prefix}/"));
            }
        }
        Ok(self.layers.iter().map(|layer| (&*layer.prefix, &layer.values)).collect())
    }

    /// Waits until the keys are those of a later revision; also while no server can be reached. Dropping the
    /// future loses no change.
    ///
    /// # Errors
    /// A server has refused a watch, as after a revoked right. The next call asks again.
    pub(super) async fn changed(&mut self) -> Result<(), Error> {
        self.await_news().await?;
        loop {
            self.await_states().await?;
            if let Some(revision) = self.settle().await? {
                self.advance(revision);
                return Ok(());
            }
        }
    }

    /// Waits until [`changed`](Self::changed) has something to report. Until then, the keys stay as they are.
    pub(super) async fn await_news(&mut self) -> Result<(), Error> {
        while !self.has_news {
            self.receive().await?;
        }
        Ok(())
    }

    async fn await_states(&mut self) -> Result<(), Error> {
        while self.layers.iter().any(|layer| layer.incoming.is_some()) {
            self.receive().await?;
        }
        Ok(())
    }

    /// Returns a revision that all watches have brought. None if a state arrives again.
    async fn settle(&mut self) -> Result<Option<u64>, Error> {
        let last_start = Instant::now() + DELAY_MAX - QUIET;
        let (mut revision, mut deadline) = (self.newest(), Instant::now() + QUIET);
        while let Ok(is_reset) = timeout_at(deadline, self.receive()).await {
            let now = Instant::now();
            if is_reset? {
                return Ok(None);
            } else if now < last_start {
                (revision, deadline) = (self.newest(), now + QUIET);
            } else if now >= deadline {
                break;
            }
        }
        Ok(Some(revision))
    }

    fn newest(&self) -> u64 {
        let last = self.layers.iter().filter_map(|layer| layer.waiting.back());
        last.map(|change| change.revision).max().unwrap_or(0)
    }

    fn advance(&mut self, revision: u64) {
        self.layers.iter_mut().for_each(|layer| layer.advance(revision));
        self.has_news = self.layers.iter().any(|layer| !layer.waiting.is_empty());
    }

    /// Takes the next events of each watch that has some. Returns whether a state begins again.
    async fn receive(&mut self) -> Result<bool, Error> {
        let mut waits: Vec<_> =
            self.watches.iter_mut().map(|watch| Box::pin(watch.next_together())).collect();
        poll_fn(|cx| {
            let mut received = Poll::Pending;
            let mut is_reset = false;
            for (wait, layer) in waits.iter_mut().zip(&mut self.layers) {
                let Poll::Ready(events) = wait.as_mut().poll(cx)? else { continue };
                is_reset |= events.iter().any(|event| matches!(event, Event::Reset(_)));
                events.into_iter().for_each(|event| layer.take(event));
                self.has_news = true;
                received = Poll::Ready(Ok(is_reset));
            }
            received
        })
        .await
    }
}

/// The keys of one prefix.
struct Layer {
    prefix: String,
    values: Values,
    /// The state, while it arrives.
    incoming: Option<Values>,
    /// The changes after `values`, in their order: those of at most [`DELAY_MAX`], or of a state's transfer.
    waiting: VecDeque<Change>,
}

impl Layer {
    fn new(prefix: &str) -> Self {
        let incoming = Some(Values::new());
        Self { prefix: prefix.to_owned(), values: Values::new(), incoming, waiting: VecDeque::new() }
    }

    fn name(&self, key: &str) -> String {
        key.strip_prefix(&self.prefix).unwrap_or(key).to_owned()
    }

    fn take(&mut self, event: Event) {
        match event {
            Event::Reset(_) => self.incoming = Some(Values::new()),
            Event::Present(entry) => {
                let name = self.name(entry.key());
                self.incoming.get_or_insert_default().insert(name, entry.value().clone());
            }
            Event::Synced => {
                self.values = self.incoming.take().unwrap_or_default();
                self.waiting.clear();
            }
            Event::Changed(change) => self.waiting.push_back(change),
        }
    }

    /// Applies the changes up to a revision.
    fn advance(&mut self, revision: u64) {
        while let Some(change) = self.waiting.pop_front_if(|change| change.revision <= revision) {
            let name = self.name(&change.key);
            match change.entry {
                Some(entry) => self.values.insert(name, entry.value().clone()),
                None => self.values.remove(&name),
            };
        }
    }
}

#[cfg(test)]
mod tests {
    use vaylix_client::Cause;

    use super::*;

    #[test]
    fn a_revision_that_has_just_arrived_waits_for_its_other_parts() {
        let deletion = |key: &str, revision| {
            let key = key.to_owned();
            Event::Changed(Change { key, cause: Cause::Deleted, entry: None, previous: None, revision })
        };
        let mut layer = Layer::new("app/");
        layer.take(Event::Synced);
        layer.values = ["a", "b", "c"].map(|name| (name.to_owned(), Value::from(1))).into();
        for (key, revision) in [("app/a", 4), ("app/b", 4), ("app/c", 5)] {
            layer.take(deletion(key, revision));
        }
        let mut keys = Keys { watches: Vec::new(), layers: vec![layer], allows_empty: true, has_news: true };
        keys.advance(4);
        assert_eq!(
            (Vec::from_iter(keys.layers[0].values.keys()), keys.has_news),
            (vec![&"c".to_owned()], true)
        );
        keys.advance(keys.newest());
        assert_eq!((keys.layers[0].values.len(), keys.has_news), (0, false));
    }
}

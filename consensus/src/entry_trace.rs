//! Tracing of the log entries in flight.
//!
//! openraft does not carry spans, and reads entries back from the log before it applies or sends them. So the worker
//! registers the entry that it proposes and its span here, and the code that handles the entry later finds that span.
//! If nothing is traced, all of this costs one load per entry.

use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};

use bytes::Bytes;
use parking_lot::Mutex;
use tracing::Span;

#[derive(Default)]
pub(crate) struct EntryTraces {
    has_entries: AtomicBool,
    entries: Mutex<Vec<Weak<TracedEntry>>>,
}

/// A proposed entry. Dropping this value ends the tracing of the entry.
pub(crate) struct TracedEntry {
    /// The address of these bytes identifies the entry when the log gets it.
    bytes: Bytes,
    /// Set when the entry is appended to the log.
    index: OnceLock<u64>,
    span: Span,
}

impl EntryTraces {
    /// Registers an entry that is about to be proposed within `span`. `None` if the span is disabled.
    pub(crate) fn begin(&self, bytes: &Bytes, span: &Span) -> Option<Arc<TracedEntry>> {
        if span.is_disabled() {
            return None;
        }
        let entry =
            Arc::new(TracedEntry { bytes: bytes.clone(), index: OnceLock::new(), span: span.clone() });
        let mut entries = self.entries.lock();
        entries.retain(|entry| entry.strong_count() > 0);
        entries.push(Arc::downgrade(&entry));
        self.has_entries.store(true, Ordering::Release);
        Some(entry)
    }

    /// Records the log index of the entry with these bytes. Returns the span of its proposal, if traced.
    pub(crate) fn appended(&self, bytes: &Bytes, index: u64) -> Option<Span> {
        let entry = self.find(|entry| std::ptr::eq(entry.bytes.as_ptr(), bytes.as_ptr()))?;
        entry.index.get_or_init(|| index);
        Some(entry.span.clone())
    }

    /// The span of the proposal of one of these entries, if it is traced.
    pub(crate) fn span_in(&self, indexes: RangeInclusive<u64>) -> Option<Span> {
        let entry = self.find(|entry| entry.index.get().is_some_and(|at| indexes.contains(at)))?;
        Some(entry.span.clone())
    }

    fn find(&self, is_wanted: impl Fn(&Arc<TracedEntry>) -> bool) -> Option<Arc<TracedEntry>> {
        if !self.has_entries.load(Ordering::Acquire) {
            return None;
        }
        let mut entries = self.entries.lock();
        entries.retain(|entry| entry.strong_count() > 0);
        self.has_entries.store(!entries.is_empty(), Ordering::Release);
        entries.iter().filter_map(Weak::upgrade).find(is_wanted)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct AlwaysEnabled;

    impl tracing::Subscriber for AlwaysEnabled {
        fn enabled(&self, _: &tracing::Metadata<'_>) -> bool {
            true
        }
        fn new_span(&self, _: &tracing::span::Attributes<'_>) -> tracing::Id {
            tracing::Id::from_u64(1)
        }
        fn record(&self, _: &tracing::Id, _: &tracing::span::Record<'_>) {}
        fn record_follows_from(&self, _: &tracing::Id, _: &tracing::Id) {}
        fn event(&self, _: &tracing::Event<'_>) {}
        fn enter(&self, _: &tracing::Id) {}
        fn exit(&self, _: &tracing::Id) {}
    }

    #[test]
    fn an_entry_is_found_from_when_the_log_has_it_until_it_is_over() {
        tracing::subscriber::with_default(AlwaysEnabled, || {
            let traces = EntryTraces::default();
            let (bytes, same_text) = (Bytes::from(vec![1, 2]), Bytes::from(vec![1, 2]));
            let span = tracing::info_span!("proposal");
            let next = Bytes::from(vec![3]);
            let (traced, _next_traced) = (traces.begin(&bytes, &span), traces.begin(&next, &span));
            assert!(traces.span_in(0..=u64::MAX).is_none(), "the log has not got it");
            assert!(traces.appended(&same_text, 6).is_none(), "it is another entry");
            assert!(traces.appended(&bytes, 7).is_some());
            assert!(traces.span_in(5..=7).is_some() && traces.span_in(7..=7).is_some());
            assert!(traces.span_in(8..=9).is_none() && traces.span_in(1..=6).is_none());
            assert!(traces.appended(&next, 8).is_some());
            drop(traced);
            assert!(traces.span_in(8..=8).is_some(), "the next one is still in flight");
            assert!(traces.span_in(7..=7).is_none() && traces.appended(&bytes, 7).is_none());
        });
    }

    #[test]
    fn entries_without_a_span_are_not_kept() {
        let traces = EntryTraces::default();
        let bytes = Bytes::from(vec![1]);
        assert!(traces.begin(&bytes, &Span::none()).is_none());
        assert!(traces.appended(&bytes, 1).is_none());
        assert!(traces.entries.lock().is_empty());
    }
}

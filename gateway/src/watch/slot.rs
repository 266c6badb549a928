//! What the hub shares with one watch: the parts of the history that the watch has to read, and how its
//! client is woken.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Waker};

use parking_lot::Mutex;
use smallvec::SmallVec;
use vaylix_engine::etcd::Span;
use vaylix_engine::state::{Event, History, Stretch};
use vaylix_proto::Text;
use vaylix_proto::watch::ResyncReason;

use super::EVENTS_AT_ONCE;

/// A slot keeps this many separate ranges of events. Then the last one grows, so a watch that is further
/// behind takes no more memory, but also reads events that it does not match.
const RANGES_MAX: usize = 16;

/// Wakes the task of a client.
#[derive(Default)]
pub struct Signal {
    is_set: AtomicBool,
    waker: Mutex<Option<Waker>>,
    /// The tags of the watches that have been woken.
    woken: Mutex<Vec<i64>>,
}

impl Signal {
    pub(crate) fn set(&self) {
        if !self.is_set.swap(true, Ordering::AcqRel)
            && let Some(waker) = self.waker.lock().take()
        {
            waker.wake();
        }
    }

    /// The tags of the watches that have been woken since the last call. Some may have ended.
    pub fn take_woken(&self) -> Vec<i64> {
        std::mem::take(&mut self.woken.lock())
    }

    /// Ready if the signal was set since the last `Ready`.
    pub fn poll(&self, context: &mut Context<'_>) -> Poll<()> {
        if self.is_set.swap(false, Ordering::AcqRel) {
            return Poll::Ready(());
        }
        *self.waker.lock() = Some(context.waker().clone());
        // The signal may have been set before the waker was stored.
        if self.is_set.swap(false, Ordering::AcqRel) { Poll::Ready(()) } else { Poll::Pending }
    }
}

/// What a new watch tells the hub. Its keys must not be slices of a larger buffer, which the watch would keep
/// alive.
pub struct Interest {
    /// The user that the watch is charged to.
    pub user: Text,
    /// The id of the client's connection.
    pub connection: u64,
    /// The keys that it watches.
    pub span: Span,
    /// A pattern that the keys must match too.
    pub filter: Option<Text>,
    /// Tells the client which of its watches has been woken.
    pub tag: i64,
    /// Wakes the client.
    pub signal: Arc<Signal>,
}

/// What the hub knows of a watch.
pub struct Slot {
    pub(super) id: u64,
    pub(super) interest: Interest,
    marks: Mutex<Marks>,
    /// Whether the watch waits for a permit to transfer the state.
    pub(super) is_queued: AtomicBool,
}

#[derive(Default)]
struct Marks {
    /// The watch has read all that it needs before this event.
    position: u64,
    /// The numbers of the events that may match, in ascending order. All ranges end after `position`.
    ranges: SmallVec<Range<u64>, 2>,
    /// Whether the watch has been woken since it last took its marks.
    is_woken: bool,
    /// See [`Unread::before_gap`].
    before_gap: u64,
}

impl Slot {
    pub(super) fn new(id: u64, interest: Interest) -> Self {
        Self { id, interest, marks: Mutex::default(), is_queued: AtomicBool::new(false) }
    }

    /// Makes the watch read the events with these numbers. Marks come in the order of the history.
    pub(super) fn mark(&self, events: Range<u64>) {
        let mut marks = self.marks.lock();
        if events.end <= marks.position {
            return;
        }
        let is_full = marks.ranges.len() == RANGES_MAX;
        match marks.ranges.last_mut() {
            Some(last) if is_full || events.start <= last.end => last.end = last.end.max(events.end),
            _ => marks.ranges.push(events),
        }
        if !std::mem::replace(&mut marks.is_woken, true) {
            drop(marks);
            self.wake();
        }
    }

    /// As [`mark`](Self::mark), for events that were gone before the hub could examine them. The hub has examined
    /// all events up to `revision`.
    pub(super) fn mark_gap(&self, events: Range<u64>, revision: u64) {
        {
            let mut marks = self.marks.lock();
            if marks.ranges.is_empty() {
                marks.before_gap = revision;
            }
        }
        self.mark(events);
    }

    pub(super) fn wake(&self) {
        let Interest { tag, signal, .. } = &self.interest;
        signal.woken.lock().push(*tag);
        signal.set();
    }

    /// See [`Hub::unread`](super::Hub::unread). `examined` must have been read before this call.
    pub(super) fn unread(&self, examined: u64) -> Unread {
        let mut marks = self.marks.lock();
        marks.is_woken = false;
        Unread { marked: marks.ranges.iter().cloned().collect(), examined, before_gap: marks.before_gap }
    }

    /// Drops the marks before `position`, to which the watch has read. An old range that grew would cover a
    /// time in which the watch was idle, and the history may no longer have those events.
    pub fn advance(&self, position: u64) {
        let mut marks = self.marks.lock();
        marks.position = position;
        marks.ranges.retain(|range| range.end > position);
    }
}

/// The events that a watch has to read: those that the hub has marked, and all that it has not examined yet.
pub struct Unread {
    marked: SmallVec<Range<u64>, RANGES_MAX>,
    examined: u64,
    /// The watch had read all matching events up to this revision when the hub met a gap in the history.
    pub before_gap: u64,
}

impl Unread {
    /// As [`History::read`] of [`EVENTS_AT_ONCE`] events, but skips those that cannot match.
    pub fn read(
        &self,
        history: &History,
        mut position: u64,
        mut visit: impl FnMut(&Event) -> bool,
    ) -> Result<Stretch, ResyncReason> {
        let mut left = EVENTS_AT_ONCE;
        loop {
            let marked = self.marked.iter().find(|range| range.end > position);
            let range = marked.cloned().unwrap_or(self.examined..u64::MAX);
            position = position.max(range.start);
            let len = usize::try_from(range.end - position).map_or(left, |len| len.min(left));
            let stretch = history.read(position, len, |event| {
                #[cfg(any(test, feature = "testing"))]
                crate::tests::costs::count(|costs| costs.events_read += 1);
                let has_room = visit(event);
                position += u64::from(has_room);
                left -= 1;
                has_room
            })?;
            if stretch.is_end || position < range.end {
                return Ok(stretch);
            }
        }
    }
}

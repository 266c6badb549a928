//! What a connection is doing, and so when it times out.
//!
//! A request changes the state several times and wakes no task: the connection looks at the state when a
//! timeout could be over.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout_at};

use crate::authority::PREFACE;
use crate::limits::{Limits, REACTION_TIME_MAX};

/// Tracks the requests and the progress of a connection.
pub(crate) struct ConnectionTracker {
    state: Mutex<State>,
    evicted: Notify,
    /// Notified when the last request in progress has ended.
    finished: Notify,
    /// Whether the client has sent anything since it was dismissed.
    has_reacted: AtomicBool,
}

struct State {
    in_progress: usize,
    /// Of these, responses that wait until the client reads more of them.
    unread: usize,
    /// From when until when at most a write waits for the client. With HTTP/1.1, its request may have ended already.
    blocked: Option<Range<Instant>>,
    /// Whether it has ever had a request.
    has_begun: bool,
    /// Whether the client has sent the preface of HTTP/2.
    is_http2: bool,
    is_evicted: bool,
    /// Whether the certificate of its client is the reason.
    has_lapsed: bool,
    /// Whether the reason is that the service sends its clients to other servers.
    is_dismissed: bool,
    /// Time of the last change that left the server nothing to do, or of the client's last progress in reading.
    since: Instant,
    /// The latest end of a response's [grace](crate::read_grace).
    grace_end: Instant,
    /// When a blocked write has last continued.
    last_progress: Option<Instant>,
}

impl State {
    fn is_idle(&self) -> bool {
        self.in_progress == self.unread
    }
}

impl Default for ConnectionTracker {
    fn default() -> Self {
        let state = State {
            in_progress: 0,
            unread: 0,
            blocked: None,
            has_begun: false,
            is_http2: false,
            is_evicted: false,
            has_lapsed: false,
            is_dismissed: false,
            since: Instant::now(),
            grace_end: Instant::now(),
            last_progress: None,
        };
        Self {
            state: Mutex::new(state),
            evicted: Notify::new(),
            finished: Notify::new(),
            has_reacted: AtomicBool::new(false),
        }
    }
}

impl ConnectionTracker {
    /// Since when the server has had nothing to do for the connection, or could send it nothing; none otherwise.
    pub(crate) fn idle_since(&self) -> Option<Instant> {
        let state = self.state.lock();
        if state.is_idle() { Some(state.since) } else { state.blocked.as_ref().map(|blocked| blocked.start) }
    }

    /// Whether a response waits for the client to read it.
    pub(crate) fn is_sending(&self) -> bool {
        let state = self.state.lock();
        state.unread > 0 || state.blocked.is_some()
    }

    /// Closes the connection as soon as no request is in progress.
    pub(crate) fn evict(&self) {
        self.state.lock().is_evicted = true;
        self.evicted.notify_waiters();
    }

    /// The same, because the certificate of its client ends.
    pub(crate) fn lapse(&self) {
        self.state.lock().has_lapsed = true;
        self.evict();
    }

    /// The same, because the service sends its clients to other servers.
    pub(crate) fn dismiss(&self) {
        self.has_reacted.store(false, Ordering::Relaxed);
        self.state.lock().is_dismissed = true;
        self.evict();
    }

    pub(crate) fn is_dismissed(&self) -> bool {
        self.state.lock().is_dismissed
    }

    /// Returns if a dismissed client of HTTP/2 does not answer the ping that follows GOAWAY. A client of HTTP/1.1 owes
    /// no answer.
    pub(crate) async fn unreachable(&self) {
        sleep(REACTION_TIME_MAX).await;
        let is_pinged = self.is_dismissed() && self.state.lock().is_http2;
        if !is_pinged || self.has_reacted.load(Ordering::Relaxed) {
            std::future::pending().await
        }
    }

    pub(crate) fn has_lapsed(&self) -> bool {
        self.state.lock().has_lapsed
    }

    pub(crate) fn is_evicted(&self) -> bool {
        self.state.lock().is_evicted
    }

    /// Whether it was evicted before its first request.
    pub(crate) fn is_evicted_unused(&self) -> bool {
        let state = self.state.lock();
        state.is_evicted && !state.has_begun
    }

    /// Returns when no request is in progress.
    pub(crate) async fn finished(&self) {
        let finished = self.finished.notified();
        if self.state.lock().in_progress > 0 {
            finished.await;
        }
    }

    async fn evicted(&self) {
        let evicted = self.evicted.notified();
        if !self.is_evicted() {
            evicted.await;
        }
    }

    /// The result of `opening`; none if the connection is evicted before.
    pub(crate) async fn unless_evicted<T>(&self, opening: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            opened = opening => Some(opened),
            () = self.evicted() => None,
        }
    }

    /// A function that takes all bytes from the client, and notes their arrival and whether they begin with the preface
    /// of HTTP/2.
    pub(crate) fn inspect_reads(self: &Arc<Self>) -> impl FnMut(&[u8]) + Send + use<> {
        let tracker = Arc::clone(self);
        // `None` once the protocol is known.
        let mut missing = Some(PREFACE);
        move |bytes: &[u8]| {
            tracker.has_reacted.store(true, Ordering::Relaxed);
            let Some(expected) = missing else { return };
            if bytes.starts_with(expected) {
                tracker.state.lock().is_http2 = true;
                missing = None;
            } else {
                missing = expected.strip_prefix(bytes);
            }
        }
    }

    /// Registers a request. It is in progress until the result is dropped.
    pub(crate) fn begin(self: &Arc<Self>) -> InProgress {
        self.update(|state| {
            state.in_progress += 1;
            state.has_begun = true;
        });
        InProgress { tracker: Arc::clone(self), is_unread: false }
    }

    /// Notes that a write waits for the client, until `deadline` at most.
    pub(crate) fn note_blocked_write(&self, deadline: Instant) {
        self.state.lock().blocked = Some(Instant::now()..deadline);
    }

    /// Notes that a blocked write has continued. HTTP/1.1 takes a body of any size at once, so its request has ended
    /// long before a slow client has read the response.
    pub(crate) fn note_progress(&self) {
        let mut state = self.state.lock();
        state.blocked = None;
        if state.has_begun {
            state.since = Instant::now();
            state.last_progress = Some(state.since);
        }
    }

    /// When a blocked write has last continued; none if that has not happened since the first request.
    pub(crate) fn last_progress(&self) -> Option<Instant> {
        self.state.lock().last_progress
    }

    fn update(&self, change: impl FnOnce(&mut State)) {
        let mut state = self.state.lock();
        change(&mut state);
        if state.is_idle() {
            state.since = Instant::now();
        }
        if state.in_progress == 0 {
            self.finished.notify_waiters();
        }
    }

    /// When the connection times out if nothing changes; none while the server has something to do for it, or
    /// keeps it anyway.
    fn deadline(&self, limits: &Limits) -> Option<Instant> {
        let state = self.state.lock();
        let deadline = match (state.unread, state.has_begun) {
            (1.., _) => state.since.max(state.grace_end) + limits.write_stall_max,
            (0, _) if state.is_http2 && limits.keeps_idle_http2 => return None,
            (0, true) => state.since + limits.idle_time_max,
            (0, false) => state.since + limits.handshake_time_max,
        };
        state
            .is_idle()
            .then_some(state.blocked.as_ref().map_or(deadline, |blocked| blocked.end.max(deadline)))
    }

    /// Returns when the connection has timed out or was evicted.
    pub(crate) async fn expired(&self, limits: &Limits) {
        loop {
            let now = Instant::now();
            // No change from now on can lead to an earlier deadline.
            let next_look = now + limits.write_stall_max.min(limits.idle_time_max);
            let next_look = self.deadline(limits).map_or(next_look, |deadline| deadline.min(next_look));
            if next_look <= now || timeout_at(next_look, self.evicted()).await.is_ok() {
                return;
            }
        }
    }
}

/// A request in progress.
pub(crate) struct InProgress {
    tracker: Arc<ConnectionTracker>,
    is_unread: bool,
}

impl InProgress {
    /// The response has given a piece, and waits for the client to read it. HTTP/2 lets a client delay that forever,
    /// so each piece starts the timeout again, from `grace_end`.
    pub(crate) fn wait_for_client(&mut self, grace_end: Instant) {
        let was_unread = std::mem::replace(&mut self.is_unread, true);
        self.tracker.update(|state| {
            state.unread += usize::from(!was_unread);
            state.grace_end = state.grace_end.max(grace_end);
        });
    }

    /// The response has nothing to send yet.
    pub(crate) fn wait_for_service(&mut self) {
        if std::mem::take(&mut self.is_unread) {
            self.tracker.update(|state| state.unread -= 1);
        }
    }
}

impl Drop for InProgress {
    fn drop(&mut self) {
        self.tracker.update(|state| {
            state.unread -= usize::from(self.is_unread);
            state.in_progress -= 1;
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEEPING: Limits = Limits { keeps_idle_http2: true, ..Limits::DEFAULT };

    fn after_reading(bytes: &[u8], piece_len: usize) -> Arc<ConnectionTracker> {
        let tracker = Arc::new(ConnectionTracker::default());
        bytes.chunks(piece_len).for_each(tracker.inspect_reads());
        tracker
    }

    #[test]
    fn an_idle_connection_of_http2_can_be_kept_until_it_is_evicted() {
        for piece_len in [1, 7, 1000] {
            let tracker = after_reading(&[PREFACE, b"settings"].concat(), piece_len);
            assert_eq!(tracker.deadline(&KEEPING), None);
            assert!(tracker.deadline(&Limits::DEFAULT).is_some());
            assert!(tracker.idle_since().is_some(), "a full listener may evict it");

            let mut request = tracker.begin();
            request.wait_for_client(Instant::now());
            assert!(tracker.deadline(&KEEPING).is_some(), "its responses must be read");
            drop(request);
            assert_eq!(tracker.deadline(&KEEPING), None);
        }
    }

    #[test]
    fn a_connection_without_the_whole_preface_times_out() {
        let of_http1 = [b"POST / HTTP/1.1\r\n", PREFACE].concat();
        for bytes in [&PREFACE[..0], &PREFACE[..PREFACE.len() - 1], &of_http1[..]] {
            let tracker = after_reading(bytes, 1);
            let expected = tracker.idle_since().unwrap() + KEEPING.handshake_time_max;
            assert_eq!(tracker.deadline(&KEEPING), Some(expected));
        }
    }
}

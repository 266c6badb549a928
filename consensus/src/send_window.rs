//! How many parts of a large transfer may be in flight.
//!
//! One more is allowed for as long as that does not slow the responses down. A slower response shows that parts queue,
//! at the link, a disk or a CPU, where they would only delay heartbeats and writes.

use std::time::Duration;

/// The maximum number of parts in flight.
const PARTS_MAX: usize = 16;

/// With slower responses, parts are sent one at a time, because a queue would make them time out.
const RESPONSE_TIME_MAX: Duration = Duration::from_secs(1);

pub(crate) struct SendWindow {
    parts: usize,
    /// The fastest response so far.
    fastest: Duration,
}

impl Default for SendWindow {
    fn default() -> Self {
        Self { parts: 1, fastest: Duration::MAX }
    }
}

impl SendWindow {
    /// Whether one more part may be sent.
    pub(crate) fn has_room(&self, in_flight: usize) -> bool {
        in_flight < self.parts
    }

    /// A part was refused, and so will those behind it be. No new one is sent before they have been repeated.
    pub(crate) fn close(&mut self) {
        self.parts = 0;
    }

    /// A part was acknowledged this long after it was sent.
    pub(crate) fn record(&mut self, took: Duration) {
        self.fastest = self.fastest.min(took);
        let is_fast = took <= self.fastest * 3 / 2 && took < RESPONSE_TIME_MAX;
        let parts = if is_fast { self.parts + 1 } else { self.parts.saturating_sub(1) };
        self.parts = parts.clamp(1, PARTS_MAX);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The window after many responses on a link where a part takes `transfer`, besides the `round_trip`.
    fn window_on(round_trip: Duration, transfer: Duration) -> usize {
        let mut window = SendWindow::default();
        for _ in 0..100 {
            let queued = transfer * u32::try_from(window.parts).unwrap();
            window.record(queued.max(round_trip + transfer));
        }
        window.parts
    }

    #[test]
    fn the_window_fills_a_distant_link_and_builds_no_queue_on_a_slow_one() {
        let ms = Duration::from_millis;
        assert_eq!(window_on(ms(200), ms(1)), PARTS_MAX);
        assert!((6..=10).contains(&window_on(ms(50), ms(10))));
        assert!(window_on(ms(1), ms(100)) <= 2);
        assert_eq!(window_on(ms(1), ms(3000)), 1);
    }
}

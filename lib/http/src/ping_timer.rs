//! The timer of HTTP/2's pings. It does not expire while a slow client keeps reading.
//!
//! hyper starts the timeout when it asks for a ping, and only the pong stops it. But the ping waits behind all buffered
//! bytes, and data can even overtake it: TLS may refuse one write and accept the next, and h2 tries the ping only with
//! the first. A blocked write that continues shows as well as a pong that the client is there.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use pin_project_lite::pin_project;
use tokio::time::{Instant, Sleep, sleep_until};

use crate::connection_tracker::ConnectionTracker;
use crate::limits::PING_TIME_MAX;

/// Delays a ping, and its timeout, until [`PING_TIME_MAX`] after a blocked write has last continued. hyper uses the
/// timer of HTTP/2 for nothing else.
pub(crate) struct PingTimer {
    pub(crate) tracker: Arc<ConnectionTracker>,
}

impl hyper::rt::Timer for PingTimer {
    fn sleep(&self, duration: Duration) -> Pin<Box<dyn hyper::rt::Sleep>> {
        self.sleep_until(self.now() + duration)
    }

    fn sleep_until(&self, deadline: std::time::Instant) -> Pin<Box<dyn hyper::rt::Sleep>> {
        let sleep = sleep_until(Instant::from_std(deadline));
        Box::pin(PingSleep { sleep, tracker: Arc::clone(&self.tracker) })
    }

    fn now(&self) -> std::time::Instant {
        Instant::now().into_std()
    }
}

pin_project! {
    struct PingSleep {
        #[pin]
        sleep: Sleep,
        tracker: Arc<ConnectionTracker>,
    }
}

impl hyper::rt::Sleep for PingSleep {}

impl Future for PingSleep {
    type Output = ();

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        let mut this = self.project();
        loop {
            ready!(this.sleep.as_mut().poll(context));

            let deadline = this.sleep.deadline();
            match this.tracker.last_progress().map(|progress| progress + PING_TIME_MAX) {
                Some(delayed) if delayed > deadline => this.sleep.as_mut().reset(delayed),
                _ => return Poll::Ready(()),
            }
        }
    }
}

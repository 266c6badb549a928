//! Breaks the deadlock between a limit of the service and HTTP/2 flow control.
//!
//! A request that waits for a permit is not read, so its data keeps part of the connection's window. Enough such
//! requests keep all of it. The requests that have permits then cannot receive the rest of their bodies, and never
//! release their permits.
//!
//! The number of waiting requests does not show a deadlock: that depends on the order in which the client sends, and
//! the HTTP/2 library does not report the free window. Requests are therefore refused only once the connection stalls.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::pin::pin;

use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::timeout;

use crate::limits::{STALL_CHECK_INTERVAL, STALL_CHECKS};

/// The requests of one connection that wait for a permit with their bodies unread.
#[derive(Debug)]
pub struct Backlog {
    /// The part of the window that waiting requests may keep after a stall.
    unread_bytes_max: usize,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// In the order of their arrival.
    waiters: BTreeMap<u64, Waiter>,
    next_id: u64,
    /// The sum over `waiters`.
    unread_bytes: usize,
    /// How many reads the requests with permits have completed.
    read_count: u64,
}

#[derive(Debug)]
struct Waiter {
    unread_bytes: usize,
    /// Dropping it refuses the request.
    _hold: oneshot::Sender<()>,
}

impl Backlog {
    /// The backlog of a connection with a flow control window of `window_bytes`.
    #[must_use]
    pub fn new(window_bytes: u32) -> Self {
        Self { unread_bytes_max: window_bytes as usize / 4 * 3, state: Mutex::default() }
    }

    /// Waits for the permit of a request that can keep up to `unread_bytes` of the window meanwhile. After `None`,
    /// the caller must refuse the request and drop its body.
    pub async fn wait<T>(&self, unread_bytes: usize, permit: impl Future<Output = T>) -> Option<T> {
        let (hold, refused) = oneshot::channel();
        let _entry = self.insert(Waiter { unread_bytes, _hold: hold });

        tokio::select! {
            biased;
            permit = permit => Some(permit),
            _ = refused => None,
        }
    }

    /// Reads the next piece of a request that has its permit. If no such request receives anything, this refuses
    /// the newest waiting requests until the others cannot fill the window, and logs a warning about `peer`.
    pub async fn receive<T>(&self, peer: SocketAddr, read: impl Future<Output = T>) -> T {
        let mut read = pin!(read);
        let mut idle_checks = 0;
        loop {
            let read_count = self.state.lock().read_count;
            if let Ok(piece) = timeout(STALL_CHECK_INTERVAL, &mut read).await {
                self.state.lock().read_count += 1;
                return piece;
            }

            let is_idle = self.state.lock().read_count == read_count;
            idle_checks = if is_idle { idle_checks + 1 } else { 0 };
            if idle_checks >= STALL_CHECKS {
                self.refuse_excess(peer);
                idle_checks = 0;
            }
        }
    }

    fn insert(&self, waiter: Waiter) -> Entry<'_> {
        let mut state = self.state.lock();
        let id = state.next_id;
        state.next_id += 1;
        state.unread_bytes += waiter.unread_bytes;
        state.waiters.insert(id, waiter);
        drop(state);

        Entry { backlog: self, id }
    }

    fn refuse_excess(&self, peer: SocketAddr) {
        let mut count = 0_usize;
        let mut state = self.state.lock();
        while state.unread_bytes > self.unread_bytes_max
            && let Some((_, newest)) = state.waiters.pop_last()
        {
            state.unread_bytes -= newest.unread_bytes;
            count += 1;
        }
        drop(state);

        if count > 0 {
            tracing::warn!(
                %peer, count,
                "refused large requests that blocked their connection: the client must send fewer at once"
            );
        }
    }
}

/// Removes a request from the backlog when its wait ends or is cancelled.
struct Entry<'a> {
    backlog: &'a Backlog,
    id: u64,
}

impl Drop for Entry<'_> {
    fn drop(&mut self) {
        let mut state = self.backlog.state.lock();
        if let Some(waiter) = state.waiters.remove(&self.id) {
            state.unread_bytes -= waiter.unread_bytes;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::{IpAddr, Ipv4Addr};
    use std::time::Duration;

    use futures_util::future::join_all;
    use tokio::time::sleep;

    use super::*;

    const PEER: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 1);
    const PERMIT_DELAY: Duration = Duration::from_secs(10);

    fn backlog() -> Backlog {
        Backlog::new(400)
    }

    /// Which of five waiting requests get their permits. Four of them can fill the window.
    async fn admitted(backlog: &Backlog) -> Vec<bool> {
        join_all((0..5).map(|_| async { backlog.wait(100, sleep(PERMIT_DELAY)).await.is_some() })).await
    }

    #[tokio::test(start_paused = true)]
    async fn each_stall_refuses_only_the_newest_requests() {
        let backlog = backlog();
        for _ in 0..2 {
            let (admitted, ()) = tokio::join!(admitted(&backlog), backlog.receive(PEER, sleep(PERMIT_DELAY)));
            assert_eq!(admitted, [true, true, true, false, false]);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn nothing_is_refused_while_the_permits_belong_to_complete_requests() {
        assert_eq!(admitted(&backlog()).await, [true; 5]);
    }

    #[tokio::test(start_paused = true)]
    async fn nothing_is_refused_while_any_request_receives_data() {
        let backlog = backlog();
        let silent = backlog.receive(PEER, sleep(PERMIT_DELAY));
        let slow = async {
            for _ in 0..20 {
                backlog.receive(PEER, sleep(PERMIT_DELAY / 20)).await;
            }
        };

        let (admitted, (), ()) = tokio::join!(admitted(&backlog), silent, slow);
        assert_eq!(admitted, [true; 5]);
    }
}

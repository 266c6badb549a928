//! The open connections: bounded groups, and which connection is closed when one of them is full.
//!
//! - **Handshakes** have not completed their hello. They cost little more than a socket, so many are accepted. When
//!   that limit is reached, the oldest one is closed, so silent sockets can never keep a client out.
//! - **Sessions** have completed it. When that limit is reached, a new client becomes a guest of [`Connections`].
//!   Only a session that has *never logged in* is closed for being idle. A server without logins has one user,
//!   and rejects the hello.
//!
//! **Peers**, connections of authenticated nodes, are counted apart from both.
//!
//! [`ConnectionSlot::close_requested`] tells a connection that it has to close; its slot is free at once.

use std::collections::{BTreeMap, HashMap};
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll};
use std::time::Instant;

use parking_lot::Mutex;
use tokio::sync::oneshot;
use vaylix_fairness::{Claim, Connections, Evicted, User};

use super::limits::{GUESTS_MAX, PEERS_MAX};

/// Number of a connection since the start of the server, from 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct ConnectionId(pub(crate) u64);

/// All session slots are taken, and none of the sessions may be closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Full;

/// The connections of one listener.
pub(crate) struct Registry {
    handshakes_max: usize,
    /// Origin of the milliseconds in [`Idle`].
    opened_at: Instant,
    connections: Mutex<OpenConnections>,
}

struct OpenConnections {
    last_id: u64,
    is_closing: bool,
    handshakes: BTreeMap<ConnectionId, oneshot::Sender<()>>,
    sessions: Connections<SessionSlot>,
    peers: HashMap<ConnectionId, oneshot::Sender<()>>,
}

/// The session without a login that has been idle longest.
fn longest_idle(sessions: &Connections<SessionSlot>) -> Option<u64> {
    let sessions = sessions.places().map(|(id, slot)| (slot.idle.0.load(Ordering::Relaxed), id));
    sessions.filter(|(since, _)| *since != PROTECTED).min().map(|(_, id)| id)
}

/// The slot of a session. Dropping it closes the session.
struct SessionSlot {
    idle: Arc<Idle>,
    _keep_open: oneshot::Sender<()>,
}

/// Since when a session has been idle and may be closed, in milliseconds since the registry was opened.
struct Idle(AtomicU64);

/// The session is busy or has logged in.
const PROTECTED: u64 = u64::MAX;

impl Registry {
    /// An empty registry with these bounds.
    pub(crate) fn new(sessions_max: usize, handshakes_max: usize, now: Instant) -> Arc<Self> {
        let connections = OpenConnections {
            last_id: 0,
            is_closing: false,
            handshakes: BTreeMap::new(),
            sessions: Connections::new(sessions_max, GUESTS_MAX),
            peers: HashMap::new(),
        };
        Arc::new(Self { handshakes_max, opened_at: now, connections: Mutex::new(connections) })
    }

    /// Registers a new connection, which has not completed its hello.
    pub(crate) fn register(self: &Arc<Self>) -> ConnectionSlot {
        let (keep_open, close_requested) = oneshot::channel();
        let mut connections = self.connections.lock();
        connections.last_id += 1;
        let id = ConnectionId(connections.last_id);
        if connections.handshakes.len() >= self.handshakes_max {
            connections.handshakes.pop_first();
        }
        if !connections.is_closing {
            connections.handshakes.insert(id, keep_open);
        }
        ConnectionSlot {
            id,
            idle: Arc::new(Idle(AtomicU64::new(PROTECTED))),
            is_authenticated: false,
            close_requested: Some(close_requested),
            registry: Arc::clone(self),
        }
    }

    /// Closes the oldest connection without a hello, if there is one, to free its file descriptor.
    pub(crate) fn evict_oldest_handshake(&self) {
        self.connections.lock().handshakes.pop_first();
    }

    /// Closes all connections, now and from now on, except those of nodes: answers that clients still wait for may need
    /// them.
    pub(crate) fn close(&self) {
        let mut connections = self.connections.lock();
        connections.is_closing = true;
        connections.handshakes.clear();
        connections.sessions.clear();
    }

    /// Closes the connections of nodes.
    pub(crate) fn close_peers(&self) {
        self.connections.lock().peers.clear();
    }

    /// The number of connections of nodes.
    pub(crate) fn peer_count(&self) -> usize {
        self.connections.lock().peers.len()
    }

    fn millis(&self, at: Instant) -> u64 {
        u64::try_from(at.saturating_duration_since(self.opened_at).as_millis()).unwrap_or(PROTECTED - 1)
    }
}

/// The slot of one connection; dropping it frees the slot.
pub(crate) struct ConnectionSlot {
    id: ConnectionId,
    idle: Arc<Idle>,
    /// Whether it has logged in.
    is_authenticated: bool,
    /// None once it has completed.
    close_requested: Option<oneshot::Receiver<()>>,
    registry: Arc<Registry>,
}

impl ConnectionSlot {
    /// The connection's number.
    pub(crate) fn id(&self) -> ConnectionId {
        self.id
    }

    /// Turns the connection into a session. If all slots are taken, a `stranger` who has yet to log in becomes a
    /// guest.
    ///
    /// # Errors
    /// [`Full`] for a client that needs no login; the connection stays without a session.
    pub(crate) fn acquire_session(&mut self, now: Instant, stranger: Option<User>) -> Result<(), Full> {
        let mut connections = self.registry.connections.lock();
        if connections.sessions.is_full() && stranger.is_none() {
            return Err(Full);
        }
        // Without an entry the connection has to close already; `close_requested` completes.
        let Some(keep_open) = connections.handshakes.remove(&self.id) else { return Ok(()) };
        self.idle.0.store(self.registry.millis(now), Ordering::Relaxed);
        let slot = SessionSlot { idle: Arc::clone(&self.idle), _keep_open: keep_open };
        // The table reads the address only for a guest, and each guest is a stranger.
        let address = stranger.unwrap_or(User::NODE);
        // Dropping the replaced guest closes it.
        drop(connections.sessions.enter(self.id.0, address, slot));
        Ok(())
    }

    /// Turns the connection into one of a node, which takes no session slot. `false` when there are too many, or
    /// it has to close.
    pub(crate) fn become_peer(&mut self) -> bool {
        let mut connections = self.registry.connections.lock();
        if connections.is_closing {
            return false;
        }
        if connections.peers.len() >= PEERS_MAX {
            tracing::warn!(target: "server.peers", "rejected peer: connection limit {PEERS_MAX} reached");
            return false;
        }
        let Some(keep_open) = connections.handshakes.remove(&self.id) else { return false };
        connections.peers.insert(self.id, keep_open);
        true
    }

    /// The session has logged in: it counts for this user, and the current task works for that user.
    ///
    /// # Errors
    /// [`Full`] for a guest whose user has its share of the sessions.
    pub(crate) fn claim(&mut self, claim: Claim) -> Result<(), Full> {
        vaylix_fairness::work_for(claim.user);
        self.is_authenticated = true;
        self.idle.0.store(PROTECTED, Ordering::Relaxed);
        let mut connections = self.registry.connections.lock();
        let evicted = connections.sessions.claim(self.id.0, claim, longest_idle).map_err(|_| Full)?;
        if let Some(Evicted { id, had_login: true, .. }) = evicted {
            tracing::warn!(
                target: "server.connection", connection_id = id,
                "--max-connections is reached: closed a session of the user with the most sessions to admit \
                 another user"
            );
        }
        Ok(())
    }

    /// The session renews a lease, or is about to.
    pub(crate) fn note_lease(&self) {
        self.registry.connections.lock().sessions.note_lease(self.id.0);
    }

    /// The session handles requests.
    pub(crate) fn mark_busy(&self) {
        if !self.is_authenticated {
            self.idle.0.store(PROTECTED, Ordering::Relaxed);
        }
    }

    /// The session waits for requests.
    pub(crate) fn mark_idle(&self, now: Instant) {
        if !self.is_authenticated {
            self.idle.0.store(self.registry.millis(now), Ordering::Relaxed);
        }
    }

    /// Whether all connections have to close, and not only this one in favour of another.
    pub(crate) fn is_closing(&self) -> bool {
        self.registry.connections.lock().is_closing
    }

    /// Completes when the connection has to close, and stays complete.
    pub(crate) fn poll_close_requested(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let Some(close_requested) = &mut self.close_requested else { return Poll::Ready(()) };
        // Nothing is ever sent: the dropped sender is the message.
        let poll = Pin::new(close_requested).poll(context).map(|_| ());
        if poll.is_ready() {
            self.close_requested = None;
        }
        poll
    }

    /// Waits until the connection has to close.
    pub(crate) async fn close_requested(&mut self) {
        std::future::poll_fn(|context| self.poll_close_requested(context)).await;
    }
}

impl Drop for ConnectionSlot {
    fn drop(&mut self) {
        let mut connections = self.registry.connections.lock();
        connections.handshakes.remove(&self.id);
        connections.sessions.remove(self.id.0);
        connections.peers.remove(&self.id);
    }
}

#[cfg(test)]
mod tests {
    use super::{Claim, ConnectionSlot, Full, GUESTS_MAX, Registry, User};
    use std::sync::Arc;
    use std::task::{Context, Waker};
    use std::time::{Duration, Instant};

    fn must_close(slot: &mut ConnectionSlot) -> bool {
        slot.poll_close_requested(&mut Context::from_waker(Waker::noop())).is_ready()
    }

    fn open_session(registry: &Arc<Registry>, at: Instant) -> ConnectionSlot {
        let mut slot = registry.register();
        assert_eq!(slot.acquire_session(at, Some(User::at([127, 0, 0, 1].into()))), Ok(()));
        slot
    }

    fn claim(name: &str) -> Claim {
        Claim { user: User::named(name), is_administrator: false }
    }

    #[test]
    fn the_longest_idle_session_is_evicted() {
        let start = Instant::now();
        let second = Duration::from_secs(1);
        let registry = Registry::new(3, 10, start);
        let mut user = open_session(&registry, start);
        user.claim(claim("shop")).unwrap();
        user.mark_idle(start);
        let mut older = open_session(&registry, start + second);
        let mut newer = open_session(&registry, start + 2 * second);
        older.mark_busy();
        older.mark_idle(start + 3 * second);
        let mut fourth = open_session(&registry, start + 4 * second);
        fourth.claim(claim("shop")).unwrap();
        assert!(must_close(&mut newer), "it had been idle longest");
        assert!(!must_close(&mut older) && !must_close(&mut user) && !must_close(&mut fourth));
    }

    #[test]
    fn a_busy_session_and_the_only_one_of_a_user_are_never_evicted() {
        let start = Instant::now();
        let registry = Registry::new(2, 10, start);
        let mut user = open_session(&registry, start);
        user.claim(claim("shop")).unwrap();
        let busy = open_session(&registry, start);
        busy.mark_busy();
        assert_eq!(registry.register().acquire_session(start, None), Err(Full));
        let mut new_client = open_session(&registry, start);
        assert_eq!(new_client.claim(claim("pay")), Err(Full));
        drop(busy);
        assert_eq!(new_client.claim(claim("pay")), Ok(()));
        assert!(!must_close(&mut user) && !must_close(&mut new_client));
    }

    #[test]
    fn a_user_with_all_sessions_loses_its_newest_to_another_user() {
        let start = Instant::now();
        let registry = Registry::new(4, 10, start);
        let log_in = |name| {
            let mut slot = open_session(&registry, start);
            slot.claim(claim(name)).map(|()| slot)
        };
        let mut all: Vec<_> = (0..4).map(|_| log_in("shop").unwrap()).collect();
        assert!(log_in("shop").is_err());
        all.push(log_in("pay").unwrap());
        assert!(log_in("shop").is_err());
        assert_eq!(all.iter_mut().map(must_close).collect::<Vec<_>>(), [false, false, false, true, false]);
    }

    #[test]
    fn the_oldest_guest_leaves_when_there_are_too_many() {
        let start = Instant::now();
        let registry = Registry::new(1, 10, start);
        let mut all: Vec<_> = (0..GUESTS_MAX + 2).map(|_| open_session(&registry, start)).collect();
        let closed: Vec<_> = (0..all.len()).filter(|at| must_close(&mut all[*at])).collect();
        assert_eq!(closed, [1]);
    }

    #[test]
    fn handshakes_are_limited_separately_and_the_oldest_is_evicted() {
        let start = Instant::now();
        let registry = Registry::new(1, 2, start);
        let mut handshakes: Vec<ConnectionSlot> = (0..3).map(|_| registry.register()).collect();
        assert!(must_close(&mut handshakes[0]) && must_close(&mut handshakes[0]), "and it stays so");
        assert!(!must_close(&mut handshakes[1]) && !must_close(&mut handshakes[2]));
        assert_eq!(handshakes[0].acquire_session(start, None), Ok(()));
        assert_eq!(handshakes[1].acquire_session(start, None), Ok(()), "the evicted one took no slot");
        registry.evict_oldest_handshake();
        assert!(must_close(&mut handshakes[2]) && !must_close(&mut handshakes[1]));
        registry.evict_oldest_handshake();
        assert!(!must_close(&mut handshakes[1]), "sessions are not affected");
    }

    #[test]
    fn closing_closes_all_connections_and_later_ones() {
        let start = Instant::now();
        let registry = Registry::new(2, 2, start);
        let (mut session, mut handshake) = (open_session(&registry, start), registry.register());
        registry.close();
        let mut late_handshake = registry.register();
        assert!(must_close(&mut session) && must_close(&mut handshake) && must_close(&mut late_handshake));
    }
}

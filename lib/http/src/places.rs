//! The connections of a listener, and which one is closed when it is full.
//!
//! A guest of [`Connections`] can ask what needs no login, such as probes.

use std::net::IpAddr;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;
pub use vaylix_fairness::NoPlace;
use vaylix_fairness::{Claim, Connections, User};

use crate::connection_tracker::ConnectionTracker;
use crate::limits::{IDLE_PROTECTION, Limits, PLACES_PER_SILENT_DOWNLOAD, SILENT_AFTER};

/// The open connections.
#[derive(Clone)]
pub(crate) struct Places(Arc<Mutex<Table>>);

type Table = Connections<Arc<ConnectionTracker>>;

impl Places {
    pub(crate) fn new(places_max: usize) -> Self {
        Self(Arc::new(Mutex::new(Table::new(places_max, Limits::guests_max(places_max)))))
    }

    pub(crate) fn enter(&self, id: u64, address: IpAddr) -> Place {
        let tracker = Arc::new(ConnectionTracker::default());
        if let Some(replaced) = self.0.lock().enter(id, User::at(address), Arc::clone(&tracker)) {
            replaced.evict();
        }
        let holder = Mutex::new(Holder { user: User::at(address), claimed: None });
        let loan = Arc::new(Semaphore::new(1));
        Place(Arc::new(Entry { places: self.clone(), id, tracker, holder, loan }))
    }

    pub(crate) fn dismiss_all(&self) {
        self.0.lock().iter().for_each(|tracker| tracker.dismiss());
    }

    fn claim(&self, id: u64, claim: Claim) -> Result<(), NoPlace> {
        if let Some(evicted) = self.0.lock().claim(id, claim, |table| longest_idle(table, claim.user))? {
            evicted.connection.evict();
        }
        Ok(())
    }
}

/// The connection that has been idle for longest. That of a user with fewer connections is protected for
/// a while: it may only be between two requests.
///
/// A download is not idle, however slow it is. One without a login is: no user's share limits such connections.
/// A slow download cannot be told from a stopped one while it is silent, so those that are silent lose their places
/// last, and only while they hold more than their share.
fn longest_idle(table: &Table, claimant: User) -> Option<u64> {
    let (mut idle, mut silent) = (Vec::new(), Vec::new());
    for (id, tracker) in table.places() {
        let Some(since) = tracker.idle_since() else { continue };
        if !tracker.is_sending() || !table.has_login(id) {
            idle.push((since, id));
        } else if since.elapsed() >= SILENT_AFTER {
            silent.push((since, id));
        }
    }
    if silent.len() * PLACES_PER_SILENT_DOWNLOAD <= table.places().count() {
        silent.clear();
    }

    let is_unprotected = |(since, id): &(Instant, u64)| {
        since.elapsed() > IDLE_PROTECTION || !table.user_has_fewer(*id, claimant)
    };
    let longest = |candidates: Vec<_>| candidates.into_iter().filter(is_unprotected).min();
    longest(idle).or_else(|| longest(silent)).map(|(_, id)| id)
}

/// A connection among those of its listener.
#[derive(Clone)]
pub struct Place(Arc<Entry>);

struct Entry {
    places: Places,
    id: u64,
    tracker: Arc<ConnectionTracker>,
    holder: Mutex<Holder>,
    /// Held by the one request of the connection that has [borrowed](crate::ShareLimit::borrow) its permit.
    loan: Arc<Semaphore>,
}

struct Holder {
    /// The user of the latest request with a login.
    user: User,
    /// The result of that user's claim.
    claimed: Option<Result<(), NoPlace>>,
}

impl Place {
    /// Counts the connection for the user of a request, and has the current task work for that user.
    ///
    /// # Errors
    /// The listener is full. The service refuses the request, and the listener then closes the connection.
    pub fn claim(&self, claim: Claim) -> Result<(), NoPlace> {
        vaylix_fairness::work_for(claim.user);
        let Entry { places, id, tracker, holder, .. } = &*self.0;
        let mut holder = holder.lock();
        if holder.claimed == Some(Ok(())) && holder.user == claim.user {
            return Ok(());
        }
        let claimed = places.claim(*id, claim);
        *holder = Holder { user: claim.user, claimed: Some(claimed) };
        claimed.inspect_err(|_| tracker.evict())
    }

    /// Notes that the connection renews a lease, so that its user loses others first.
    pub fn note_lease(&self) {
        self.0.places.0.lock().note_lease(self.0.id);
    }

    /// The user of the latest request with a login; before that, the client's address.
    pub(crate) fn user(&self) -> User {
        self.0.holder.lock().user
    }

    pub(crate) fn try_loan(&self) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.0.loan).try_acquire_owned().ok()
    }

    pub(crate) fn was_refused(&self) -> bool {
        matches!(self.0.holder.lock().claimed, Some(Err(_)))
    }

    pub(crate) fn id(&self) -> u64 {
        self.0.id
    }

    pub(crate) fn tracker(&self) -> &Arc<ConnectionTracker> {
        &self.0.tracker
    }

    /// Frees the place at the end of the connection. Tasks of its requests may last longer.
    pub(crate) fn leave(&self) {
        self.0.places.0.lock().remove(self.0.id);
    }
}

impl Drop for Entry {
    fn drop(&mut self) {
        self.places.0.lock().remove(self.id);
    }
}

impl std::fmt::Debug for Place {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_tuple("Place").field(&self.0.id).finish()
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::task::{Context, Waker};
    use std::time::Duration;

    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;
    use crate::write_timeout::WriteTimeout;

    const HERE: IpAddr = IpAddr::V4(std::net::Ipv4Addr::LOCALHOST);

    fn claim(name: &str) -> Claim {
        Claim { user: User::named(name), is_administrator: false }
    }

    fn connect(places: &Places, id: u64, name: &str) -> Result<Place, NoPlace> {
        let place = places.enter(id, HERE);
        place.claim(claim(name)).map(|()| place)
    }

    fn closed(all: &[Place]) -> Vec<u64> {
        all.iter().filter(|place| place.tracker().is_evicted()).map(Place::id).collect()
    }

    #[test]
    fn a_user_replaces_its_own_idle_connection_and_never_its_busy_one() {
        let places = Places::new(4);
        let all: Vec<_> = (0..4).map(|id| connect(&places, id, "shop").unwrap()).collect();
        let mut busy: Vec<_> = all.iter().map(|place| place.tracker().begin()).collect();
        assert_eq!(connect(&places, 4, "shop").err(), Some(NoPlace(4)));
        busy.remove(1);
        let newest = connect(&places, 5, "shop").unwrap();
        assert_eq!(closed(&all), [1]);
        drop((all, newest));
        assert_eq!(places.0.lock().iter().count(), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn silent_downloads_keep_only_a_quarter_of_the_places() {
        let places = Places::new(8);
        let all: Vec<_> = (0..8).map(|id| connect(&places, id, "shop").unwrap()).collect();
        let mut downloads: Vec<_> = all.iter().map(|place| place.tracker().begin()).collect();
        for download in &mut downloads {
            download.wait_for_client(Instant::now());
        }
        // This one waits for memory that its own unsent bytes hold.
        downloads[4].wait_for_service();
        all[4].tracker().note_blocked_write(Instant::now() + IDLE_PROTECTION);
        tokio::time::advance(SILENT_AFTER).await;
        for steady in &mut downloads[..4] {
            steady.wait_for_client(Instant::now());
        }

        let admit = |id| connect(&places, id, "shop").ok().map(|place| (place.tracker().begin(), place));
        let admitted: Vec<_> = (8..16).map_while(admit).collect();
        assert_eq!((admitted.len(), closed(&all)), (2, vec![4, 5]));
    }

    #[tokio::test(start_paused = true)]
    async fn a_download_is_idle_only_without_a_login() {
        let places = Places::new(3);
        let all = [
            connect(&places, 0, "shop").unwrap(),
            connect(&places, 1, "shop").unwrap(),
            places.enter(2, HERE),
        ];
        let mut unread = [&all[0], &all[2]].map(|place| place.tracker().begin());
        for response in &mut unread {
            response.wait_for_client(Instant::now());
        }

        // With HTTP/1.1, only the blocked write shows the download.
        let (socket, mut client) = tokio::io::duplex(1);
        let mut socket = WriteTimeout::new(socket, Duration::from_secs(3600), Arc::clone(all[1].tracker()));
        let mut write = pin!(socket.write_all(b"ab"));
        assert!(write.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());

        let newest = connect(&places, 3, "shop").unwrap();
        let _busy = newest.tracker().begin();
        assert_eq!(connect(&places, 4, "shop").err(), Some(NoPlace(3)));
        assert_eq!(closed(&all), [2]);

        client.read_u8().await.unwrap();
        write.await.unwrap();
        connect(&places, 5, "shop").unwrap();
        assert_eq!(closed(&all), [1, 2]);
    }

    #[test]
    fn another_user_gets_a_place_and_keeps_it_between_its_requests() {
        let places = Places::new(4);
        let mut all: Vec<_> = (0..4).map(|id| connect(&places, id, "shop").unwrap()).collect();
        let _busy: Vec<_> = all.iter().map(|place| place.tracker().begin()).collect();
        all.push(connect(&places, 4, "pay").unwrap());
        assert_eq!(connect(&places, 5, "shop").err(), Some(NoPlace(4)));
        assert_eq!(closed(&all), [3]);
    }

    #[test]
    fn guests_are_limited_and_one_address_replaces_only_its_own() {
        let places = Places::new(1);
        let mut all = vec![places.enter(0, HERE), places.enter(1, [192, 0, 2, 1].into())];
        let last = Limits::guests_max(1) as u64 + 2;
        all.extend((2..=last).map(|id| places.enter(id, HERE)));
        assert_eq!(closed(&all), [2, 3]);
    }
}

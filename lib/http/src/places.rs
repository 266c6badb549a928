//! The connections of a listener, and which one is closed when it is full.
//!
//! Only a request tells who a client is. So a full listener still accepts a connection, as a *guest*. A guest
//! can ask what needs no login, such as probes. With a login it claims a *place*: that of an idle connection,
//! or one of the user who has the most.

use std::collections::{BTreeMap, HashMap};
use std::net::IpAddr;
use std::sync::Arc;

use parking_lot::Mutex;
use vaylix_fairness::{Claim, Holders, User, oldest_of_most_frequent};

use crate::activity::Activity;
use crate::limits::{IDLE_PROTECTION, Limits};

/// The open connections.
#[derive(Clone)]
pub(crate) struct Places(Arc<Mutex<Table>>);

struct Table {
    places_max: usize,
    guests_max: usize,
    places: HashMap<u64, Arc<Activity>>,
    guests: BTreeMap<u64, (User, Arc<Activity>)>,
    holders: Holders,
}

/// A listener has no place for a connection: it has this many, and the user has its share of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NoPlace(pub usize);

impl Places {
    pub(crate) fn new(places_max: usize) -> Self {
        Self(Arc::new(Mutex::new(Table {
            places_max,
            guests_max: Limits::guests_max(places_max),
            places: HashMap::new(),
            guests: BTreeMap::new(),
            holders: Holders::default(),
        })))
    }

    /// Registers a new connection. Where there are too many guests, it replaces one of the address that has
    /// the most.
    pub(crate) fn enter(&self, id: u64, address: IpAddr) -> Place {
        let activity = Arc::new(Activity::default());
        let mut table = self.0.lock();
        if table.places.len() < table.places_max {
            table.places.insert(id, Arc::clone(&activity));
        } else {
            if table.guests.len() >= table.guests_max {
                let guests = table.guests.iter().map(|(id, (stranger, _))| (*id, *stranger));
                let oldest = oldest_of_most_frequent(guests);
                table.close(oldest.expect("there are guests"));
            }
            table.guests.insert(id, (User::at(address), Arc::clone(&activity)));
        }
        let holder = Mutex::new(Holder { user: User::at(address), claimed: None });
        Place(Arc::new(Entry { places: self.clone(), id, activity, holder }))
    }

    pub(crate) fn close_all(&self) {
        let table = self.0.lock();
        let guests = table.guests.values().map(|(_, activity)| activity);
        table.places.values().chain(guests).for_each(|activity| activity.evict());
    }
}

impl Table {
    fn remove(&mut self, id: u64) -> Option<Arc<Activity>> {
        self.holders.remove(id);
        self.places.remove(&id).or_else(|| self.guests.remove(&id).map(|(_, activity)| activity))
    }

    fn close(&mut self, id: u64) {
        if let Some(activity) = self.remove(id) {
            activity.evict();
        }
    }

    fn claim(&mut self, id: u64, claim: Claim) -> Result<(), NoPlace> {
        if self.guests.contains_key(&id) {
            if self.places.len() >= self.places_max {
                let closed = self.idle_for(claim.user).or_else(|| self.holders.to_close_for(claim));
                self.close(closed.ok_or(NoPlace(self.places_max))?);
            }
            self.places.extend(self.guests.remove(&id).map(|(_, activity)| (id, activity)));
        }
        // A connection that is being closed has no entry, and finishes its requests.
        if self.places.contains_key(&id) {
            self.holders.insert(id, claim);
        }
        Ok(())
    }

    /// The connection that has been idle for longest. That of a user with fewer connections is protected for
    /// a while: it may only be between two requests.
    fn idle_for(&self, claimant: User) -> Option<u64> {
        let count = self.holders.count(claimant);
        let has_fewer = |id| self.holders.user_of(id).is_some_and(|user| self.holders.count(user) < count);
        let idle = self.places.iter().filter_map(|(id, activity)| Some((activity.idle_since()?, *id)));
        let unprotected = idle.filter(|(since, id)| since.elapsed() > IDLE_PROTECTION || !has_fewer(*id));
        unprotected.min().map(|(_, id)| id)
    }
}

/// A connection among those of its listener.
#[derive(Clone)]
pub struct Place(Arc<Entry>);

struct Entry {
    places: Places,
    id: u64,
    activity: Arc<Activity>,
    holder: Mutex<Holder>,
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
        let Entry { places, id, activity, holder } = &*self.0;
        let mut holder = holder.lock();
        if holder.claimed == Some(Ok(())) && holder.user == claim.user {
            return Ok(());
        }
        let claimed = places.0.lock().claim(*id, claim);
        *holder = Holder { user: claim.user, claimed: Some(claimed) };
        claimed.inspect_err(|_| activity.evict())
    }

    /// Notes that the connection renews a lease, so that its user loses others first.
    pub fn note_lease(&self) {
        self.0.places.0.lock().holders.note_lease(self.0.id);
    }

    /// The user of the latest request with a login; before that, the client's address.
    pub(crate) fn user(&self) -> User {
        self.0.holder.lock().user
    }

    pub(crate) fn was_refused(&self) -> bool {
        matches!(self.0.holder.lock().claimed, Some(Err(_)))
    }

    pub(crate) fn id(&self) -> u64 {
        self.0.id
    }

    pub(crate) fn activity(&self) -> &Arc<Activity> {
        &self.0.activity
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
    use super::*;

    const HERE: IpAddr = IpAddr::V4(std::net::Ipv4Addr::LOCALHOST);

    fn claim(name: &str) -> Claim {
        Claim { user: User::named(name), is_administrator: false }
    }

    fn connect(places: &Places, id: u64, name: &str) -> Result<Place, NoPlace> {
        let place = places.enter(id, HERE);
        place.claim(claim(name)).map(|()| place)
    }

    fn closed(all: &[Place]) -> Vec<u64> {
        all.iter().filter(|place| place.activity().is_evicted()).map(Place::id).collect()
    }

    #[test]
    fn a_user_replaces_its_own_idle_connection_and_never_its_busy_one() {
        let places = Places::new(4);
        let all: Vec<_> = (0..4).map(|id| connect(&places, id, "shop").unwrap()).collect();
        let mut busy: Vec<_> = all.iter().map(|place| place.activity().begin()).collect();
        assert_eq!(connect(&places, 4, "shop").err(), Some(NoPlace(4)));
        busy.remove(1);
        let newest = connect(&places, 5, "shop").unwrap();
        assert_eq!(closed(&all), [1]);
        drop((all, newest));
        let table = places.0.lock();
        assert!(table.places.is_empty() && table.guests.is_empty());
    }

    #[test]
    fn another_user_gets_a_place_and_keeps_it_between_its_requests() {
        let places = Places::new(4);
        let mut all: Vec<_> = (0..4).map(|id| connect(&places, id, "shop").unwrap()).collect();
        let _busy: Vec<_> = all.iter().map(|place| place.activity().begin()).collect();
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

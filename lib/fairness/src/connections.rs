//! The table of a listener's connections.
//!
//! Only a login tells who a client is. So a full listener still accepts a connection, as a *guest*. With its
//! login, a guest claims a *place*: that of an idle connection, or one of the user who has the most.

use std::collections::{BTreeMap, HashMap};

use crate::holders::{Claim, Holders, oldest_of_most_frequent};
use crate::user::User;

/// Connections by id; a newer one has a greater id. `T` is the handle with which the listener closes one.
pub struct Connections<T> {
    places_max: usize,
    guests_max: usize,
    places: HashMap<u64, T>,
    /// Each guest counts for the address of its client.
    guests: BTreeMap<u64, (User, T)>,
    holders: Holders,
}

/// A listener has no place for a connection: it has this many, and the user has its share of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NoPlace(pub usize);

/// A connection that has lost its place. The listener must close it.
pub struct Evicted<T> {
    /// Its id in the table.
    pub id: u64,
    /// Whether it counted for a user.
    pub had_login: bool,
    /// The listener's handle.
    pub connection: T,
}

impl<T> Connections<T> {
    /// An empty table. `guests_max` is at least 1.
    #[must_use]
    pub fn new(places_max: usize, guests_max: usize) -> Self {
        Self {
            places_max,
            guests_max,
            places: HashMap::new(),
            guests: BTreeMap::new(),
            holders: Holders::default(),
        }
    }

    /// Whether a new connection would be a guest.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.places.len() >= self.places_max
    }

    /// Adds a connection. With too many guests, it replaces the oldest one of the address that has the most.
    #[must_use = "the replaced guest must be closed"]
    pub fn enter(&mut self, id: u64, address: User, connection: T) -> Option<T> {
        if !self.is_full() {
            self.places.insert(id, connection);
            return None;
        }
        let mut replaced = None;
        if self.guests.len() >= self.guests_max {
            let guests = self.guests.iter().map(|(id, (address, _))| (*id, *address));
            replaced = self.remove(oldest_of_most_frequent(guests).expect("there are guests"));
        }
        self.guests.insert(id, (address, connection));
        replaced
    }

    /// Counts a connection for a user, and gives a guest a place. A full table first evicts the connection that
    /// `find_idle` names.
    ///
    /// # Errors
    /// No connection may be evicted. The guest stays a guest.
    pub fn claim(
        &mut self,
        id: u64,
        claim: Claim,
        find_idle: impl FnOnce(&Self) -> Option<u64>,
    ) -> Result<Option<Evicted<T>>, NoPlace> {
        let mut evicted = None;
        if self.guests.contains_key(&id) && self.is_full() {
            let victim = find_idle(self).or_else(|| self.holders.to_close_for(claim));
            let victim = victim.ok_or(NoPlace(self.places_max))?;
            let had_login = self.has_login(victim);
            evicted = self.remove(victim).map(|connection| Evicted { id: victim, had_login, connection });
        }
        if let Some((_, connection)) = self.guests.remove(&id) {
            self.places.insert(id, connection);
        }
        // A connection that is being closed has no entry, and finishes its requests.
        if self.places.contains_key(&id) {
            self.holders.insert(id, claim);
        }
        Ok(evicted)
    }

    /// Forgets a connection, and frees its place.
    pub fn remove(&mut self, id: u64) -> Option<T> {
        self.holders.remove(id);
        self.places.remove(&id).or_else(|| self.guests.remove(&id).map(|(_, connection)| connection))
    }

    /// Drops all connections.
    pub fn clear(&mut self) {
        *self = Self::new(self.places_max, self.guests_max);
    }

    /// Notes that a connection renews a lease, so that its user loses others first.
    pub fn note_lease(&mut self, id: u64) {
        self.holders.note_lease(id);
    }

    /// Whether a connection counts for a user.
    #[must_use]
    pub fn has_login(&self, id: u64) -> bool {
        self.holders.user_of(id).is_some()
    }

    /// Whether a connection counts for a user who has fewer places than `other`.
    #[must_use]
    pub fn user_has_fewer(&self, id: u64, other: User) -> bool {
        self.holders.user_of(id).is_some_and(|user| self.holders.count(user) < self.holders.count(other))
    }

    /// The connections that have a place, with their ids.
    pub fn places(&self) -> impl Iterator<Item = (u64, &T)> {
        self.places.iter().map(|(id, connection)| (*id, connection))
    }

    /// All connections, guests included.
    pub fn iter(&self) -> impl Iterator<Item = &T> {
        self.places.values().chain(self.guests.values().map(|(_, connection)| connection))
    }
}

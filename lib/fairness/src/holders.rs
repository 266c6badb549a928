//! Which user has which connections, and who gives one up when a listener is full.
//!
//! A fixed share would refuse a user who has the server alone. So a user may take all connections, and loses
//! its newest ones when others need them. It loses those that renew leases last: their locks would end.

use std::collections::{BTreeSet, HashMap};

use crate::user::User;

/// An administrator gets so many connections, whatever the other users have.
const ADMINISTRATOR_CONNECTIONS: usize = 4;

/// A user who wants a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Claim {
    /// The user.
    pub user: User,
    /// Whether it has the permission `admin`.
    pub is_administrator: bool,
}

/// The users of the connections of one listener. A newer connection has a greater id.
#[derive(Default)]
pub(crate) struct Holders {
    /// A user is removed with its last connection.
    by_user: HashMap<User, Held>,
    by_connection: HashMap<u64, User>,
}

#[derive(Default)]
struct Held {
    connections: BTreeSet<u64>,
    /// Those of them that renew no lease.
    without_lease: BTreeSet<u64>,
    is_administrator: bool,
}

impl Holders {
    /// Counts a connection for this user, and no longer for an earlier one.
    pub(crate) fn insert(&mut self, connection: u64, Claim { user, is_administrator }: Claim) {
        self.remove(connection);
        self.by_connection.insert(connection, user);
        let held = self.by_user.entry(user).or_default();
        held.connections.insert(connection);
        held.without_lease.insert(connection);
        held.is_administrator = is_administrator;
    }

    /// Notes that a connection renews a lease of its user.
    pub(crate) fn note_lease(&mut self, connection: u64) {
        if let Some(held) = self.by_connection.get(&connection).and_then(|user| self.by_user.get_mut(user)) {
            held.without_lease.remove(&connection);
        }
    }

    /// Forgets a connection.
    pub(crate) fn remove(&mut self, connection: u64) {
        let Some(user) = self.by_connection.remove(&connection) else { return };
        let held = self.by_user.get_mut(&user).expect("the user has this connection");
        held.connections.remove(&connection);
        held.without_lease.remove(&connection);
        if held.connections.is_empty() {
            self.by_user.remove(&user);
        }
    }

    /// The number of connections of a user.
    pub(crate) fn count(&self, user: User) -> usize {
        self.by_user.get(&user).map_or(0, |held| held.connections.len())
    }

    /// The user of a connection.
    pub(crate) fn user_of(&self, connection: u64) -> Option<User> {
        self.by_connection.get(&connection).copied()
    }

    /// The connection that a full listener closes for one more of this user; none if the user has its share.
    ///
    /// The user with the most connections gives up its newest, if it has at least twice as many as the
    /// claimant will have. That margin keeps two users from closing each other's connections in turn.
    pub(crate) fn to_close_for(&self, claim: Claim) -> Option<u64> {
        let wanted = self.count(claim.user) + 1;
        let is_privileged = claim.is_administrator && wanted <= ADMINISTRATOR_CONNECTIONS;
        let must_give = |held: &&Held| {
            let count = held.connections.len();
            if held.is_administrator {
                count >= 2 * wanted && (claim.is_administrator || count > ADMINISTRATOR_CONNECTIONS)
            } else {
                count >= 2 * wanted || is_privileged
            }
        };
        let givers = self.by_user.values().filter(must_give);
        let giver = givers.max_by_key(|held| (held.connections.len(), held.connections.last()))?;
        giver.without_lease.last().or(giver.connections.last()).copied()
    }
}

/// Of ids in ascending order with their users, the first one of the user that has the most.
pub fn oldest_of_most_frequent(mut ids: impl Iterator<Item = (u64, User)> + Clone) -> Option<u64> {
    let mut counts = HashMap::new();
    for (_, user) in ids.clone() {
        *counts.entry(user).or_insert(0) += 1;
    }
    let most = counts.values().max();
    ids.find(|(_, user)| counts.get(user) == most).map(|(id, _)| id)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn claim(name: &str) -> Claim {
        Claim { user: User::named(name), is_administrator: name == "admin" }
    }

    /// A full listener with these users, in the order of their connections.
    fn full<'a>(users: impl IntoIterator<Item = &'a str>) -> Holders {
        let mut holders = Holders::default();
        (1..).zip(users).for_each(|(id, name)| holders.insert(id, claim(name)));
        holders
    }

    /// Connects until the listener refuses. Returns the connections that it has closed.
    fn take_all(holders: &mut Holders, name: &str, mut id: u64) -> Vec<u64> {
        let next = || {
            let closed = holders.to_close_for(claim(name))?;
            holders.remove(closed);
            id += 1;
            holders.insert(id, claim(name));
            Some(closed)
        };
        std::iter::from_fn(next).collect()
    }

    #[test]
    fn a_second_user_gets_a_third_and_the_first_cannot_take_it_back() {
        let mut holders = full(["shop"; 12]);
        assert_eq!(holders.to_close_for(claim("shop")), None);
        assert_eq!(take_all(&mut holders, "pay", 100), [12, 11, 10, 9]);
        assert_eq!(take_all(&mut holders, "shop", 200), [0; 0]);
        assert_eq!(take_all(&mut holders, "mail", 300), [8, 7, 6]);
    }

    #[test]
    fn a_user_loses_the_connections_that_renew_leases_last() {
        let mut holders = full(["shop"; 9]);
        [1, 3, 4, 5, 7, 8, 9].into_iter().for_each(|connection| holders.note_lease(connection));
        assert_eq!(take_all(&mut holders, "pay", 100), [6, 2, 9]);
    }

    #[test]
    fn an_administrator_gets_in_where_no_other_user_does_and_stays() {
        let mut holders = full(["a", "b", "c", "d", "e", "f"]);
        assert_eq!(holders.to_close_for(claim("g")), None);
        assert_eq!(take_all(&mut holders, "admin", 100), [6, 5, 4, 3]);
        assert_eq!(holders.to_close_for(claim("g")), None);
    }

    #[test]
    fn an_administrator_with_all_connections_leaves_a_share_too() {
        assert_eq!(take_all(&mut full(["admin"; 12]), "pay", 100).len(), 4);
    }

    #[test]
    fn a_connection_counts_for_its_latest_user() {
        let mut holders = full(["shop"]);
        holders.insert(1, claim("pay"));
        assert_eq!([holders.count(User::named("shop")), holders.count(User::named("pay"))], [0, 1]);
        holders.remove(1);
        assert!(holders.by_user.is_empty() && holders.by_connection.is_empty());
    }
}

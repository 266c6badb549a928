//! Who uses the server.

use std::hash::{BuildHasher as _, RandomState};
use std::net::{IpAddr, Ipv6Addr};
use std::sync::LazyLock;

/// Random in each process, so that a client cannot choose a name with the hash of another user.
static HASHER: LazyLock<RandomState> = LazyLock::new(RandomState::new);

/// A user, a client without a login, or the node itself. The value holds within one process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct User(u64);

/// Set in the value of an address, and in no other.
const ADDRESS_BIT: u64 = 1;

impl User {
    /// The node itself, and other nodes. Their work never waits for a turn.
    pub const NODE: Self = Self(0);

    /// The user of this name.
    #[must_use]
    pub fn named(name: &str) -> Self {
        Self((HASHER.hash_one(name) & !ADDRESS_BIT).max(2))
    }

    /// All clients at this address that have not logged in.
    #[must_use]
    pub fn at(address: IpAddr) -> Self {
        Self(HASHER.hash_one(address) | ADDRESS_BIT)
    }

    pub(crate) fn is_address(self) -> bool {
        self.0 & ADDRESS_BIT != 0
    }
}

/// The address that limits apply to. For IPv6 it is the /64 network, because a machine may choose the rest
/// itself.
#[must_use]
pub fn network(peer: IpAddr) -> IpAddr {
    match peer.to_canonical() {
        IpAddr::V4(address) => address.into(),
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into(),
    }
}

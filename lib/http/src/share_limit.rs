//! Limits the concurrent requests, in total and for each address: one machine cannot keep out others.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;

use parking_lot::Mutex;
use vaylix_access::network;

/// Permits for one kind of request.
pub(crate) struct PerIpLimit {
    counts: Arc<Mutex<PerIpCounts>>,
    permits_max: usize,
    /// Permits that one address may hold.
    share_max: usize,
}

#[derive(Default)]
struct PerIpCounts {
    total: usize,
    /// Without addresses that hold none.
    by_address: HashMap<IpAddr, usize>,
}

impl PerIpLimit {
    pub(crate) fn new(permits_max: usize, share_max: usize) -> Self {
        Self { counts: Arc::default(), permits_max, share_max }
    }

    /// A permit for a request from `peer`, if one is left.
    pub(crate) fn acquire(&self, peer: IpAddr) -> Option<Permit> {
        let address = network(peer);
        let mut counts = self.counts.lock();
        let held = counts.by_address.get(&address).copied().unwrap_or_default();
        if counts.total >= self.permits_max || held >= self.share_max {
            return None;
        }
        counts.total += 1;
        counts.by_address.insert(address, held + 1);
        drop(counts);
        Some(Permit { counts: Arc::clone(&self.counts), address })
    }
}

/// A permit. Released when dropped.
pub(crate) struct Permit {
    counts: Arc<Mutex<PerIpCounts>>,
    address: IpAddr,
}

impl Drop for Permit {
    fn drop(&mut self) {
        let mut counts = self.counts.lock();
        counts.total -= 1;
        if let Some(held) = counts.by_address.get_mut(&self.address) {
            *held -= 1;
            if *held == 0 {
                counts.by_address.remove(&self.address);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn permits_are_limited_in_total_and_for_each_address() {
        let limit = PerIpLimit::new(5, 3);
        let acquire = |peer: &str| limit.acquire(peer.parse().unwrap());
        let first: Vec<_> = (0..3).map(|_| acquire("192.0.2.1").unwrap()).collect();
        assert!(acquire("192.0.2.1").is_none() && acquire("::ffff:192.0.2.1").is_none());
        // A client with one IPv6 address usually has the whole /64 network.
        let second: Vec<_> = ["2001:db8::1", "2001:db8::2"].map(|peer| acquire(peer).unwrap()).into();
        assert!(acquire("192.0.2.3").is_none(), "all are taken");
        drop(first);
        assert!(acquire("192.0.2.1").is_some());
        drop(second);
        let counts = limit.counts.lock();
        assert!(counts.total == 0 && counts.by_address.is_empty());
    }
}

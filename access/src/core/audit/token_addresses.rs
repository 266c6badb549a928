//! The addresses from which API tokens were used as bearer tokens in this hour.
//!
//! Such a request has no login, and an event for each would flood the log. So only the first use of a token from an
//! address gets an event in each hour. The token of a web page is public, so each user has a limit.

use std::collections::{HashMap, HashSet};
use std::net::IpAddr;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use vaylix_proto::Text;

/// After this time every address gets an event again.
const PERIOD: Duration = Duration::from_secs(60 * 60);

/// The events of one user in one period. This bounds the table too: only administrators create users.
const EVENTS_PER_USER_MAX: usize = 1024;

#[derive(Default)]
pub(crate) struct TokenAddresses(Mutex<Option<Period>>);

struct Period {
    begun: Instant,
    /// By user: the ids of the tokens and the addresses that have an event.
    recorded: HashMap<Text, HashSet<(Text, IpAddr)>>,
}

/// A use of a token that gets an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct FirstUse {
    /// Whether the user's further addresses get no event in this period.
    pub(crate) reaches_limit: bool,
}

impl TokenAddresses {
    /// Calls `record` if this use gets an event. If that returns false, the next use tries again.
    pub(crate) fn note(
        &self,
        user: &Text,
        token: &Text,
        address: IpAddr,
        now: Instant,
        record: impl FnOnce(FirstUse) -> bool,
    ) {
        let mut current = self.0.lock();
        current.take_if(|period| now.saturating_duration_since(period.begun) >= PERIOD);
        let period = current.get_or_insert_with(|| Period { begun: now, recorded: HashMap::new() });
        let recorded = period.recorded.entry(user.clone()).or_default();
        let key = (token.clone(), address);
        if recorded.len() < EVENTS_PER_USER_MAX
            && !recorded.contains(&key)
            && record(FirstUse { reaches_limit: recorded.len() + 1 == EVENTS_PER_USER_MAX })
        {
            recorded.insert(key);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    #[test]
    fn each_token_and_address_gets_one_event_an_hour_within_the_limit_of_its_user() {
        let addresses = TokenAddresses::default();
        let start = Instant::now();
        let event = |user: &str, token: &str, address: usize, now| {
            let address = Ipv4Addr::from_bits(address.try_into().unwrap()).into();
            let mut event = None;
            addresses.note(&user.into(), &token.into(), address, now, |first| event.replace(first).is_none());
            event.map(|first| first.reaches_limit)
        };
        addresses.note(&"page".into(), &"a".into(), Ipv4Addr::UNSPECIFIED.into(), start, |_| false);
        assert_eq!([event("page", "a", 0, start), event("page", "a", 0, start)], [Some(false), None]);
        assert_eq!(event("page", "b", 0, start), Some(false));

        let flood: Vec<_> = (1..2000).filter_map(|address| event("page", "a", address, start)).collect();
        assert_eq!(flood.len(), EVENTS_PER_USER_MAX - 2);
        assert_eq!(flood.iter().position(|reaches_limit| *reaches_limit), Some(flood.len() - 1));
        assert_eq!(event("shop", "c", 0, start), Some(false));
        assert_eq!(event("page", "a", 0, start + PERIOD), Some(false));
    }
}

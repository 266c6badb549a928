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

/// The events of one user in one period. Beyond it, only the first use of each further token gets an event. This
/// goes on up to [`TOKENS_PER_USER_MAX`].
const EVENTS_PER_USER_MAX: usize = 1024;

/// More API tokens than a user can create in a period. An issuer can sign any number of JWTs.
const TOKENS_PER_USER_MAX: usize = 4096;

#[derive(Default)]
pub(crate) struct TokenAddresses(Mutex<Option<Period>>);

struct Period {
    begun: Instant,
    by_user: HashMap<Text, Recorded>,
}

/// The uses of one user's tokens that have an event.
#[derive(Default)]
struct Recorded {
    count: usize,
    by_token: HashMap<Text, HashSet<IpAddr>>,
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
        token: &str,
        address: IpAddr,
        now: Instant,
        record: impl FnOnce(FirstUse) -> bool,
    ) {
        let mut current = self.0.lock();
        current.take_if(|period| now.saturating_duration_since(period.begun) >= PERIOD);
        let period = current.get_or_insert_with(|| Period { begun: now, by_user: HashMap::new() });
        let Recorded { count, by_token } = period.by_user.entry(user.clone()).or_default();
        if !by_token.contains_key(token) && by_token.len() < TOKENS_PER_USER_MAX {
            by_token.insert(token.into(), HashSet::new());
        }
        let Some(addresses) = by_token.get_mut(token) else { return };
        let has_room = *count < EVENTS_PER_USER_MAX || addresses.is_empty();
        if has_room
            && !addresses.contains(&address)
            && record(FirstUse { reaches_limit: *count + 1 >= EVENTS_PER_USER_MAX })
        {
            addresses.insert(address);
            *count += 1;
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
            addresses.note(&user.into(), token, address, now, |first| event.replace(first).is_none());
            event.map(|first| first.reaches_limit)
        };
        addresses.note(&"page".into(), "a", Ipv4Addr::UNSPECIFIED.into(), start, |_| false);
        assert_eq!([event("page", "a", 0, start), event("page", "a", 0, start)], [Some(false), None]);
        assert_eq!(event("page", "b", 0, start), Some(false));

        let flood: Vec<_> = (1..2000).filter_map(|address| event("page", "a", address, start)).collect();
        assert_eq!(flood.len(), EVENTS_PER_USER_MAX - 2);
        assert_eq!(flood.iter().position(|reaches_limit| *reaches_limit), Some(flood.len() - 1));
        assert_eq!([event("page", "d", 0, start), event("page", "d", 1, start)], [Some(true), None]);
        assert_eq!(event("shop", "c", 0, start), Some(false));
        assert_eq!(event("page", "a", 0, start + PERIOD), Some(false));
    }
}

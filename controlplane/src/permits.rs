//! Limits the requests in progress. A request holds one permit until its response has been sent: that of its
//! address before the login, then that of its user, and that of a stream if it becomes one.

use std::hash::{BuildHasher as _, RandomState};
use std::net::IpAddr;
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use vaylix_fairness::User;
use vaylix_http::{Exhausted, NoPlace, Permit, Place, ShareLimit};
use vaylix_services::{Charge, Identity, claim_of, errors};

use crate::error::{ApiError, Result};
use crate::limits::{FIRST_LOGINS_MAX, REQUESTS_MAX, UNAUTHENTICATED_SHARE_MAX, USERS_REQUESTS_MAX};
use crate::stream_limits::{StreamKind, StreamLimits};

/// The permits of a listener.
pub(crate) struct Permits {
    users: ShareLimit<User>,
    /// Administrators have their own, so that other users cannot keep them out.
    administrators: ShareLimit<User>,
    /// For requests that have to log in. Password guessing therefore slows down neither authenticated clients
    /// nor logins from other addresses.
    logins: ShareLimit<IpAddr>,
    /// For the first logins with a password, by address and the hash of the name. A program that sends many logins
    /// therefore keeps no other user at its address out.
    first_logins: ShareLimit<(IpAddr, u64)>,
    names: RandomState,
    /// For requests that need no login.
    public: ShareLimit<IpAddr>,
    streams: StreamLimits,
}

impl Permits {
    pub(crate) fn new(streams_max: usize) -> Self {
        Self {
            users: ShareLimit::new(USERS_REQUESTS_MAX, REQUESTS_MAX),
            administrators: ShareLimit::new(USERS_REQUESTS_MAX, REQUESTS_MAX),
            logins: ShareLimit::new(REQUESTS_MAX, UNAUTHENTICATED_SHARE_MAX),
            first_logins: ShareLimit::new(REQUESTS_MAX, FIRST_LOGINS_MAX),
            names: RandomState::new(),
            public: ShareLimit::new(REQUESTS_MAX, UNAUTHENTICATED_SHARE_MAX),
            streams: StreamLimits::new(streams_max),
        }
    }

    fn for_login(&self, address: IpAddr, name: Option<&str>) -> Result<Permit, Exhausted> {
        let first =
            name.and_then(|name| self.first_logins.acquire((address, self.names.hash_one(name))).ok());
        first.map_or_else(|| self.logins.acquire(address), Ok)
    }
}

/// The permit of one request. All its methods fail with `SRV-012` when none is left.
pub(crate) struct PermitSlot {
    permits: Arc<Permits>,
    place: Place,
    held: Mutex<Held>,
    /// Set once the limit of the user has admitted the request.
    pub(crate) charge: OnceLock<Charge>,
}

#[derive(Default)]
struct Held {
    permit: Option<Permit>,
    user: Option<User>,
}

impl PermitSlot {
    pub(crate) fn new(permits: Arc<Permits>, place: Place) -> Self {
        Self { permits, place, held: Mutex::default(), charge: OnceLock::new() }
    }

    pub(crate) fn acquire_public(&self, address: IpAddr) -> Result<()> {
        self.held.lock().permit = Some(self.permits.public.acquire(address).map_err(|_| ApiError::busy())?);
        Ok(())
    }

    /// `name`: the user whose password the request brings.
    pub(crate) fn acquire_for_login(&self, address: IpAddr, name: Option<&str>) -> Result<()> {
        self.held.lock().permit = Some(self.permits.for_login(address, name).map_err(|_| ApiError::busy())?);
        Ok(())
    }

    /// Counts the request and its connection for a user, unless that was done before.
    pub(crate) fn acquire_for_user(&self, identity: &Identity) -> Result<()> {
        let claim = claim_of(identity);
        self.place.claim(claim).map_err(|NoPlace(places)| {
            errors::busy(format_args!(
                "the control plane allows {places} connections, and this user has used up its share"
            ))
        })?;
        let mut held = self.held.lock();
        if held.user.is_none() {
            let limit =
                if claim.is_administrator { &self.permits.administrators } else { &self.permits.users };
            let permit = limit.acquire(claim.user).ok().or_else(|| limit.borrow(claim.user, &self.place));
            let permit = permit.ok_or_else(ApiError::busy)?;
            *held = Held { permit: Some(permit), user: Some(claim.user) };
        }
        Ok(())
    }

    pub(crate) fn acquire_for_stream(
        &self,
        kind: StreamKind,
        identity: &Identity,
        is_console: bool,
    ) -> Result<()> {
        let permit = self.permits.streams.acquire(kind, identity.user().clone(), is_console)?;
        *self.held.lock() = Held { permit: Some(permit), user: Some(claim_of(identity).user) };
        Ok(())
    }

    /// The user of the request, once it has logged in.
    pub(crate) fn user(&self) -> Option<User> {
        self.held.lock().user
    }

    /// Takes the permit out, for the body of the response.
    pub(crate) fn take(&self) -> Option<Permit> {
        self.held.lock().permit.take()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn logins_with_one_name_keep_no_other_user_at_their_address_out() {
        let permits = Permits::new(64);
        let address = IpAddr::from([127, 0, 0, 1]);
        let flood: Vec<_> = std::iter::from_fn(|| permits.for_login(address, Some("shop")).ok()).collect();
        assert_eq!(flood.len(), FIRST_LOGINS_MAX + UNAUTHENTICATED_SHARE_MAX);
        assert!(permits.for_login(address, None).is_err());
        assert!(permits.for_login(address, Some("vaylix")).is_ok());
    }
}

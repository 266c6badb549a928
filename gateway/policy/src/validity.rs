//! Whether a login is still valid.

use crate::{Identity, Policy, Proof};

/// The current time, in Unix milliseconds. [`validate`] reads a clock only for a login that expires by it.
pub trait Clocks {
    /// The log time, by which API tokens expire.
    fn log_time_ms(&self) -> u64;

    /// The wall clock, by which JWTs expire, as they do at their issuer. Log time can lag it for days.
    fn wall_time_ms(&self) -> u64;
}

/// The result of [`validate`].
#[derive(Debug)]
#[must_use]
pub enum Validity {
    /// The login is valid, and the rules have not changed.
    Current,
    /// The login is valid. Replace it with this one, which has the permissions of the new rules.
    Renewed(Identity),
    /// The login's API token or JWT has expired, whether or not the rules have changed.
    Expired,
    /// The user is gone or disabled, or the login's [`Proof`] no longer holds.
    Revoked,
}

impl Validity {
    /// Whether the login may continue.
    #[must_use]
    #[inline]
    pub fn is_valid(&self) -> bool {
        matches!(self, Self::Current | Self::Renewed(_))
    }
}

/// Decides whether a login is valid under these rules, at this time. Allocates only if the rules have changed.
///
/// Termination is not decided here: an administrator terminates a session, and its credentials stay valid.
#[inline]
pub fn validate(policy: &Policy, login: &Identity, clocks: &impl Clocks) -> Validity {
    if has_expired(login.proof(), clocks) {
        return Validity::Expired;
    }

    if login.revision() == policy.revision() {
        return Validity::Current;
    }

    match policy.renew(login) {
        Some(renewed) => Validity::Renewed(renewed),
        None => Validity::Revoked,
    }
}

fn has_expired(proof: &Proof, clocks: &impl Clocks) -> bool {
    match proof {
        Proof::Token { expires_at_ms: Some(at_ms), .. } => *at_ms <= clocks.log_time_ms(),
        Proof::Jwt(jwt) => jwt.expires_at_ms <= clocks.wall_time_ms(),
        Proof::Token { expires_at_ms: None, .. } | Proof::Lasting | Proof::Password(_) => false,
    }
}

//! What a node knows about the clocks of issuers, from the JWTs that it has accepted.
//!
//! A token that says when it was issued shows that its issuer's clock has reached that time. So an estimate is never
//! ahead of the issuer, and never earlier than an accepted token.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use vaylix_policy::JwtProof;

/// A key is forgotten after this time without a newer token, because issuers rotate their keys.
const REMEMBERED_TIME: Duration = Duration::from_hours(24);

/// The newest token of each signing key, by the key's fingerprint.
#[derive(Default)]
pub struct IssuerClocks(Mutex<HashMap<String, Reading>>);

struct Reading {
    issued_at_ms: u64,
    seen: Instant,
}

impl IssuerClocks {
    pub(super) fn observe(&self, token: &JwtProof) {
        let mut readings = self.0.lock();
        if readings.get(&token.key).is_some_and(|newest| newest.issued_at_ms >= token.issued_at_ms) {
            return;
        }
        readings.retain(|_, reading| reading.seen.elapsed() < REMEMBERED_TIME);
        readings
            .insert(token.key.clone(), Reading { issued_at_ms: token.issued_at_ms, seen: Instant::now() });
    }

    /// The least time that the issuer with these keys can have now, in Unix milliseconds; 0 if it is unknown.
    pub fn now_ms(&self, keys: &[String]) -> u64 {
        let readings = self.0.lock();
        let advanced = |reading: &Reading| {
            let elapsed_ms = u64::try_from(reading.seen.elapsed().as_millis()).unwrap_or(0);
            reading.issued_at_ms.saturating_add(elapsed_ms)
        };
        keys.iter().filter_map(|key| readings.get(key)).map(advanced).max().unwrap_or(0)
    }
}

//! When this node has last seen each [signed token](super::signed_token). A use extends a token, as in etcd:
//! some of its clients log in once, and never again.

use std::collections::HashMap;

use parking_lot::Mutex;

/// The most tokens of one user that are extended. A further token evicts the least recently used.
const TOKENS_PER_USER_MAX: usize = 16_384;

/// Uses within `TTL / 60` of the login are not recorded, so a login for each call takes no table space.
const UNRECORDED_TTL_DIVISOR: u64 = 60;

#[derive(Default)]
pub(crate) struct SignedUses(Mutex<Table>);

#[derive(Default)]
struct Table {
    /// The last use of each token, by user and login time.
    used_at_ms: HashMap<String, HashMap<u64, u64>>,
    swept_at_ms: u64,
}

impl SignedUses {
    /// Whether the token of this login is still valid. If so, its TTL restarts.
    pub(crate) fn extend(&self, user: &str, login_ms: u64, now_ms: u64, ttl_ms: u64) -> bool {
        let is_recent = |at_ms: u64| now_ms.saturating_sub(at_ms) < ttl_ms;
        if now_ms.saturating_sub(login_ms) < ttl_ms / UNRECORDED_TTL_DIVISOR {
            return true;
        }
        let mut table = self.0.lock();
        if !is_recent(table.swept_at_ms) {
            table.swept_at_ms = now_ms;
            table.used_at_ms.retain(|_, tokens| {
                tokens.retain(|_, used_at_ms| is_recent(*used_at_ms));
                !tokens.is_empty()
            });
        }
        let known = table.used_at_ms.get_mut(user).and_then(|tokens| tokens.get_mut(&login_ms));
        if let Some(used_at_ms) = known.filter(|used_at_ms| is_recent(**used_at_ms)) {
            *used_at_ms = now_ms.max(*used_at_ms);
            return true;
        }
        if !is_recent(login_ms) {
            return false;
        }
        let tokens = table.used_at_ms.entry(user.to_owned()).or_default();
        if tokens.len() >= TOKENS_PER_USER_MAX {
            let oldest =
                tokens.iter().min_by_key(|(_, used_at_ms)| **used_at_ms).map(|(login_ms, _)| *login_ms);
            tokens.remove(&oldest.expect("there are tokens"));
        }
        tokens.insert(login_ms, now_ms);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TTL: u64 = 3_600_000;

    #[test]
    fn a_token_holds_for_its_ttl_after_each_use_and_no_longer() {
        let uses = SignedUses::default();
        let last = 100 * (TTL - 1);
        assert!((0..=100).all(|round| uses.extend("app", 0, round * (TTL - 1), TTL)));
        assert!(!uses.extend("app", 1, last, TTL), "another login of the user");
        assert!(!uses.extend("other", 0, last, TTL));
        assert!(!uses.extend("app", 0, last + TTL, TTL));
        assert!(!uses.extend("app", 0, last + TTL + 1, TTL), "a refusal is no use");
        assert!(!uses.extend("app", 0, last + 3 * TTL, TTL));
        assert!(uses.0.lock().used_at_ms.is_empty());
    }

    #[test]
    fn a_user_pushes_out_only_its_own_tokens() {
        let uses = SignedUses::default();
        assert!(uses.extend("app", 0, TTL / 2, TTL) && uses.extend("busy", 0, TTL / 2, TTL));
        assert!((1..=TOKENS_PER_USER_MAX as u64).all(|login_ms| uses.extend("busy", login_ms, TTL - 1, TTL)));
        assert_eq!(uses.0.lock().used_at_ms["busy"].len(), TOKENS_PER_USER_MAX);
        assert!(uses.extend("app", 0, TTL, TTL));
        assert!(!uses.extend("busy", 0, TTL, TTL));
    }
}

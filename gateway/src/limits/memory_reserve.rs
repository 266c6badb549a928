//! The memory reserve: no user takes the last of the memory from the others.
//!
//! The last eighth of the memory limit is the *reserve*. While the process is in it, the leader charges each
//! user for the data that the user's writes add, and refuses a user whose charge has reached its *share*: a
//! quarter of the reserve.
//!
//! Keys have no owner, and the leader does not know what a write replaces. So it lowers each charge to what
//! the user can have added at most: the growth of its leases, its writers, and the keys that it may write. A
//! user is therefore not refused for overwriting, and deletes give room back.
//!
//! Administrators have no share, and neither has a user while no other user without `admin` may write.

use std::cell::LazyCell;
use std::collections::{BTreeSet, HashMap};
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use vaylix_engine::glob::Pattern;
use vaylix_engine::quotas::bytes_of;
use vaylix_engine::state::StateView;
use vaylix_proto::{ErrorReply, Text};

use crate::write::effects::{Effect, Value};
use crate::{Effects, Identity, Policy, errors};

/// The reserve is 1/8 of the memory limit, and a share is 1/4 of the reserve.
const RESERVE_DIVISOR: u64 = 8;
const SHARE_DIVISOR: u64 = 4;

/// The charge for a lease, or for a put without a given value, besides the key.
const SMALL_WRITE_BYTES: u64 = 384;

/// The size of the process at which the reserve begins.
pub(super) fn begin_bytes(limit_bytes: u64) -> u64 {
    limit_bytes - limit_bytes / RESERVE_DIVISOR
}

/// Whether the writes of this user are charged.
pub(super) fn has_share(identity: &Identity, policy: &Policy) -> bool {
    !identity.is_admin() && policy.has_writer_besides(identity.user())
}

/// What users have taken of the reserve.
#[derive(Debug, Default)]
pub(crate) struct Reserve {
    /// 0 while the process is below the reserve.
    share_bytes: AtomicU64,
    /// Bytes by user. Empty while the process is below the reserve.
    charges: Mutex<HashMap<Text, u64>>,
    /// Has every user after [`settle`](Self::settle). Empty while the process is below the reserve.
    baselines: Mutex<HashMap<Text, Baseline>>,
}

/// The bytes attributable to a user when the process entered the reserve, or the user got these grants.
#[derive(Debug)]
struct Baseline {
    write_patterns: Vec<Text>,
    bytes: u64,
}

impl Reserve {
    pub(crate) fn is_in_use(&self) -> bool {
        self.share_bytes.load(Ordering::Relaxed) > 0
    }

    /// Whether the next write of some user would be refused.
    pub(super) fn is_share_taken(&self) -> bool {
        let share_bytes = self.share_bytes.load(Ordering::Relaxed);
        share_bytes > 0 && self.charges.lock().values().any(|charge| *charge >= share_bytes)
    }

    /// Begins or ends the charges.
    pub(super) fn set_in_use(&self, is_in_use: bool, limit_bytes: u64) {
        let share_bytes = if is_in_use { limit_bytes / RESERVE_DIVISOR / SHARE_DIVISOR } else { 0 };
        self.share_bytes.store(share_bytes, Ordering::Relaxed);
        if !is_in_use {
            self.charges.lock().clear();
            self.baselines.lock().clear();
        }
    }

    /// Charges a user for a write.
    ///
    /// # Errors
    /// `SRV-101` if the write adds data, and the user has taken its share.
    pub(crate) fn charge(
        &self,
        identity: &Identity,
        effects: &Effects<'_>,
        policy: &Policy,
    ) -> Result<(), ErrorReply> {
        let share_bytes = self.share_bytes.load(Ordering::Relaxed);
        if share_bytes == 0 {
            return Ok(());
        }
        let added_bytes: u64 = effects.iter().filter(|effect| effect.adds_data()).map(added_bytes).sum();
        if added_bytes == 0 || !has_share(identity, policy) {
            return Ok(());
        }
        let mut charges = self.charges.lock();
        let charge = charges.entry(identity.user().clone()).or_default();
        if *charge >= share_bytes {
            return Err(errors::memory_share_taken(identity.user()));
        }
        *charge += added_bytes;
        Ok(())
    }

    /// Lowers each charge to what its user can have added. Charges of up to half a share can wait.
    pub(super) fn settle(&self, root: &StateView, policy: &Policy) {
        let half_bytes = self.share_bytes.load(Ordering::Relaxed) / 2;
        if half_bytes == 0 {
            return;
        }
        let mut charges = self.charges.lock();
        charges.retain(|user, _| policy.users.contains_key(user));
        let charged = charges.clone();
        drop(charges);
        let holdings = LazyCell::new(|| root.usage_by_owner());
        let held_bytes = |user: &Text| {
            holdings.get(user).map_or(0, |held| held.bytes as u64) + writable_bytes(root, policy, user)
        };
        let mut baselines = self.baselines.lock();
        baselines.retain(|user, known| {
            policy.users.contains_key(user) && policy.write_patterns(user).eq(&known.write_patterns)
        });
        for user in policy.users.keys() {
            baselines.entry(user.clone()).or_insert_with(|| Baseline {
                write_patterns: policy.write_patterns(user).cloned().collect(),
                bytes: held_bytes(user).saturating_sub(charged.get(user).copied().unwrap_or(0)),
            });
        }
        for (user, _) in charged.iter().filter(|(_, charge)| **charge > half_bytes) {
            let grown_bytes = held_bytes(user).saturating_sub(baselines[user].bytes);
            if let Some(charge) = self.charges.lock().get_mut(user) {
                *charge = grown_bytes.min(*charge);
            }
        }
    }
}

fn added_bytes(effect: Effect<'_>) -> u64 {
    match effect {
        Effect::Put(key, Value::Given(value)) => bytes_of(key, value),
        Effect::Put(key, _) => bytes_of(key, &[]) + SMALL_WRITE_BYTES,
        _ => SMALL_WRITE_BYTES,
    }
}

/// The bytes under the literal prefixes of a user's `write` grants.
fn writable_bytes(root: &StateView, policy: &Policy, user: &str) -> u64 {
    let prefixes: BTreeSet<_> =
        policy.write_patterns(user).map(|pattern| Pattern::new(pattern).literal_prefix()).collect();
    let mut counted: Option<&str> = None;
    let mut bytes = 0;
    for prefix in prefixes {
        // In sorted order, nested prefixes directly follow the enclosing prefix.
        if counted.is_none_or(|enclosing| !prefix.starts_with(enclosing)) {
            bytes += root.usage_under(prefix).bytes;
            counted = Some(prefix);
        }
    }
    bytes
}

#[cfg(test)]
mod tests {
    use vaylix_engine::op::{Batch, Op};
    use vaylix_engine::sequence::Sequence;
    use vaylix_engine::state::State;
    use vaylix_policy::record::{ROLE_PREFIX, Role, USER_PREFIX, User, encode};
    use vaylix_proto::{Code, Command, SetOptions};

    use super::*;

    /// A share is 10,000 bytes.
    const LIMIT_BYTES: u64 = 320_000;

    /// Users with one grant each.
    fn policy(grants: &[(&str, &str, &str)]) -> Policy {
        let mut records = Vec::new();
        for &(name, permission, pattern) in grants {
            let user = User { roles: [name.to_owned()].into(), ..User::new(1) };
            let role = Role { grants: vec![(permission.to_owned(), pattern.to_owned())] };
            records.push((format!("{USER_PREFIX}{name}"), encode(&user).unwrap()));
            records.push((format!("{ROLE_PREFIX}{name}"), encode(&role).unwrap()));
        }
        Policy::decode(0, records.iter().map(|(key, record)| (&**key, &**record))).unwrap()
    }

    /// How many of 30 writes of 1,000 bytes are accepted. They cycle through `key_count` keys.
    fn accepted(reserve: &Reserve, policy: &Policy, user: &str, key_count: usize) -> usize {
        accepted_in(&mut State::new(), reserve, policy, user, key_count)
    }

    fn accepted_in(
        state: &mut State,
        reserve: &Reserve,
        policy: &Policy,
        user: &str,
        key_count: usize,
    ) -> usize {
        let identity = policy.identify(user).unwrap();
        for number in 0..30 {
            let key = format!("{user}/{}", number % key_count).into();
            let command = Command::Set { key, value: vec![0; 906].into(), options: SetOptions::default() };
            let op = Op::from_command(&command).unwrap();
            if let Err(refusal) = reserve.charge(&identity, &Effects::of(&op), policy) {
                assert_eq!(refusal.known_code(), Some(Code::MemoryLimitReached));
                assert!(refusal.message.contains(&format!("the user {user}:")), "{refusal}");
                assert_eq!(
                    reserve.charge(&identity, &Effects::of(&Op::Del { keys: vec!["k"] }), policy),
                    Ok(())
                );
                return number;
            }
            let at = state.applied().map_or(Sequence::FIRST, Sequence::next);
            state.apply(at, &Batch { time_ms: 1, access_revision: 0, ops: vec![op] });
            reserve.settle(&state.root(), policy);
        }
        30
    }

    fn in_use() -> Reserve {
        let reserve = Reserve::default();
        reserve.set_in_use(true, LIMIT_BYTES);
        reserve
    }

    #[test]
    fn each_user_takes_one_share_and_gets_it_back_by_deleting() {
        let policy = policy(&[("shop", "write", "shop/*"), ("bank", "write", "*"), ("root", "admin", "*")]);
        let reserve = in_use();
        reserve.settle(&StateView::default(), &policy);
        assert_eq!(accepted(&reserve, &policy, "shop", 30), 10);
        assert_eq!(accepted(&reserve, &policy, "shop", 30), 0);
        reserve.settle(&StateView::default(), &policy);
        assert_eq!(accepted(&reserve, &policy, "shop", 30), 10);
        assert_eq!(accepted(&reserve, &policy, "bank", 30), 10);
        assert_eq!(accepted(&reserve, &policy, "root", 30), 30);
        reserve.set_in_use(false, LIMIT_BYTES);
        assert_eq!(accepted(&reserve, &policy, "bank", 30), 30);
    }

    #[test]
    fn a_user_with_few_keys_overwrites_them_for_ever() {
        let policy = policy(&[("shop", "write", "shop/*"), ("bank", "write", "bank/*")]);
        assert_eq!(accepted(&in_use(), &policy, "shop", 3), 30);
    }

    #[test]
    fn what_a_user_had_before_the_reserve_does_not_count() {
        let policy = policy(&[("shop", "write", "shop/*"), ("bank", "write", "bank/*")]);
        let mut state = State::new();
        let reserve = Reserve::default();
        assert_eq!(accepted_in(&mut state, &reserve, &policy, "shop", 15), 30);
        reserve.set_in_use(true, LIMIT_BYTES);
        // The user gets its grant only now.
        reserve.settle(&state.root(), &self::policy(&[("shop", "write", "other/*")]));
        assert_eq!(accepted_in(&mut state, &reserve, &policy, "shop", 15), 30);
        assert!(accepted_in(&mut state, &reserve, &policy, "shop", 30) < 30);
    }

    #[test]
    fn the_only_team_that_writes_has_no_share() {
        let policy = policy(&[("shop", "write", "shop/*"), ("view", "read", "*"), ("root", "admin", "*")]);
        assert_eq!(accepted(&in_use(), &policy, "shop", 30), 30);
    }
}

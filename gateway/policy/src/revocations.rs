//! Keeps revoked JWTs and client certificates refused after their trust rule or user is gone.
//!
//! - Every change of the rules calls [`Policy::record_revocations`], so no path can lose a revocation.
//! - A reset counts as soon as the feature level allows its record, even before the next change writes it.
//! - A stored record counts at every feature level, because a restore may bring it into an older cluster.
//! - Beyond a limit, the oldest records become one that refuses all that they did, and more.

use vaylix_engine::FeatureLevel;
use vaylix_engine::dump::identity::{DroppedUser, Issuer, Reset, Revocations, Rule, Target, claims};
use vaylix_proto::Text;

use crate::Policy;

/// The name of the record that replaces the oldest ones. No user and no reset has it.
const OLDEST: &str = "";

pub(crate) const RESETS_MAX: usize = 4096;

/// Counts only the names that no user has now.
pub(crate) const DROPPED_USERS_MAX: usize = 10_000;

impl Policy {
    /// Tells these rules the feature level of their state.
    pub fn set_feature_level(&mut self, level: FeatureLevel) {
        let records_revocations = level >= FeatureLevel::REVOCATIONS;
        if self.records_revocations != records_revocations {
            self.records_revocations = records_revocations;
            self.collect_resets();
        }
    }

    /// Whether a reset refuses a program's JWT. `key` is the fingerprint of the key that has signed it, and
    /// `satisfies` compares its claims with conditions.
    pub fn is_reset(
        &self,
        issuer_url: &str,
        key: &str,
        issued_at_ms: u64,
        satisfies: impl Fn(&[(String, String)]) -> bool,
    ) -> bool {
        let mut later = self.resets_in_force.iter().take_while(|reset| issued_at_ms <= reset.at_ms);
        later.any(|reset| concerns(reset, issuer_url, key) && satisfies(&reset.conditions))
    }

    /// The rule with the time of the latest reset that applies to all of its tokens, for listings.
    pub fn with_latest_reset(&self, rule: &Rule) -> Rule {
        let mut listed = rule.clone();
        if let (Target::User(_), Some(issuer)) = (&rule.target, self.issuers.get(&*rule.issuer)) {
            let covers = |reset: &&Reset| {
                claims::implies(&rule.conditions, &reset.conditions)
                    && issuer.keys.iter().any(|key| concerns(reset, &issuer.url, &key.fingerprint))
            };
            let latest = self.resets_in_force.iter().find(covers);
            listed.reset_at_ms = rule.reset_at_ms.max(latest.map_or(0, |reset| reset.at_ms));
        }
        listed
    }

    /// A certificate for this user is refused if its validity began until this time, in Unix milliseconds.
    pub fn certificates_refused_until_ms(&self, name: &str) -> Option<u64> {
        let dropped = self.dropped_users.get(name).filter(|dropped| !dropped.accepts_old_certificates);
        let restored_at_ms = self.users.get(name).and_then(|user| user.restored_at_ms);
        dropped.map(|dropped| dropped.at_ms).max(restored_at_ms)
    }

    /// Lets a new user log in with the certificates of earlier users of that name.
    pub fn accept_old_certificates(&mut self, name: &Text) {
        if let Some(at_ms) = self.last_drop_ms(name) {
            self.dropped_users.insert(name.clone(), DroppedUser { at_ms, accepts_old_certificates: true });
        }
    }

    /// The records, for a backup.
    pub fn revocations(&self) -> Revocations {
        Revocations {
            resets: self.resets.iter().map(|(id, reset)| (id.to_string(), reset.clone())).collect(),
            dropped_users: self
                .dropped_users
                .iter()
                .map(|(name, dropped)| (name.to_string(), *dropped))
                .collect(),
        }
    }

    /// Adds the records of a backup. Whatever these rules refuse stays refused.
    pub fn merge_revocations(&mut self, saved: &Revocations) {
        for (id, reset) in &saved.resets {
            if self.resets.get(&**id).is_none_or(|present| present.at_ms < reset.at_ms) {
                self.resets.insert(id.as_str().into(), reset.clone());
            }
        }

        let has_merged_names = self.dropped_users.contains_key(OLDEST);
        for (name, dropped) in &saved.dropped_users {
            let replaces = match self.dropped_users.get(&**name) {
                Some(present) => present.at_ms < dropped.at_ms && !dropped.accepts_old_certificates,
                None => !(dropped.accepts_old_certificates && has_merged_names),
            };
            if replaces {
                self.dropped_users.insert(name.as_str().into(), *dropped);
            }
        }
    }

    /// Completes a change of the rules `before`: records their resets and its own, and the users that it
    /// drops at `now_ms` by the wall clock.
    pub fn record_revocations(&mut self, before: &Self, now_ms: u64) {
        let unrecorded: Vec<_> = self.unrecorded_resets().chain(before.unrecorded_resets()).collect();
        // The record of `before` comes last, because the change may have given the issuer another URL.
        self.resets.extend(unrecorded);
        self.limit_resets();

        let changed: Vec<_> = before.users.changed(&self.users).cloned().collect();
        for name in changed {
            let at_ms = match (before.takes_certificates(&name), self.takes_certificates(&name)) {
                (true, false) if self.records_revocations => self.last_drop_ms(&name).max(Some(now_ms)),
                // The record of this name may be among the oldest.
                (false, true) if before.dropped_users.contains_key(OLDEST) => {
                    let is_exempt =
                        self.dropped_users.get(&name).is_some_and(|own| own.accepts_old_certificates);
                    self.last_drop_ms(&name).filter(|_| !is_exempt)
                }
                _ => None,
            };
            if let Some(at_ms) = at_ms {
                self.dropped_users.insert(name, DroppedUser { at_ms, accepts_old_certificates: false });
            }
        }
        if before.dropped_users.changed(&self.dropped_users).next().is_some() {
            self.limit_dropped_users();
        }
    }

    pub(crate) fn collect_resets(&mut self) {
        let unrecorded = self.unrecorded_resets().map(|(_, reset)| reset);
        let mut resets: Vec<_> = self.resets.values().cloned().chain(unrecorded).collect();
        resets.sort_by_key(|reset| std::cmp::Reverse(reset.at_ms));
        self.resets_in_force = resets.into();
    }

    /// The resets that only their rules have, with their ids. Rules for people need no record: an ID token is
    /// never accepted from a client, so it cannot be replayed.
    fn unrecorded_resets(&self) -> impl Iterator<Item = (Text, Reset)> {
        let oldest_ms = self.resets.get(OLDEST).map_or(0, |oldest| oldest.at_ms);
        self.trust_rules.iter().filter_map(move |(rule_id, rule)| {
            if !self.records_revocations
                || rule.reset_at_ms <= oldest_ms
                || matches!(rule.target, Target::Role(_))
            {
                return None;
            }
            let id = Text::from(format!("{rule_id}-{}", rule.reset_at_ms));
            if self.resets.contains_key(&id) {
                return None;
            }
            Some((id, self.reset_of(rule, self.issuers.get(&*rule.issuer)?)))
        })
    }

    fn reset_of(&self, rule: &Rule, issuer: &Issuer) -> Reset {
        let keys =
            self.issuers.values().filter(|other| other.url == issuer.url).flat_map(|other| &other.keys);
        let foreign = keys.filter(|key| issuer.keys.iter().all(|own| own.material != key.material));
        Reset {
            issuer_url: Some(issuer.url.clone()),
            conditions: rule.conditions.clone(),
            exempt_keys: foreign.map(|key| key.fingerprint.clone()).collect(),
            at_ms: rule.reset_at_ms,
        }
    }

    /// Replaces the oldest resets with one that refuses the earlier JWTs of all issuers.
    fn limit_resets(&mut self) {
        if self.resets.len() <= RESETS_MAX {
            return;
        }
        let others = self.resets.iter().filter(|(id, _)| *id != OLDEST);
        let excess = oldest(others.map(|(id, reset)| (reset.at_ms, id.clone())), RESETS_MAX);
        for (at_ms, id) in excess {
            self.resets.remove(&id);
            let merged = self.resets.entry(Text::from_static(OLDEST)).or_default();
            merged.at_ms = merged.at_ms.max(at_ms);
        }
    }

    /// Replaces the oldest names with one record, which applies to all users who are created later.
    fn limit_dropped_users(&mut self) {
        if self.dropped_users.len() <= DROPPED_USERS_MAX {
            return;
        }
        let unused =
            self.dropped_users.iter().filter(|(name, _)| *name != OLDEST && !self.takes_certificates(name));
        let excess = oldest(unused.map(|(name, dropped)| (dropped.at_ms, name.clone())), DROPPED_USERS_MAX);
        for (at_ms, name) in excess {
            self.dropped_users.remove(&name);
            let first = DroppedUser { at_ms, accepts_old_certificates: false };
            let merged = self.dropped_users.entry(Text::from_static(OLDEST)).or_insert(first);
            merged.at_ms = merged.at_ms.max(at_ms);
        }
    }

    /// The latest time at which a user of this name may have been dropped.
    fn last_drop_ms(&self, name: &str) -> Option<u64> {
        [name, OLDEST]
            .into_iter()
            .filter_map(|name| self.dropped_users.get(name))
            .map(|dropped| dropped.at_ms)
            .max()
    }

    /// Whether the user exists and is no person. People cannot log in with a certificate.
    fn takes_certificates(&self, name: &str) -> bool {
        self.users.get(name).is_some_and(|user| user.person.is_none())
    }
}

fn concerns(reset: &Reset, issuer_url: &str, key: &str) -> bool {
    reset.issuer_url.as_ref().is_none_or(|url| url == issuer_url) && !reset.exempt_keys.contains(key)
}

/// The times and names of all records but the latest `kept_count`.
fn oldest(records: impl Iterator<Item = (u64, Text)>, kept_count: usize) -> Vec<(u64, Text)> {
    let mut records: Vec<_> = records.collect();
    records.sort();
    records.truncate(records.len().saturating_sub(kept_count));
    records
}

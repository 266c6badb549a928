//! What a state takes along when it goes back in time: the locks that are held, maintenance mode, the access
//! rules and the secret patterns.
//!
//! A holder learns of the change only when it fails to renew its lease. Until its TTL has passed it may still be
//! working, so nobody else may get its lock. Any key with a lease can serve as a lock, so all of them count.

use std::num::NonZeroU64;

use bytes::Bytes;
use serde::Deserialize;
use vaylix_rules::limits::check_secrets;

use super::entry::{Attributes, Entry};
use super::index::Changes;
use super::key_history::Source;
use super::leases::Lease;
use super::view::StateView;
use crate::feature_level::FeatureLevel;
use crate::key::Key;
use crate::prefixes::{self, ManagedPrefix, PrefixRules};

/// The prefix of the system records with the access rules.
const ACCESS_RECORDS: &str = "access/";

/// The prefix of the system records of users. The access rules define their content.
pub const USER_RECORDS: &str = "access/user/";

/// The system record of maintenance mode. The access rules define its content.
pub const MAINTENANCE_RECORD: &str = "access/maintenance";

/// The user of clients that do not log in. No access rule ends its leases.
pub const ANONYMOUS: &str = vaylix_rules::limits::RESERVED_USER;

/// What the history of a managed prefix says about a lock that was kept.
const HISTORY_MESSAGE: &str = "held during a recovery";

/// What tells a user from a dropped one of the same name.
#[derive(Deserialize)]
struct UserOrigin {
    created_revision: u64,
}

impl StateView {
    /// The keys that have a lease, by lease.
    pub fn leased_keys(&self) -> impl Iterator<Item = &Entry> {
        self.leases_from(0).flat_map(|(id, _)| self.keys_of_lease(id))
    }

    /// A state with only what [`keep_held`](Self::keep_held) and [`keep_access`](Self::keep_access) take.
    #[must_use]
    pub fn held(&self) -> Self {
        let mut held = Self { level: self.level, revision: self.revision, ..Self::default() };
        held.keys.advance(self.time_ms());
        held.keys.set_base_revision(self.keys.base_revision());

        for (id, lease) in self.leases_from(0).filter(|(id, _)| self.key_count_of_lease(*id) > 0) {
            held.keys.leases.insert(id, lease.clone());
        }
        for entry in self.leased_keys() {
            held.keys.put(entry.clone());
        }
        held.keep_secrets(self);
        held.access_revision = self.access_revision;
        held.with_records_of(self, ACCESS_RECORDS)
    }

    /// Replaces the access rules of this restored state with those of a later one, and adds its secret
    /// patterns. Takes its feature level if that is higher, because its records may need that level.
    pub fn keep_access(&mut self, later: &Self) {
        // A leader raises the level to the floor by itself, and until then the leases behave as they did.
        let needs_level = || later.level > FeatureLevel::FLOOR || later.held().system != self.held().system;
        if later.level > self.level && needs_level() {
            self.raise_level(later.level);
        }

        let earlier = self.clone();
        let is_rule = |(name, _): &(&str, &Bytes)| *name != MAINTENANCE_RECORD;
        for (name, _) in earlier.system_iter(ACCESS_RECORDS).filter(is_rule) {
            self.remove_record(name);
        }
        for (name, content) in later.system_iter(ACCESS_RECORDS).filter(is_rule) {
            self.put_record(name.into(), content.clone());
        }
        self.keep_secrets(later);
        self.disown_replaced_users(&earlier);

        // Users are told from dropped ones by the revision that created them, so none may come again.
        self.access_revision = self.access_revision.max(later.access_revision);
        if self.system != earlier.system {
            self.access_revision += 1;
        }
    }

    /// A new user must not get the leases and writers of a dropped one of the same name. The leases expire.
    fn disown_replaced_users(&mut self, earlier: &Self) {
        for owner in earlier.usage_by_owner().into_keys() {
            let created = self.user_created_revision(&owner);
            if created.is_none() || created == earlier.user_created_revision(&owner) {
                continue;
            }
            self.writers.end_all_of(&owner);
            for id in earlier.leases_of(&owner) {
                let Some(lease) = earlier.lease(id) else { continue };
                self.keys.leases.remove(id);
                self.keys.leases.insert(id, Lease { owner: ANONYMOUS.into(), ..lease.clone() });
            }
        }
    }

    /// None if there is no readable record of this user. A record has a version byte, and then a MessagePack map.
    fn user_created_revision(&self, name: &str) -> Option<u64> {
        let record = self.system_get(&format!("{USER_RECORDS}{name}"))?;
        let user: UserOrigin = rmp_serde::from_slice(record.get(1..)?).ok()?;
        Some(user.created_revision)
    }

    /// The earlier patterns stay if there is room, because they may mask restored keys.
    fn keep_secrets(&mut self, later: &Self) {
        let own = self.key_history.prefixes().clone();
        for ManagedPrefix { prefix, rules: present, .. } in later.key_history.prefixes().iter() {
            if present.secrets.is_empty() {
                continue;
            }
            // A new prefix takes its keys, and their history, from the enclosing one.
            let mut rules = own.get(prefix).cloned().unwrap_or_else(|| PrefixRules {
                history: own.deciding(prefix).and_then(|enclosing| enclosing.rules.history),
                salt: present.salt,
                ..PrefixRules::default()
            });
            rules.add_secrets(&present.secrets, false);
            rules.add_secrets(&present.caseless_secrets, true);
            if check_secrets(rules.secrets.iter()).is_err() {
                rules.secrets.clone_from(&present.secrets);
                rules.caseless_secrets.clone_from(&present.caseless_secrets);
            }
            self.put_record(format!("{}{prefix}", prefixes::RECORD_PREFIX).into(), rules.encode().into());
        }
        self.key_history.configure(self.stored_prefixes(), self.moment());
    }

    /// As [`keep_locks`](Self::keep_locks), and takes the maintenance mode of the later state.
    pub fn keep_held(&mut self, later: &Self) -> Vec<Key> {
        let maintenance = later.system_get(MAINTENANCE_RECORD);
        if maintenance != self.system_get(MAINTENANCE_RECORD) {
            self.access_revision += 1;
            match maintenance {
                Some(record) => self.put_record(MAINTENANCE_RECORD.into(), record.clone()),
                None => self.remove_record(MAINTENANCE_RECORD),
            }
        }
        self.keep_locks(later)
    }

    /// Adds the locks of a later state to this restored one. Call it before [`begin_rebuilt`](Self::begin_rebuilt).
    ///
    /// Returns the locks that were left out: a key without a lease is never replaced, and a low feature level has no
    /// leases.
    pub fn keep_locks(&mut self, later: &Self) -> Vec<Key> {
        let mut left_out = Vec::new();
        for (id, lease) in later.leases_from(0) {
            let is_same_lease = self.lease(id).is_some_and(|own| own.granted == lease.granted);
            let mut missing = Vec::new();
            // The restored leases that will lack one of these locks.
            let mut outdated = Vec::from_iter(is_same_lease.then_some(id));
            for entry in later.keys_of_lease(id) {
                match self.get(entry.key_bytes(), later.time_ms()).map(Entry::lease) {
                    Some(own) if is_same_lease && own == entry.lease() => {}
                    Some(None) => left_out.push(entry.key_bytes().into()),
                    _ if !self.can_lease(entry) => left_out.push(entry.key_bytes().into()),
                    earlier => {
                        outdated.extend(earlier.flatten().map(NonZeroU64::get));
                        missing.push(entry);
                    }
                }
            }
            if !missing.is_empty() {
                self.revision = self.revision.max(later.revision);
                let kept_id = self.grant_in_place_of(id, lease);
                self.put_with_lease(&missing, kept_id, later);
                for id in outdated {
                    self.prevent_renewal(id);
                }
            }
        }
        left_out
    }

    fn can_lease(&self, entry: &Entry) -> bool {
        self.level >= if entry.has_binary_key() { FeatureLevel::BINARY_KEYS } else { FeatureLevel::LEASES }
    }

    /// Returns the id of a lease that lasts at least as long as this one, and that its holder cannot renew.
    fn grant_in_place_of(&mut self, id: u64, lease: &Lease) -> u64 {
        // The key of an etcd lock ends with the id of its lease. Such a lease becomes inherited, so it can keep that id.
        let keeps_id =
            lease.is_of_etcd(id) && self.level >= FeatureLevel::ENDED_LEASES && self.lease(id).is_none();

        self.revision += 1;
        while self.revision == id || self.lease(self.revision).is_some() {
            self.revision += 1;
        }
        let kept_id = if keeps_id { id } else { self.revision };
        // Earlier access rules may lack the owner or its permission, and the leader would then end the lease.
        let kept = Lease { owner: ANONYMOUS.into(), ttl_ms: lease.ttl_ms, granted: self.revision };
        self.keys.leases.insert(kept_id, kept);
        kept_id
    }

    /// Makes a restored lease [inherited](Self::is_inherited). Otherwise its holder could go on renewing it, and would
    /// not learn that some of its locks are about to expire.
    fn prevent_renewal(&mut self, id: u64) {
        if self.level < FeatureLevel::ENDED_LEASES {
            return;
        }
        let Some(lease) = self.lease(id).cloned() else { return };
        if !lease.is_of_etcd(id) {
            self.revision += 1;
            self.keys.leases.remove(id);
            self.keys.leases.insert(id, Lease { granted: self.revision, ..lease });
        }
    }

    /// Writes these entries of `later` at one revision. They keep their fencing tokens.
    fn put_with_lease(&mut self, entries: &[&Entry], lease: u64, later: &Self) {
        self.revision += 1;
        let mut changes = Changes::default();
        for entry in entries {
            let (mut created, _) = later.revisions_of(entry);
            if self.level < FeatureLevel::CREATION_ORDER {
                // Release 0.17 reads an earlier revision as the base revision, and must compute the same state.
                created = created.max(self.keys.base_revision());
            }
            let lease = NonZeroU64::new(lease);
            let attributes = Attributes { lease, created, modified: self.revision, ..entry.attributes() };
            let kept = entry.with_attributes(attributes);
            let replaced = self.keys.put(kept.clone());
            changes.put(kept, replaced);
        }
        self.keys.settle();

        let author = ["", "", HISTORY_MESSAGE];
        let source = Source { at: self.moment(), author, is_restore: false, level: self.level };
        self.key_history.record(&changes, &self.keys, source);
    }
}

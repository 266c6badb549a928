//! Compares the views before and after a step. No check knows what a step should do to the keys.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;

use crate::clients::{Answer, Outcome};
use crate::rows::Effect;
use crate::steps::{NO_TEXT, RULES_KEY, Step};
use crate::views::{Entry, Keys, State};

/// The most characters of a finding, which may quote large values.
const DETAIL_LEN_MAX: usize = 600;

/// The owner of the locks whose user has lost them in a restore.
const ANONYMOUS: &str = "anonymous";

/// A broken promise.
#[derive(Clone, Debug)]
pub(crate) struct Finding {
    /// The same for all findings that may have one cause.
    pub(crate) kind: String,
    pub(crate) detail: String,
}

#[derive(Debug, Default)]
pub(crate) struct Findings(pub(crate) Vec<Finding>);

impl Findings {
    pub(crate) fn add(&mut self, kind: &str, detail: String) {
        self.0.push(Finding { kind: kind.to_owned(), detail: detail.chars().take(DETAIL_LEN_MAX).collect() });
    }

    /// Adds a finding for the first name at which two views differ.
    pub(crate) fn compare<V: Debug + PartialEq>(
        &mut self,
        kind: &str,
        expected: &BTreeMap<String, V>,
        found: &BTreeMap<String, V>,
    ) {
        if let Some(name) = differences(expected, found).first() {
            self.add(kind, format!("{name} is {:?}, not {:?}", found.get(*name), expected.get(*name)));
        }
    }
}

/// The names at which two views differ.
pub(crate) fn differences<'a, V: PartialEq>(
    one: &'a BTreeMap<String, V>,
    other: &'a BTreeMap<String, V>,
) -> BTreeSet<&'a str> {
    one.keys()
        .chain(other.keys())
        .filter(|name| one.get(*name) != other.get(*name))
        .map(String::as_str)
        .collect()
}

/// The values of the keys that a backup has.
pub(crate) fn unleased_values(keys: &Keys) -> BTreeMap<String, String> {
    let unleased = keys.iter().filter(|(_, entry)| entry.lease == 0);
    unleased.map(|(key, entry)| (key.clone(), entry.value.clone())).collect()
}

fn is_paused_flag(key: &str, entry: &Entry) -> bool {
    key.starts_with("flags/") && entry.value.contains(r#""targeting":{"if":[true,"#)
}

/// A step that has been taken.
pub(crate) struct Transition<'a> {
    pub(crate) step: &'a Step,
    pub(crate) answer: &'a Answer,
    pub(crate) before: &'a State,
    pub(crate) after: &'a State,
}

impl<'a> Transition<'a> {
    /// That of the row, unless the step was refused.
    pub(crate) fn effect(&self) -> Effect {
        if self.answer.is_accepted() { self.step.row.effect } else { Effect::Nothing }
    }

    pub(crate) fn changed_keys(&self) -> BTreeSet<&'a str> {
        differences(&self.before.keys, &self.after.keys)
    }

    /// A key before and after the step.
    pub(crate) fn entries(&self, key: &str) -> (Option<&'a Entry>, Option<&'a Entry>) {
        (self.before.keys.get(key), self.after.keys.get(key))
    }

    /// A refusal and a read change nothing, and in maintenance mode a client writes no value.
    pub(crate) fn check_refusal(&self, findings: &mut Findings) {
        let Self { before, after, .. } = self;
        if self.effect() == Effect::Nothing {
            findings.compare("refusal/keys-change", &before.keys, &after.keys);
            findings.compare("refusal/rights-change", &before.rights, &after.rights);
            if before.leases != after.leases {
                findings
                    .add("refusal/leases-change", format!("{:?} became {:?}", before.leases, after.leases));
            }
            if before.prefixes != after.prefixes || before.history != after.history {
                findings.add(
                    "refusal/history-changes",
                    format!("{:?} became {:?}", before.prefixes, after.prefixes),
                );
            }
        }
        if self.step.is_in_maintenance {
            // Leases and locks may be given back.
            let had_no_lease = |key: &&str| before.keys.get(*key).is_none_or(|old| old.lease == 0);
            for key in self.changed_keys().into_iter().filter(had_no_lease) {
                findings
                    .add("refusal/maintenance-changes-keys", format!("{key} is {:?}", after.keys.get(key)));
            }
        }
    }

    /// No key changes on behalf of a user who may not write it.
    pub(crate) fn check_rights(&self, findings: &mut Findings) {
        let actor = self.step.actor;
        for key in self.changed_keys() {
            let (old, new) = self.entries(key);
            // A lease may let go of a key that it must not delete.
            let is_released = old
                .zip(new)
                .is_some_and(|(old, new)| old.lease != 0 && new.lease == 0 && old.value == new.value);
            if !self.before.allows(actor, "write", key) && !is_released {
                let is_own = old
                    .and_then(|old| self.before.leases.get(&old.lease))
                    .is_some_and(|owner| owner == actor);
                let kind = if is_own { "rights/lease-changes-key" } else { "rights/write-without-grant" };
                findings
                    .add(kind, format!("{actor} may not write {key}, which went from {old:?} to {new:?}"));
            }
            if let Some(new) = new
                && old.is_none_or(|old| old.lease != new.lease)
                && let Some(owner) = self.after.leases.get(&new.lease)
                && owner != ANONYMOUS
                && !self.after.allows(owner, "write", key)
            {
                findings.add(
                    "rights/queue-writes-key",
                    format!("{owner} may not write {key}, and has got it: {new:?}"),
                );
            }
        }
    }

    /// A client of etcd's API believes that it has its locks and registrations while its lease lasts.
    pub(crate) fn check_leases(&self, etcd_leases: &BTreeSet<u64>, findings: &mut Findings) {
        for (key, entry) in &self.after.keys {
            if entry.lease != 0 && !self.after.leases.contains_key(&entry.lease) {
                findings.add("locks/key-outlives-lease", format!("{key} is {entry:?}"));
            }
        }
        for (lease, owner) in &self.after.leases {
            if owner != ANONYMOUS && !self.after.rights.contains_key(owner) {
                findings
                    .add("locks/lease-outlives-user", format!("{owner} is gone, and has the lease {lease}"));
            }
        }
        let kind = match self.effect() {
            Effect::Clear => "locks/holder-unaware-of-clear",
            Effect::BreakLock => "locks/holder-unaware-of-break",
            _ => return,
        };
        for key in self.changed_keys() {
            let (old, new) = self.entries(key);
            if let Some(&Entry { lease, .. }) = old
                && etcd_leases.contains(&lease)
                && new.is_none_or(|new| new.lease != lease)
                && self.after.leases.contains_key(&lease)
            {
                findings.add(kind, format!("the lease {lease} has lost {key}, and lasts"));
            }
        }
    }

    /// A lease of etcd's API from before a rebuild gets no further key.
    pub(crate) fn check_inherited(&self, inherited: &BTreeSet<u64>, findings: &mut Findings) {
        for key in self.changed_keys() {
            let (old, new) = self.entries(key);
            if let Some(new) = new
                && inherited.contains(&new.lease)
                && old.is_none_or(|old| old.lease != new.lease)
            {
                findings.add("locks/inherited-lease-takes-key", format!("{key} is {new:?}"));
            }
        }
    }

    /// A service can register itself under a managed prefix.
    pub(crate) fn check_registration(&self, lease: Option<u64>, findings: &mut Findings) {
        let Step { actor, key, .. } = self.step;
        let has_lease =
            lease.and_then(|lease| self.before.leases.get(&lease)).is_some_and(|owner| owner == actor);
        let is_new = !self.before.keys.contains_key(key) && self.before.history_of(key).next().is_none();
        let is_due = has_lease && is_new && self.before.allows(actor, "write", key);
        if is_due && self.answer.outcome != Outcome::NoLogin && !self.after.keys.contains_key(key) {
            findings.add("history/registration-refused", format!("{key}: {}", self.answer.content));
        }
    }

    /// All protocols serve the stored flags, and no flag loses its rule.
    pub(crate) fn check_flags(&self, findings: &mut Findings) {
        let Some(flags) = &self.after.flags else { return };
        let stored = self.after.keys.iter().filter(|(key, _)| *key != RULES_KEY && !key.contains(NO_TEXT));
        let stored: BTreeMap<_, _> =
            stored.filter_map(|(key, entry)| Some((key.strip_prefix("flags/")?, entry))).collect();
        for (name, entry) in &stored {
            let problem = flags.problems.get(*name);
            let served = flags.synced.get(*name);
            if problem.is_none_or(|problem| problem.is_empty() != served.is_some()) {
                findings.add(
                    "flags/protocols-differ",
                    format!("{name} has the problem {problem:?}, and is {served:?}"),
                );
            }
            let written: serde_json::Value = serde_json::from_str(&entry.value).unwrap_or_default();
            let Some(served) = served else {
                self.check_left_out(name, problem, findings);
                continue;
            };
            if ["state", "variants", "defaultVariant"].iter().any(|field| served[field] != written[field]) {
                findings.add(
                    "flags/another-is-served",
                    format!("{name} is {written}, but is served as {served}"),
                );
            }
            let evaluated = flags.evaluated.get(*name);
            let has_variant = |result: &serde_json::Value| {
                result["variant"]
                    .as_str()
                    .is_some_and(|variant| written["variants"][variant] == result["value"])
            };
            if !evaluated.is_some_and(has_variant) {
                findings.add(
                    "flags/protocols-differ",
                    format!("{name} is {written}, and OFREP has {evaluated:?}"),
                );
            }
        }
        for name in flags.synced.keys().filter(|name| !stored.contains_key(name.as_str())) {
            findings.add("flags/another-is-served", format!("{name} is not stored"));
        }
        for name in flags.evaluated.keys().filter(|name| !flags.synced.contains_key(*name)) {
            findings.add("flags/protocols-differ", format!("only OFREP has {name}"));
        }
    }

    /// A flag may be written before its rule, and is left out until then.
    fn check_left_out(&self, name: &str, problem: Option<&String>, findings: &mut Findings) {
        let was_served = self.before.flags.as_ref().is_some_and(|flags| flags.synced.contains_key(name));
        let (old, new) = self.entries(&format!("flags/{name}"));
        let is_same = old.map(|old| &old.value) == new.map(|new| &new.value);
        // A deletion of the whole set in pages takes the rules first, because they sort before their flags.
        let is_next_to_go = self.step.text.starts_with("delrange flags/* limit ");
        if was_served && is_same && !is_next_to_go && !self.effect().replaces_all_keys() {
            findings.add("flags/flag-vanishes", format!("{name} is no longer served: {problem:?}"));
        }
    }

    /// A restart, another leader and a rebuild from the archive keep everything.
    pub(crate) fn check_continuity(&self, findings: &mut Findings) {
        let Self { before, after, .. } = self;
        if after.revision < before.revision {
            findings
                .add("recovery/revision-falls", format!("from {} to {}", before.revision, after.revision));
        }
        if self.effect() != Effect::NewLeader {
            return;
        }
        let contents = |state: &State| -> BTreeMap<_, _> {
            state.keys.iter().map(|(key, entry)| (key.clone(), (entry.value.clone(), entry.lease))).collect()
        };
        findings.compare("recovery/keys-differ", &contents(before), &contents(after));
        findings.compare("recovery/rights-differ", &before.rights, &after.rights);
        if before.leases != after.leases {
            findings.add("recovery/leases-differ", format!("{:?} became {:?}", before.leases, after.leases));
        }
        if before.prefixes != after.prefixes || before.history != after.history {
            findings.add(
                "recovery/history-differs",
                format!("{:?} became {:?}", before.prefixes, after.prefixes),
            );
        }
        if before.flags != after.flags {
            findings.add("recovery/flags-differ", format!("{:?} became {:?}", before.flags, after.flags));
        }
    }

    /// A restore gives the keys of its backup. Other keys with a lease keep their values and fencing tokens.
    pub(crate) fn check_restore(&self, backup: &BTreeMap<String, String>, findings: &mut Findings) {
        let held = self.before.keys.iter().filter(|(key, old)| old.lease != 0 && !backup.contains_key(*key));
        for (key, old) in held {
            let is_kept = match self.after.keys.get(key) {
                Some(new) => new.value == old.value && new.created == old.created,
                // A waiter leaves its queue when its user loses the permission.
                None => {
                    !self.after.leases.contains_key(&old.lease) && key.ends_with(&format!("/{:x}", old.lease))
                }
            };
            if !is_kept {
                findings.add(
                    "locks/restore-takes-lock",
                    format!("{key} was {old:?}, and is {:?}", self.after.keys.get(key)),
                );
            }
        }

        let mut expected = backup.clone();
        expected.retain(|key, _| self.after.keys.get(key).is_none_or(|entry| entry.lease == 0));
        // Paused flags stay, and the shared rules that they use may join those of the backup.
        for (key, old) in self.before.keys.iter().filter(|(key, old)| is_paused_flag(key, old)) {
            expected.insert(key.clone(), old.value.clone());
            if let Some(rules) = self.after.keys.get(RULES_KEY).filter(|_| old.value.contains("$ref")) {
                expected.insert(RULES_KEY.to_owned(), rules.value.clone());
            }
        }
        findings.compare("recovery/restore-differs", &expected, &unleased_values(&self.after.keys));
    }
}

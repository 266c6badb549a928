//! The part of the access rules that logins through issuers depend on. `vaylix-services` verifies the tokens.

use std::collections::BTreeSet;

use vaylix_engine::dump::identity::{Issuer, NoOwner, Rule, Target, claims};
use vaylix_proto::Text;

use crate::record::Person;
use crate::{JwtProof, Policy};

impl Policy {
    /// Whether the rule and the key that accepted a JWT for this user are still in force.
    pub(super) fn trusts(&self, proof: &JwtProof, user: &str) -> bool {
        let Some(rule) = self.trust_rules.get(&*proof.rule) else { return false };
        let Some(issuer) = self.issuers.get(&*rule.issuer) else { return false };
        let satisfies = |conditions: &[(String, String)]| match &proof.claims_json {
            Some(claims_json) => claims::may_satisfy(claims_json, conditions),
            None => claims::implies(&rule.conditions, conditions),
        };
        matches!(&rule.target, Target::User(name) if name == user)
            && proof.issued_at_ms > rule.reset_at_ms
            && issuer.keys.iter().any(|key| key.fingerprint == proof.key)
            && self.why_disabled(rule).is_none()
            && !self.is_reset(&issuer.url, &proof.key, proof.issued_at_ms, satisfies)
    }

    /// Whether no role of a person comes from a disabled rule. An earlier release may have granted one, and
    /// it stays in the user's record until [`settle_trust`](Self::settle_trust) runs.
    pub(super) fn trusts_person(&self, person: &Person) -> bool {
        let mut rules = person.rules.iter().filter_map(|id| self.trust_rules.get(&**id));
        rules.all(|rule| self.why_disabled(rule).is_none())
    }

    /// Why a rule admits nobody. Such a rule was stored by an earlier release, or comes from a backup.
    pub fn why_disabled(&self, rule: &Rule) -> Option<NoOwner> {
        rule.check_owner(self.issuers.get(&*rule.issuer)?).err()
    }

    /// The ids of the rules that admit nobody, with the reasons.
    pub fn disabled_trust_rules(&self) -> impl Iterator<Item = (&Text, NoOwner)> {
        self.trust_rules.iter().filter_map(|(id, rule)| Some((id, self.why_disabled(rule)?)))
    }

    /// Gives a new rule of `issuer` the latest reset that it [inherits](Rule::inherit_reset) from these
    /// rules, unless resets have records of their own.
    pub fn pass_on_reset(&self, rule: &mut Rule, issuer: &Issuer) {
        if self.records_revocations {
            return;
        }
        let is_alias = |name: &str| self.issuers.get(name).is_some_and(|other| other.is_alias_of(issuer));
        rule.inherit_reset(self.trust_rules.values(), is_alias);
    }

    /// Whether this user logs in through single sign-on.
    pub fn is_person(&self, name: &str) -> bool {
        self.users.get(name).is_some_and(|user| user.person.is_some())
    }

    /// Removes the rules whose issuer, user or role is gone, gives each person the roles of their remaining rules, and
    /// ends the logins of people without one. Call it after any change that can affect a rule.
    pub fn settle_trust(&mut self) {
        let index = self.index();
        let Self { users, roles, tokens, issuers, trust_rules, .. } = self;
        trust_rules.retain(|_, rule| {
            let has_target = match &rule.target {
                Target::User(name) => users.get(&**name).is_some_and(|user| user.person.is_none()),
                Target::Role(name) => roles.contains_key(&**name),
            };
            has_target && issuers.contains_key(&*rule.issuer)
        });

        for name in &index.people {
            let Some(mut user) = users.get(name).cloned() else { continue };
            let Some(person) = &mut user.person else { continue };
            let applies = |rule: &Rule| {
                let issuer = issuers.get(&*rule.issuer);
                issuer
                    .is_some_and(|issuer| issuer.url == person.issuer_url && rule.check_owner(issuer).is_ok())
            };
            let mut granted = BTreeSet::new();
            person.rules.retain(|id| match trust_rules.get(&**id) {
                Some(rule @ Rule { target: Target::Role(role), .. }) if applies(rule) => {
                    granted.insert(role.clone());
                    true
                }
                _ => false,
            });
            user.roles = granted;
            // An unchanged record stays shared with the earlier rules.
            if users.get(name) != Some(&user) {
                users.insert(name.clone(), user);
            }
        }

        let has_rule = |name: &str| {
            users
                .get(name)
                .and_then(|user| user.person.as_ref())
                .is_some_and(|person| !person.rules.is_empty())
        };
        for id in &index.logins {
            if tokens.get(id).is_some_and(|token| !has_rule(&token.user)) {
                tokens.remove(id);
            }
        }
    }
}

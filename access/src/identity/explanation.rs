//! Tells an administrator why a JWT is or is not accepted.

use std::collections::BTreeSet;

use arc_swap::Guard;
use vaylix_engine::dump::identity::{Rule, Target};
use vaylix_proto::OperationKind;

use super::Issuers;
use super::matching::{self, Mismatch};
use super::verification::{self, NO_RULE, Purpose, Unverified, Verified, WRONG_AUDIENCE};
use crate::core::{CallFuture, Caller, Operation, Policy};

/// Rules that do not match and are listed.
const MISMATCHES_LISTED_MAX: usize = 100;

/// What a JWT gets, and why.
#[derive(Clone, Debug, Default)]
pub struct Explanation {
    /// The user of a program with this token.
    pub user: Option<String>,
    /// The roles of a person with this ID token.
    pub roles: BTreeSet<String>,
    /// The reason as in the audit log, and a sentence; none if the token is accepted.
    pub refusal: Option<(&'static str, String)>,
    /// The name of the issuer; empty if it is unknown.
    pub issuer: String,
    /// The claims as the token states them; empty if it cannot be parsed.
    pub claims_json: String,
    /// Rules with their ids, and why each does not match. Those that match come first.
    pub rules: Vec<(String, Rule, Option<String>)>,
}

impl Issuers {
    /// Checks a token as a login would, without logging in.
    pub fn explain<'a>(
        &'a self,
        caller: &'a mut Caller,
        token: String,
        user: Option<String>,
    ) -> CallFuture<'a, Explanation> {
        caller.operate(Operation::new(OperationKind::CheckJwt), move |gateway| async move {
            drop(gateway.policy_with_users()?);
            // Fetches the keys if the token has a new one.
            drop(self.verify(&token, user.as_deref()).await?);
            let policy = Guard::into_inner(gateway.policy()?);
            Ok(gateway.long_reads.run(move || explain(&policy, &token, user.as_deref())).await?)
        })
    }
}

pub(super) fn explain(policy: &Policy, token: &str, user: Option<&str>) -> Explanation {
    let claims_json = Unverified::parse(token).map(|parsed| parsed.claims.to_string()).unwrap_or_default();
    let mut explanation = Explanation { claims_json, ..Explanation::default() };
    let as_program = verification::verify(policy, token, Purpose::Program).unwrap_or_default();
    let as_person = verification::verify(policy, token, Purpose::Person).unwrap_or_default();
    for verified in &as_person {
        explanation.roles.extend(matching::rules(policy, verified).filter_map(
            |(_, rule)| match &rule.target {
                Target::Role(role) => Some(role.clone()),
                Target::User(_) => None,
            },
        ));
    }
    let details = match verification::of_program(policy, token, user) {
        Ok(accepted) => {
            explanation.user = Some(accepted.user.to_string());
            accepted.details
        }
        Err(rejection) => {
            explanation.refusal = match rejection.reason {
                _ if !explanation.roles.is_empty() => None,
                WRONG_AUDIENCE if !as_person.is_empty() => {
                    Some((NO_RULE, "no trust rule gives this person a role".to_owned()))
                }
                reason => Some((reason, rejection.explanation)),
            };
            rejection.details
        }
    };
    let issuer = details.into_iter().find(|(name, _)| *name == "issuer");
    explanation.issuer = issuer.map(|(_, name)| name.to_string()).unwrap_or_default();

    let mut mismatches = Vec::new();
    for (id, rule) in &policy.trust_rules {
        let candidates = if matches!(rule.target, Target::User(_)) { &as_program } else { &as_person };
        let Some(verified) = candidates.iter().find(|verified| *verified.issuer == rule.issuer) else {
            continue;
        };
        match mismatch(rule, verified, user) {
            None => explanation.rules.push((id.to_string(), rule.clone(), None)),
            why if mismatches.len() < MISMATCHES_LISTED_MAX => {
                mismatches.push((id.to_string(), rule.clone(), why))
            }
            _ => {}
        }
    }
    explanation.rules.extend(mismatches);
    explanation
}

fn mismatch(rule: &Rule, token: &Verified<'_>, user: Option<&str>) -> Option<String> {
    match (matching::mismatch(rule, token), &rule.target) {
        (Some(Mismatch::Reset), _) => Some("the token was issued before the rule was reset".to_owned()),
        (Some(Mismatch::Condition { claim, value }), _) => {
            let found = matching::describe(&token.claims, claim);
            let is_present = matching::claim(&token.claims, claim).is_some();
            Some(if is_present { format!("{found}, not {value:?}") } else { found })
        }
        (None, Target::User(name)) if user.is_some_and(|user| user != name) => {
            Some("the rule is for another user".to_owned())
        }
        (None, _) => None,
    }
}

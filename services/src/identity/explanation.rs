//! Tells an administrator why a JWT is or is not accepted.

use std::collections::BTreeSet;

use arc_swap::Guard;
use vaylix_engine::dump::identity::{Rule, Target, claims};
use vaylix_gateway::for_services::{Operation, Rejection};
use vaylix_gateway::{CallFuture, Caller};
use vaylix_policy::Policy;
use vaylix_proto::{OperationKind, jwt};

use super::Issuers;
use super::matching::{self, Mismatch};
use super::people::{self, Admitted};
use super::sign_on::verify_id_token;
use super::verification::{self, NO_RULE, Purpose, Unverified, Verified, WRONG_AUDIENCE};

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
    // A login treats any other text as a password.
    if !jwt::is_jwt(token) {
        return Explanation { refusal: Some(("malformed", not_a_jwt(token))), ..Explanation::default() };
    }

    let claims_json = Unverified::parse(token).map(|parsed| parsed.claims.to_string()).unwrap_or_default();
    let rules = rule_results(policy, token, user);
    let matches_role_rule =
        rules.iter().any(|(_, rule, mismatch)| mismatch.is_none() && matches!(rule.target, Target::Role(_)));
    let mut explanation = Explanation { claims_json, rules, ..Explanation::default() };

    let as_program = verification::of_program(policy, token, user);
    let as_person = admit_person(policy, token);
    if let Ok((_, admitted)) = &as_person {
        explanation.roles.clone_from(&admitted.roles);
    }

    let details = match (as_program, as_person) {
        (Ok(accepted), _) => {
            explanation.user = Some(accepted.user.to_string());
            accepted.details
        }
        (Err(_), Ok((verified, _))) => verified.details(),
        (Err(of_program), Err(of_person)) => {
            // Programs and people may share an audience. The rules then show for whom the token is meant.
            let is_for_person = of_program.reason == WRONG_AUDIENCE || matches_role_rule;
            let rejection = if is_for_person { of_person } else { of_program };
            explanation.refusal = Some((rejection.reason, rejection.explanation));
            rejection.details
        }
    };

    let issuer = details.into_iter().find(|(name, _)| *name == "issuer");
    explanation.issuer = issuer.map(|(_, name)| name.to_string()).unwrap_or_default();
    explanation
}

/// Says why a text does not have the form of a JWT. It must not quote the text, which may be a secret.
fn not_a_jwt(text: &str) -> String {
    let hint = if text.split_whitespace().any(|word| word.eq_ignore_ascii_case("bearer")) {
        "enter only the token, without `Bearer`"
    } else if text.contains(char::is_whitespace) {
        "it contains a space or a line break"
    } else {
        "expected three base64url parts separated by dots"
    };

    format!("the text is not a JWT: {hint}")
}

/// Makes the decisions of a person's login. Only the nonce is not checked, because no login is in progress.
fn admit_person<'p>(policy: &'p Policy, token: &str) -> Result<(Verified<'p>, Admitted<'p>), Rejection> {
    let verified = verify_id_token(policy, token)?;

    match people::admit(policy, &verified) {
        Ok(admitted) => Ok((verified, admitted)),
        // The login's message addresses the person, not an administrator.
        Err(rejection) if rejection.reason == NO_RULE => {
            Err(verified.reject(NO_RULE, "no trust rule gives this person a role"))
        }
        Err(rejection) => Err(rejection),
    }
}

/// The content of [`Explanation::rules`].
fn rule_results(policy: &Policy, token: &str, user: Option<&str>) -> Vec<(String, Rule, Option<String>)> {
    let as_program = verification::verify(policy, token, Purpose::Program).unwrap_or_default();
    let as_person = verification::verify(policy, token, Purpose::Person).unwrap_or_default();

    let mut results = Vec::new();
    let mut mismatches = Vec::new();
    for (id, rule) in &policy.trust_rules {
        let candidates = if matches!(rule.target, Target::User(_)) { &as_program } else { &as_person };
        let Some(verified) = candidates.iter().find(|verified| *verified.issuer == rule.issuer) else {
            continue;
        };
        match mismatch(policy, rule, verified, user) {
            None => results.push((id.to_string(), rule.clone(), None)),
            why if mismatches.len() < MISMATCHES_LISTED_MAX => {
                mismatches.push((id.to_string(), rule.clone(), why))
            }
            _ => {}
        }
    }
    results.extend(mismatches);
    results
}

fn mismatch(policy: &Policy, rule: &Rule, token: &Verified<'_>, user: Option<&str>) -> Option<String> {
    match (matching::mismatch(policy, rule, token), &rule.target) {
        (Some(Mismatch::Disabled(reason)), _) => Some(format!("the rule admits nobody: {reason}")),
        (Some(Mismatch::Reset), _) => {
            Some("the token was issued before a reset that applies to it".to_owned())
        }
        (Some(Mismatch::Condition { claim, value }), _) => {
            let found = matching::describe(&token.claims, claim);
            let is_present = claims::find(&token.claims, claim).is_some();
            Some(if is_present { format!("{found}, not {value:?}") } else { found })
        }
        (None, Target::User(name)) if user.is_some_and(|user| user != name) => {
            Some("the rule is for another user".to_owned())
        }
        (None, _) => None,
    }
}

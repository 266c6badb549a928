//! Compares the claims of a verified token with trust rules.

use serde_json::Value;
use vaylix_engine::dump::identity::{NoOwner, Rule, Target, claims};
use vaylix_policy::Policy;
use vaylix_proto::Text;
use vaylix_proto::api_token::redact;

use super::verification::Verified;

/// The characters of a claim that a message quotes.
const QUOTED_CHARS_MAX: usize = 200;

/// Why a rule does not match.
pub(super) enum Mismatch<'r> {
    /// The rule matches no token.
    Disabled(NoOwner),
    /// The token was issued before a reset that applies to it.
    Reset,
    Condition {
        claim: &'r str,
        value: &'r str,
    },
}

/// The rules of the token's issuer that match it, with their ids.
pub(super) fn rules<'p>(
    policy: &'p Policy,
    token: &Verified<'_>,
) -> impl Iterator<Item = (&'p Text, &'p Rule)> {
    policy
        .trust_rules
        .iter()
        .filter(|(_, rule)| *token.issuer == rule.issuer && mismatch(policy, rule, token).is_none())
}

pub(super) fn mismatch<'r>(policy: &Policy, rule: &'r Rule, token: &Verified<'_>) -> Option<Mismatch<'r>> {
    if let Some(reason) = policy.why_disabled(rule) {
        return Some(Mismatch::Disabled(reason));
    }

    if let Some((claim, value)) = claims::unmet(&token.claims, &rule.conditions) {
        return Some(Mismatch::Condition { claim, value });
    }

    let is_for_program = matches!(rule.target, Target::User(_));
    let is_reset = token.issued_at_ms <= rule.reset_at_ms || is_for_program && token.is_reset(policy);
    is_reset.then_some(Mismatch::Reset)
}

/// The shortened value of a claim, or its absence, for a message.
pub(super) fn describe(claims: &Value, name: &str) -> String {
    match claims::find(claims, name).map(Value::to_string) {
        Some(found) => {
            let more = if found.chars().count() > QUOTED_CHARS_MAX { "…" } else { "" };
            format!("{name} is {:.QUOTED_CHARS_MAX$}{more}", redact(&found))
        }
        None if name == "email" => "the token has no verified email".to_owned(),
        None => format!("the token has no claim {name}"),
    }
}

//! Warns when a single command loses the reset of a trust rule. [`crate::access::resets`] has the rules.

use vaylix_admin_proto::v1::{ClaimCondition, ListTrustRulesRequest, TrustRule};
use vaylix_proto::Code;

use crate::access::model::{Condition, Link, Object, Rule, StoredRule};
use crate::access::resets::{Rules, at_risk, losses};
use crate::commands::Session;
use crate::error::Error;
use crate::output::print_status;
use crate::render::escaped;

/// The trust rules; none if the login may not list them, or if the server's release has none.
pub(in crate::commands) async fn visible_rules(session: &mut Session) -> Result<Vec<TrustRule>, Error> {
    match session.client.list(|page| ListTrustRulesRequest { page }, |all| &mut all.next_token).await {
        Ok(all) => Ok(all.rules),
        Err(error) if error.is(Code::PermissionDenied) || error.is(Code::UnsupportedRemoteCommand) => {
            Ok(Vec::new())
        }
        Err(error) => Err(error),
    }
}

/// Call it before the rules are removed.
pub(in crate::commands) fn warn_of_removal(
    present: &[TrustRule],
    is_removed: impl Fn(&TrustRule) -> bool,
) -> Result<(), Error> {
    warn(present, present.iter().filter(|rule| !is_removed(rule)))
}

/// `added` is the rule as the leader has stored it, so it shows what the leader's release has inherited.
pub(super) fn warn_of_addition(earlier: &[TrustRule], added: &TrustRule) -> Result<(), Error> {
    warn(earlier, earlier.iter().chain([added]))
}

/// A restore of users replaces all rules.
pub(in crate::commands) async fn warn_of_restore(session: &mut Session) -> Result<(), Error> {
    print(&at_risk(&visible_rules(session).await?.into_iter().map(stored_rule).collect()))
}

fn warn<'a>(before: &[TrustRule], after: impl Iterator<Item = &'a TrustRule>) -> Result<(), Error> {
    let before: Rules = before.iter().cloned().map(stored_rule).collect();
    let after: Rules = after.cloned().map(stored_rule).collect();
    print(&losses(&before, &after))
}

fn print(warnings: &[String]) -> Result<(), Error> {
    for warning in warnings {
        print_status(&format!("warning: {}", escaped(warning)))?;
    }
    Ok(())
}

pub(in crate::commands) fn stored_rule(rule: TrustRule) -> (Link, StoredRule) {
    let TrustRule { id, issuer, conditions, user, role, created_at_ms, reset_at_ms } = rule;
    let target = if user.is_empty() { Object::Role(role) } else { Object::User(user) };
    let rule = Rule { issuer, conditions: conditions.iter().map(condition).collect() };
    (Link::Trust { target, rule }, StoredRule { id, created_at_ms, reset_at_ms })
}

pub(super) fn condition(ClaimCondition { claim, value }: &ClaimCondition) -> Condition {
    Condition { claim: claim.clone(), value: value.clone() }
}

//! The users and API tokens of people. A person is the issuer's URL and the `sub` claim; the name is set only once.

use std::collections::BTreeSet;

use vaylix_engine::dump::identity::{Rule, Target};
use vaylix_policy::record::{Person, Token, User};
use vaylix_proto::{ErrorReply, Text};

use super::leader::{Request, Response};
use super::sign_on::{SignedOn, login_of};
use super::verification::{NO_RULE, Verified};
use super::{Issuers, matching};
use crate::core::auth::api_token::digest;
use crate::core::auth::jwt::Rejection;
use crate::core::auth::secret::Secret;
use crate::core::auth::session::{self, SessionChoice};
use crate::core::{CallFuture, Caller, Identity, Policy};
use crate::users::change::{API_TOKENS_PER_USER_MAX, PolicyUpdate, check_user_name};

const PEOPLE_MAX: usize = 10_000;

/// OpenID Connect Core, section 2.
const SUBJECT_BYTES_MAX: usize = 255;

/// A person is removed after this time without a login.
const UNSEEN_MS_MAX: u64 = 90 * 24 * 60 * 60 * 1000;

/// How much a refusal says about claims. gRPC sends it in a header.
const LISTED_CLAIMS_MAX: usize = 32;
const LISTED_BYTES_MAX: usize = 1000;

pub(super) const NAME_TAKEN: &str = "name_taken";

/// Stores the person of an ID token with the roles of the matching rules, and adds an API token. Without a matching rule,
/// the update ends the person's earlier logins instead. Other rejections change nothing.
pub(super) fn log_in(
    update: &mut PolicyUpdate<'_>,
    id_token: &Verified<'_>,
    (id, token): (&Text, &Secret),
    now_ms: u64,
) -> Result<SignedOn, Rejection> {
    let policy = update.policy;
    let issuer =
        policy.issuers.get(id_token.issuer).and_then(|issuer| Some((&issuer.url, issuer.login.as_ref()?)));
    let (issuer_url, login) =
        issuer.ok_or_else(|| id_token.reject(NO_RULE, "the issuer has no client id"))?;
    let is_for_people =
        |rule: &Rule| *id_token.issuer == rule.issuer && matches!(rule.target, Target::Role(_));
    let matched = matching::rules(policy, id_token).filter(|(_, rule)| is_for_people(rule));
    let rules: BTreeSet<_> = matched.map(|(id, _)| id.to_string()).collect();
    let tested = policy.trust_rules.values().filter(|rule| is_for_people(rule));
    let tested = tested.flat_map(|rule| &rule.conditions).map(|(claim, _)| claim.as_str());
    // Entra leaves out the groups of a person who has too many, and lists the claim in `_claim_names`.
    let is_omitted =
        |claim: &str| id_token.claims["_claim_names"].get(claim.trim_start_matches('/')).is_some();
    if rules.is_empty() && tested.clone().any(is_omitted) {
        let problem = "the provider left out a claim that the trust rules need, as for a person in too many groups; use app roles";
        return Err(reject_with_claims(id_token, "claims_omitted", problem, tested.collect()));
    }
    let is_same = |person: &Person| person.issuer_url == *issuer_url && person.subject == id_token.subject;
    let known = policy.users.iter().find(|(_, user)| user.person.as_ref().is_some_and(is_same));
    let no_rule =
        || reject_with_claims(id_token, NO_RULE, "no trust rule gives you a role", tested.collect());
    let name = match known {
        Some((name, _)) => name.clone(),
        None if rules.is_empty() => return Err(no_rule()),
        None => new_name(policy, id_token, &login.name_claim)?,
    };

    let next = &mut update.next;
    let has_rule = !rules.is_empty();
    // A repeated refusal must neither write nor postpone the person's removal.
    let last_login = known.and_then(|(_, user)| user.person.as_ref());
    let seen_at_ms = if has_rule { now_ms } else { last_login.map_or(now_ms, |person| person.seen_at_ms) };
    let person =
        Person { issuer_url: issuer_url.clone(), subject: id_token.subject.clone(), rules, seen_at_ms };
    next.users.entry(name.clone()).or_insert_with(|| User::new(policy.revision())).person = Some(person);
    next.settle_trust();
    if !has_rule {
        return Err(no_rule());
    }
    let mut own: Vec<_> = next.tokens.iter().filter(|(_, token)| name == token.user).collect();
    own.sort_by_key(|(_, token)| std::cmp::Reverse(token.created_at_ms));
    let replaced: Vec<_> =
        own.into_iter().skip(API_TOKENS_PER_USER_MAX - 1).map(|(id, _)| id.clone()).collect();
    next.tokens.retain(|id, _| !replaced.contains(id));
    let expires_at_ms =
        now_ms.saturating_add(login.lifetime_ms.min(policy.token_ttl_ms_max.unwrap_or(u64::MAX)));
    let record = Token {
        user: name.to_string(),
        name: "single sign-on".to_owned(),
        sha256: digest(token.expose()),
        created_at_ms: now_ms,
        expires_at_ms: Some(expires_at_ms),
        is_login: true,
    };
    next.tokens.insert(id.clone(), record);
    let roles = next.users.get(&name).into_iter().flat_map(|user| user.roles.iter().cloned()).collect();
    Ok(SignedOn { user: name.to_string(), roles, token: token.expose().to_owned(), expires_at_ms })
}

/// A rejection that shows the person's own values of these claims. It must not show the values that rules expect.
fn reject_with_claims(
    id_token: &Verified<'_>,
    reason: &'static str,
    problem: &str,
    claims: BTreeSet<&str>,
) -> Rejection {
    if claims.is_empty() {
        return id_token.reject(reason, format!("{problem} (the issuer has no rule for people)"));
    }
    let listed = shortened(claims.iter().map(|claim| matching::describe(&id_token.claims, claim)));
    let mut rejection = id_token.reject(reason, format!("{problem} ({listed})"));
    rejection.details.push(("claims", listed.into()));
    rejection
}

fn shortened(mut items: impl Iterator<Item = String>) -> String {
    let mut text = items.by_ref().take(LISTED_CLAIMS_MAX).collect::<Vec<_>>().join(", ");
    if text.len() > LISTED_BYTES_MAX || items.next().is_some() {
        text.truncate(text.floor_char_boundary(LISTED_BYTES_MAX));
        text.push('…');
    }
    text
}

/// Removes the person who has the name that this ID token needs, if that person's issuer no longer logs people in.
pub(super) fn release_name(update: &mut PolicyUpdate<'_>, id_token: &Verified<'_>) -> Option<(Text, Person)> {
    let (_, issuer, login) = login_of(update.policy).ok()?;
    let name = matching::claim(&id_token.claims, &login.name_claim)?.as_str()?;
    let former =
        update.policy.users.get(name)?.person.clone().filter(|person| person.issuer_url != issuer.url)?;
    // `settle_trust` removed the person's roles and tokens when the issuer changed.
    update.next.users.remove(name);
    Some((name.into(), former))
}

fn new_name(policy: &Policy, id_token: &Verified<'_>, claim: &str) -> Result<Text, Rejection> {
    let name = matching::claim(&id_token.claims, claim).and_then(|name| name.as_str());
    let Some(name) =
        name.filter(|name| check_user_name(name).is_ok() && id_token.subject.len() <= SUBJECT_BYTES_MAX)
    else {
        let present = shortened(id_token.claims.as_object().into_iter().flat_map(|all| all.keys().cloned()));
        let explanation = format!(
            "the ID token has no verified `{claim}` claim that can be a user name (it has {present}); an \
             administrator can change --scope or --name-claim with `vaylixctl issuer set`"
        );
        return Err(id_token.reject("no_name", explanation));
    };
    if policy.users.contains_key(name) {
        let explanation = format!("another user is named {name}; ask an administrator to drop that user");
        return Err(id_token.reject(NAME_TAKEN, explanation));
    }
    if policy.users.values().filter(|user| user.person.is_some()).count() >= PEOPLE_MAX {
        return Err(
            id_token.reject("too_many_people", format!("the cluster has its limit of {PEOPLE_MAX} people"))
        );
    }
    Ok(name.into())
}

/// Removes expired logins, and people who have not logged in for a long time.
pub(super) fn sweep(policy: &mut Policy, now_ms: u64) {
    policy.tokens.retain(|_, token| !token.is_login || !token.has_expired(now_ms));
    let is_unseen = |person: &Person| person.seen_at_ms.saturating_add(UNSEEN_MS_MAX) <= now_ms;
    policy.users.retain(|_, user| !user.person.as_ref().is_some_and(is_unseen));
    policy.settle_trust();
}

impl Issuers {
    pub(super) async fn sweep_people(self) {
        let has_people =
            self.gateway.policy().is_ok_and(|policy| policy.users.values().any(|user| user.person.is_some()));
        if !has_people {
            return;
        }
        let swept = self.change_as_node(|update| {
            sweep(&mut update.next, self.gateway.now_ms());
            Ok(())
        });
        if let Err(error) = swept.await {
            tracing::warn!(%error, "failed to remove expired logins; will retry");
        }
    }

    /// Revokes the caller's token if it is from a single sign-on, and returns whether it is.
    pub fn log_out<'a>(&'a self, caller: &'a Caller) -> CallFuture<'a, bool> {
        Box::pin(async move {
            let login = caller.client.identity().filter(|identity| identity.is_signed_on());
            let Some(id) = login.and_then(Identity::token_id) else { return Ok(false) };
            self.revoke(vec![id.to_string()]).await?;
            caller.client.info().record_logout(caller.request_id);
            Ok(true)
        })
    }

    /// Ends sessions on this node, and revokes the single sign-ons behind them. Returns the number of both.
    pub fn end_sessions<'a>(
        &'a self,
        caller: &'a mut Caller,
        choice: SessionChoice,
    ) -> CallFuture<'a, usize> {
        Box::pin(async move {
            let logins = self.logins_of(&choice)?;
            let is_one_session = matches!(choice, SessionChoice::Id(_));
            let ended = self.users.end_sessions(caller, choice).await?;
            let revoked = if logins.is_empty() { 0 } else { self.revoke(logins).await? };
            Ok(if is_one_session { ended } else { ended + revoked })
        })
    }

    /// The ids of the tokens from single sign-ons that these sessions use, or could use.
    fn logins_of(&self, choice: &SessionChoice) -> Result<Vec<String>, ErrorReply> {
        let policy = self.gateway.policy()?;
        let mut logins = policy.tokens.iter().filter(|(_, token)| token.is_login).peekable();
        Ok(match choice {
            _ if logins.peek().is_none() => Vec::new(),
            SessionChoice::User(user) => {
                logins.filter(|(_, token)| token.user == *user).map(|(id, _)| id.to_string()).collect()
            }
            SessionChoice::Id(id) => {
                let used = session::list(&self.gateway).into_iter().find(|session| session.id == *id);
                used.and_then(|session| session.token)
                    .filter(|used| logins.any(|(id, _)| id == used))
                    .into_iter()
                    .collect()
            }
        })
    }

    async fn revoke(&self, ids: Vec<String>) -> Result<usize, ErrorReply> {
        match self.ask_leader(Request::Revoke(ids)).await? {
            Response::Revoked(count) => Ok(count),
            _ => Err(crate::core::errors::unavailable()),
        }
    }
}

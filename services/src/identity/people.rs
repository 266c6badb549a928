//! The users and API tokens of people. A person is the issuer's URL and the `sub` claim; the name is set only once.

use std::collections::BTreeSet;

use vaylix_engine::dump::identity::{Issuer, Rule, Target, claims};
use vaylix_gateway::for_services::{Rejection, digest, session};
use vaylix_gateway::{CallFuture, Caller, Secret, SessionChoice};
use vaylix_policy::record::{Person, Token, User};
use vaylix_policy::{Identity, Policy};
use vaylix_proto::{ErrorReply, Text};

use super::leader::{Request, Response};
use super::sign_on::SignedOn;
use super::verification::{NO_RULE, Verified};
use super::{Issuers, matching};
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

/// A person who may log in.
pub(super) struct Admitted<'p> {
    name: Text,
    issuer_url: &'p str,
    lifetime_ms: u64,
    /// The ids of the matching trust rules.
    rules: BTreeSet<String>,
    /// The roles that those rules grant.
    pub(super) roles: BTreeSet<String>,
    /// A person of a former issuer who has the same name, and must be dropped first.
    displaced: Option<&'p Person>,
}

/// Decides whether the person of an ID token may log in. Both the login and `trust check` ask this function.
pub(super) fn admit<'p>(policy: &'p Policy, id_token: &Verified<'_>) -> Result<Admitted<'p>, Rejection> {
    let Some(Issuer { url, login: Some(login), .. }) = policy.issuers.get(id_token.issuer) else {
        return Err(id_token.reject(NO_RULE, "the issuer has no client id"));
    };

    let mut rules = BTreeSet::new();
    let mut roles = BTreeSet::new();
    for (id, rule) in matching::rules(policy, id_token) {
        if let Target::Role(role) = &rule.target {
            rules.insert(id.to_string());
            roles.insert(role.clone());
        }
    }
    if rules.is_empty() {
        return Err(reject_unmatched(policy, id_token));
    }

    let (name, displaced) = match known_name(policy, id_token) {
        Some(name) => (name.clone(), None),
        None => new_name(policy, id_token, url, &login.name_claim)?,
    };

    Ok(Admitted { name, issuer_url: url, lifetime_ms: login.lifetime_ms, rules, roles, displaced })
}

/// Stores the person of an ID token with the roles of the matching rules, and adds an API token. Without a matching rule,
/// the update ends the person's earlier logins instead. Other rejections change nothing.
pub(super) fn log_in(
    update: &mut PolicyUpdate<'_>,
    id_token: &Verified<'_>,
    (id, token): (&Text, &Secret),
    now_ms: u64,
) -> Result<SignedOn, Rejection> {
    let policy = update.policy;
    let decision = admit(policy, id_token);
    if decision.as_ref().is_err_and(|rejection| rejection.reason == NO_RULE) {
        end_logins(update, id_token);
    }

    let Admitted { name, issuer_url, lifetime_ms, rules, roles, displaced } = decision?;
    if displaced.is_some() {
        // The caller tries again after `release_name`.
        return Err(name_taken(id_token, &name));
    }

    let next = &mut update.next;
    let person = Person {
        issuer_url: issuer_url.to_owned(),
        subject: id_token.subject.clone(),
        rules,
        seen_at_ms: now_ms,
    };
    next.users.entry(name.clone()).or_insert_with(|| User::new(policy.revision())).person = Some(person);
    next.settle_trust();

    let mut own: Vec<_> = next.tokens.iter().filter(|(_, token)| name == token.user).collect();
    own.sort_by_key(|(_, token)| std::cmp::Reverse(token.created_at_ms));
    let replaced: Vec<_> =
        own.into_iter().skip(API_TOKENS_PER_USER_MAX - 1).map(|(id, _)| id.clone()).collect();
    next.tokens.retain(|id, _| !replaced.contains(id));
    let expires_at_ms = now_ms.saturating_add(lifetime_ms.min(policy.token_ttl_ms_max.unwrap_or(u64::MAX)));
    let record = Token {
        user: name.to_string(),
        name: "single sign-on".to_owned(),
        sha256: digest(token.expose()),
        created_at_ms: now_ms,
        expires_at_ms: Some(expires_at_ms),
        is_login: true,
    };
    next.tokens.insert(id.clone(), record);
    let roles = roles.into_iter().collect();
    Ok(SignedOn { user: name.to_string(), roles, token: token.expose().to_owned(), expires_at_ms })
}

/// The user name of a person who has logged in before.
fn known_name<'p>(policy: &'p Policy, id_token: &Verified<'_>) -> Option<&'p Text> {
    let issuer = policy.issuers.get(id_token.issuer)?;
    let is_same = |person: &Person| person.issuer_url == issuer.url && person.subject == id_token.subject;

    let (name, _) = policy.users.iter().find(|(_, user)| user.person.as_ref().is_some_and(is_same))?;
    Some(name)
}

/// Removes a person's roles and tokens. `seen_at_ms` stays, so that a repeated refusal neither writes nor postpones
/// the person's removal.
fn end_logins(update: &mut PolicyUpdate<'_>, id_token: &Verified<'_>) {
    let Some(name) = known_name(update.policy, id_token) else { return };

    if let Some(User { person: Some(person), .. }) = update.next.users.get_mut(name) {
        person.rules.clear();
    }
    update.next.settle_trust();
}

/// The rejection of an ID token that no rule for people matches.
fn reject_unmatched(policy: &Policy, id_token: &Verified<'_>) -> Rejection {
    let is_for_people =
        |rule: &Rule| *id_token.issuer == rule.issuer && matches!(rule.target, Target::Role(_));
    let rules = policy.trust_rules.values().filter(|rule| is_for_people(rule));
    let tested: BTreeSet<_> =
        rules.flat_map(|rule| &rule.conditions).map(|(claim, _)| claim.as_str()).collect();

    // Entra leaves out the groups of a person who has too many, and lists the claim in `_claim_names`.
    let omitted = &id_token.claims["_claim_names"];
    if tested.iter().any(|claim| omitted.get(claim.trim_start_matches('/')).is_some()) {
        let problem = "the provider left out a claim that the trust rules need, as for a person in too many groups; use app roles";
        return reject_with_claims(id_token, "claims_omitted", problem, tested);
    }

    reject_with_claims(id_token, NO_RULE, "no trust rule gives you a role", tested)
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
    let admitted = admit(update.policy, id_token).ok()?;
    let former = admitted.displaced?.clone();

    // `settle_trust` removed the person's roles and tokens when the issuer changed.
    update.next.users.remove(&admitted.name);
    Some((admitted.name, former))
}

/// The user name for a first login, and the person of a former issuer who still has that name.
fn new_name<'p>(
    policy: &'p Policy,
    id_token: &Verified<'_>,
    issuer_url: &str,
    claim: &str,
) -> Result<(Text, Option<&'p Person>), Rejection> {
    let name = claims::find(&id_token.claims, claim).and_then(|name| name.as_str());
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

    let displaced = match policy.users.get(name) {
        None => None,
        Some(User { person: Some(person), .. }) if person.issuer_url != issuer_url => Some(person),
        Some(_) => return Err(name_taken(id_token, name)),
    };

    let people = policy.users.values().filter(|user| user.person.is_some()).count();
    if displaced.is_none() && people >= PEOPLE_MAX {
        return Err(
            id_token.reject("too_many_people", format!("the cluster has its limit of {PEOPLE_MAX} people"))
        );
    }

    Ok((name.into(), displaced))
}

fn name_taken(id_token: &Verified<'_>, name: &str) -> Rejection {
    let explanation = format!("another user is named {name}; ask an administrator to drop that user");
    id_token.reject(NAME_TAKEN, explanation)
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
            _ => Err(vaylix_gateway::errors::unavailable()),
        }
    }
}

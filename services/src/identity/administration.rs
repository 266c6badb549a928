//! Changes and lists issuers, trust rules, and the limit on the lifetime of API tokens.

use std::path::Path;

use vaylix_engine::dump::identity::{Issuer, KeySource, Login, NoOwner, Rule, Target};
use vaylix_gateway::convert::{hex, now_ms};
use vaylix_gateway::for_services::{Operation, comma_list};
use vaylix_gateway::{CallFuture, Caller, errors};
use vaylix_policy::{Identity, Policy};
use vaylix_proto::{ErrorReply, OperationKind, Reply, Text};
use vaylix_rules::limits::RULES_MAX;

use super::provider::{self, URL_BYTES_MAX};
use super::rotation::FetchStatus;
use super::{Issuers, keys};
use crate::users::change::{PolicyUpdate, check_name};
use crate::users::credentials::change_rules;

const ISSUERS_MAX: usize = 32;
const RULE_ID_BYTES: usize = 6;
const CA_BYTES_MAX: usize = 64 * 1024;
/// The audience, client id, client secret, scopes and name claim together.
const SETTINGS_BYTES_MAX: usize = 8 * 1024;
const LIFETIME_MS_DEFAULT: u64 = 12 * 60 * 60 * 1000;
/// Shorter than the time after which a person who has not logged in is removed.
const LIFETIME_MS_MAX: u64 = 30 * 24 * 60 * 60 * 1000;

/// The settings of an issuer, as `SetIssuerRequest` describes them. Empty means not given.
#[derive(Default)]
#[expect(missing_docs, reason = "identity.proto documents each field")]
pub struct IssuerSettings {
    pub url: String,
    pub audience: String,
    pub kubernetes: bool,
    pub keys_json: String,
    pub ca_pem: String,
    pub client_id: String,
    pub client_secret: String,
    pub scopes: Vec<String>,
    pub name_claim: String,
    pub login_lifetime_ms: u64,
}

impl Issuers {
    /// The issuers by name, with the outcome of the leader's fetches.
    pub fn list<'a>(&'a self, caller: &'a mut Caller) -> CallFuture<'a, Vec<(String, Issuer, FetchStatus)>> {
        caller.operate(Operation::new(OperationKind::ListIssuers), |gateway| async {
            let view = |(name, issuer): (&Text, &Issuer)| {
                (name.to_string(), issuer.clone(), self.fetches.status(name))
            };
            Ok(gateway.policy_with_users()?.issuers.iter().map(view).collect())
        })
    }

    /// Creates an issuer or replaces its settings, after fetching its keys.
    pub fn set<'a>(
        &'a self,
        caller: &'a mut Caller,
        name: Text,
        settings: IssuerSettings,
    ) -> CallFuture<'a, (Issuer, FetchStatus)> {
        Box::pin(async move {
            let details = [
                ("audience", &*settings.audience),
                ("client_id", &settings.client_id),
                ("issuer", &name),
                ("url", &settings.url),
            ];
            let operation = Operation::audited(OperationKind::SetIssuer, "issuer_set", &details);
            let context = caller.authorize_operation(&operation).await?;
            let stored = async {
                drop(self.gateway.policy_with_users()?);
                check_may_trust(caller.logged_in()?)?;
                check_name(&name)?;
                let mut issuer = settings.into_issuer().map_err(errors::invalid)?;
                let is_fetched = issuer.key_source != KeySource::Uploaded;
                if is_fetched {
                    let failed =
                        |problem| errors::invalid(format_args!("cannot fetch the issuer's keys: {problem}"));
                    issuer = provider::discover(issuer).await.map_err(failed)?;
                }
                change_rules(caller, &operation, |update, _| put_issuer(&mut update.next, &name, &issuer))
                    .await?;
                if is_fetched {
                    self.fetches.restart(name.clone());
                }
                Ok::<_, ErrorReply>((issuer, self.fetches.status(&name)))
            };
            let stored = context.conclude(Box::pin(stored).await);
            caller.or_leader(stored).await
        })
    }

    /// Deletes an issuer with its rules. Returns whether there was one.
    pub fn delete<'a>(&'a self, caller: &'a mut Caller, name: Text) -> CallFuture<'a, bool> {
        let operation =
            Operation::audited(OperationKind::DeleteIssuer, "issuer_delete", &[("issuer", &name)]);
        change(caller, operation, move |update| Ok(update.next.issuers.remove(&name).is_some()))
    }

    /// The trust rules by id, each with the reason if it admits nobody.
    pub fn rules<'a>(
        &'a self,
        caller: &'a mut Caller,
    ) -> CallFuture<'a, Vec<(String, Rule, Option<NoOwner>)>> {
        caller.operate(Operation::new(OperationKind::ListTrustRules), |gateway| async {
            let policy = gateway.policy_with_users()?;
            let view = |(id, rule): (&Text, &Rule)| {
                (id.to_string(), policy.with_latest_reset(rule), policy.why_disabled(rule))
            };
            Ok(policy.trust_rules.iter().map(view).collect())
        })
    }

    /// Adds a trust rule, or finds the same one. Returns it with its id.
    pub fn add_rule<'a>(
        &'a self,
        caller: &'a mut Caller,
        issuer: String,
        mut conditions: Vec<(String, String)>,
        target: Target,
    ) -> CallFuture<'a, (String, Rule)> {
        Box::pin(async move {
            conditions.sort();
            conditions.dedup();
            let rule = Rule { issuer, conditions, target, created_at_ms: now_ms(), reset_at_ms: 0 };
            let mut random = [0; RULE_ID_BYTES];
            getrandom::fill(&mut random).map_err(|_| errors::hashing_failed())?;
            // The audit event must name the id that a repeated request gets.
            let known = same_rule(&*self.gateway.policy()?, &rule).map(|(id, _)| id);
            let id = known.unwrap_or_else(|| hex(&random));
            let listed = comma_list(rule.conditions.iter().map(|(claim, value)| format!("{claim}={value}")));
            let target = match &rule.target {
                Target::User(user) => ("target_user", &**user),
                Target::Role(role) => ("role", &**role),
            };
            let details = [("conditions", &*listed), ("issuer", &rule.issuer), ("rule", &id), target];
            let operation = Operation::audited(OperationKind::AddTrustRule, "trust_add", &details);
            let mut context = caller.authorize_operation(&operation).await?;
            let added = change_rules(caller, &operation, |update, actor| {
                let is_new = same_rule(update.policy, &rule).is_none();
                if is_new {
                    check_may_trust(actor)?;
                }
                let (id, stored) = put_rule(&mut update.next, &id, rule.clone())?;
                Ok(((id, update.policy.with_latest_reset(&stored)), is_new))
            });
            let added = added.await;

            if matches!(added, Ok((_, false))) {
                context.mark_unchanged();
            }
            let added = context.conclude(added.map(|(stored, _)| stored));
            caller.or_leader(added).await
        })
    }

    /// Removes a trust rule. Returns whether there was one.
    pub fn remove_rule<'a>(&'a self, caller: &'a mut Caller, id: Text) -> CallFuture<'a, bool> {
        let operation = Operation::audited(OperationKind::RemoveTrustRule, "trust_remove", &[("rule", &id)]);
        change(caller, operation, move |update| Ok(update.next.trust_rules.remove(&id).is_some()))
    }

    /// Makes a rule refuse the tokens that were issued until now, and ends the logins of its people. Returns whether
    /// there is such a rule. From feature level 9 on, the reset [applies to all rules](Policy::is_reset).
    pub fn reset_rule<'a>(&'a self, caller: &'a mut Caller, id: Text) -> CallFuture<'a, bool> {
        let operation = Operation::audited(OperationKind::ResetTrustRule, "trust_reset", &[("rule", &id)]);
        Box::pin(async move {
            // The change itself refuses and audits a caller without the permission.
            let is_permitted = caller.check_permission(OperationKind::ResetTrustRule).is_ok();
            let issuer_ms = if is_permitted { self.issuer_time_ms(&id).await? } else { 0 };
            change(caller, operation, move |update| Ok(reset(&mut update.next, &id, issuer_ms.max(now_ms()))))
                .await
        })
    }

    /// The maximum lifetime of new API tokens, in milliseconds.
    pub fn token_limit<'a>(&'a self, caller: &'a mut Caller) -> CallFuture<'a, Option<u64>> {
        caller.operate(Operation::new(OperationKind::GetTokenLimit), |gateway| async {
            Ok(gateway.policy_with_users()?.token_ttl_ms_max)
        })
    }

    /// Sets or removes the maximum lifetime of new API tokens.
    pub fn set_token_limit<'a>(
        &'a self,
        caller: &'a mut Caller,
        ttl_ms: Option<u64>,
    ) -> CallFuture<'a, bool> {
        let shown = ttl_ms.unwrap_or(0).to_string();
        let operation =
            Operation::audited(OperationKind::SetTokenLimit, "token_limit", &[("ttl_ms", &shown)]);
        change(caller, operation, move |update| {
            update.next.token_ttl_ms_max = ttl_ms;
            Ok(true)
        })
    }
}

/// The thief of a program's token could otherwise trust a key of their own, and keep the access.
fn check_may_trust(actor: &Identity) -> Result<(), ErrorReply> {
    if actor.is_restricted() { Err(errors::trust_by_token()) } else { Ok(()) }
}

/// Authorizes, makes and audits a change that returns whether it found its object.
fn change<'a>(
    caller: &'a mut Caller,
    operation: Operation,
    edit: impl Fn(&mut PolicyUpdate<'_>) -> Result<bool, ErrorReply> + Send + Sync + 'a,
) -> CallFuture<'a, bool> {
    Box::pin(async move {
        let context = caller.authorize_operation(&operation).await?;
        let changed = change_rules(caller, &operation, |update, _| {
            let is_found = edit(update)?;
            update.next.settle_trust();
            Ok(is_found)
        });
        let changed = changed.await;
        let reply = if matches!(changed, Ok(false)) { Reply::NotFound } else { Reply::Ok };
        caller.or_leader(context.conclude_as(reply, changed.map_err(Into::into))).await
    })
}

/// Returns whether the rule exists.
fn reset(policy: &mut Policy, id: &Text, time_ms: u64) -> bool {
    let Policy { trust_rules, users, tokens, .. } = policy;
    let Some(rule) = trust_rules.get_mut(id) else { return false };
    rule.reset_at_ms = rule.reset_at_ms.max(time_ms);

    let has_rule = |name: &str| {
        users
            .get(name)
            .and_then(|user| user.person.as_ref())
            .is_some_and(|person| person.rules.contains(&**id))
    };
    tokens.retain(|_, token| !has_rule(&token.user));
    true
}

pub(super) fn put_issuer(policy: &mut Policy, name: &Text, issuer: &Issuer) -> Result<(), ErrorReply> {
    let mut others = policy.issuers.iter().filter(|(other, _)| *other != name);
    if others.clone().count() >= ISSUERS_MAX {
        return Err(errors::quota_exceeded(format_args!("a cluster can have at most {ISSUERS_MAX} issuers")));
    }
    if let Some((other, _)) = others.find(|(_, other)| issuer.login.is_some() && other.login.is_some()) {
        return Err(errors::invalid(format_args!(
            "only one issuer can have a client id, and {other} has one"
        )));
    }
    for (id, rule) in policy.trust_rules.iter().filter(|(_, rule)| *name == rule.issuer) {
        check_target(issuer, &rule.target)
            .map_err(|problem| errors::invalid(format_args!("trust rule {id}: {problem}")))?;

        // A rule that is already disabled must not block new keys or a new client secret.
        if policy.why_disabled(rule).is_none()
            && let Err(problem) = rule.check_owner(issuer)
        {
            return Err(errors::invalid(format_args!(
                "trust rule {id}: {problem}; replace or remove that rule first"
            )));
        }
    }
    policy.issuers.insert(name.clone(), issuer.clone());
    policy.settle_trust();
    Ok(())
}

pub(super) fn put_rule(policy: &mut Policy, id: &str, mut rule: Rule) -> Result<(String, Rule), ErrorReply> {
    rule.check().map_err(errors::invalid)?;
    let issuer = policy.issuers.get(&*rule.issuer).ok_or_else(|| errors::no_such_issuer(&rule.issuer))?;
    check_target(issuer, &rule.target).map_err(errors::invalid)?;
    rule.check_owner(issuer).map_err(errors::invalid)?;
    match &rule.target {
        Target::User(user) if !policy.users.contains_key(&**user) => return Err(errors::no_such_user(user)),
        Target::User(user) if policy.is_person(user) => return Err(errors::person(user)),
        Target::Role(role) if !policy.roles.contains_key(&**role) => return Err(errors::no_such_role(role)),
        Target::User(_) | Target::Role(_) => {}
    }
    if let Some(same) = same_rule(policy, &rule) {
        return Ok(same);
    }
    if policy.trust_rules.len() >= RULES_MAX {
        return Err(errors::quota_exceeded(format_args!(
            "a cluster can have at most {RULES_MAX} trust rules"
        )));
    }
    let after_others_ms =
        policy.trust_rules.values().map(|other| other.created_at_ms.saturating_add(1)).max();
    rule.created_at_ms = rule.created_at_ms.max(after_others_ms.unwrap_or(0));
    policy.pass_on_reset(&mut rule, issuer);
    match policy.trust_rules.insert(id.into(), rule.clone()) {
        Some(_) => Err(errors::contended()),
        None => Ok((id.to_owned(), rule)),
    }
}

fn same_rule(policy: &Policy, rule: &Rule) -> Option<(String, Rule)> {
    let is_same = |other: &Rule| {
        other.issuer == rule.issuer && other.conditions == rule.conditions && other.target == rule.target
    };
    policy
        .trust_rules
        .iter()
        .find(|(_, other)| is_same(other))
        .map(|(id, other)| (id.to_string(), other.clone()))
}

fn check_target(issuer: &Issuer, target: &Target) -> Result<(), &'static str> {
    match target {
        Target::User(_) if issuer.audience.is_none() => {
            Err("a rule for a user needs an issuer with an audience")
        }
        Target::Role(_) if issuer.login.is_none() => {
            Err("a rule for a role needs an issuer with a client id")
        }
        Target::User(_) | Target::Role(_) => Ok(()),
    }
}

impl IssuerSettings {
    /// The issuer, with its keys if they are uploaded.
    pub(super) fn into_issuer(self) -> Result<Issuer, String> {
        let key_source = self.check()?;
        let Self {
            url,
            audience,
            keys_json,
            ca_pem,
            client_id,
            client_secret,
            mut scopes,
            name_claim,
            login_lifetime_ms,
            ..
        } = self;
        let audience = Some(audience).filter(|audience| !audience.is_empty());
        let keys = match key_source {
            KeySource::Uploaded => {
                keys::parse(keys_json.as_bytes(), keys::UPLOADED_USES, &url, audience.as_deref())?
            }
            KeySource::Discovery | KeySource::Kubernetes => Vec::new(),
        };
        if scopes.is_empty() {
            scopes = vec!["email".to_owned(), "profile".to_owned()];
        }
        scopes.retain(|scope| scope != "openid");
        let login = (!client_id.is_empty()).then(|| Login {
            client_id,
            client_secret,
            scopes,
            name_claim: if name_claim.is_empty() { "email".to_owned() } else { name_claim },
            lifetime_ms: if login_lifetime_ms == 0 { LIFETIME_MS_DEFAULT } else { login_lifetime_ms },
            authorization_endpoint: String::new(),
            token_endpoint: String::new(),
            posts_secret: false,
        });
        // Only certificates are stored, because the file may contain a private key too.
        let ca_pem = match ca_pem.is_empty() {
            true => ca_pem,
            false => vaylix_tls::clean_certificates(Path::new("the CA certificate"), ca_pem.as_bytes())
                .map_err(|error| error.to_string())?,
        };
        Ok(Issuer { url, audience, key_source, ca_pem, login, keys })
    }

    fn check(&self) -> Result<KeySource, &'static str> {
        let texts = [&self.audience, &self.client_id, &self.client_secret, &self.name_claim]
            .into_iter()
            .chain(&self.scopes);
        let has_login_settings = !self.client_secret.is_empty()
            || !self.scopes.is_empty()
            || !self.name_claim.is_empty()
            || self.login_lifetime_ms != 0;
        let has_keys = !self.keys_json.is_empty();
        let has_client = !self.client_id.is_empty();
        let has_ca = !self.ca_pem.is_empty();
        let is_too_long = texts.map(|text| text.len() + 1).sum::<usize>() > SETTINGS_BYTES_MAX
            || self.ca_pem.len() > CA_BYTES_MAX
            || self.url.len() > URL_BYTES_MAX;
        if is_too_long {
            Err("a setting of the issuer is too long")
        } else if self.audience.is_empty() && !has_client {
            Err("an issuer needs an audience for programs, or a client id for people")
        } else if has_login_settings && !has_client {
            Err("a client secret, scopes, a name claim and a login lifetime need a client id")
        } else if self.login_lifetime_ms > LIFETIME_MS_MAX {
            Err("a login can last at most 30 days")
        } else if self.kubernetes && (!self.url.is_empty() || has_keys || has_ca || has_client) {
            Err("an issuer for Kubernetes takes only an audience; the pod provides the rest")
        } else if self.kubernetes {
            Ok(KeySource::Kubernetes)
        } else if has_keys && (self.url.is_empty() || has_ca || has_client) {
            Err(
                "an issuer with uploaded keys takes a URL and an audience, and no CA certificate or client id",
            )
        } else if has_keys {
            Ok(KeySource::Uploaded)
        } else if provider::is_https(&self.url) && !self.url.contains('?') {
            Ok(KeySource::Discovery)
        } else {
            Err("the issuer's URL must begin with https://, and have no credentials, query or fragment")
        }
    }
}

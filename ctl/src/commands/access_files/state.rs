//! Reads what a plan depends on. A failed read is an error, and never means that something is absent.

use std::collections::BTreeSet;

use vaylix_admin_proto::v1 as api;
use vaylix_proto::Permission;

use crate::access::caller::{Caller, Login};
use crate::access::model::{FlagSet, Grant, History, Link, Object, Rule, Settings, State, StoredRule};
use crate::access::plan::Pruning;
use crate::commands::Session;
use crate::commands::identity::trust::condition;
use crate::connection::{Client, Kind};
use crate::error::Error;
use crate::password::{is_jwt, is_token};
use crate::render::escaped;

pub(super) async fn read(session: &mut Session, pruning: Pruning) -> Result<(State, Caller), Error> {
    let client = &mut session.client;
    let listed = client.call(Kind::READ, api::ListPrefixesRequest {}).await?;

    // Other logins see only some of the prefixes.
    let caller = caller(client).await?;
    if !caller.has(Permission::Inspect) {
        let user = escaped(&caller.user);
        return Err(Error::Local(format!(
            "access files require the `inspect` permission, which {user} lacks"
        )));
    }

    let mut state = State { cluster_id: listed.header.unwrap_or_default().cluster_id, ..State::default() };
    for managed in listed.prefixes {
        state.access.settings.insert(managed.prefix.clone(), settings(managed));
    }
    state.access.quotas = listed.quotas.into_iter().map(|quota| (quota.prefix, quota.quota_bytes)).collect();

    add_objects(client, &mut state).await?;
    if pruning.prune {
        state.empty_prefixes = empty_prefixes(client, &state).await?;
    }
    Ok((state, caller))
}

fn stored_rule(rule: api::TrustRule) -> (Link, StoredRule) {
    let api::TrustRule { id, issuer, conditions, user, role, created_at_ms, .. } = rule;
    let target = if user.is_empty() { Object::Role(role) } else { Object::User(user) };
    let rule = Rule { issuer, conditions: conditions.iter().map(condition).collect() };
    (Link::Trust { target, rule }, StoredRule { id, created_at_ms })
}

async fn caller(client: &mut Client) -> Result<Caller, Error> {
    let who = client.call(Kind::READ, api::GetSessionRequest {}).await?;
    let login = match client.secret() {
        _ if who.single_sign_on => Login::SingleSignOn,
        Some(secret) if is_jwt(secret) => Login::Jwt,
        Some(secret) if is_token(secret) => Login::ApiToken,
        _ => Login::Lasting,
    };
    Ok(Caller { user: who.user, roles: who.roles, permissions: who.permissions, login })
}

async fn add_objects(client: &mut Client, state: &mut State) -> Result<(), Error> {
    let roles = client.list(|page| api::ListRolesRequest { page }, |all| &mut all.next_token).await?.roles;
    let users = client.list(|page| api::ListUsersRequest { page }, |all| &mut all.next_token).await?.users;
    let rules =
        client.list(|page| api::ListTrustRulesRequest { page }, |all| &mut all.next_token).await?.rules;
    let access = &mut state.access;

    for role in roles {
        for api::Grant { permission, pattern } in role.grants {
            access
                .links
                .insert(Link::Grant { role: role.name.clone(), grant: Grant { permission, pattern } });
        }
        access.objects.insert(Object::Role(role.name));
    }

    for user in users {
        if user.single_sign_on {
            state.people.insert(user.name, user.roles);
            continue;
        }
        if user.enabled && !user.no_password {
            state.password_users.insert(user.name.clone());
        }
        access
            .links
            .extend(user.roles.into_iter().map(|role| Link::Holder { user: user.name.clone(), role }));
        access.objects.insert(Object::User(user.name));
    }

    state.rules = rules.into_iter().map(stored_rule).collect();
    access.links.extend(state.rules.keys().cloned());
    Ok(())
}

fn settings(managed: api::ManagedPrefix) -> Settings {
    let mut settings = Settings { audit: managed.audit(), ..Settings::default() };
    if managed.history() {
        settings.history = Some(History { age_ms: managed.history_ms, bytes: managed.history_bytes });
    }
    if !managed.flags.is_empty() {
        settings.flags = Some(FlagSet { name: managed.flags, bucketing: managed.bucketing });
    }
    settings.secrets.extend(managed.secrets);
    settings
}

async fn empty_prefixes(client: &mut Client, state: &State) -> Result<BTreeSet<String>, Error> {
    // The usage of a single prefix would require the `read` permission.
    let usage = client.call(Kind::READ, api::GetTeamUsageRequest::default()).await?;
    let (empty, used): (Vec<_>, Vec<_>) = usage.prefixes.into_iter().partition(|used| used.key_count == 0);

    // A truncated list omits the smallest prefixes without a quota. If it still has an empty one, those are empty too.
    if usage.truncated && empty.iter().any(|prefix| prefix.quota_bytes == 0) {
        let mut prefixes = state.access.prefixes();
        for used in &used {
            prefixes.remove(&*used.prefix);
        }
        return Ok(prefixes.into_iter().map(str::to_owned).collect());
    }
    Ok(empty.into_iter().map(|empty| empty.prefix).collect())
}

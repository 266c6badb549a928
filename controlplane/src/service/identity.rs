//! Single sign-on, issuers, trust rules, and the limit on the lifetime of API tokens.

use vaylix_admin_proto::v1::*;
use vaylix_services::identity::{
    self, BegunLogin, Explanation, FetchStatus, IssuerSettings, KeySource, Redemption, SignedOn, Target,
};

use super::access::required;
use crate::auth::{RequestAuth, header};
use crate::cookie;
use crate::error::{ApiError, Result};
use crate::pagination::page;

pub(crate) async fn get_login_options(
    auth: RequestAuth,
    _: GetLoginOptionsRequest,
) -> Result<GetLoginOptionsResponse> {
    let caller = auth.without_login()?;
    let issuer = auth.services()?.issuers.login_issuer()?.unwrap_or_default();
    Ok(GetLoginOptionsResponse { header: header(&caller), issuer })
}

pub(crate) async fn begin_login(auth: RequestAuth, request: BeginLoginRequest) -> Result<BeginLoginResponse> {
    let caller = auth.without_login()?;
    let BegunLogin { url, state, verifier } =
        auth.services()?.issuers.begin_login(&caller, &request.redirect_uri)?;
    Ok(BeginLoginResponse { header: header(&caller), url, state, verifier })
}

pub(crate) async fn finish_login(
    auth: RequestAuth,
    request: FinishLoginRequest,
) -> Result<FinishLoginResponse> {
    let FinishLoginRequest { code, verifier, redirect_uri, cookie } = request;
    if cookie {
        auth.check_cookies()?;
    }
    let caller = auth.without_login()?;
    let SignedOn { user, roles, token, expires_at_ms } =
        auth.services()?.issuers.finish_login(&caller, Redemption { code, verifier, redirect_uri }).await?;
    let response =
        FinishLoginResponse { header: header(&caller), user, roles, expires_at_ms, ..Default::default() };
    if !cookie {
        return Ok(FinishLoginResponse { token, ..response });
    }
    auth.set_cluster_cookie(&token)?;
    Ok(FinishLoginResponse { csrf_token: cookie::csrf_token(&token), ..response })
}

pub(crate) async fn list_issuers(auth: RequestAuth, _: ListIssuersRequest) -> Result<ListIssuersResponse> {
    let mut caller = auth.identify().await?;
    let issuers = auth.services()?.issuers.list(&mut caller).await?;
    let issuers = issuers.into_iter().map(|(name, stored, status)| issuer(name, stored, status)).collect();
    Ok(ListIssuersResponse { header: header(&caller), issuers })
}

pub(crate) async fn set_issuer(auth: RequestAuth, request: SetIssuerRequest) -> Result<SetIssuerResponse> {
    let settings = IssuerSettings {
        url: request.url,
        audience: request.audience,
        kubernetes: request.kubernetes,
        keys_json: request.keys_json,
        ca_pem: request.ca_pem,
        client_id: request.client_id,
        client_secret: request.client_secret,
        scopes: request.scopes,
        name_claim: request.name_claim,
        login_lifetime_ms: request.login_lifetime_ms,
    };
    let name = required("name", request.name)?;
    let mut caller = auth.identify().await?;
    let (stored, status) = auth.services()?.issuers.set(&mut caller, name.clone(), settings).await?;
    Ok(SetIssuerResponse { header: header(&caller), issuer: Some(issuer(name.to_string(), stored, status)) })
}

pub(crate) async fn delete_issuer(
    auth: RequestAuth,
    request: DeleteIssuerRequest,
) -> Result<DeleteIssuerResponse> {
    let mut caller = auth.identify().await?;
    if !auth.services()?.issuers.delete(&mut caller, required("name", request.name)?).await? {
        return Err(ApiError::missing("name", "there is no such issuer"));
    }
    Ok(DeleteIssuerResponse { header: header(&caller) })
}

pub(crate) async fn list_rules(
    auth: RequestAuth,
    request: ListTrustRulesRequest,
) -> Result<ListTrustRulesResponse> {
    let mut caller = auth.identify().await?;
    let (items, next_token) =
        page(auth.services()?.issuers.rules(&mut caller).await?, |(id, ..)| id, request.page);
    let rules = items.into_iter().map(|(id, stored, why_disabled)| TrustRule {
        disabled_reason: why_disabled.map(|reason| reason.to_string()).unwrap_or_default(),
        ..rule(id, stored)
    });
    let rules = rules.collect();
    Ok(ListTrustRulesResponse { header: header(&caller), rules, next_token })
}

pub(crate) async fn add_rule(
    auth: RequestAuth,
    request: AddTrustRuleRequest,
) -> Result<AddTrustRuleResponse> {
    let AddTrustRuleRequest { issuer, conditions, user, role } = request;
    let target = match (user.is_empty(), role.is_empty()) {
        (false, true) => Target::User(user),
        (true, false) => Target::Role(role),
        _ => return Err(ApiError::field("user", "specify either a user or a role")),
    };
    let conditions = conditions.into_iter().map(|ClaimCondition { claim, value }| (claim, value)).collect();
    let mut caller = auth.identify().await?;
    let (id, stored) = auth.services()?.issuers.add_rule(&mut caller, issuer, conditions, target).await?;
    Ok(AddTrustRuleResponse { header: header(&caller), rule: Some(rule(id, stored)) })
}

pub(crate) async fn remove_rule(
    auth: RequestAuth,
    request: RemoveTrustRuleRequest,
) -> Result<RemoveTrustRuleResponse> {
    let mut caller = auth.identify().await?;
    let is_found = auth.services()?.issuers.remove_rule(&mut caller, required("id", request.id)?).await?;
    is_found.then(|| RemoveTrustRuleResponse { header: header(&caller) }).ok_or_else(no_such_rule)
}

pub(crate) async fn reset_rule(
    auth: RequestAuth,
    request: ResetTrustRuleRequest,
) -> Result<ResetTrustRuleResponse> {
    let mut caller = auth.identify().await?;
    let is_found = auth.services()?.issuers.reset_rule(&mut caller, required("id", request.id)?).await?;
    is_found.then(|| ResetTrustRuleResponse { header: header(&caller) }).ok_or_else(no_such_rule)
}

pub(crate) async fn check_jwt(auth: RequestAuth, request: CheckJwtRequest) -> Result<CheckJwtResponse> {
    let token = required("token", request.token)?.trim().to_owned();
    let user = Some(request.user).filter(|user| !user.is_empty());
    let mut caller = auth.identify().await?;
    let Explanation { user, roles, refusal, issuer, claims_json, rules } =
        auth.services()?.issuers.explain(&mut caller, token, user).await?;
    let accepted = refusal.is_none();
    let (reason, explanation) = refusal.unwrap_or_default();
    let result = |(id, stored, mismatch): (_, _, Option<String>)| TrustRuleResult {
        rule: Some(rule(id, stored)),
        mismatch: mismatch.unwrap_or_default(),
    };
    Ok(CheckJwtResponse {
        header: header(&caller),
        accepted,
        user: user.unwrap_or_default(),
        roles: roles.into_iter().collect(),
        reason: reason.to_owned(),
        explanation,
        issuer,
        claims_json,
        rules: rules.into_iter().map(result).collect(),
    })
}

pub(crate) async fn get_token_limit(
    auth: RequestAuth,
    _: GetTokenLimitRequest,
) -> Result<GetTokenLimitResponse> {
    let mut caller = auth.identify().await?;
    let ttl_ms = auth.services()?.issuers.token_limit(&mut caller).await?.unwrap_or(0);
    Ok(GetTokenLimitResponse { header: header(&caller), ttl_ms })
}

pub(crate) async fn set_token_limit(
    auth: RequestAuth,
    request: SetTokenLimitRequest,
) -> Result<SetTokenLimitResponse> {
    let mut caller = auth.identify().await?;
    auth.services()?
        .issuers
        .set_token_limit(&mut caller, (request.ttl_ms > 0).then_some(request.ttl_ms))
        .await?;
    Ok(SetTokenLimitResponse { header: header(&caller) })
}

fn no_such_rule() -> ApiError {
    ApiError::missing("id", "there is no such trust rule")
}

fn issuer(name: String, stored: identity::Issuer, status: FetchStatus) -> Issuer {
    let key_source = match stored.key_source {
        KeySource::Discovery => "discovery",
        KeySource::Kubernetes => "kubernetes",
        KeySource::Uploaded => "uploaded",
    };
    let for_programs = Issuer {
        name,
        url: stored.url,
        audience: stored.audience.unwrap_or_default(),
        key_source: key_source.to_owned(),
        key_ids: stored.keys.into_iter().map(|key| key.kid).collect(),
        has_ca: !stored.ca_pem.is_empty(),
        fetched_at_ms: status.fetched_at_ms,
        fetch_error: status.error.unwrap_or_default(),
        ..Default::default()
    };
    let Some(login) = stored.login else { return for_programs };
    Issuer {
        client_id: login.client_id,
        has_client_secret: !login.client_secret.is_empty(),
        scopes: login.scopes,
        name_claim: login.name_claim,
        login_lifetime_ms: login.lifetime_ms,
        ..for_programs
    }
}

fn rule(id: String, stored: identity::Rule) -> TrustRule {
    let identity::Rule { issuer, conditions, target, created_at_ms, reset_at_ms } = stored;
    let (user, role) = match target {
        Target::User(user) => (user, String::new()),
        Target::Role(role) => (String::new(), role),
    };
    let conditions = conditions.into_iter().map(|(claim, value)| ClaimCondition { claim, value }).collect();
    TrustRule {
        id,
        issuer,
        conditions,
        user,
        role,
        created_at_ms,
        reset_at_ms,
        disabled_reason: String::new(),
    }
}

//! API tokens, and applications that get one.

use vaylix_admin_proto::v1::*;
use vaylix_proto::api_token;
use vaylix_services::{Caller, MemberStatus, NewToken, Services, TokenRequest, TokenView};

use super::access::{required, required_grant};
use crate::api::members::{Answers, ask_all};
use crate::auth::{RequestAuth, header};
use crate::error::{ApiError, Result};
use crate::pagination::page;

pub(crate) async fn list(auth: RequestAuth, request: ListTokensRequest) -> Result<ListTokensResponse> {
    let user = Some(request.user.clone()).filter(|user| !user.is_empty()).map(Into::into);
    let mut caller = auth.identify().await?;
    let (items, next_token) = page(
        auth.services()?.users.tokens(&mut caller, user).await?,
        |token| &token.id,
        request.page.clone(),
    );
    let tokens = items.into_iter().map(to_proto).collect();
    let mut list = ListTokensResponse { header: header(&caller), tokens, next_token, ..Default::default() };
    if request.without_last_use {
        list.tokens.iter_mut().for_each(|token| token.last_used_at_ms = 0);
        return Ok(list);
    }
    list.uses_known_since_ms = vaylix_services::token_uses_known_since_ms(caller.gateway());
    if !auth.is_forwarded() && !list.tokens.is_empty() {
        let own = caller.executor().node_id;
        let question = |member: &MemberStatus| (member.node.to_string() != own).then(|| request.clone());
        add_uses(&mut list, ask_all(&auth, &caller, question).await?);
    }
    Ok(list)
}

/// Adds the uses on other members to this node's page, and says which last uses are certain.
fn add_uses(list: &mut ListTokensResponse, Answers { given, missing, .. }: Answers<ListTokensResponse>) {
    list.missing = missing;
    let known_since = given.iter().map(|(_, page)| page.uses_known_since_ms);
    list.uses_known_since_ms = known_since.fold(list.uses_known_since_ms, u64::max);
    for token in &mut list.tokens {
        let mut have_all_answered = list.missing.is_empty();
        for (_, page) in &given {
            match page.tokens.binary_search_by(|theirs| theirs.id.cmp(&token.id)) {
                Ok(at) => token.last_used_at_ms = token.last_used_at_ms.max(page.tokens[at].last_used_at_ms),
                // A member that has not learnt of a token has not accepted it, but its page may end earlier.
                Err(at) => have_all_answered &= at < page.tokens.len() || page.next_token.is_empty(),
            }
        }
        token.last_use_known =
            have_all_answered && list.uses_known_since_ms <= token.last_used_at_ms.max(token.created_at_ms);
    }
}

pub(crate) async fn create(auth: RequestAuth, request: CreateTokenRequest) -> Result<CreateTokenResponse> {
    let CreateTokenRequest { user, name, ttl_ms } = request;
    let wanted = TokenRequest { user: required("user", user)?, name, ttl_ms: (ttl_ms > 0).then_some(ttl_ms) };
    let mut caller = auth.identify().await?;
    let new = auth.services()?.users.create_token(&mut caller, wanted).await?;
    Ok(created(&*auth.services()?, &caller, new))
}

pub(crate) async fn revoke(auth: RequestAuth, request: RevokeTokenRequest) -> Result<RevokeTokenResponse> {
    if !api_token::is_id(&request.id) {
        return Err(ApiError::field("id", "expected the 16 digits after vxt_, as shown in the token list"));
    }
    let mut caller = auth.identify().await?;
    let revoked = auth.services()?.users.revoke_token(&mut caller, request.id).await?;
    let revoked = revoked.ok_or_else(|| ApiError::missing("id", "there is no such token"))?;
    Ok(RevokeTokenResponse { header: header(&caller), info: Some(to_proto(revoked)) })
}

pub(crate) async fn create_application(
    auth: RequestAuth,
    request: CreateApplicationRequest,
) -> Result<CreateApplicationResponse> {
    let CreateApplicationRequest { name, grants, ttl_ms, no_token, accept_old_certificates } = request;
    let ttl_ms = (ttl_ms > 0).then_some(ttl_ms);
    let wanted = TokenRequest { user: required("name", name)?, name: String::new(), ttl_ms };
    if grants.is_empty() {
        return Err(ApiError::field("grants", "an application requires at least one grant"));
    }
    let grants = grants.into_iter().map(Some).map(required_grant).collect::<Result<_>>()?;
    let mut caller = auth.identify().await?;
    let new = auth
        .services()?
        .users
        .create_application(&mut caller, wanted, grants, !no_token, accept_old_certificates)
        .await?;
    let Some(new) = new else {
        return Ok(CreateApplicationResponse { header: header(&caller), ..Default::default() });
    };
    let CreateTokenResponse { header, token, info, data_plane } = created(&*auth.services()?, &caller, new);
    Ok(CreateApplicationResponse { header, token, info, data_plane })
}

fn created(services: &Services, caller: &Caller, NewToken { view, text }: NewToken) -> CreateTokenResponse {
    let (addresses, tls) = services.reports.data_plane();
    let authority = services.reports.automatic_authority().as_deref().map(vaylix_settings::pem::to_url);
    CreateTokenResponse {
        header: header(caller),
        token: text.expose().to_owned(),
        info: Some(to_proto(view)),
        data_plane: Some(DataPlane { addresses, tls, authority }),
    }
}

fn to_proto(view: TokenView) -> ApiToken {
    let TokenView { id, user, name, created_at_ms, expires_at_ms, has_expired, is_login, last_used_at_ms } =
        view;
    ApiToken {
        id,
        user,
        name,
        created_at_ms,
        expires_at_ms: expires_at_ms.unwrap_or(0),
        expired: has_expired,
        last_used_at_ms: last_used_at_ms.unwrap_or(0),
        last_use_known: false,
        single_sign_on: is_login,
    }
}

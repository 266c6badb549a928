//! API tokens, and applications that get one.

use vaylix_access::{Caller, NewToken, TokenRequest, TokenView};
use vaylix_admin_proto::v1::*;
use vaylix_proto::api_token;

use super::access::{required, required_grant};
use crate::auth::{RequestAuth, header};
use crate::error::{ApiError, Result};
use crate::pagination::page;

pub(crate) async fn list(auth: RequestAuth, request: ListTokensRequest) -> Result<ListTokensResponse> {
    let user = Some(request.user).filter(|user| !user.is_empty()).map(Into::into);
    let mut caller = auth.identify().await?;
    let (items, next_token) = page(caller.tokens(user).await?, |token| &token.id, request.page);
    Ok(ListTokensResponse {
        header: header(&caller),
        tokens: items.into_iter().map(to_proto).collect(),
        next_token,
    })
}

pub(crate) async fn create(auth: RequestAuth, request: CreateTokenRequest) -> Result<CreateTokenResponse> {
    let CreateTokenRequest { user, name, ttl_ms } = request;
    let wanted = TokenRequest { user: required("user", user)?, name, ttl_ms: (ttl_ms > 0).then_some(ttl_ms) };
    let mut caller = auth.identify().await?;
    let new = caller.create_token(wanted).await?;
    Ok(created(&caller, new))
}

pub(crate) async fn revoke(auth: RequestAuth, request: RevokeTokenRequest) -> Result<RevokeTokenResponse> {
    if !api_token::is_id(&request.id) {
        return Err(ApiError::field("id", "it is the 16 digits behind vxt_, as in the list of tokens"));
    }
    let mut caller = auth.identify().await?;
    let revoked = caller.revoke_token(request.id).await?;
    let revoked = revoked.ok_or_else(|| ApiError::missing("id", "there is no such token"))?;
    Ok(RevokeTokenResponse { header: header(&caller), info: Some(to_proto(revoked)) })
}

pub(crate) async fn create_application(
    auth: RequestAuth,
    request: CreateApplicationRequest,
) -> Result<CreateApplicationResponse> {
    let CreateApplicationRequest { name, grants, ttl_ms } = request;
    let ttl_ms = (ttl_ms > 0).then_some(ttl_ms);
    let wanted = TokenRequest { user: required("name", name)?, name: String::new(), ttl_ms };
    if grants.is_empty() {
        return Err(ApiError::field("grants", "an application needs at least one"));
    }
    let grants = grants.into_iter().map(Some).map(required_grant).collect::<Result<_>>()?;
    let mut caller = auth.identify().await?;
    let new = caller.create_application(wanted, grants).await?;
    let CreateTokenResponse { header, token, info, data_plane } = created(&caller, new);
    Ok(CreateApplicationResponse { header, token, info, data_plane })
}

fn created(caller: &Caller, NewToken { view, text }: NewToken) -> CreateTokenResponse {
    let (addresses, tls) = caller.gateway().data_plane();
    CreateTokenResponse {
        header: header(caller),
        token: text.expose().to_owned(),
        info: Some(to_proto(view)),
        data_plane: Some(DataPlane { addresses, tls }),
    }
}

fn to_proto(view: TokenView) -> ApiToken {
    let TokenView { id, user, name, created_at_ms, expires_at_ms, has_expired } = view;
    ApiToken {
        id,
        user,
        name,
        created_at_ms,
        expires_at_ms: expires_at_ms.unwrap_or(0),
        expired: has_expired,
    }
}

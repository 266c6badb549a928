//! The maximum lifetime of new API tokens.

use serde::Serialize;
use vaylix_admin_proto::v1::*;
use vaylix_proto::Code;

use super::Session;
use super::configuration::prefixes::duration;
use super::tokens::tokens;
use crate::connection::Kind;
use crate::error::Error;
use crate::output::print_status;
use crate::render::table::table;
use crate::render::{or_none, time};

/// The limit, and the valid tokens that exceed it.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Report {
    #[serde(flatten)]
    limit: GetTokenLimitResponse,
    longer_tokens: Vec<ApiToken>,
}

/// Shows the limit, after setting it to `new_ttl_ms` if that is given. 0 means no limit.
pub(super) async fn run(mut session: Session, new_ttl_ms: Option<u64>) -> Result<(), Error> {
    let limit = match new_ttl_ms {
        Some(ttl_ms) => {
            let header = session.client.call(Kind::CHANGE, SetTokenLimitRequest { ttl_ms }).await?.header;
            GetTokenLimitResponse { header, ttl_ms }
        }
        None => session.client.call(Kind::READ, GetTokenLimitRequest {}).await?,
    };
    if limit.ttl_ms == 0 {
        let report = Report { limit, longer_tokens: Vec::new() };
        return session.ui.show(&report, "the lifetime of API tokens is not limited");
    }
    let request = ListTokensRequest { without_last_use: true, ..Default::default() };
    let mut longer_tokens = tokens(&mut session, request).await?.tokens;
    longer_tokens.retain(|token| lasts_longer(token, limit.ttl_ms));
    let mut text = format!("new API tokens can last at most {}", duration(limit.ttl_ms));
    if !longer_tokens.is_empty() {
        let row = |token: &ApiToken| {
            vec![
                token.id.clone(),
                token.user.clone(),
                or_none(&token.name),
                time::timestamp(token.created_at_ms),
                time::timestamp(token.expires_at_ms),
            ]
        };
        let list = table(&["ID", "USER", "NAME", "CREATED", "EXPIRES"], longer_tokens.iter().map(row));
        text = format!("{text}; these existing tokens last longer, and remain valid:\n{list}");
    }
    session.ui.show(&Report { limit, longer_tokens }, &text)
}

/// Names `--expires` if the limit is why `answer` refuses a token that lasts `ttl_ms`, or for ever without that.
pub(super) async fn advise<T>(
    session: &mut Session,
    ttl_ms: Option<u64>,
    answer: Result<T, Error>,
) -> Result<T, Error> {
    if answer.as_ref().is_err_and(|error| error.is(Code::InvalidArguments))
        && let Ok(limit) = session.client.call(Kind::READ, GetTokenLimitRequest {}).await
        && limit.ttl_ms != 0
        && ttl_ms.is_none_or(|ttl_ms| ttl_ms > limit.ttl_ms)
    {
        print_status(&format!("note: pass --expires {} or a shorter lifetime", duration(limit.ttl_ms)))?;
    }
    answer
}

fn lasts_longer(token: &ApiToken, limit_ms: u64) -> bool {
    let never_expires = token.expires_at_ms == 0;
    !token.expired && (never_expires || token.expires_at_ms.saturating_sub(token.created_at_ms) > limit_ms)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn valid_tokens_with_a_longer_lifetime_or_none_exceed_the_limit() {
        let exceeds = |expires_at_ms, expired| {
            lasts_longer(&ApiToken { created_at_ms: 1000, expires_at_ms, expired, ..Default::default() }, 500)
        };
        assert!(exceeds(0, false) && exceeds(1501, false));
        assert!(!exceeds(1500, false) && !exceeds(1501, true));
    }
}

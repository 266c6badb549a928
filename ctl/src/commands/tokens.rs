//! API tokens, and applications that get one.
//!
//! A new token goes to standard output alone, so that a script can take it. Standard error never has it.

use std::net::SocketAddr;

use serde::Serialize;
use vaylix_admin_proto::v1::*;
use vaylix_proto::api_token;

use super::Session;
use crate::connection::Kind;
use crate::error::Error;
use crate::options::{AppVerb, TokenVerb};
use crate::output::print_status;
use crate::render::table::table;
use crate::render::{or_none, time};

/// A response with a new token, and the URL for clients.
#[derive(Serialize)]
struct WithUrl<'a> {
    #[serde(flatten)]
    response: &'a CreateTokenResponse,
    url: &'a str,
}

pub(super) async fn token(mut session: Session, verb: &TokenVerb) -> Result<(), Error> {
    match verb {
        TokenVerb::List { holder } => list(session, holder.clone().unwrap_or_default()).await,
        TokenVerb::Create { holder, name, expires, print_url } => {
            let message =
                CreateTokenRequest { user: holder.clone(), name: name.clone(), ttl_ms: expires.unwrap_or(0) };
            let answer = session.client.call(Kind::CHANGE, message).await?;
            show_new(&session, &answer, *print_url)
        }
        TokenVerb::Revoke { id } => {
            let id = api_token::id_of(id).unwrap_or(id);
            if !api_token::is_id(id) {
                return Err(Error::usage(
                    "this takes the id of a token, as in `token list`, or a whole token",
                ));
            }
            let tokens = tokens(&mut session, String::new()).await?.tokens;
            // The server refuses an unknown id, and audits the attempt.
            if let Some(token) = tokens.iter().find(|token| token.id == id) {
                let effect =
                    format!("{} will be revoked: its sessions and watches end on all nodes", describe(token));
                session.confirm(&effect, &format!("Revoke token {id}")).await?;
            } else {
                session.confirm(&format!("token {id} is not in the list"), "Revoke it all the same").await?;
            }
            session.change(RevokeTokenRequest { id: id.to_owned() }, &format!("token {id} revoked")).await
        }
    }
}

pub(super) async fn app(mut session: Session, verb: &AppVerb) -> Result<(), Error> {
    let AppVerb::Create { name, prefixes, expires, print_token } = verb;
    let reads = prefixes.read.iter().chain(&prefixes.write).map(|pattern| ("read", pattern));
    let writes = prefixes.write.iter().map(|pattern| ("write", pattern));
    let evaluations = prefixes.evaluate.iter().map(|pattern| ("evaluate", pattern));
    let grants: Vec<_> = reads.chain(writes).chain(evaluations).collect();
    let listed: Vec<_> =
        grants.iter().map(|(permission, pattern)| format!("{permission} on {pattern}")).collect();
    let grant = |(permission, pattern): (&str, &String)| Grant {
        permission: permission.into(),
        pattern: pattern.clone(),
    };
    let grants = grants.into_iter().map(grant).collect();
    let message = CreateApplicationRequest { name: name.clone(), grants, ttl_ms: expires.unwrap_or(0) };
    let CreateApplicationResponse { header, token, info, data_plane } =
        session.client.call(Kind::CHANGE, message).await?;
    print_status(&format!("user and role {name} created, with {}", listed.join(", ")))?;
    show_new(&session, &CreateTokenResponse { header, token, info, data_plane }, !print_token)
}

fn show_new(session: &Session, response: &CreateTokenResponse, as_url: bool) -> Result<(), Error> {
    let info = response.info.clone().unwrap_or_default();
    let data_plane = response.data_plane.clone().unwrap_or_default();
    let url = &url(&info.user, &response.token, &data_plane, &session.client.address());
    let until = match info.expires_at_ms {
        0 => "it is revoked".to_owned(),
        at => time::timestamp(at),
    };
    print_status(&format!("{} is valid until {until}; it cannot be shown again", describe(&info)))?;
    session.ui.show(&WithUrl { response, url }, if as_url { url } else { &response.token })
}

fn describe(token: &ApiToken) -> String {
    let name = if token.name.is_empty() { String::new() } else { format!(" ({})", token.name) };
    format!("token {}{name} of user {}", token.id, token.user)
}

/// The URL for clients. A node that listens on all of its addresses is reached at the host of `endpoint`.
fn url(user: &str, token: &str, data_plane: &DataPlane, endpoint: &str) -> String {
    let host = endpoint.rsplit_once(':').map_or(endpoint, |(host, _)| host);
    let reachable = |address: &String| match address.parse::<SocketAddr>() {
        Ok(address) if address.ip().is_unspecified() => format!("{host}:{}", address.port()),
        _ => address.clone(),
    };
    let servers: Vec<_> = data_plane.addresses.iter().map(reachable).collect();
    let escaped = |byte: u8| match byte.is_ascii_alphanumeric() || b"-._".contains(&byte) {
        true => char::from(byte).to_string(),
        false => format!("%{byte:02X}"),
    };
    let (scheme, user) = (if data_plane.tls { "vaylixs" } else { "vaylix" }, user.bytes().map(escaped));
    format!("{scheme}://{}:{token}@{}", user.collect::<String>(), servers.join(","))
}

async fn tokens(session: &mut Session, user: String) -> Result<ListTokensResponse, Error> {
    session
        .client
        .list(|page| ListTokensRequest { page, user: user.clone() }, |all| &mut all.next_token)
        .await
}

async fn list(mut session: Session, user: String) -> Result<(), Error> {
    let mut all = tokens(&mut session, user).await?;
    all.tokens.sort_by(|a, b| (&a.user, a.created_at_ms).cmp(&(&b.user, b.created_at_ms)));
    let row = |token: &ApiToken| {
        vec![
            token.id.clone(),
            token.user.clone(),
            or_none(&token.name),
            time::timestamp(token.created_at_ms),
            time::timestamp(token.expires_at_ms),
            if token.expired { "expired" } else { "valid" }.to_owned(),
        ]
    };
    let heads = ["ID", "USER", "NAME", "CREATED", "EXPIRES", "STATE"];
    session.ui.show(&all, &table(&heads, all.tokens.iter().map(row)))
}

#[cfg(test)]
mod tests {
    use vaylix_proto::text::ConnectionUrl;

    use super::*;

    #[test]
    fn the_url_is_one_that_clients_read() {
        let addresses = ["0.0.0.0:9173", "[::]:9273", "db-3:9173"].map(str::to_owned).to_vec();
        let text = url("a b@c:é", "vxt_1_2", &DataPlane { addresses, tls: true }, "[::1]:9174");
        assert_eq!(text, "vaylixs://a%20b%40c%3A%C3%A9:vxt_1_2@[::1]:9173,[::1]:9273,db-3:9173");
        let read = ConnectionUrl::parse(&text).unwrap();
        assert_eq!((read.user.as_deref(), read.tls, read.servers.len()), (Some("a b@c:é"), Some(true), 3));
    }
}

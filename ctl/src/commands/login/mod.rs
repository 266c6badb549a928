//! `login` and `logout`: single sign-on with the authorization code flow.

mod browser;
mod redirect;
mod saved;

use std::io::IsTerminal as _;

use serde::Serialize;
use vaylix_admin_proto::v1::*;
use vaylix_proto::Code;

use self::redirect::Listener;
use self::saved::Store;
use super::Session;
use crate::connection::Kind;
use crate::error::Error;
use crate::options::Global;
use crate::output::print_status;
use crate::render::{escaped, or_none, quoted, time};
use crate::settings::Settings;

/// These take precedence over the login of the current context.
const LOGIN_VARIABLES: [&str; 3] = ["VAYLIX_USER", "VAYLIX_PASSWORD", "VAYLIX_PASSWORD_FILE"];

/// A response without a token, and the context that was changed.
#[derive(Serialize)]
struct WithContext<'a, T> {
    #[serde(flatten)]
    response: &'a T,
    context: &'a str,
}

pub(super) async fn login(
    mut session: Session,
    global: &Global,
    settings: &Settings,
    no_browser: bool,
) -> Result<(), Error> {
    let store = Store::find(global, settings)?;
    let listener = if no_browser { None } else { Some(Listener::bind().await?) };
    let redirect_uri = redirect::uri(listener.as_ref().map_or(Ok(redirect::PORT), Listener::port)?);
    let message = BeginLoginRequest { redirect_uri: redirect_uri.clone() };
    let BeginLoginResponse { url, state, verifier, .. } = session.client.call(Kind::READ, message).await?;
    // The node may be gone by the time that the person has logged in, and any node can finish the login.
    session.client.disconnect();
    print_status(&format!("To log in, open this address in a browser:\n\n{}\n", escaped(&url)))?;
    let (code, tab) = if let Some(listener) = listener {
        if !browser::open(&url) {
            print_status("note: cannot start a browser")?;
        }
        print_status("Waiting for the login. If your browser runs on another machine, use --no-browser.")?;
        let (code, tab) = listener.wait(&state).await?;
        (code, Some(tab))
    } else {
        (ask_for_code(&state)?, None)
    };
    let message = FinishLoginRequest { code, verifier, redirect_uri, cookie: false };
    let outcome = finish(&mut session, &store, message).await;
    if let Some(tab) = tab {
        tab.show_outcome(outcome.is_ok()).await;
    }
    outcome
}

fn ask_for_code(state: &str) -> Result<String, Error> {
    print_status("The browser will end at a page on 127.0.0.1 that does not load. Paste its address here:")?;
    let mut address = String::new();
    if std::io::stdin().read_line(&mut address)? == 0 && !std::io::stdin().is_terminal() {
        return Err(Error::usage("no address on standard input"));
    }
    redirect::code_in(address.trim(), state).map_err(|error| Error::Local(error.to_string()))
}

async fn finish(session: &mut Session, store: &Store<'_>, message: FinishLoginRequest) -> Result<(), Error> {
    let mut answer = session.client.call(Kind::CHANGE, message).await.map_err(|error| match error {
        // The usual advice for this code is about passwords.
        Error::Refused(refusal) if refusal.is(Code::AuthenticationFailed) => {
            Error::Local(escaped(&format!("{} {}", refusal.code, refusal.message)))
        }
        error => error,
    })?;
    let token = std::mem::take(&mut answer.token);
    let saved = store.save(&answer.user, &token)?;
    if let Some(replaced) = &saved.replaced_token
        && let Err(error) = revoke(session, replaced).await
    {
        let warning =
            format!("warning: the token of the previous login may be valid until it expires: {error}");
        print_status(&escaped(&warning))?;
    }
    let context = saved.context.as_str();
    if let Some(previous) = &saved.previous {
        print_status(&format!(
            "note: the previous login of context {context} is kept as context {previous}"
        ))?;
    }
    if !saved.is_current {
        print_status(&format!("note: to use this login, pass --context {}", quoted(context)))?;
    }
    for name in LOGIN_VARIABLES {
        if std::env::var_os(name).is_some_and(|value| !value.is_empty()) {
            print_status(&format!("warning: {name} overrides this login; unset it, or pass --context"))?;
        }
    }
    let text = format!(
        "logged in to context {context} as {} until {}, with roles: {}",
        answer.user,
        time::timestamp(answer.expires_at_ms),
        or_none(&answer.roles.join(", "))
    );
    session.ui.show(&WithContext { response: &answer, context }, &escaped(&text))
}

async fn revoke(session: &mut Session, token: &str) -> Result<LogoutResponse, Error> {
    // Otherwise a refused request would be repeated with a newer token from the file.
    session.client.password_file = None;
    session.client.use_token(token)?;
    match session.client.call(Kind::CHANGE, LogoutRequest {}).await {
        // The token has expired, or was revoked before.
        Err(error) if error.is(Code::AuthenticationRequired) => Ok(LogoutResponse::default()),
        outcome => outcome,
    }
}

pub(super) async fn logout(mut session: Session, global: &Global, settings: &Settings) -> Result<(), Error> {
    let store = Store::find(global, settings)?;
    let login = store.load()?;
    let mut answer = LogoutResponse::default();
    if let Some(token) = &login.token {
        match revoke(&mut session, token).await {
            Ok(response) => answer = response,
            Err(error) => {
                print_status("the token may still be valid, so it is kept; run `vaylixctl logout` again")?;
                return Err(error);
            }
        }
    }
    store.remove(&login)?;
    let context = login.context.as_str();
    session.ui.show(&WithContext { response: &answer, context }, &format!("logged out of context {context}"))
}

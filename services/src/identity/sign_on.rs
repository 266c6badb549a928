//! The authorization code flow with PKCE (RFC 7636).
//!
//! The client keeps the verifier between the two steps, and the nonce is derived from it. So nodes store nothing, and an
//! ID token is accepted only from the client that began its login.

use arc_swap::Guard;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use url::Url;
use vaylix_engine::dump::identity::{Issuer, Login};
use vaylix_fairness::{User, network};
use vaylix_gateway::for_services::{AuditDetails, AuditOperation, Rejection, api_token, comma_list};
use vaylix_gateway::{CallFuture, Caller, Connection, Metric, errors};
use vaylix_policy::Policy;
use vaylix_proto::request::RequestId;
use vaylix_proto::{Code, Credential, ErrorReply, Opcode, Text};

use super::leader::{Request, Response};
use super::provider::{self, URL_BYTES_MAX};
use super::verification::{self, Purpose, Verified};
use super::{Issuers, people};
use crate::users::change::PolicyUpdate;

/// Entra's codes have about 2 kB.
const CODE_BYTES_MAX: usize = 8 * 1024;
const VERIFIER_BYTES_MAX: usize = 128;

/// What a client needs to send a person to the provider. Has no `Debug`: the verifier is a secret.
pub struct BegunLogin {
    /// The address to open in a browser.
    pub url: String,
    /// The redirect must bring this back.
    pub state: String,
    /// The client sends this with the code.
    pub verifier: String,
}

/// What a client brings back from the provider. Has no `Debug`: it has secrets.
#[derive(Serialize, Deserialize)]
pub struct Redemption {
    /// The authorization code.
    pub code: String,
    /// From [`BegunLogin`].
    pub verifier: String,
    /// The address with which the login began.
    pub redirect_uri: String,
}

/// A person's new login. Has no `Debug`: the token is a secret.
#[derive(Serialize, Deserialize)]
pub struct SignedOn {
    /// The person's user name.
    pub user: String,
    /// The roles of the matching rules.
    pub roles: Vec<String>,
    /// The API token.
    pub token: String,
    /// When it expires, in unix milliseconds.
    pub expires_at_ms: u64,
}

impl Issuers {
    /// The name of the issuer through which people log in.
    ///
    /// # Errors
    /// `SRV-026` when the access records are unreadable.
    pub fn login_issuer(&self) -> Result<Option<String>, ErrorReply> {
        Ok(login_of(&*self.gateway.policy()?).ok().map(|(name, ..)| name.to_string()))
    }

    /// Begins a login. It contacts no one.
    ///
    /// # Errors
    /// `SRV-030` without an issuer for people, or for an invalid address; `SRV-012` if the client is too fast.
    pub fn begin_login(&self, caller: &Caller, redirect_uri: &str) -> Result<BegunLogin, ErrorReply> {
        self.admit_step(caller, redirect_uri)?;
        let policy = self.gateway.policy()?;
        let (.., login) = login_of(&policy)?;
        let state = random()?;
        let verifier = random()?;
        let scopes: Vec<_> =
            std::iter::once("openid").chain(login.scopes.iter().map(String::as_str)).collect();
        let url = Some(&login.authorization_endpoint).filter(|url| provider::is_https(url));
        let url = url.and_then(|url| Url::parse(url).ok());
        let mut url =
            url.ok_or_else(|| errors::invalid("the issuer has no authorization endpoint; set it again"))?;
        url.query_pairs_mut().extend_pairs([
            ("response_type", "code"),
            ("client_id", &login.client_id),
            ("redirect_uri", redirect_uri),
            ("scope", &scopes.join(" ")),
            ("state", &state),
            ("nonce", &nonce(&verifier)),
            ("code_challenge", &hash(&verifier)),
            ("code_challenge_method", "S256"),
        ]);
        Ok(BegunLogin { url: url.into(), state, verifier })
    }

    /// Has the leader redeem the code, and log the person in.
    pub fn finish_login<'a>(
        &'a self,
        caller: &'a Caller,
        redemption: Redemption,
    ) -> CallFuture<'a, SignedOn> {
        Box::pin(async move {
            self.admit_step(caller, &redemption.redirect_uri)?;
            let Redemption { code, verifier, .. } = &redemption;
            if !(1..=CODE_BYTES_MAX).contains(&code.len())
                || !(1..=VERIFIER_BYTES_MAX).contains(&verifier.len())
            {
                return Err(errors::invalid("the code or the verifier is missing or too long").into());
            }
            login_of(&*self.gateway.policy()?)?;
            let Connection { id: connection_id, peer, .. } = caller.client.connection();
            let request = Request::SignOn { redemption, request_id: caller.request_id, connection_id, peer };
            match self.ask_leader(request).await? {
                Response::SignedOn(signed_on) => Ok(signed_on),
                _ => Err(errors::unavailable().into()),
            }
        })
    }

    fn admit_step(&self, caller: &Caller, redirect_uri: &str) -> Result<(), ErrorReply> {
        if !self.sign_ons.take(&network(caller.client.peer().ip()).to_string()) {
            return Err(errors::busy("too many logins from this address"));
        }
        if !self.gateway.node.has_current_access_rules() {
            return Err(errors::users_unknown());
        }
        // The provider decides which addresses are allowed.
        let is_web = |url: Url| ["http", "https"].contains(&url.scheme());
        if redirect_uri.len() > URL_BYTES_MAX || !Url::parse(redirect_uri).is_ok_and(is_web) {
            return Err(errors::invalid("redirect_uri must be an HTTP or HTTPS URL"));
        }
        Ok(())
    }

    /// On the leader: redeems the code, stores the person and a token, and audits the outcome.
    pub(super) async fn sign_on(
        &self,
        connection: Connection,
        request_id: RequestId,
        redemption: Redemption,
    ) -> Result<SignedOn, ErrorReply> {
        let own = self.redemptions_by_address.of(User::at(network(connection.peer.ip())));
        let _share = own
            .try_acquire_owned()
            .map_err(|_| errors::busy("too many logins from this address are in progress"))?;
        let _permit =
            self.redemptions.try_acquire().map_err(|_| errors::busy("too many logins are in progress"))?;
        let mut client = self.gateway.new_client(connection);
        let begun = AuditDetails::new("auth", &[("method", "sso")]);
        let mut context =
            client.reserve(request_id, AuditOperation::Command(Opcode::Auth), Some(begun.clone())).await?;
        let outcome = match self.redeem(&redemption).await {
            Ok(Ok((signed_on, details))) => {
                let mut audited = begun;
                audited.details.extend(details);
                audited.details.push(("roles", comma_list(signed_on.roles.iter().cloned()).into()));
                audited.details.push(("username", signed_on.user.as_str().into()));
                context.set_audit_details(Some(audited));
                client.set_identity(self.gateway.check_token(&Credential::parse(&*signed_on.token)).ok());
                Ok(signed_on)
            }
            Ok(Err(rejection)) => {
                context.set_audit_details(Some(rejection.audit_details("sso")));
                Err(rejection.reply(Code::AuthenticationFailed))
            }
            Err(refusal) => Err(refusal),
        };
        self.gateway.counters().increment(if outcome.is_ok() {
            Metric::LoginsSucceeded
        } else {
            Metric::LoginsFailed
        });
        Ok(context.conclude(outcome)?)
    }

    async fn redeem(
        &self,
        redemption: &Redemption,
    ) -> Result<Result<(SignedOn, Details), Rejection>, ErrorReply> {
        let Redemption { code, verifier, redirect_uri } = redemption;
        let policy = Guard::into_inner(self.gateway.policy()?);
        let (_, issuer, login) = login_of(&policy)?;
        let grant = [("code", &**code), ("code_verifier", verifier), ("redirect_uri", redirect_uri)];
        let id_token = match provider::redeem(&issuer.ca_pem, login, grant).await {
            Ok(id_token) => id_token,
            Err(rejection) => return Ok(Err(rejection)),
        };
        let subject = verify(&policy, &id_token, verifier).map(|verified| verified.subject);
        if subject.as_ref().is_ok_and(|subject| !self.logins.take(subject)) {
            return Err(errors::busy("a person can log in at most once per second"));
        }
        let is_final = match &subject {
            Err(rejection) if verification::may_need_new_key(rejection) => {
                Box::pin(self.refresh_keys_for(&id_token, rejection)).await
            }
            _ => true,
        };
        let (id, token) = api_token::generate()?;
        let now_ms = self.gateway.now_ms();
        let log_in = |update: &mut PolicyUpdate<'_>| {
            let policy = update.policy;
            let verified = verify(policy, &id_token, verifier);
            Ok(verified.and_then(|verified| {
                let signed_on = people::log_in(update, &verified, (&id, &token), now_ms)?;
                Ok((signed_on, verified.details()))
            }))
        };
        let mut outcome = self.change_as_node(log_in).await?;
        if outcome.as_ref().is_err_and(|rejection| rejection.reason == people::NAME_TAKEN) {
            self.release_name(&id_token, verifier).await?;
            outcome = self.change_as_node(log_in).await?;
        }
        Ok(outcome.map_err(|rejection| super::unless_final(rejection, is_final)))
    }

    /// Drops the person of a former issuer in a separate write, so that the new user inherits no lease.
    async fn release_name(&self, id_token: &str, verifier: &str) -> Result<(), ErrorReply> {
        let released = self.change_as_node(|update| {
            let Ok(verified) = verify(update.policy, id_token, verifier) else { return Ok(None) };
            Ok(people::release_name(update, &verified).zip(Some(verified.subject)))
        });
        if let Some(((name, former), subject)) = released.await? {
            let details = [
                ("former_issuer_url", &*former.issuer_url),
                ("former_subject", &former.subject),
                ("subject", &subject),
                ("target_user", &name),
            ];
            self.gateway.recorder.audit.record("rbac_drop_user", &details);
        }
        Ok(())
    }
}

type Details = Vec<(&'static str, Text)>;

/// The issuer through which people log in, with its name.
pub(super) fn login_of(policy: &Policy) -> Result<(&Text, &Issuer, &Login), ErrorReply> {
    let found = policy.issuers.iter().find_map(|(name, issuer)| Some((name, issuer, issuer.login.as_ref()?)));
    found.ok_or_else(|| errors::invalid("single sign-on is not configured: no issuer has a client id"))
}

/// Verifies an ID token (OpenID Connect Core, section 3.1.3.7), except for its nonce.
pub(super) fn verify_id_token<'p>(policy: &'p Policy, id_token: &str) -> Result<Verified<'p>, Rejection> {
    let verified = verification::verify(policy, id_token, Purpose::Person)?.swap_remove(0);
    let client_id = login_of(policy).map(|(.., login)| &*login.client_id).unwrap_or_default();
    if verified.claims.get("azp").is_some_and(|party| party != client_id) {
        return Err(
            verified.reject(verification::WRONG_AUDIENCE, "the ID token was issued to another client")
        );
    }
    Ok(verified)
}

/// Verifies an ID token, and that it belongs to the login with this verifier.
fn verify<'p>(policy: &'p Policy, id_token: &str, verifier: &str) -> Result<Verified<'p>, Rejection> {
    let verified = verify_id_token(policy, id_token)?;
    if verified.claims["nonce"] != nonce(verifier) {
        return Err(verified.reject("wrong_nonce", "the ID token belongs to another login"));
    }
    Ok(verified)
}

fn nonce(verifier: &str) -> String {
    hash(&format!("nonce {verifier}"))
}

fn hash(text: &str) -> String {
    URL_SAFE_NO_PAD.encode(Sha256::digest(text))
}

fn random() -> Result<String, ErrorReply> {
    let mut bytes = [0; 32];
    getrandom::fill(&mut bytes).map_err(|_| errors::hashing_failed())?;
    Ok(URL_SAFE_NO_PAD.encode(bytes))
}

//! Checks a JWT against the stored keys, as RFC 8725 advises: only RS256 and ES256 count, and keys or URLs in the token's
//! header are ignored.

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use jsonwebtoken::errors::ErrorKind;
use jsonwebtoken::{Algorithm, Validation};
use serde_json::Value;
use vaylix_engine::dump::identity::{Issuer, Key, Target, claims};
use vaylix_gateway::convert::now_ms;
use vaylix_gateway::for_services::{Accepted, Rejection, digest};
use vaylix_policy::{JwtProof, Policy};
use vaylix_proto::{Text, jwt};

use super::{keys, matching};

/// How far the clocks of an issuer and a node may differ.
pub(super) const LEEWAY_SECONDS: u64 = 60;

/// Signatures that one token can make a node check.
const KEYS_TRIED_MAX: usize = 64;

pub(super) const UNKNOWN_KEY: &str = "unknown_key";
const BAD_SIGNATURE: &str = "bad_signature";
pub(super) const NO_RULE: &str = "no_rule";
pub(super) const WRONG_AUDIENCE: &str = "wrong_audience";

/// Which audience a token must have.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    Program,
    /// An ID token, whose audience is the client id.
    Person,
}

/// The header and the claims of a token, before its signature is checked.
pub(super) struct Unverified {
    pub(super) header: Value,
    pub(super) claims: Value,
}

impl Unverified {
    /// None unless the token's claims are a JSON object.
    pub(super) fn parse(token: &str) -> Option<Self> {
        let mut parts =
            token.split('.').map(|part| serde_json::from_slice(&URL_SAFE_NO_PAD.decode(part).ok()?).ok());
        let parsed = Self { header: parts.next()??, claims: parts.next()?? };
        parsed.claims.is_object().then_some(parsed)
    }

    /// Empty if the token names no issuer.
    pub(super) fn issuer_url(&self) -> &str {
        self.claims["iss"].as_str().unwrap_or_default()
    }

    /// Empty if the token names no key.
    pub(super) fn kid(&self) -> &str {
        self.header["kid"].as_str().unwrap_or_default()
    }
}

/// A token with a valid signature, audience and lifetime.
pub(super) struct Verified<'p> {
    /// The name of the issuer.
    pub(super) issuer: &'p Text,
    key: &'p Key,
    /// Without an email address that the issuer marks as unverified.
    pub(super) claims: Value,
    pub(super) subject: String,
    pub(super) issued_at_ms: u64,
    expires_at_ms: u64,
}

impl Verified<'_> {
    /// What the audit log says about the token.
    pub(super) fn details(&self) -> Vec<(&'static str, Text)> {
        let mut details = vec![("issuer", self.issuer.clone()), ("subject", self.subject.as_str().into())];
        details.extend(self.claims["jti"].as_str().map(|jti| ("jti", jti.into())));
        details
    }

    pub(super) fn is_reset(&self, policy: &Policy) -> bool {
        let satisfies = |conditions: &[(String, String)]| claims::unmet(&self.claims, conditions).is_none();
        let issuer = policy.issuers.get(self.issuer);
        issuer.is_some_and(|issuer| {
            policy.is_reset(&issuer.url, &self.key.fingerprint, self.issued_at_ms, satisfies)
        })
    }

    pub(super) fn reject(&self, reason: &'static str, explanation: impl Into<String>) -> Rejection {
        Rejection { details: self.details(), ..Rejection::new(reason, explanation) }
    }
}

/// Whether newer access rules could accept the token.
pub(super) fn depends_on_rules(rejection: &Rejection) -> bool {
    [Rejection::UNKNOWN_ISSUER, UNKNOWN_KEY, NO_RULE, WRONG_AUDIENCE].contains(&rejection.reason)
}

/// Whether a fetch could bring the token's key. A provider may publish a new key under the name of an old one.
pub(super) fn may_need_new_key(rejection: &Rejection) -> bool {
    [UNKNOWN_KEY, BAD_SIGNATURE].contains(&rejection.reason)
}

/// The user of a program's token, for logins and `trust check`: `user`, or that of the oldest matching rule.
pub(crate) fn of_program(policy: &Policy, token: &str, user: Option<&str>) -> Result<Accepted, Rejection> {
    if token.len() > jwt::BYTES_MAX {
        return Err(Rejection::new("oversized", format!("a JWT can have at most {} bytes", jwt::BYTES_MAX)));
    }
    let all = verify(policy, token, Purpose::Program)?;
    let rules =
        all.iter().flat_map(|verified| matching::rules(policy, verified).map(move |rule| (verified, rule)));
    let candidates = rules.filter_map(|(verified, (id, rule))| match &rule.target {
        Target::User(name) if user.is_none_or(|user| user == name) => {
            Some((rule.created_at_ms, verified, id, policy.enabled_user(name)?.0))
        }
        _ => None,
    });
    let Some((_, verified, rule, name)) = candidates.min_by_key(|(created_at_ms, ..)| *created_at_ms) else {
        let whom = if user.is_some() { "this user" } else { "any user" };
        return Err(all[0].reject(NO_RULE, format!("no trust rule accepts the JWT for {whom}")));
    };
    let proof = JwtProof {
        id: format!("jwt-{}", &digest(token)[..16]),
        rule: rule.to_string(),
        key: verified.key.fingerprint.clone(),
        issued_at_ms: verified.issued_at_ms,
        expires_at_ms: verified.expires_at_ms,
        claims_json: Some(verified.claims.to_string().into()),
    };
    let mut details = verified.details();
    details.push(("rule", rule.clone()));
    Ok(Accepted { user: name.clone(), proof: Arc::new(proof), revision: policy.revision(), details })
}

/// Verifies a token for each issuer that has its URL and its key: Kubernetes clusters often share a URL. The result is
/// not empty.
pub(super) fn verify<'p>(
    policy: &'p Policy,
    token: &str,
    purpose: Purpose,
) -> Result<Vec<Verified<'p>>, Rejection> {
    // These refusals share one reason, because a password may have the form of a JWT.
    let unknown = |explanation: &str| Rejection::new(Rejection::UNKNOWN_ISSUER, explanation);
    let Some(parsed) = Unverified::parse(token) else {
        return Err(unknown("the text is not a JWT: its header or its claims cannot be decoded"));
    };
    if parsed.claims["iss"].is_null() {
        return Err(unknown("the JWT has no `iss` claim, so its issuer is unknown"));
    }

    let issuers = policy.issuers.iter().filter(|(_, issuer)| issuer.url == parsed.issuer_url());
    let Some((first, _)) = issuers.clone().next() else {
        return Err(unknown("the JWT's `iss` is not the URL of a configured issuer"));
    };
    let of = |issuer: &Text, rejection| Rejection { details: vec![("issuer", issuer.clone())], ..rejection };
    let algorithm = algorithm(&parsed).map_err(|rejection| of(first, rejection))?;

    let kid = parsed.kid();
    let keys = issuers.flat_map(|(name, issuer)| issuer.keys.iter().map(move |key| (name, issuer, key)));
    let keys = keys.filter(|(.., key)| kid.is_empty() || key.kid.is_empty() || key.kid == kid);
    let mut rejection =
        of(first, Rejection::new(UNKNOWN_KEY, "the issuer does not have the key that signed the JWT"));
    let mut is_signed = false;
    let mut all = Vec::new();
    for (name, issuer, key) in keys.take(KEYS_TRIED_MAX) {
        match verify_with(token, algorithm, (name, issuer, key), purpose) {
            Some(Ok(verified)) => all.push(verified),
            Some(Err(refused)) => {
                rejection = of(name, refused);
                is_signed = true;
            }
            None if !is_signed && !kid.is_empty() && key.kid == kid => {
                rejection = of(name, Rejection::new(BAD_SIGNATURE, "the JWT's signature is not valid"));
            }
            None => {}
        }
    }
    if all.is_empty() { Err(rejection) } else { Ok(all) }
}

fn algorithm(parsed: &Unverified) -> Result<Algorithm, Rejection> {
    match parsed.header["alg"].as_str() {
        Some("RS256") => Ok(Algorithm::RS256),
        Some("ES256") => Ok(Algorithm::ES256),
        Some(name) if !name.eq_ignore_ascii_case("none") => {
            Err(Rejection::new("wrong_algorithm", "a JWT must be signed with RS256 or ES256"))
        }
        _ => Err(Rejection::new("unsigned", "the JWT is not signed")),
    }
}

/// None if this key has not signed the token.
fn verify_with<'p>(
    token: &str,
    algorithm: Algorithm,
    (name, issuer, key): (&'p Text, &'p Issuer, &'p Key),
    purpose: Purpose,
) -> Option<Result<Verified<'p>, Rejection>> {
    let audience = match purpose {
        Purpose::Program => issuer.audience.as_deref(),
        Purpose::Person => issuer.login.as_ref().map(|login| &*login.client_id),
    };
    let mut validation = Validation::new(algorithm);
    validation.leeway = LEEWAY_SECONDS;
    validation.validate_nbf = true;
    validation.set_required_spec_claims(&["exp", "iss", "aud", "sub"]);
    validation.set_issuer(&[&issuer.url]);
    // No token matches an empty list.
    validation.set_audience(audience.as_slice());
    let rejection =
        match jsonwebtoken::decode::<Value>(token, &keys::for_library(key, algorithm)?, &validation) {
            Ok(decoded) => return Some(with_times(name, key, decoded.claims)),
            Err(error) => match error.into_kind() {
                ErrorKind::InvalidSignature => return None,
                ErrorKind::ExpiredSignature => expired(),
                ErrorKind::ImmatureSignature => not_yet_valid(),
                ErrorKind::InvalidAudience => {
                    Rejection::new(WRONG_AUDIENCE, "the JWT is meant for another audience")
                }
                ErrorKind::MissingRequiredClaim(claim) => missing_claim(&claim),
                _ => Rejection::new("malformed", "the JWT is malformed"),
            },
        };
    Some(Err(rejection))
}

fn with_times<'p>(issuer: &'p Text, key: &'p Key, mut claims: Value) -> Result<Verified<'p>, Rejection> {
    let time_ms = |claim: &str| {
        // A time may have a fraction.
        let seconds = std::time::Duration::try_from_secs_f64(claims[claim].as_f64().unwrap_or(-1.0));
        seconds.map(|time| time.as_secs().saturating_mul(1000)).map_err(|_| missing_claim(claim))
    };
    let issued_at_ms = time_ms("iat")?;
    let expires_at_ms = time_ms("exp")?.saturating_add(LEEWAY_SECONDS * 1000);
    // A token from the future would outlive a reset of its rule.
    if issued_at_ms > now_ms() + LEEWAY_SECONDS * 1000 {
        return Err(not_yet_valid());
    }
    if expires_at_ms <= now_ms() {
        return Err(expired());
    }
    let subject = claims["sub"].as_str().filter(|subject| !subject.is_empty());
    let subject = subject.ok_or_else(|| missing_claim("sub"))?.to_owned();
    // Some providers send the boolean as a string.
    if (claims["email_verified"] == false || claims["email_verified"] == "false")
        && let Some(claims) = claims.as_object_mut()
    {
        claims.remove("email");
    }
    Ok(Verified { issuer, key, claims, subject, issued_at_ms, expires_at_ms })
}

fn expired() -> Rejection {
    Rejection::new("expired", "the JWT has expired")
}

fn not_yet_valid() -> Rejection {
    Rejection::new("not_yet_valid", "the JWT is not valid yet; compare the clocks of the issuer and the node")
}

fn missing_claim(claim: &str) -> Rejection {
    Rejection::new("missing_claim", format!("the JWT has no valid `{claim}` claim"))
}

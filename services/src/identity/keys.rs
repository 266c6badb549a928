//! The public keys of issuers: parses key sets (RFC 7517) for `jsonwebtoken`.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use jsonwebtoken::{Algorithm, DecodingKey};
use serde::Deserialize;
use serde_json::Value;
use vaylix_engine::dump::identity::{Key, KeyMaterial};
use vaylix_gateway::for_services::digest;

const KEYS_MAX: usize = 64;
pub(super) const KID_BYTES_MAX: usize = 256;

/// The values of `use` that mark a signing key in a fetched set. Another value would make stored trust rules accept
/// more tokens, and leaders of different releases would store different keys.
pub(super) const FETCHED_USES: &[&str] = &["sig"];

/// The values of `use` that mark a signing key in an uploaded set, which may be a SPIFFE bundle.
pub(super) const UPLOADED_USES: &[&str] = &["sig", "jwt-svid"];

#[derive(Deserialize)]
struct KeySet {
    keys: Vec<Value>,
}

/// The keys of a key set that can verify RS256 or ES256, for an issuer with this URL and audience. Others are skipped.
///
/// # Errors
/// Why the set cannot be used.
pub(super) fn parse(
    json: &[u8],
    uses: &[&str],
    url: &str,
    audience: Option<&str>,
) -> Result<Vec<Key>, String> {
    let json = vaylix_settings::utf8(json).map_err(|error| format!("the key set cannot be read: {error}"))?;
    // The parser's message could quote a private key.
    let set: KeySet = serde_json::from_str(&json).map_err(|error| {
        format!("the key set is not a JSON object with a list `keys`: see line {}", error.line())
    })?;
    let key = |jwk: &Value| {
        let material = material(jwk, uses)?;
        let kid = jwk["kid"].as_str().unwrap_or_default().to_owned();
        let (KeyMaterial::Rsa { n: first, e: second } | KeyMaterial::P256 { x: first, y: second }) =
            &material;
        let mut fingerprint = digest(&format!("{first} {second} {url} {}", audience.unwrap_or_default()));
        fingerprint.truncate(32);
        (kid.len() <= KID_BYTES_MAX).then_some(Key { fingerprint, kid, material })
    };
    let mut keys: Vec<_> = set.keys.iter().filter_map(key).collect();
    keys.sort();
    keys.dedup();
    match keys.len() {
        0 => Err("the key set has no signing key for RS256 (2,048 to 8,192 bits) or ES256".to_owned()),
        count if count > KEYS_MAX => {
            Err(format!("the key set has {count} signing keys, but the limit is {KEYS_MAX}"))
        }
        _ => Ok(keys),
    }
}

fn material(jwk: &Value, uses: &[&str]) -> Option<KeyMaterial> {
    let allows = |name: &str, wanted: &str| jwk.get(name).is_none_or(|given| given == wanted);
    // Some providers pad their numbers, or begin a modulus with a zero byte.
    let number = |name: &str| URL_SAFE_NO_PAD.decode(jwk[name].as_str()?.trim_end_matches('=')).ok();
    let integer = |name: &str, lengths: std::ops::RangeInclusive<usize>| {
        let bytes: Vec<u8> = number(name)?.into_iter().skip_while(|byte| *byte == 0).collect();
        lengths.contains(&bytes.len()).then(|| URL_SAFE_NO_PAD.encode(bytes))
    };
    let coordinate = |name: &str| {
        number(name).filter(|bytes| bytes.len() == 32).map(|bytes| URL_SAFE_NO_PAD.encode(bytes))
    };
    match jwk["kty"].as_str()? {
        _ if !uses.iter().any(|wanted| allows("use", wanted)) => None,
        "RSA" if allows("alg", "RS256") => {
            Some(KeyMaterial::Rsa { n: integer("n", 256..=1024)?, e: integer("e", 1..=5)? })
        }
        "EC" if allows("alg", "ES256") && jwk["crv"] == "P-256" => {
            Some(KeyMaterial::P256 { x: coordinate("x")?, y: coordinate("y")? })
        }
        _ => None,
    }
}

/// The key in the library's form, if it is one for this algorithm.
pub(super) fn for_library(key: &Key, algorithm: Algorithm) -> Option<DecodingKey> {
    match (&key.material, algorithm) {
        (KeyMaterial::Rsa { n, e }, Algorithm::RS256) => DecodingKey::from_rsa_components(n, e).ok(),
        (KeyMaterial::P256 { x, y }, Algorithm::ES256) => DecodingKey::from_ec_components(x, y).ok(),
        _ => None,
    }
}

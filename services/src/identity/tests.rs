mod resets;

use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::{ECDSA_P256_SHA256_FIXED_SIGNING as ES256, EcdsaKeyPair, KeyPair as _};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use serde_json::{Value, json};
use vaylix_engine::dump::access::Access;
use vaylix_engine::dump::identity::{Issuer, Login, Rule, Target};
use vaylix_gateway::convert::now_ms;
use vaylix_gateway::for_services::api_token;
use vaylix_policy::record::{Person, User};
use vaylix_policy::{Policy, Proof};

use super::administration::{IssuerSettings, put_issuer, put_rule};
use super::explanation::explain;
use super::verification::{self, Purpose};
use super::{keys, people};
use crate::users::change::PolicyUpdate;

const URL: &str = "https://issuer.test";

struct Signer(EcdsaKeyPair);

impl Signer {
    fn new() -> Self {
        let random = SystemRandom::new();
        let document = EcdsaKeyPair::generate_pkcs8(&ES256, &random).unwrap();
        Self(EcdsaKeyPair::from_pkcs8(&ES256, document.as_ref()).unwrap())
    }

    fn jwk(&self) -> Value {
        let (x, y) = self.0.public_key().as_ref()[1..].split_at(32);
        json!({ "kty": "EC", "crv": "P-256", "kid": "k", "x": BASE64.encode(x), "y": BASE64.encode(y) })
    }

    fn issuer(&self, audience: &str) -> Issuer {
        let keys_json = json!({ "keys": [self.jwk()] }).to_string();
        let settings =
            IssuerSettings { url: URL.into(), audience: audience.into(), keys_json, ..Default::default() };
        settings.into_issuer().unwrap()
    }

    /// A valid token with these changes. Null removes a claim.
    fn token(&self, changes: &Value) -> String {
        self.with_header(&json!({ "alg": "ES256", "kid": "k" }), changes)
    }

    fn with_header(&self, header: &Value, changes: &Value) -> String {
        let now = now_ms() / 1000;
        let mut claims = json!({ "iss": URL, "aud": "db", "sub": "pod", "iat": now, "exp": now + 600 });
        claims.as_object_mut().unwrap().extend(changes.as_object().unwrap().clone());
        claims.as_object_mut().unwrap().retain(|_, value| !value.is_null());
        let message = format!("{}.{}", BASE64.encode(header.to_string()), BASE64.encode(claims.to_string()));
        let signature = self.0.sign(&SystemRandom::new(), message.as_bytes()).unwrap();
        format!("{message}.{}", BASE64.encode(signature))
    }
}

fn trust(policy: &mut Policy, id: &str, issuer: &str, (claim, value): (&str, &str), target: Target) {
    match &target {
        Target::User(name) => drop(policy.users.insert(name.as_str().into(), User::new(0))),
        Target::Role(name) => drop(policy.roles.insert(name.as_str().into(), Default::default())),
    }
    let conditions = vec![(claim.to_owned(), value.to_owned())];
    put_rule(
        policy,
        id,
        Rule { issuer: issuer.into(), conditions, target, created_at_ms: 1, reset_at_ms: 0 },
    )
    .unwrap();
}

fn policy_for(signer: &Signer, condition: (&str, &str)) -> Policy {
    let mut policy = Policy::default();
    put_issuer(&mut policy, &"k8s".into(), &signer.issuer("db")).unwrap();
    trust(&mut policy, "r1", "k8s", condition, Target::User("shop".into()));
    policy
}

/// The user, or the reason of the refusal.
fn verdict(policy: &Policy, token: &str, user: Option<&str>) -> String {
    verification::of_program(policy, token, user)
        .map_or_else(|refused| refused.reason.into(), |ok| ok.user.to_string())
}

#[test]
fn each_invalid_token_has_its_reason() {
    let signer = Signer::new();
    let policy = policy_for(&signer, ("sub", "pod"));
    let now = now_ms() / 1000;
    for (changes, expected) in [
        (json!({}), "shop"),
        (json!({ "aud": ["other", "db"], "exp": now - 10, "nbf": now + 10 }), "shop"),
        (json!({ "exp": u64::MAX / 2 }), "shop"),
        (json!({ "exp": now - 120 }), "expired"),
        (json!({ "nbf": now + 600 }), "not_yet_valid"),
        (json!({ "iat": now + 600 }), "not_yet_valid"),
        (json!({ "aud": "other" }), "wrong_audience"),
        (json!({ "aud": [] }), "wrong_audience"),
        (json!({ "iss": "https://issuer.test/" }), "unknown_issuer"),
        (json!({ "iss": [URL] }), "unknown_issuer"),
        (json!({ "sub": "other" }), "no_rule"),
        (json!({ "padding": "x".repeat(12 * 1024) }), "oversized"),
        (json!({ "aud": null }), "missing_claim"),
        (json!({ "exp": null }), "missing_claim"),
        (json!({ "iat": null }), "missing_claim"),
        (json!({ "sub": "" }), "missing_claim"),
    ] {
        assert_eq!(verdict(&policy, &signer.token(&changes), None), expected, "{:.80}", changes.to_string());
    }
    let stranger = Signer::new();
    for (by, header, expected) in [
        (&signer, json!({ "alg": "ES256" }), "shop"),
        (&signer, json!({ "alg": "none", "kid": "k" }), "unsigned"),
        (&signer, json!({ "alg": "HS256", "kid": "k" }), "wrong_algorithm"),
        (&signer, json!({ "alg": "RS256", "kid": "k" }), "bad_signature"),
        (&signer, json!({ "alg": "ES256", "kid": "k", "crit": ["x"], "x": 1 }), "malformed"),
        (&stranger, json!({ "alg": "ES256", "kid": "k" }), "bad_signature"),
        (&stranger, json!({ "alg": "ES256", "jwk": stranger.jwk() }), "unknown_key"),
        (&signer, json!([]), "unsigned"),
    ] {
        assert_eq!(verdict(&policy, &by.with_header(&header, &json!({})), None), expected, "{header}");
    }
}

#[test]
fn a_condition_compares_a_claim_or_its_elements_as_text() {
    let signer = Signer::new();
    let claims = json!({
        "groups": ["a", "shop-devs"], "id": 42, "protected": true, "k8s.io": { "ns": "shop" },
        "email": "ann@example.com", "email_verified": false,
    });
    let token = signer.token(&claims);
    let matches = |condition| verdict(&policy_for(&signer, condition), &token, None) == "shop";
    for condition in [
        ("groups", "shop-devs"),
        ("groups", "shop-*"),
        ("id", "42"),
        ("protected", "true"),
        ("/k8s.io/ns", "shop"),
    ] {
        assert!(matches(condition), "{condition:?}");
    }
    for condition in [
        ("groups", "shop"),
        ("groups", "*-devs"),
        ("id", "4"),
        ("k8s.io", "{*"),
        ("email", "ann@*"),
        ("/email", "ann@*"),
    ] {
        assert!(!matches(condition), "{condition:?}");
    }
}

#[test]
fn the_oldest_rule_decides_without_a_name_and_the_key_decides_between_issuers_with_one_url() {
    let (signer, other) = (Signer::new(), Signer::new());
    let mut policy = policy_for(&signer, ("sub", "pod"));
    trust(&mut policy, "r0", "k8s", ("sub", "p*"), Target::User("later".into()));
    put_issuer(&mut policy, &"a-second".into(), &other.issuer("db")).unwrap();
    trust(&mut policy, "r2", "a-second", ("sub", "pod"), Target::User("staging".into()));
    let token = signer.token(&json!({}));
    assert_eq!(
        [None, Some("later"), Some("staging")].map(|user| verdict(&policy, &token, user)),
        ["shop", "later", "no_rule"]
    );
    assert_eq!(verdict(&policy, &other.token(&json!({})), None), "staging");

    let explained = explain(&policy, &signer.token(&json!({ "sub": "pipe" })), None);
    let results: Vec<_> = explained.rules.iter().map(|(id, _, why)| (&**id, why.as_deref())).collect();
    assert_eq!(results, [("r0", None), ("r1", Some(r#"sub is "pipe", not "pod""#))]);
    assert_eq!((explained.user.as_deref(), &*explained.issuer), (Some("later"), "k8s"));
}

#[test]
fn a_login_ends_with_its_rule_key_audience_or_user() {
    let signer = Signer::new();
    let policy = policy_for(&signer, ("sub", "pod"));
    let accepted = verification::of_program(&policy, &signer.token(&json!({})), None).ok().unwrap();
    let holds_after = |change: &dyn Fn(&mut Policy)| {
        let mut next = policy.clone();
        change(&mut next);
        next.settle_trust();
        next.identify_with("shop", Proof::Jwt(accepted.proof.clone())).is_some()
    };
    let set = |issuer: Issuer| move |next: &mut Policy| put_issuer(next, &"k8s".into(), &issuer).unwrap();
    assert!(holds_after(&set(signer.issuer("db"))));
    assert!(!holds_after(&set(signer.issuer("other"))));
    assert!(!holds_after(&set(Signer::new().issuer("db"))));
    assert!(!holds_after(&|next| next.issuers.clear()));
    assert!(!holds_after(&|next| next.trust_rules.clear()));
    assert!(!holds_after(&|next| next.trust_rules.get_mut("r1").unwrap().reset_at_ms = now_ms()));
    assert!(!holds_after(&|next| next.users.clear()));
}

#[test]
fn below_level_9_a_new_rule_inherits_the_latest_reset_of_its_issuer_and_target() {
    let signer = Signer::new();
    let mut policy = policy_for(&signer, ("sub", "p*"));
    let shop = || Target::User("shop".into());
    trust(&mut policy, "older", "k8s", ("sub", "other"), shop());
    let now = now_ms() / 1000;
    policy.trust_rules.get_mut("older").unwrap().reset_at_ms = (now - 100) * 1000;
    policy.trust_rules.get_mut("r1").unwrap().reset_at_ms = (now - 10) * 1000;

    trust(&mut policy, "narrow", "k8s", ("sub", "pod"), shop());
    policy.trust_rules.remove("r1");
    assert_eq!(verdict(&policy, &signer.token(&json!({ "iat": now - 20 })), None), "no_rule");
    assert_eq!(verdict(&policy, &signer.token(&json!({})), None), "shop");

    put_issuer(&mut policy, &"ci".into(), &Signer::new().issuer("db")).unwrap();
    trust(&mut policy, "other-issuer", "ci", ("sub", "pod"), shop());
    trust(&mut policy, "other-user", "k8s", ("sub", "pod"), Target::User("billing".into()));
    for id in ["other-issuer", "other-user"] {
        assert_eq!(policy.trust_rules.get(id).unwrap().reset_at_ms, 0, "{id}");
    }
}

#[test]
fn unusable_keys_are_skipped_and_a_set_needs_one_usable_key() {
    let usable = Signer::new().jwk();
    let rsa = |bytes: usize| json!({ "kty": "RSA", "n": BASE64.encode(vec![0xff; bytes]), "e": "AQAB" });
    let mut encrypting = rsa(256);
    encrypting["use"] = json!("enc");
    let unusable = [rsa(128), encrypting, json!({ "kty": "oct", "k": "c2VjcmV0" }), json!(7)];
    let count = |keys: &[Value]| {
        keys::parse(json!({ "keys": keys }).to_string().as_bytes(), keys::UPLOADED_USES, URL, None)
            .map(|keys| keys.len())
    };
    assert!(count(&unusable).is_err() && count(&[]).is_err());
    assert_eq!(count(&[&unusable[..], &[usable.clone(), usable, rsa(256)]].concat()), Ok(2));
}

/// Rules for people with the client id `db`. Programs need `audience`.
fn policy_for_people(signer: &Signer, audience: &str) -> Policy {
    let text = String::new;
    let login = Login {
        client_id: "db".into(),
        client_secret: text(),
        scopes: Vec::new(),
        name_claim: "email".into(),
        lifetime_ms: 1000,
        authorization_endpoint: text(),
        token_endpoint: text(),
        posts_secret: false,
    };
    let mut policy = Policy::default();
    put_issuer(&mut policy, &"corp".into(), &Issuer { login: Some(login), ..signer.issuer(audience) })
        .unwrap();
    trust(&mut policy, "r1", "corp", ("groups", "devs"), Target::Role("shop".into()));
    trust(&mut policy, "r2", "corp", ("groups", "ops"), Target::Role("ops".into()));
    policy
}

/// The roles that `trust check` reports for a person, or the reason of its refusal.
fn checked_roles(policy: &Policy, token: &str) -> Result<Vec<String>, &'static str> {
    let explanation = explain(policy, token, None);
    match explanation.refusal {
        Some((reason, _)) => Err(reason),
        None => Ok(explanation.roles.into_iter().collect()),
    }
}

#[test]
fn the_check_accepts_only_a_person_who_can_log_in() {
    let signer = Signer::new();

    for audience in ["other", "db"] {
        let mut policy = policy_for_people(&signer, audience);
        trust(&mut policy, "r3", "corp", ("sub", "job"), Target::User("program".into()));
        let former = Person {
            issuer_url: "https://former.test".into(),
            subject: "1".into(),
            rules: Default::default(),
            seen_at_ms: 0,
        };
        policy.users.insert("former".into(), User { person: Some(former), ..User::new(0) });

        for (claims, expected) in [
            (json!({ "groups": "devs", "email": "ann" }), Ok(vec!["shop".to_owned()])),
            (json!({ "groups": "devs", "email": "former" }), Ok(vec!["shop".to_owned()])),
            (json!({ "groups": "devs" }), Err("no_name")),
            (json!({ "groups": "devs", "email": "program" }), Err("name_taken")),
            (json!({ "groups": "devs", "email": "ann", "azp": "another" }), Err("wrong_audience")),
            (json!({ "groups": "sales", "email": "ann" }), Err("no_rule")),
        ] {
            assert_eq!(checked_roles(&policy, &signer.token(&claims)), expected, "{audience}: {claims}");
        }

        // A program needs no name, even if a rule for people matches too.
        let token = signer.token(&json!({ "aud": audience, "sub": "job", "groups": "devs" }));
        let explanation = explain(&policy, &token, None);
        assert_eq!(explanation.refusal, None);
        assert_eq!(explanation.user.as_deref(), Some("program"));
    }
}

#[test]
fn the_check_says_what_is_wrong_with_a_pasted_token() {
    let signer = Signer::new();
    let policy = policy_for(&signer, ("sub", "pod"));
    let token = signer.token(&json!({}));
    let without_issuer = signer.token(&json!({ "iss": null }));

    for (text, expected_reason, hint) in [
        (format!("Bearer {token}"), "malformed", "without `Bearer`"),
        (format!("authorization: bearer {token}"), "malformed", "without `Bearer`"),
        (format!("{}\n{}", &token[..64], &token[64..]), "malformed", "line break"),
        (token[..64].to_owned(), "malformed", "three base64url parts"),
        ("eyJ.a.b".to_owned(), "unknown_issuer", "cannot be decoded"),
        (without_issuer.clone(), "unknown_issuer", "no `iss` claim"),
    ] {
        let (reason, message) = explain(&policy, &text, None).refusal.unwrap();
        assert_eq!(reason, expected_reason, "{text}");
        assert!(message.contains(hint), "{text}: {message}");
    }

    assert!(explain(&policy, &without_issuer, None).claims_json.contains("pod"));
}

#[test]
fn a_person_keeps_the_first_name_and_has_the_roles_of_the_last_login() {
    let signer = Signer::new();
    let mut policy = policy_for_people(&signer, "other");
    let log_in = |policy: &mut Policy, claims: Value| {
        let before = policy.clone();
        let verified =
            verification::verify(&before, &signer.token(&claims), Purpose::Person).unwrap().remove(0);
        let (id, token) = api_token::generate().unwrap();
        let mut update = PolicyUpdate::new(&before);
        let outcome = people::log_in(&mut update, &verified, (&id, &token), 5);
        let roles = outcome.as_ref().map(|login| login.roles.clone()).map_err(|refused| refused.reason);
        assert_eq!(checked_roles(&before, &signer.token(&claims)), roles, "{claims}");
        *policy = update.next;
        outcome
            .map_or_else(|refused| refused.reason.into(), |ok| format!("{} {}", ok.user, ok.roles.join(",")))
    };
    assert_eq!(log_in(&mut policy, json!({ "email": "ann", "groups": ["devs", "ops"] })), "ann ops,shop");
    assert_eq!(log_in(&mut policy, json!({ "sub": "2", "email": "ann", "groups": ["devs"] })), "name_taken");
    assert_eq!(
        log_in(&mut policy, json!({ "sub": "2", "email": "b", "email_verified": false, "groups": "devs" })),
        "no_name"
    );
    assert_eq!(log_in(&mut policy, json!({ "_claim_names": { "groups": "src1" } })), "claims_omitted");
    assert_eq!((policy.users.len(), policy.tokens.len()), (1, 1));
    for _ in 0..33 {
        assert_eq!(log_in(&mut policy, json!({ "email": "renamed", "groups": ["devs"] })), "ann shop");
    }
    assert_eq!(policy.tokens.len(), 32);

    // The empty backup has no rule for her, and no configured administrator would stay.
    let refusal = PolicyUpdate::new(&policy).restore(&Access::default(), &"ann".into(), false).unwrap_err();
    assert!(refusal.message.contains("would end your single sign-on"), "{refusal}");

    let mut swept = policy.clone();
    people::sweep(&mut swept, 1005);
    assert_eq!((swept.users.len(), swept.tokens.len()), (1, 0));
    people::sweep(&mut swept, 91 * 24 * 3_600_000);
    assert!(swept.users.is_empty());

    assert_eq!(log_in(&mut policy, json!({ "groups": [] })), "no_rule");
    assert!(policy.tokens.is_empty() && policy.users["ann"].roles.is_empty());
}

const PUBLIC_URL: &str = "https://gitlab.com";

#[test]
fn a_new_rule_for_a_public_issuer_must_name_an_owner() {
    let signer = Signer::new();
    let public = Issuer { url: PUBLIC_URL.into(), ..signer.issuer("db") };
    let mut policy = policy_for(&signer, ("ref", "main"));
    let refusal = put_issuer(&mut policy, &"k8s".into(), &public).unwrap_err();
    assert!(refusal.message.contains("trust rule r1: anyone can get a token"), "{refusal}");

    let rule = policy.trust_rules["r1"].clone();
    policy.trust_rules.clear();
    put_issuer(&mut policy, &"k8s".into(), &public).unwrap();
    let refusal = put_rule(&mut policy, "r1", rule).unwrap_err();
    assert!(refusal.message.contains("project_id=ID"), "{refusal}");

    trust(&mut policy, "r2", "k8s", ("project_id", "42"), Target::User("shop".into()));
    let job = |project: &str| signer.token(&json!({ "iss": PUBLIC_URL, "project_id": project }));
    assert_eq!(["42", "977"].map(|project| verdict(&policy, &job(project), None)), ["shop", "no_rule"]);
}

#[test]
fn a_stored_rule_without_an_owner_admits_no_program() {
    let signer = Signer::new();
    let mut policy = policy_for(&signer, ("ref", "main"));
    let token = signer.token(&json!({ "ref": "main" }));
    let accepted = verification::of_program(&policy, &token, None).ok().unwrap();
    policy.issuers.get_mut("k8s").unwrap().url = PUBLIC_URL.into();

    let token = signer.token(&json!({ "iss": PUBLIC_URL, "ref": "main" }));
    assert_eq!(verdict(&policy, &token, None), "no_rule");
    assert!(explain(&policy, &token, None).rules[0].2.as_ref().unwrap().contains("admits nobody"));
    // A follower of an earlier release accepts the token, and forwards its proof.
    assert!(policy.identify_with("shop", Proof::Jwt(accepted.proof)).is_none());

    let with_new_key = Issuer { url: PUBLIC_URL.into(), ..Signer::new().issuer("db") };
    put_issuer(&mut policy, &"k8s".into(), &with_new_key).unwrap();
    assert_eq!(policy.disabled_trust_rules().count(), 1);
}

#[test]
fn a_stored_rule_without_an_owner_admits_no_person_and_ends_earlier_logins() {
    let signer = Signer::new();
    let before = policy_for_people(&signer, "other");
    let token = signer.token(&json!({ "email": "ann", "groups": "devs" }));
    let verified = verification::verify(&before, &token, Purpose::Person).unwrap().remove(0);
    let (id, secret) = api_token::generate().unwrap();
    let mut update = PolicyUpdate::new(&before);
    assert!(people::log_in(&mut update, &verified, (&id, &secret), 5).is_ok());
    let mut policy = update.next;
    assert!(policy.identify_by_token(&id, 5).is_some());

    policy.issuers.get_mut("corp").unwrap().url = PUBLIC_URL.into();
    policy.users.get_mut("ann").unwrap().person.as_mut().unwrap().issuer_url = PUBLIC_URL.into();
    assert!(policy.identify_by_token(&id, 5).is_none());
    let token = signer.token(&json!({ "iss": PUBLIC_URL, "email": "ann", "groups": "devs" }));
    assert_eq!(checked_roles(&policy, &token), Err("no_rule"));

    policy.settle_trust();
    assert!(policy.tokens.is_empty() && policy.users["ann"].roles.is_empty());
    assert_eq!(policy.trust_rules.len(), 2);
}

//! Each kind of login against each way to end it.

use std::sync::Arc;

use vaylix_engine::dump::identity::{Issuer, Key, KeyMaterial, KeySource, Rule, Target};
use vaylix_proto::Permission;

use crate::record::{Token, User};
use crate::{Clocks, Grant, Identity, JwtProof, Policy, Proof, Validity, validate};

const ISSUED_AT_MS: u64 = 100;
const EXPIRES_AT_MS: u64 = 200;

struct Times {
    log_ms: u64,
    wall_ms: u64,
}

const BEFORE_EXPIRY: Times = Times { log_ms: EXPIRES_AT_MS - 1, wall_ms: EXPIRES_AT_MS - 1 };

impl Clocks for Times {
    fn log_time_ms(&self) -> u64 {
        self.log_ms
    }

    fn wall_time_ms(&self) -> u64 {
        self.wall_ms
    }
}

/// Rules under which the user `ann` has a password, an API token and a trust rule.
fn policy(revision: u64) -> Policy {
    let user = User { password_hash: "hash".into(), roles: ["app".into()].into(), ..User::new(0) };
    let token = Token {
        user: "ann".into(),
        name: String::new(),
        sha256: String::new(),
        created_at_ms: ISSUED_AT_MS,
        expires_at_ms: Some(EXPIRES_AT_MS),
        is_login: false,
    };
    let material = KeyMaterial::P256 { x: String::new(), y: String::new() };
    let issuer = Issuer {
        url: "https://issuer.test".into(),
        audience: None,
        key_source: KeySource::Uploaded,
        ca_pem: String::new(),
        login: None,
        keys: vec![Key { fingerprint: "key".into(), kid: String::new(), material }],
    };
    let rule = Rule {
        issuer: "corp".into(),
        conditions: Vec::new(),
        target: Target::User("ann".into()),
        created_at_ms: 0,
        reset_at_ms: 0,
    };

    let mut policy = Policy::decode(revision, std::iter::empty()).unwrap();
    policy.users.insert("ann".into(), user);
    policy.tokens.insert("token".into(), token);
    policy.issuers.insert("corp".into(), issuer);
    policy.trust_rules.insert("rule".into(), rule);
    policy
}

/// One login of each kind, at revision 1.
fn logins() -> [(&'static str, Identity); 5] {
    let policy = policy(1);
    let jwt = JwtProof {
        id: "jwt-1".into(),
        rule: "rule".into(),
        key: "key".into(),
        issued_at_ms: ISSUED_AT_MS,
        expires_at_ms: EXPIRES_AT_MS,
        claims_json: None,
    };

    [
        ("anonymous", Identity::anonymous(1)),
        ("lasting", policy.identify("ann").unwrap()),
        ("password", policy.identify_by_password("ann").unwrap()),
        ("token", policy.identify_by_token("token", ISSUED_AT_MS).unwrap()),
        ("jwt", policy.identify_with("ann", Proof::Jwt(Arc::new(jwt))).unwrap()),
    ]
}

#[track_caller]
fn check_revokes(revoked: &[&str], change: impl FnOnce(&mut Policy)) {
    let mut next = policy(2);
    change(&mut next);

    for (kind, login) in logins() {
        let validity = validate(&next, &login, &BEFORE_EXPIRY);
        if revoked.contains(&kind) {
            assert!(matches!(validity, Validity::Revoked), "{kind}: {validity:?}");
        } else {
            assert!(matches!(validity, Validity::Renewed(_)), "{kind}: {validity:?}");
        }
    }
}

#[test]
fn a_change_revokes_only_the_logins_that_depend_on_it() {
    check_revokes(&[], |_| {});

    let of_user = ["lasting", "password", "token", "jwt"];
    check_revokes(&of_user, |next| next.users.clear());
    check_revokes(&of_user, |next| next.users.get_mut("ann").unwrap().disabled = true);
    check_revokes(&of_user, |next| next.users.get_mut("ann").unwrap().created_revision = 2);

    check_revokes(&["password"], |next| next.users.get_mut("ann").unwrap().set_password_hash("new"));
    check_revokes(&["password"], |next| next.users.get_mut("ann").unwrap().set_password_hash(""));

    check_revokes(&["token"], |next| next.tokens.clear());
    check_revokes(&["token"], |next| next.tokens.get_mut("token").unwrap().user = "bob".into());

    check_revokes(&["jwt"], |next| next.issuers.clear());
    check_revokes(&["jwt"], |next| next.issuers.get_mut("corp").unwrap().keys.clear());
    check_revokes(&["jwt"], |next| next.trust_rules.clear());
    check_revokes(&["jwt"], |next| next.trust_rules.get_mut("rule").unwrap().reset_at_ms = ISSUED_AT_MS);
}

#[test]
fn api_tokens_expire_by_log_time_and_jwts_by_the_wall_clock() {
    let cases = [
        ("token", Times { log_ms: EXPIRES_AT_MS, ..BEFORE_EXPIRY }),
        ("jwt", Times { wall_ms: EXPIRES_AT_MS, ..BEFORE_EXPIRY }),
    ];

    for (expired, times) in cases {
        for (kind, login) in logins() {
            // Unchanged rules, changed rules, and rules that also revoke the login.
            for rules in [policy(1), policy(2), Policy::default()] {
                let validity = validate(&rules, &login, &times);
                assert_eq!(matches!(validity, Validity::Expired), kind == expired, "{kind}: {validity:?}");
            }
        }
    }
}

#[test]
fn a_renewed_login_has_the_new_permissions_and_is_then_current() {
    let mut next = policy(2);
    next.roles.insert("app".into(), [Grant::new(Permission::Read, "a/*".into())].into());

    for (kind, login) in logins() {
        let Validity::Renewed(renewed) = validate(&next, &login, &BEFORE_EXPIRY) else {
            panic!("{kind} was not renewed")
        };

        assert!(renewed.rights().allow_key(Permission::Read.into(), "a/1"), "{kind}");
        assert_eq!(renewed.credential_id(), login.credential_id());
        assert!(matches!(validate(&next, &renewed, &BEFORE_EXPIRY), Validity::Current), "{kind}");
    }
}

#[test]
fn a_login_without_an_expiry_reads_no_clock() {
    struct Unreadable;

    impl Clocks for Unreadable {
        fn log_time_ms(&self) -> u64 {
            panic!("read the log time")
        }

        fn wall_time_ms(&self) -> u64 {
            panic!("read the wall clock")
        }
    }

    let policy = policy(1);
    let token = Proof::Token { id: "token".into(), expires_at_ms: None, is_login: false };

    for proof in [Proof::Lasting, Proof::Password("hash".into()), token] {
        let login = policy.identify_with("ann", proof).unwrap();
        assert!(matches!(validate(&policy, &login, &Unreadable), Validity::Current));
    }
}

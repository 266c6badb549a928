//! From feature level 9 on, a reset outlasts its rule.

use serde_json::json;
use vaylix_engine::FeatureLevel;
use vaylix_engine::dump::identity::{Issuer, Target};
use vaylix_gateway::convert::now_ms;
use vaylix_policy::{JwtProof, Policy, Proof};

use super::{Signer, policy_for, trust, verdict};
use crate::identity::administration::put_issuer;
use crate::identity::verification;
use crate::users::change::PolicyUpdate;

/// The rules that a node decodes after this change.
fn changed(policy: &Policy, change: impl FnOnce(&mut Policy)) -> Policy {
    let mut update = PolicyUpdate::new(policy);
    change(&mut update.next);
    update.next.settle_trust();
    let edits = update.edits().unwrap();
    let records = edits.iter().map(|edit| (&*edit.key, edit.record.as_deref()));
    policy.updated(policy.revision() + 1, records).unwrap()
}

fn finalized(mut policy: Policy) -> Policy {
    policy.set_feature_level(FeatureLevel::REVOCATIONS);
    policy
}

fn with_reset(policy: &Policy) -> Policy {
    changed(policy, |next| next.trust_rules.get_mut("r1").unwrap().reset_at_ms = now_ms() - 10_000)
}

fn earlier_token(signer: &Signer, subject: &str) -> String {
    signer.token(&json!({ "sub": subject, "iat": now_ms() / 1000 - 60 }))
}

fn trust_all_pods(policy: &mut Policy, issuer: &str) {
    trust(policy, issuer, issuer, ("sub", "pod*"), Target::User("other".into()));
}

#[test]
fn a_reset_outlasts_its_rule_user_and_issuer_also_if_it_precedes_the_upgrade() {
    let signer = Signer::new();
    let stolen = earlier_token(&signer, "pod");
    let at_level_8 = policy_for(&signer, ("sub", "pod"));
    let removals: [fn(&mut Policy); 4] = [
        |next| next.trust_rules.clear(),
        |next| next.users.clear(),
        |next| next.issuers.clear(),
        |next| next.issuers.get_mut("k8s").unwrap().url = "https://another.test".into(),
    ];

    for reset in [finalized(with_reset(&at_level_8)), with_reset(&finalized(at_level_8.clone()))] {
        for removal in removals {
            let replaced = changed(&changed(&reset, removal), |next| {
                put_issuer(next, &"renamed".into(), &signer.issuer("db")).unwrap();
                trust_all_pods(next, "renamed");
            });
            assert_eq!(verdict(&replaced, &stolen, None), "no_rule");
            assert_eq!(verdict(&replaced, &earlier_token(&signer, "pod-2"), None), "other");
            assert_eq!(verdict(&replaced, &signer.token(&json!({})), None), "other");
        }
    }
}

#[test]
fn a_reset_ends_only_the_matching_logins_of_another_rule_from_the_upgrade_on() {
    let signer = Signer::new();
    let before = changed(&policy_for(&signer, ("sub", "pod")), |next| trust_all_pods(next, "k8s"));
    let holds = |subject: &str, policy: &Policy| {
        let token = earlier_token(&signer, subject);
        let accepted = verification::of_program(&before, &token, Some("other")).ok().unwrap();
        policy.identify_with("other", Proof::Jwt(accepted.proof)).is_some()
    };

    let at_level_8 = with_reset(&before);
    assert!(holds("pod", &at_level_8) && at_level_8.resets.is_empty());

    let at_level_9 = finalized(at_level_8);
    assert!(!holds("pod", &at_level_9));
    assert!(holds("pod-2", &at_level_9));
}

#[test]
fn a_login_without_its_claims_ends_if_a_reset_covers_its_rule() {
    let signer = Signer::new();
    let before = changed(&finalized(policy_for(&signer, ("sub", "p*"))), |next| trust_all_pods(next, "k8s"));
    let accepted =
        verification::of_program(&before, &earlier_token(&signer, "pod"), Some("other")).ok().unwrap();
    let forwarded = || Proof::Jwt(JwtProof { claims_json: None, ..JwtProof::clone(&accepted.proof) }.into());

    let after = with_reset(&before);
    assert!(before.identify_with("other", forwarded()).is_some());
    assert!(after.identify_with("other", forwarded()).is_none());
}

#[test]
fn a_reset_spares_another_cluster_with_the_same_url_but_not_another_name_for_its_own() {
    let staging = Signer::new();
    let production = Signer::new();
    let issuers: [(&str, Issuer); 2] =
        [("alias", staging.issuer("other")), ("production", production.issuer("db"))];
    let before = changed(&finalized(policy_for(&staging, ("sub", "pod"))), |next| {
        for (name, issuer) in &issuers {
            put_issuer(next, &(*name).into(), issuer).unwrap();
            trust_all_pods(next, name);
        }
    });
    let stolen = staging.token(&json!({ "aud": ["db", "other"], "iat": now_ms() / 1000 - 60 }));
    assert_eq!(verdict(&before, &stolen, Some("other")), "other");

    let after = with_reset(&before);
    assert_eq!(verdict(&after, &stolen, Some("other")), "no_rule");
    assert_eq!(verdict(&after, &earlier_token(&production, "pod"), None), "other");
}

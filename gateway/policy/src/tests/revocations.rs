//! Dropped users, and the limits of the records. `vaylix-services` tests resets with real JWTs.

use vaylix_engine::FeatureLevel;
use vaylix_engine::dump::identity::{Reset, Revocations};
use vaylix_proto::Text;

use crate::Policy;
use crate::record::User;
use crate::revocations::{DROPPED_USERS_MAX, RESETS_MAX};

fn at_level(level: FeatureLevel) -> Policy {
    let mut policy = Policy::default();
    policy.set_feature_level(level);
    policy
}

fn change(policy: &mut Policy, now_ms: u64, edit: impl FnOnce(&mut Policy)) {
    let before = policy.clone();
    edit(policy);
    policy.record_revocations(&before, now_ms);
}

fn create(policy: &mut Policy, name: &str) {
    change(policy, 0, |next| drop(next.users.insert(name.into(), User::new(0))));
}

fn drop_user(policy: &mut Policy, name: &str, now_ms: u64) {
    change(policy, now_ms, |next| drop(next.users.remove(name)));
}

fn create_for_old_certificates(policy: &mut Policy, name: &str) {
    change(policy, 0, |next| {
        next.users.insert(name.into(), User::new(0));
        next.accept_old_certificates(&name.into());
    });
}

fn restore(policy: &mut Policy, saved: &Revocations) {
    change(policy, 0, |next| next.merge_revocations(saved));
}

fn accepts(policy: &Policy, name: &str, not_before_ms: u64) -> bool {
    policy.identify_by_certificate(name, not_before_ms).is_some()
}

#[test]
fn a_new_user_refuses_the_certificates_of_a_dropped_one_from_level_9_on() {
    for (level, accepts_old) in [(FeatureLevel::FLOOR, true), (FeatureLevel::REVOCATIONS, false)] {
        let mut policy = at_level(level);
        create(&mut policy, "app");
        drop_user(&mut policy, "app", 1000);
        create(&mut policy, "app");

        assert_eq!(accepts(&policy, "app", 1000), accepts_old, "{level}");
        assert!(accepts(&policy, "app", 1001));
        assert_eq!(policy.revocations().is_empty(), accepts_old, "release 0.19 must read the backup");
    }
}

#[test]
fn a_restore_undoes_neither_a_drop_nor_the_consent_to_old_certificates() {
    let mut policy = at_level(FeatureLevel::REVOCATIONS);
    create(&mut policy, "app");
    drop_user(&mut policy, "app", 1000);
    let after_drop = policy.revocations();
    create_for_old_certificates(&mut policy, "app");
    let after_consent = policy.revocations();

    restore(&mut policy, &after_drop);
    assert!(accepts(&policy, "app", 1));

    drop_user(&mut policy, "app", 2000);
    create(&mut policy, "app");
    for saved in [&after_drop, &after_consent, &Revocations::default()] {
        restore(&mut policy, saved);
        assert!(!accepts(&policy, "app", 2000));
    }

    let mut other_cluster = at_level(FeatureLevel::FLOOR);
    create(&mut other_cluster, "app");
    restore(&mut other_cluster, &policy.revocations());
    assert!(!accepts(&other_cluster, "app", 2000));
}

#[test]
fn beyond_the_limit_the_oldest_drops_apply_to_all_new_users() {
    let mut policy = at_level(FeatureLevel::REVOCATIONS);
    create(&mut policy, "existing");
    for (name, at_ms) in [("recreated", 5), ("first", 10), ("second", 20)] {
        create(&mut policy, name);
        drop_user(&mut policy, name, at_ms);
    }
    create(&mut policy, "recreated");

    let lasting = policy.users.clone();
    policy
        .users
        .extend((0..DROPPED_USERS_MAX).map(|number| (Text::from(format!("job-{number}")), User::new(0))));
    change(&mut policy, 30, |next| next.users = lasting);
    assert_eq!(policy.dropped_users.len(), DROPPED_USERS_MAX + 2);

    create(&mut policy, "first");
    create_for_old_certificates(&mut policy, "second");
    assert!(!accepts(&policy, "first", 10) && accepts(&policy, "first", 21));
    assert!(!accepts(&policy, "recreated", 5) && accepts(&policy, "recreated", 6));
    assert!(accepts(&policy, "second", 1) && accepts(&policy, "existing", 1));
}

#[test]
fn beyond_the_limit_the_oldest_resets_apply_to_all_jwts() {
    let reset = |at_ms: u64| {
        let issuer_url = Some(format!("https://{at_ms}.test"));
        (at_ms.to_string(), Reset { issuer_url, at_ms, ..Reset::default() })
    };
    let resets = (1..).map(reset).take(RESETS_MAX + 2).collect();
    let mut policy = at_level(FeatureLevel::REVOCATIONS);
    restore(&mut policy, &Revocations { resets, ..Revocations::default() });
    policy.collect_resets();

    let refuses = |url: &str, issued_at_ms| policy.is_reset(url, "key", issued_at_ms, |_| true);
    assert_eq!(policy.resets.len(), RESETS_MAX + 1);
    assert!(refuses("https://1.test", 1) && refuses("https://2.test", 2) && refuses("https://3.test", 3));
    assert!(!refuses("https://2.test", 3));
}

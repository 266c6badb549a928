//! The access that becomes valid again when a recovery goes back in time.

use vaylix_engine::dump::identity::{Issuer, KeySource, Rule, Target, claims};
use vaylix_engine::state::StateView;
use vaylix_policy::Policy;
use vaylix_policy::record::{self, User};
use vaylix_settings::escape;

/// The `vaylixctl` commands that end the access which `restored` has and `later` lacks, each with a comment. `None` if
/// that is unknown.
#[must_use]
pub fn returning_access(restored: &StateView, later: &StateView) -> Option<Vec<String>> {
    let decode = |state: &StateView| {
        let records = state.system_iter(record::PREFIX).map(|(key, bytes)| (key, &**bytes));
        let policy = Policy::decode(state.access_revision(), records);
        policy
            .inspect_err(|error| tracing::warn!(cause = %error.message, "cannot compare the access rules"))
            .ok()
    };
    Some(commands(&decode(restored)?, &decode(later)?, later.time_ms()))
}

/// Dropping a user, a role or an issuer removes what depends on it, so those commands come last.
fn commands(restored: &Policy, later: &Policy, now_ms: u64) -> Vec<String> {
    let mut commands = Vec::new();
    let mut add = |verb: &str, arguments: &[&str], what: &str| commands.push(command(verb, arguments, what));
    for (id, token) in restored.tokens.iter() {
        if !later.tokens.contains_key(id) && !token.has_expired(now_ms) {
            add("token revoke", &[id], &format!("a token of {}", word(&token.user)));
        }
    }
    for (id, rule) in restored.trust_rules.iter() {
        match later.trust_rules.get(id) {
            None => add("trust remove", &[id], &format!("a trust rule for {}", word(&rule.issuer))),
            Some(now) if now.reset_at_ms > rule.reset_at_ms || has_lost_reset(rule, restored, later) => {
                add("trust reset", &[id], "a lost reset")
            }
            Some(_) => {}
        }
    }
    for (name, issuer) in restored.issuers.iter() {
        match later.issuers.get(name) {
            None => add("issuer delete", &[name], "a deleted issuer"),
            Some(now) if has_changed(issuer, now) => {
                add("issuer set", &[name], "earlier settings or keys: add the present URL and options");
            }
            Some(_) => {}
        }
    }

    let mut dropped = Vec::new();
    for (name, user) in restored.users.iter().filter(|(_, user)| !user.disabled) {
        let was_replaced =
            later.certificates_refused_until_ms(name) > restored.certificates_refused_until_ms(name);
        let same = later.enabled_user(name).filter(|(_, now)| !was_replaced && !is_other_person(user, now));
        let Some((_, now)) = same else {
            dropped.push(name);
            continue;
        };
        for role in user.roles.difference(&now.roles).filter(|role| later.roles.contains_key(role.as_str())) {
            add("role revoke", &[name, role], "a revoked role");
        }
        if user.password_hash.is_empty() || user.password_hash == now.password_hash {
            continue;
        }
        if now.password_hash.is_empty() {
            add("user password --no-password", &[name], "a removed password");
        } else if later.bootstrap.as_ref().is_some_and(|configured| configured.user == **name) {
            add(
                "user password",
                &[name],
                "an earlier password, unless the server's settings have replaced it",
            );
        } else {
            add("user password", &[name], "an earlier password");
        }
    }
    for name in dropped {
        add("user drop", &[name], "a dropped user, or a person who has lost a role");
    }

    for (role, grants) in restored.roles.iter() {
        let Some(now) = later.roles.get(role) else {
            add("role drop", &[role], "a dropped role");
            continue;
        };
        for grant in grants.difference(now) {
            add("grant remove", &[grant.permission().name(), grant.pattern(), role], "a removed grant");
        }
    }
    commands
}

/// Whether only `later` has recorded the reset of a wider or narrower rule of the same issuer.
fn has_lost_reset(rule: &Rule, restored: &Policy, later: &Policy) -> bool {
    let (Target::User(_), Some(issuer)) = (&rule.target, restored.issuers.get(&*rule.issuer)) else {
        return false;
    };
    let mut lost = later.resets.iter().filter(|(id, _)| !restored.resets.contains_key(*id));
    lost.any(|(_, reset)| {
        let overlaps = claims::implies(&rule.conditions, &reset.conditions)
            || claims::implies(&reset.conditions, &rule.conditions);
        overlaps && reset.at_ms > rule.reset_at_ms && reset.issuer_url.as_ref() == Some(&issuer.url)
    })
}

/// No command revokes the role of a person. A dropped person gets the present roles at the next login.
fn is_other_person(user: &User, now: &User) -> bool {
    let subject =
        |user: &User| user.person.as_ref().map(|person| (person.issuer_url.clone(), person.subject.clone()));
    subject(user) != subject(now) || user.person.is_some() && !user.roles.is_subset(&now.roles)
}

/// The leader replaces the keys that it has fetched by itself.
fn has_changed(issuer: &Issuer, now: &Issuer) -> bool {
    let settings = |issuer: &Issuer| Issuer { keys: Vec::new(), ..issuer.clone() };
    settings(issuer) != settings(now)
        || issuer.key_source == KeySource::Uploaded && issuer.keys.iter().any(|key| !now.keys.contains(key))
}

fn command(verb: &str, arguments: &[&str], what: &str) -> String {
    let separator = if arguments.iter().any(|argument| argument.starts_with('-')) { " --" } else { "" };
    let words: Vec<_> = arguments.iter().copied().map(word).collect();
    format!("vaylixctl {verb}{separator} {}  # {what}", words.join(" "))
}

/// The text as one word of a shell, without characters that affect a terminal.
fn word(text: &str) -> String {
    let escaped = escape(text.as_bytes());
    if escaped != text {
        format!("$'{escaped}'")
    } else if !text.is_empty() && text.chars().all(|c| c.is_ascii_alphanumeric() || "-_./:@".contains(c)) {
        escaped
    } else {
        format!("'{text}'")
    }
}

#[cfg(test)]
mod tests {
    use vaylix_engine::dump::identity::{Key, KeyMaterial, Reset};
    use vaylix_policy::Grant;
    use vaylix_policy::record::{Person, Token};
    use vaylix_proto::Permission;

    use super::*;

    const NOW_MS: u64 = 1000;

    fn rules() -> Policy {
        let mut policy = Policy::default();
        let user = User { password_hash: "secret".into(), roles: ["shop".into()].into(), ..User::new(0) };
        let person =
            Person { issuer_url: "url".into(), subject: "7".into(), rules: [].into(), seen_at_ms: 0 };
        policy.users.insert(
            "ann".into(),
            User { password_hash: String::new(), person: Some(person), ..user.clone() },
        );
        policy.users.insert("app".into(), user);
        let grants = ["shop/*", "-it's\n"].map(|pattern| Grant::new(Permission::Read, pattern.into()));
        policy.roles.insert("shop".into(), grants.into());

        for (id, expires_at_ms) in [("live", None), ("expired", Some(NOW_MS))] {
            let token = Token {
                user: "app".into(),
                name: String::new(),
                sha256: "secret".into(),
                created_at_ms: 0,
                expires_at_ms,
                is_login: false,
            };
            policy.tokens.insert(id.into(), token);
        }

        let material = KeyMaterial::P256 { x: String::new(), y: String::new() };
        let keys = vec![Key { fingerprint: "f".into(), kid: String::new(), material }];
        for (name, key_source) in [("ci", KeySource::Uploaded), ("corp", KeySource::Discovery)] {
            let issuer = Issuer {
                url: "url".into(),
                audience: None,
                key_source,
                ca_pem: String::new(),
                login: None,
                keys: keys.clone(),
            };
            policy.issuers.insert(name.into(), issuer);
        }
        let target = Target::User("app".into());
        let rule =
            Rule { issuer: "ci".into(), conditions: Vec::new(), target, created_at_ms: 0, reset_at_ms: 0 };
        policy.trust_rules.insert("r1".into(), rule);
        policy
    }

    #[test]
    fn each_revocation_since_the_restored_time_has_a_command_that_repeats_it() {
        type Change = fn(&mut Policy);
        let table: [(Change, &[&str]); 18] = [
            (|_| (), &[]),
            (|now| now.tokens.clear(), &["token revoke live"]),
            (|now| now.trust_rules.clear(), &["trust remove r1"]),
            (|now| now.trust_rules["r1"].reset_at_ms = 5, &["trust reset r1"]),
            (
                |now| {
                    let issuer_url = Some(now.issuers["ci"].url.clone());
                    now.resets.insert("r2-5".into(), Reset { issuer_url, at_ms: 5, ..Reset::default() });
                },
                &["trust reset r1"],
            ),
            (|now| now.users["app"].restored_at_ms = Some(5), &["user drop app"]),
            (|now| drop(now.issuers.remove("ci")), &["issuer delete ci"]),
            (|now| now.issuers["ci"].keys.clear(), &["issuer set ci"]),
            (|now| now.issuers["corp"].keys.clear(), &[]),
            (|now| now.issuers["corp"].audience = Some("a".into()), &["issuer set corp"]),
            (|now| drop(now.users.remove("app")), &["user drop app"]),
            (|now| now.users["app"].set_password_hash("new"), &["user password app"]),
            (|now| now.users["app"].set_password_hash(""), &["user password --no-password app"]),
            (|now| now.users["app"].roles.clear(), &["role revoke app shop"]),
            (|now| now.users["ann"].roles.clear(), &["user drop ann"]),
            (|now| now.users["app"].roles.extend(["more".into()]), &[]),
            (|now| now.roles.clear(), &["role drop shop"]),
            (
                |now| now.roles["shop"].clear(),
                &[r"grant remove -- read $'-it\x27s\x0a' shop", "grant remove read 'shop/*' shop"],
            ),
        ];
        for (change, expected) in table {
            let mut later = rules();
            change(&mut later);
            let found = commands(&rules(), &later, NOW_MS);
            assert!(!found.concat().contains("secret"), "{found:?}");
            let found: Vec<_> =
                found.iter().map(|line| &line["vaylixctl ".len()..line.find("  #").unwrap()]).collect();
            assert_eq!(found, expected);
        }
    }
}

//! The warnings about effects that the steps do not show.

use super::{apply, cluster, warnings_with};

#[test]
fn an_edited_rule_names_the_user_that_its_jobs_may_become() {
    let file = |deploy: &str, review: &str| {
        let app = |when| format!("{{trust: [{{issuer: ci, when: [{when}]}}]}}");
        format!("apps: {{deploy: {}, review: {}, unrelated: {}}}", app(deploy), app(review), app("project=7"))
    };
    let state = cluster(&file("project=42, ref=main", "project=42"));
    let changes = |text: String| warnings_with("log in as", &text, &state);

    let found = changes(file("project=42, ref=main, protected=true", "project=42"));
    assert!(
        matches!(&found[..], [only] if only.starts_with("user deploy: ") && only.contains("as review, because")),
        "{found:?}"
    );
    // The rule of `deploy` is older, so it had its jobs before.
    assert_eq!(changes(file("project=42, ref=main", "project=42, protected=true")), [""; 0]);
}

#[test]
fn people_are_named_if_a_grant_moves_to_a_role_that_they_get_at_their_next_login() {
    const TRUST: &str = "trust: [{issuer: k, when: [groups=devs]}]";
    let both = format!("roles: {{devs: {{read: [a/*], write: [a/*], {TRUST}}}, others: {{read: [b]}}}}");
    let mut state = cluster(&both);
    state.people.insert("ann".to_owned(), vec!["devs".to_owned()]);
    state.people.insert("bob".to_owned(), vec!["others".to_owned()]);

    let revoked = format!("roles: {{devs: {{read: [a/*], {TRUST}}}}}");
    assert_eq!(warnings_with("people", &revoked, &state), [""; 0]);

    let release = format!("release: {{write: [a/*], {TRUST}}}");
    let moved = format!("roles: {{devs: {{read: [a/*], {TRUST}}}, {release}}}");
    let expected = ["these people may lose write on a/* until they log in again: ann"];
    assert_eq!(warnings_with("people", &moved, &state), expected);

    let edited = both.replace("groups=devs", "groups=dev*");
    let all_grants = ["these people may lose read on a/*, write on a/* until they log in again: ann"];
    assert_eq!(warnings_with("people", &edited, &state), all_grants);

    // In two applies, the grant is lost until the person has logged in between them.
    apply(&mut state, &format!("roles: {{{release}}}"));
    assert_eq!(warnings_with("people", &moved, &state), expected);
    state.people.insert("ann".to_owned(), vec!["devs".to_owned(), "release".to_owned()]);
    assert_eq!(warnings_with("people", &moved, &state), [""; 0]);
}

#[test]
fn users_are_named_if_their_default_flag_set_ends_or_changes() {
    let file = |patterns: &str, more: &str| {
        let sets = format!("dev/f/: {{flags: dev}}, prod/f/: {{flags: prod}}, {more}");
        format!("apps: {{web: {{evaluate: [{patterns}]}}}}\nprefixes: {{{sets}}}")
    };
    let state = cluster(&file("prod/*", ""));
    let warning = |outcome: &str| {
        vec![format!("flag requests that name no set will {outcome}, instead of using prod, for: web")]
    };

    for (text, expected) in [
        (file("'*/f/*'", ""), warning("fail")),
        (file("prod/*", "prod/g/: {flags: second}"), warning("fail")),
        (file("dev/*", ""), warning("use dev")),
        (file("prod/*, '*/f/*'", ""), Vec::new()),
        (file("prod/f/*", "test/f/: {flags: test}"), Vec::new()),
        (file("prod/*", "").replace("flags: prod", "flags: renamed"), Vec::new()),
        ("owns: {names: [web]}".to_owned(), Vec::new()),
    ] {
        assert_eq!(warnings_with("flag requests", &text, &state), expected, "{text}");
    }
}

#[test]
fn an_administrator_through_another_role_or_under_a_second_name_has_a_warning() {
    let state = cluster("roles: {ops: {admin: ['*']}}");
    let found = |text| warnings_with("administrator", text, &state).concat();

    assert!(
        found("users: {oncall: {roles: [ops]}}").starts_with("user oncall: role ops makes an administrator")
    );
    assert!(found("users: {vaylix: {roles: [admin]}}").ends_with("do not list the existing one (user root)"));
    assert_eq!(found("users: {root: {roles: [admin]}, second: {roles: [admin]}}"), "");
}

#[test]
fn a_user_with_the_address_of_a_person_has_a_warning() {
    let text = "users: {ann@example.com: {}}";
    let with_sign_on = cluster("roles: {devs: {trust: [{issuer: k, when: [groups=devs]}]}}");
    assert_eq!(warnings_with("single sign-on", text, &with_sign_on).len(), 1);
    assert_eq!(warnings_with("single sign-on", text, &cluster("roles: {}")), [""; 0]);
}

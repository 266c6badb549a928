//! Files that are wrong or incomplete.

use super::{PRUNE, cluster, read, try_read};
use crate::access::export::export;
use crate::access::plan::Plan;

const SHOP: &str = include_str!("../../../../examples/teams/shop.yaml");

#[test]
fn an_error_names_its_line_and_no_value() {
    let token = format!("vxt_0123456789abcdef_{}", "5ec2e7".repeat(8));
    for (text, expected) in [
        ("", "the file is empty"),
        ("# nothing\n---\n", "the file is empty"),
        ("{}", "line 1: this is not an access file"),
        ("DB_PASSWORD=5ec2e7", "line 1: this is not an access file"),
        ("db:\n  password: 5ec2e7", "line 1: unknown field `db`"),
        ("users:\n  ann:\n    password: 5ec2e7", "line 3: unknown field `password`"),
        (
            &format!("roles:\n  r:\n    read: [{token}]"),
            "line 3: an access file must not contain an API token",
        ),
        ("roles:\n", "line 1: `roles` has no value"),
        ("roles:\n  r:\n", "line 2: `r` has no value"),
        ("roles:\n  r:\n    read:\n", "line 3: `read` has no value"),
        ("roles:\n  r:\n    read:\n    -\n", "line 3: `read` has a value that is empty"),
        ("roles:\n  r:\n    read: a/*, b/*", "line 3: `read` must be a list"),
        ("roles:\n  r:\n    raed: [a]", "line 3: unknown field `raed`"),
        ("roles:\n  r:\n    read: [a]\n    read: [b]", "read is defined twice, in lines 3 and 4"),
        ("roles: {r: {}}\napps: {r: {}}", "line 2: role r is already defined in team.yaml, line 1"),
        ("prefixes: {a/: {}}\n---\nprefixes: {a/: {}}", "line 3: prefix a/ is already defined"),
        ("roles:\n  admin: {read: [a]}", "line 2: the permissions of the role admin are built in"),
        ("apps:\n  a: {admin: ['*']}", "line 2: an application cannot have `admin`"),
        ("apps:\n  a:\n    trust:\n    - issuer: k8s", "line 4: expected a map with issuer and when"),
        ("apps:\n  a:\n    trust: [{issuer: k8s, when: [sub=]}]", "line 3: a condition must be CLAIM=VALUE"),
        ("prefixes:\n  a/*: {}", "line 2: a prefix is literal text"),
        ("prefixes:\n  a/: {history: 90}", "line 2: `history` must be on, off, or a duration"),
        ("prefixes:\n  a/: {history: off, flags: a}", "line 2: a flag set requires history"),
        ("prefixes:\n  a/: {quota: 5ec2e7}", "line 2: `quota`: "),
        ("prefixes:\n  a/: {quota: 0}", "line 2: `quota` must not be zero"),
        ("roles:\n  r:\n    read: [*/shop/*]", "begins with * or & needs quotes"),
        ("roles:\n  r:\n    read: [*]", "begins with * or & needs quotes"),
        ("whole_cluster: 5ec2e7", "line 1: `whole_cluster` must be true or false"),
        ("owns:\n  prefixes: ['']", "line 2: `prefixes` has a value that is empty"),
    ] {
        let problem = try_read(text).expect_err(text);
        assert!(problem.contains(expected) && !problem.contains("5ec2e7"), "{text}: {problem}");
    }
}

#[test]
fn a_file_that_is_cut_off_at_any_byte_prunes_nothing() {
    let mut state = cluster(SHOP);
    state.empty_prefixes = state.access.prefixes().into_iter().map(str::to_owned).collect();
    let exported = export(&state, &["shop.*".to_owned()], &["prod/".to_owned()]).unwrap();

    for text in [SHOP, &exported] {
        for (end, _) in text.char_indices() {
            let Ok(files) = try_read(&text[..end]) else { continue };
            if files.check_can_prune().is_ok() {
                assert_eq!(Plan::new(&files, &state, PRUNE).steps, [], "{}", &text[..end]);
            }
        }
    }
}

#[test]
fn a_file_that_begins_with_what_it_owns_warns_when_it_prunes() {
    let state = cluster("roles: {a-1: {}, a-2: {}}");
    let warnings = |text| Plan::new(&read(text), &state, PRUNE).warnings.concat();
    assert!(warnings("owns: {names: [a-*]}\nroles: {a-1: {}}").contains("make `owns` its last section"));
    assert_eq!(warnings("owns: {names: [a-*]}\nroles: {a-1: {}, a-2: {}}"), "");
    assert_eq!(warnings("roles: {a-1: {}}\nowns: {names: [a-*]}"), "");
}

#[test]
fn a_file_of_several_documents_can_prune_if_the_last_one_has_owns() {
    assert!(read("roles: {a: {}}\n---\nroles: {b: {}}\nowns: {}").check_can_prune().is_ok());
    assert!(read("roles: {a: {}}\nowns: {}\n---\nroles: {b: {}}").check_can_prune().is_err());
}

#[test]
fn a_likely_slip_has_a_warning_with_its_line() {
    let rule = |when: &str| format!("apps:\n  a: {{trust: [{{issuer: k, when: [{when}]}}]}}");
    for (text, expected) in [
        ("roles:\n  r: {read: [a/* b/*]}", "line 2: an item contains a space"),
        ("roles:\n  r: {read: ['a/*,b/*']}", "line 2: an item contains a space or a comma"),
        ("roles:\n  r: {read: ['!a/*']}", "line 2: !a/* excludes nothing"),
        (
            "prefixes:\n  a/:\n    secrets:\n    - a/*password\n      - a/*token",
            "line 3: an item contains a space",
        ),
        ("prefixes:\n  a/: {secrets: ['!public']}", "line 2: a leading ! excludes nothing"),
        ("prefixes:\n  a/: {flags: off}", "line 2: `flags` is the name of a flag set"),
        ("prefixes:\n  a/: {flags: false}", "line 2: `flags` is the name of a flag set"),
        ("owns:\n  names: [a.*\n    b.*]", "line 2: an item contains a space"),
        ("owns:\n  names: ['!a.boss']", "line 2: a leading ! excludes nothing"),
        ("roles:\n  r:\n    read:\n      - a/*\n      - my docs/*", r#"indented too far: "my docs/*""#),
        (&rule("environment=prod repository_id=7"), "line 2: a value contains a space and NAME="),
        (&rule("ref=main, ref=release"), "line 2: a token must satisfy all conditions"),
        (&rule("ref!=main"), "line 2: a condition cannot be negated"),
        (&rule("ref=*main"), "line 2: only a final * is a wildcard"),
    ] {
        let warnings = read(text).warnings;
        assert!(matches!(&warnings[..], [only] if only.contains(expected)), "{text}: {warnings:?}");
    }
    for text in [
        SHOP,
        &rule("groups=Shop Admins, groups=ops"),
        &rule("'groups=CN=Shop Admins,OU=Groups,DC=example'"),
        &rule("sub=repo:a*, sub=repo:ab"),
    ] {
        assert_eq!(read(text).warnings, [""; 0], "{text}");
    }
}

//! Files that are wrong or incomplete.

use vaylix_rules::secrets::usual_patterns;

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
    let state = cluster("roles: {a.1: {}, a.2: {}}");
    let warnings = |text| Plan::new(&read(text), &state, PRUNE).warnings.concat();
    assert!(warnings("owns: {names: [a.*]}\nroles: {a.1: {}}").contains("make `owns` its last section"));
    assert_eq!(warnings("owns: {names: [a.*]}\nroles: {a.1: {}, a.2: {}}"), "");
    assert_eq!(warnings("roles: {a.1: {}}\nowns: {names: [a.*]}"), "");
}

#[test]
fn a_file_of_several_documents_can_prune_if_the_last_one_has_owns() {
    assert!(read("roles: {a: {}}\n---\nroles: {b: {}}\nowns: {}").check_can_prune().is_ok());
    assert!(read("roles: {a: {}}\nowns: {}\n---\nroles: {b: {}}").check_can_prune().is_err());
}

#[test]
fn a_likely_slip_is_refused_with_its_line_and_a_long_form_that_is_accepted() {
    const GRANT: &str = "roles:\n  r: {read: [ITEM]}";
    const SECRET: &str = "prefixes:\n  a/: {secrets: [ITEM]}";
    const FLAGS: &str = "prefixes:\n  a/: {flags: ITEM}";
    const NAME: &str = "owns:\n  names: [ITEM]";
    const PREFIX: &str = "owns:\n  prefixes: [ITEM]";
    const CONDITION: &str = "apps:\n  a: {trust: [{issuer: k, when: [ITEM]}]}";
    const JOINED: &str = "an item contains a space or a comma";
    const NEGATED: &str = "a leading ! excludes nothing";
    const REGULAR: &str = "a pattern is not a regular expression";
    const VARIABLE: &str = "an access file has no variables";

    for (file, item, expected) in [
        (GRANT, "a/* b/*", JOINED),
        (GRANT, "'a/*,b/*'", JOINED),
        (GRANT, "'!a/*'", NEGATED),
        (GRANT, "shop/", "shop/ matches only the key with exactly this name"),
        (GRANT, "shop/.*", REGULAR),
        (GRANT, "^shop/*", REGULAR),
        (GRANT, "'{dev,prod}/shop/*'", REGULAR),
        (GRANT, "'${ENV}/shop/*'", VARIABLE),
        (GRANT, "$ENV/shop/*", VARIABLE),
        (GRANT, "'{{ env }}/shop/*'", VARIABLE),
        ("roles:\n  r: {backup: [ITEM]}", "a/*", "backup on a/* allows nothing"),
        (SECRET, "db/dsn card/key", JOINED),
        (SECRET, "'*password,*token'", JOINED),
        (SECRET, "'!public'", NEGATED),
        (SECRET, "secrets/", "secrets/ matches only the key with exactly this name"),
        (SECRET, ".*password.*", REGULAR),
        (SECRET, "password.*", REGULAR),
        (SECRET, "'*{password,token}*'", REGULAR),
        (SECRET, "'*(password|token)'", REGULAR),
        (SECRET, "'*[Pp]assword'", REGULAR),
        (SECRET, "(?i)password", REGULAR),
        (SECRET, "password$", REGULAR),
        (SECRET, "db/.+", REGULAR),
        (SECRET, r"'*\.pem'", REGULAR),
        (FLAGS, "off", "`flags` is the name of a flag set"),
        (FLAGS, "false", "`flags` is the name of a flag set"),
        (NAME, "a.*\n    b.*", JOINED),
        (NAME, "'!a.boss'", NEGATED),
        (NAME, "shop-.*", REGULAR),
        (PREFIX, "dev/a/ prod/a/", JOINED),
        (PREFIX, "prod/shop", "the prefix ends within a word"),
        (PREFIX, "'${ENV}/shop/'", VARIABLE),
        (CONDITION, "environment=prod repository_id=7", "a value contains a space and NAME="),
        (CONDITION, "ref!=main", "a condition cannot be negated"),
        (CONDITION, "ref=*main", "only a final * is a wildcard"),
        (CONDITION, "'sub=repo:shop/.*'", "a value is not a regular expression"),
        (CONDITION, "'ref=${BRANCH}'", VARIABLE),
        (
            &CONDITION.replace("ITEM", "ITEM, {claim: ref, value: main}"),
            "ref=release",
            "a token must satisfy all",
        ),
    ] {
        let problem = try_read(&file.replace("ITEM", item)).expect_err(item);
        assert!(problem.starts_with(&format!("line 2: {expected}")), "{item}: {problem}");

        let (_, long_form) = problem.split_once("if the text is intended, write ").expect(item);
        read(&file.replace("ITEM", long_form));
    }
}

#[test]
fn common_keys_and_claims_need_no_long_form() {
    for text in [
        "roles: {r: {read: [shop.*, '{user}:*', 'hosts[0].*', 'hosts[*]', shop/.env, 'a?', 'price$/*']}}",
        "prefixes: {a/: {secrets: ['*.pem', spring.datasource.*, 'users[*].pin', 'secrets/*']}}",
        "prefixes: {shop.: {secrets: [db.*]}}",
        "apps: {a: {trust: [{issuer: k, when: [groups=Shop Admins, groups=ops]}]}}",
        "apps: {a: {trust: [{issuer: k, when: ['groups=CN=Shop Admins,OU=Groups,DC=example']}]}}",
        "apps: {a: {trust: [{issuer: k, when: [sub=repo:a*, sub=repo:ab]}]}}",
        "apps: {a: {trust: [{issuer: k, when: [sub=auth0|7, 'workspace={7}']}]}}",
    ] {
        read(text);
    }
}

#[test]
fn a_doubtful_prefix_must_be_marked_as_literal() {
    for prefix in ["prod/shop", "${ENV}/shop/"] {
        let file = |more: &str| format!("prefixes:\n  '{prefix}': {{quota: 1MiB, {more}}}");
        for more in ["", "literal: false"] {
            let problem = try_read(&file(more)).expect_err(prefix);
            assert!(problem.starts_with("line 2: ") && problem.ends_with("add `literal: true`"), "{problem}");
        }

        let access = read(&file("literal: true")).access;
        assert!(access.quotas.contains_key(prefix) && access.settings.is_empty(), "{access:?}");
    }
}

#[test]
fn a_managed_prefix_has_the_usual_secrets_unless_it_lists_its_own_or_holds_flags() {
    let secrets = |fields: &str| {
        let mut files = read(&format!("prefixes: {{a/: {{{fields}}}}}"));
        files.access.settings.remove("a/").map(|settings| settings.secrets)
    };

    for fields in
        ["history: 1d", "history: off", "audit: true", "secrets: [Usual]", "flags: a, secrets: [USUAL]"]
    {
        assert_eq!(secrets(fields), Some(usual_patterns("a/").collect()), "{fields}");
    }
    for fields in ["secrets: []", "flags: a"] {
        assert_eq!(secrets(fields), Some([].into()), "{fields}");
    }
    assert_eq!(secrets("secrets: [dsn]"), Some(["dsn".to_owned()].into()));
    assert_eq!(secrets("secrets: [{pattern: Usual}]"), Some(["Usual".to_owned()].into()));
    assert_eq!(secrets("quota: 1MiB"), None);
}

//! The permissions of commands, operations and etcd transactions.

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::{select, subsequence};
use proptest::test_runner::RngSeed;
use vaylix_engine::etcd::{self as model, Put, Range, Span, Step, Txn};
use vaylix_engine::op::Relation;
use vaylix_proto::Permission::{Admin, Read, UserAdmin, Write};
use vaylix_proto::text::{Line, TxnLine, parse_line, parse_txn_line};
use vaylix_proto::{Command, ErrorReply, OperationKind, Permission, Text};

use crate::{
    Denial, Grant, Identity, Keys, OperationRequest, Proof, Rights, authorize, authorize_operation, etcd,
};

fn login(grants: &[(Permission, &str)]) -> Identity {
    login_by(Proof::Lasting, grants)
}

fn login_by(proof: Proof, grants: &[(Permission, &str)]) -> Identity {
    let grants: Vec<_> =
        grants.iter().map(|&(permission, pattern)| Grant::new(permission, pattern.into())).collect();
    Identity::new("ann".into(), Some(1), proof, 1, Rights::of(grants.iter()))
}

/// Parses a command, or a transaction of the form `txn LINE; LINE`.
fn parse(text: &str) -> Command {
    let Some(lines) = text.strip_prefix("txn ") else {
        let Ok(Line::Command(command)) = parse_line(text) else { panic!("not a command: {text}") };
        return command;
    };

    let mut compares = Vec::new();
    let mut then = Vec::new();
    let mut otherwise = Vec::new();
    let mut is_after_else = false;
    for line in lines.split("; ") {
        match parse_txn_line(line).unwrap() {
            TxnLine::Condition(compare) => compares.push(compare),
            TxnLine::Step(step) if is_after_else => otherwise.push(step),
            TxnLine::Step(step) => then.push(step),
            TxnLine::Else => is_after_else = true,
            TxnLine::Commit | TxnLine::Discard => break,
        }
    }
    Command::Txn { compares, then, otherwise }
}

fn on_key(permission: Permission, key: &str) -> Denial<'_> {
    Denial::OnKeys(permission, Keys::One(key.as_bytes()))
}

fn on_pattern(permission: Permission, pattern: &str) -> Denial<'_> {
    Denial::OnKeys(permission, Keys::Matching(pattern))
}

/// The grant without which a request is denied in this way.
fn missing_grant(denial: Denial<'_>) -> (Permission, &str) {
    match denial {
        Denial::Everywhere(permission) => (permission, "*"),
        Denial::OnKeys(permission, Keys::One(key)) => (permission, str::from_utf8(key).unwrap()),
        Denial::OnKeys(permission, Keys::Matching(pattern)) => (permission, pattern),
        other => panic!("no grant resolves {other:?}"),
    }
}

/// Checks that the grants allow each command, and that it is denied without any one of them.
#[track_caller]
fn check_needs(grants: &[(Permission, &str)], lines: &[&str]) {
    for line in lines {
        let command = parse(line);
        assert_eq!(authorize(&login(grants), &command), Ok(()), "{line}");
        assert_eq!(authorize(&login(&[(Admin, "*")]), &command), Ok(()), "{line}");

        for index in 0..grants.len() {
            let mut fewer = grants.to_vec();
            let removed = fewer.remove(index);
            assert_eq!(authorize(&login(&fewer), &command).map_err(missing_grant), Err(removed), "{line}");
        }
    }
}

#[test]
fn a_command_needs_exactly_these_grants() {
    check_needs(&[], &["ping", "whoami", "show grants", "alter user ann password secret"]);

    check_needs(&[(Read, "a")], &["get a", "exists a", "ttl a", "show key a"]);
    check_needs(&[(Write, "a")], &["set a 1", "setnx a 1", "del a", "expire a 9", "persist a"]);
    check_needs(&[(Read, "a"), (Write, "a")], &["getdel a", "getex a ex 9", "set a 1 get"]);
    check_needs(&[(Read, "a"), (Read, "b")], &["mget a b"]);
    check_needs(&[(Write, "a"), (Write, "b")], &["mset a 1 b 2", "del a b", "rename a b", "renamenx a b"]);
    check_needs(&[(Read, "a"), (Write, "b"), (Read, "c")], &["txn if value a = 1; set b 1; else; get c"]);

    check_needs(&[(Read, "a*")], &["range a*", "watch a*", "scan 0 match a*"]);
    check_needs(&[(Write, "a*")], &["delrange a*"]);
    check_needs(&[(Read, "*")], &["scan 0", "list", "dbsize"]);

    check_needs(&[(Permission::Clear, "*")], &["clear"]);
    check_needs(&[(Permission::Metrics, "*")], &["info", "metrics"]);
    check_needs(&[(Permission::Snapshot, "*")], &["snapshot"]);
    check_needs(&[(Permission::Backup, "*")], &["backup"]);
    check_needs(&[(Permission::Restore, "*")], &["restore from nightly.json"]);
    check_needs(&[(Permission::RoleAdmin, "*")], &["create role app", "grant role app to ann"]);
    check_needs(&[(UserAdmin, "*")], &["show users", "drop user ann", "alter user bob password secret"]);
    check_needs(&[(Admin, "*")], &["maintenance on"]);
}

#[test]
fn a_rename_needs_read_on_the_source_only_if_the_destination_is_readable() {
    let login = login(&[(Write, "a/*"), (Read, "a/public*")]);

    for (line, expected) in [
        ("rename a/secret a/other", Ok(())),
        ("rename a/public a/secret", Ok(())),
        ("rename a/public a/public2", Ok(())),
        ("rename a/secret a/public", Err(on_key(Read, "a/secret"))),
        ("renamenx a/secret a/public", Err(on_key(Read, "a/secret"))),
        ("txn else; rename a/secret a/public", Err(on_key(Read, "a/secret"))),
        ("txn rename a/secret a/other; set b 1", Err(on_key(Write, "b"))),
    ] {
        assert_eq!(authorize(&login, &parse(line)), expected, "{line}");
    }
}

#[test]
fn a_grant_on_some_keys_does_not_cover_a_request_without_keys() {
    let command = Command::MGet { keys: Vec::new() };

    assert_eq!(authorize(&login(&[(Read, "a*")]), &command), Err(Denial::Everywhere(Read)));
    assert_eq!(authorize(&login(&[(Read, "*")]), &command), Ok(()));
}

#[test]
fn the_token_of_a_program_cannot_change_a_password() {
    let by_token =
        |is_login| login_by(Proof::Token { id: "1".into(), expires_at_ms: None, is_login }, &[(Admin, "*")]);

    for line in ["alter user ann password secret", "alter user bob password secret"] {
        assert_eq!(authorize(&by_token(false), &parse(line)), Err(Denial::ByToken));
        assert_eq!(authorize(&by_token(true), &parse(line)), Ok(()));
    }
}

#[test]
fn an_operation_depends_on_its_pattern_its_owner_and_its_sessions() {
    let [ann, bob, pattern] = ["ann", "bob", "a/*"].map(Text::from);
    let request = |kind| OperationRequest { kind, pattern: None, owner: None, ends_admin_session: false };
    let list = request(OperationKind::ListKeys);
    let create = request(OperationKind::CreateToken);
    let end = request(OperationKind::EndSessions);
    let end_admin = OperationRequest { ends_admin_session: true, ..end };

    for (grant, request, expected) in [
        ((Read, "a*"), list, Err(on_pattern(Read, "*"))),
        ((Read, "a*"), OperationRequest { pattern: Some(&pattern), ..list }, Ok(())),
        ((Read, "*"), OperationRequest { owner: Some(&ann), ..create }, Ok(())),
        ((Read, "*"), OperationRequest { owner: Some(&bob), ..create }, Err(Denial::Everywhere(UserAdmin))),
        ((UserAdmin, "*"), end, Ok(())),
        ((UserAdmin, "*"), end_admin, Err(Denial::Everywhere(Admin))),
        ((Admin, "*"), end_admin, Ok(())),
    ] {
        assert_eq!(authorize_operation(&login(&[grant]), request), expected, "{request:?}");
    }
}

#[test]
fn an_etcd_transaction_needs_read_on_what_it_compares_or_returns() {
    let login = login(&[(Read, "r/*"), (Write, "w/*")]);
    let readable = Span { key: "r/".into(), end: "r0".into() };
    let writable = Span { key: "w/".into(), end: "w0".into() };
    let wider = Span { key: "r/".into(), end: "r1".into() };

    let range = |span: &Span| Step::Range(Range { span: span.clone(), ..Range::default() });
    let put = |key: &str, returns_previous| {
        Step::Put(Put { key: key.into(), value: None, lease: None, returns_previous })
    };
    let delete = |span: &Span, returns_previous| Step::Delete { span: span.clone(), returns_previous };
    let compare = model::Compare {
        span: writable.clone(),
        relation: Relation::Equal,
        operand: model::Operand::Version(0),
    };
    let unreadable = Denial::OnKeys(Read, Keys::Span(&writable));

    for (step, expected) in [
        (range(&readable), Ok(())),
        (range(&wider), Err(Denial::OnKeys(Read, Keys::Span(&wider)))),
        (put("w/1", false), Ok(())),
        (put("w/1", true), Err(on_key(Read, "w/1"))),
        (put("r/1", false), Err(on_key(Write, "r/1"))),
        (delete(&writable, false), Ok(())),
        (delete(&writable, true), Err(unreadable)),
        (delete(&readable, false), Err(Denial::OnKeys(Write, Keys::Span(&readable)))),
        (Step::Txn(Txn { compares: vec![compare], ..Txn::default() }), Err(unreadable)),
    ] {
        let plain = Txn::of(step);
        let nested = Txn { failure: vec![Step::Txn(plain.clone())], ..Txn::default() };

        assert_eq!(etcd::authorize(&login, &plain), expected, "{plain:?}");
        assert_eq!(etcd::authorize(&login, &nested), expected, "{nested:?}");
    }
}

#[test]
fn only_the_explained_message_and_the_audit_event_name_the_keys() {
    for (denial, missing, keys) in [
        (on_key(Write, "a"), r#"`write` permission on the key "a""#, Some(Keys::One(b"a"))),
        (on_pattern(Read, "a*"), r#"`read` permission on the keys "a*""#, Some(Keys::Matching("a*"))),
        (Denial::Everywhere(Read), "`read` permission", Some(Keys::Matching("*"))),
        (Denial::Everywhere(Admin), "`admin` permission", None),
    ] {
        let explained = denial.explained(&login(&[]));

        assert_eq!(explained.code, "SRV-017");
        assert_eq!(explained.message, format!("permission denied: the user ann lacks the {missing}"));
        assert_eq!(ErrorReply::from(denial).message, "permission denied");
        assert_eq!(denial.keys(), keys);
    }
}

#[test]
fn a_grant_covers_a_prefix_that_it_matches_before_its_final_star() {
    for (pattern, prefix, expected) in [
        ("*/shop/*", &b"prod/shop/config/"[..], true),
        ("*/shop/*", b"\xff/shop/", true),
        ("*/shop/*", b"prod/shop", false),
        ("*/shop/", b"prod/shop/", false),
        ("eu-?/*", b"eu-1/", true),
        ("a?*", b"a", false),
        ("a/b*", b"a/*", false),
        // These two bytes begin the character `€`.
        ("?*", b"\xe2\x82", true),
        ("??*", b"\xe2\x82", false),
        ("€*", b"\xe2\x82", false),
    ] {
        let is_covered = login(&[(Read, pattern)]).rights().allow_prefix(Read, prefix);

        assert_eq!(is_covered, expected, "{pattern} for {prefix:?}");
    }
}

const KEYS: &[&str] = &["a", "b", "c"];
const GRANTS: &[(Permission, &str)] =
    &[(Read, "a"), (Read, "b"), (Read, "c"), (Write, "a"), (Write, "b"), (Write, "c")];
const TXN_LINES: &[&str] = &[
    "if value X = 1",
    "else",
    "get X",
    "set X 1",
    "getdel X",
    "del X Y",
    "delrange X",
    "rename X Y",
    "renamenx X Y",
];

fn txn_line() -> impl Strategy<Value = String> {
    (select(TXN_LINES), select(KEYS), select(KEYS))
        .prop_map(|(line, x, y)| line.replace('X', x).replace('Y', y))
}

/// A pattern that often ends with a star.
const GRANTED_PATTERN: &str = r"[a/€??*]{0,4}\*?";

/// Characters, wildcards as text, bytes that are never UTF-8, and the beginnings and ends of `€` and `😀`.
const KEY_PARTS: &[&[u8]] = &[
    b"a",
    b"/",
    b"?",
    b"*",
    b"\xff",
    b"\xe2\x82\xac",
    b"\xe2",
    b"\xe2\x82",
    b"\x82\xac",
    b"\xac",
    b"\xf0\x9f\x98",
    b"\x80",
];

/// The range that an etcd client sends for a prefix.
fn span_of_prefix(prefix: &[u8]) -> Span {
    let end = match prefix.iter().rposition(|byte| *byte < u8::MAX) {
        Some(last) => [&prefix[..last], &[prefix[last] + 1]].concat(),
        None => vec![0],
    };
    Span { key: prefix.to_vec().into(), end: end.into() }
}

/// A fixed seed, unless `PROPTEST_RNG_SEED` sets another.
pub(super) fn config(cases: u32) -> ProptestConfig {
    let mut config = ProptestConfig { cases, failure_persistence: None, ..ProptestConfig::default() };
    if matches!(config.rng_seed, RngSeed::Random) {
        config.rng_seed = RngSeed::Fixed(1);
    }
    config
}

proptest! {
    #![proptest_config(config(2048))]

    #[test]
    fn a_covered_prefix_has_no_key_that_is_denied_singly(
        pattern in GRANTED_PATTERN,
        parts in vec(select(KEY_PARTS), 0..4),
    ) {
        let login = login(&[(Read, &pattern)]);
        let prefix = parts.concat();
        let span = span_of_prefix(&prefix);
        if !login.rights().allow_prefix(Read, &prefix) && !login.rights().allow(Read, Keys::Span(&span)) {
            return Ok(());
        }

        let ends = || KEY_PARTS.iter().copied().chain([&b""[..]]);
        for first in ends() {
            for second in ends() {
                let key = [&prefix[..], first, second].concat();
                prop_assert!(login.rights().allow_key(Read.into(), &key), "{:?} is denied", key);
            }
        }
    }

    #[test]
    fn a_prefix_and_its_pattern_are_covered_by_the_same_grants(pattern in GRANTED_PATTERN, prefix in "[a/€]{0,4}") {
        let login = login(&[(Read, &pattern)]);
        let as_pattern = format!("{prefix}*");

        prop_assert_eq!(
            login.rights().allow(Read, Keys::Under(&prefix)),
            login.rights().allow(Read, Keys::Matching(&as_pattern))
        );
    }

    #[test]
    fn a_denial_names_a_permission_that_the_user_lacks_and_the_request_needs(
        held in subsequence(GRANTS, 0..GRANTS.len()),
        lines in vec(txn_line(), 1..5),
    ) {
        let command = parse(&format!("txn {}", lines.join("; ")));
        let Err(denial) = authorize(&login(&held), &command) else { return Ok(()) };
        let missing = missing_grant(denial);
        prop_assert!(!held.contains(&missing));

        // No combination of further grants can replace the missing one.
        for subset in 0..1_u32 << GRANTS.len() {
            let mut more = held.clone();
            for (index, grant) in GRANTS.iter().enumerate() {
                if subset & (1 << index) != 0 && *grant != missing {
                    more.push(*grant);
                }
            }
            prop_assert!(authorize(&login(&more), &command).is_err(), "allowed with {:?}", more);
        }
    }
}

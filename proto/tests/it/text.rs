//! Parsing lines of text, and the errors for invalid ones.

use bytes::Bytes;
use vaylix_proto::text::{Line, TextError, TxnLine, USAGES, parse_line, parse_txn_line};
use vaylix_proto::watch::{Cause, Causes, WatchOptions};
use vaylix_proto::{
    Command, Compare, Condition, Dump, Expiration, Opcode, Operand, RangeOutput, Relation, SetOptions,
};

fn error_text(line: &str) -> String {
    let error = parse_line(line).expect_err(line);
    format!("[{}] {}: {error}", error.code(), error.code().name())
}

fn command(line: &str) -> Command {
    match parse_line(line) {
        Ok(Line::Command(command)) => command,
        other => panic!("{line}: {other:?}"),
    }
}

fn set(key: &str, value: &str, options: SetOptions) -> Command {
    Command::Set { key: key.into(), value: Bytes::copy_from_slice(value.as_bytes()), options }
}

fn get(key: &str) -> Command {
    Command::Get { key: key.into() }
}

#[test]
fn every_invalid_line_has_its_error() {
    let mut lines = include_str!("../data/text-errors.txt").lines().filter(|line| !line.starts_with('#'));
    let mut ran = 0;
    while let Some(line) = lines.next() {
        let Some(typed) = line.strip_prefix("> ") else { continue };
        assert_eq!(error_text(typed), lines.next().unwrap(), "{typed}");
        ran += 1;
    }
    assert_eq!(ran, CASES);
}

const CASES: usize = 123;

#[test]
fn a_line_without_words_is_empty() {
    for line in ["", "  ", "\t\r\n"] {
        assert_eq!(parse_line(line), Err(TextError::Empty));
        assert_eq!(error_text(line), "[CMD-001] Empty Command: empty command");
    }
}

#[test]
fn quotes_and_escapes() {
    let plain = SetOptions::default();
    let nx = SetOptions { condition: Condition::IfMissing, ..plain };
    let xx = SetOptions { condition: Condition::IfPresent, ..plain };
    let cases = [
        ("set plain value", set("plain", "value", plain)),
        (r#"set "key with spaces" "value with spaces""#, set("key with spaces", "value with spaces", plain)),
        (r#"get "key with spaces""#, get("key with spaces")),
        (
            r#"set esc "quote \" backslash \\ newline \n tab \t end""#,
            set("esc", "quote \" backslash \\ newline \n tab \t end", plain),
        ),
        (r#"set esc2 "\q\r\0\x41""#, set("esc2", "qr0x41", plain)),
        (r"set raw a\nb\\c", set("raw", r"a\nb\\c", plain)),
        ("set sq 'x'", set("sq", "x", plain)),
        ("set sq it's", set("sq", "it's", plain)),
        (r#"set json {"a b": [1, "c d"]} nx"#, set("json", r#"{"a b": [1, "c d"]}"#, nx)),
        (r#"set joined v"nx""#, set("joined", r#"v"nx""#, plain)),
        (r#"set "" empty-key"#, set("", "empty-key", plain)),
        (r#"get """#, get("")),
        (r#"set ev """#, set("ev", "", plain)),
        (r#"SeT Case V "NX""#, set("Case", "V", nx)),
        ("sEt Case W Xx", set("Case", "W", xx)),
        ("GET Case", get("Case")),
        ("set ключ héllo→🎉", set("ключ", "héllo→🎉", plain)),
        (r#"set "e\u0301" combining"#, set("eu0301", "combining", plain)),
        ("set\ttab\tsep", set("tab", "sep", plain)),
        ("   get tab   ", get("tab")),
        ("get a\u{a0}b", get("a\u{a0}b")),
        ("get \u{a0}", get("\u{a0}")),
        (r#""get" a"#, get("a")),
        ("get #", get("#")),
    ];
    for (line, expected) in cases {
        assert_eq!(command(line), expected, "{line}");
    }
}

#[test]
fn durations_may_have_units() {
    for (with_unit, plain) in [
        ("set k v ex 1h", "set k v ex 3600"),
        ("getex k px 2s", "getex k px 2000"),
        ("expire k 1m30s", "expire k 90"),
        ("lease 2min", "lease 120"),
    ] {
        assert_eq!(command(with_unit), command(plain));
    }
    assert!(error_text("set k v ex 500ms").ends_with("invalid integer for seconds: 500ms"));
}

#[test]
fn options_of_set_in_any_order() {
    let options = SetOptions {
        condition: Condition::Always,
        expiration: Some(Expiration::Millis(1500)),
        keep_ttl: false,
        return_previous: true,
        if_version: Some(7),
    };
    assert_eq!(command("set k v if version 7 px 1500 get"), set("k", "v", options));
    assert_eq!(command("SET k v GET PX +01500 IF VERSION 007"), set("k", "v", options));
    let keep = SetOptions { keep_ttl: true, ..SetOptions::default() };
    assert_eq!(command("set k v keepttl"), set("k", "v", keep));
}

#[test]
fn arguments_become_the_right_fields() {
    let cases = [
        ("auth u p", Command::Auth { user: "u".into(), password: "p".into() }),
        ("ping", Command::Ping { message: None }),
        ("ping \"a b\"", Command::Ping { message: Some("a b".into()) }),
        ("getex k", Command::GetEx { key: "k".into(), expiration: None, persist: false }),
        (
            "getex k EX 5",
            Command::GetEx { key: "k".into(), expiration: Some(Expiration::Seconds(5)), persist: false },
        ),
        (
            "getex k px 5",
            Command::GetEx { key: "k".into(), expiration: Some(Expiration::Millis(5)), persist: false },
        ),
        ("getex k persist", Command::GetEx { key: "k".into(), expiration: None, persist: true }),
        ("setnx k v", Command::SetNx { key: "k".into(), value: "v".into() }),
        ("mget a b", Command::MGet { keys: vec!["a".into(), "b".into()] }),
        ("delete a", Command::Del { keys: vec!["a".into()] }),
        ("mset a 1 b 2", Command::MSet { pairs: vec![("a".into(), "1".into()), ("b".into(), "2".into())] }),
        ("expire k 60", Command::Expire { key: "k".into(), seconds: 60 }),
        ("rename a b", Command::Rename { source: "a".into(), destination: "b".into() }),
        ("renamenx a b", Command::RenameNx { source: "a".into(), destination: "b".into() }),
        ("scan 0", Command::Scan { cursor: 0, pattern: None, count: None }),
        (
            "scan 3 COUNT 65535 match u:*",
            Command::Scan { cursor: 3, pattern: Some("u:*".into()), count: Some(65535) },
        ),
        ("metrics PROM", Command::MetricsProm),
        ("backup to a", Command::BackupTo { path: "a".into() }),
        ("backup verify {}", Command::BackupVerify(Dump::Inline("{}".into()))),
        ("backup verify from a", Command::BackupVerify(Dump::File("a".into()))),
        ("restore {}", Command::Restore(Dump::Inline("{}".into()))),
        ("restore from a", Command::Restore(Dump::File("a".into()))),
        ("restore check {}", Command::RestoreCheck(Dump::Inline("{}".into()))),
        ("restore check from a", Command::RestoreCheck(Dump::File("a".into()))),
        ("alter user u password p", Command::AlterUserPassword { user: "u".into(), password: "p".into() }),
        ("create user u password p", Command::CreateUser { user: "u".into(), password: "p".into() }),
        ("create role r", Command::CreateRole { role: "r".into() }),
        ("drop user u", Command::DropUser { user: "u".into() }),
        ("drop role r", Command::DropRole { role: "r".into() }),
        ("grant role r to u", Command::GrantRole { role: "r".into(), user: "u".into() }),
        ("revoke role r from u", Command::RevokeRole { role: "r".into(), user: "u".into() }),
        (
            "grant permission read to r",
            Command::GrantPermission { permission: "read".into(), pattern: "*".into(), role: "r".into() },
        ),
        (
            "revoke permission Write on a:* from r",
            Command::RevokePermission { permission: "Write".into(), pattern: "a:*".into(), role: "r".into() },
        ),
        ("show grants for user u", Command::ShowGrantsForUser { user: "u".into() }),
        ("show grants FOR role r", Command::ShowGrantsForRole { role: "r".into() }),
        ("cluster join n h:1", Command::ClusterJoin { node: "n".into(), address: "h:1".into() }),
        ("cluster remove n", Command::ClusterRemove { node: "n".into() }),
    ];
    for (line, expected) in cases {
        assert_eq!(command(line), expected, "{line}");
    }
}

#[test]
fn every_help_row_is_a_valid_command() {
    assert_eq!(USAGES.len(), 93);
    let mut reached = Vec::new();
    for row in USAGES.iter() {
        // The usage with its optional parts left out and its blanks filled in.
        let words: Vec<_> = without_brackets(row.usage)
            .split_whitespace()
            .map(|word| match word {
                "<seconds>" | "<cursor>" | "<revision>" | "<lease>" | "<token>" | "<n>" => "1".to_owned(),
                blank if blank.starts_with('<') => "x".to_owned(),
                fixed => fixed.to_owned(),
            })
            .collect();
        let line = words.join(" ");
        assert!(line.starts_with(row.phrase), "{line} is not about {}", row.phrase);
        if matches!(row.phrase.split(' ').next(), Some("if" | "else" | "commit")) {
            let line = line.replace("if x", "if value");
            assert!(!matches!(parse_txn_line(&line), Err(_) | Ok(TxnLine::Step(_))), "{line}");
            continue;
        }
        match parse_line(&line).unwrap_or_else(|error| panic!("{line}: {error}")) {
            Line::Command(command) => reached.push(command.opcode()),
            Line::Help => assert_eq!(row.phrase, "help"),
            Line::Exit => assert!(matches!(row.phrase, "exit" | "quit")),
        }
    }
    for opcode in Opcode::ALL {
        assert_eq!(reached.contains(opcode), !opcode.usage().is_empty(), "{}", opcode.name());
    }
}

fn without_brackets(line: &str) -> String {
    let mut depth = 0;
    line.chars()
        .filter(|c| {
            depth += i32::from(*c == '[');
            let keep = depth == 0;
            depth -= i32::from(*c == ']');
            keep
        })
        .collect()
}

#[test]
fn the_lines_of_a_transaction() {
    let compare =
        |key: &str, relation, operand| TxnLine::Condition(Compare { key: key.into(), relation, operand });
    for (line, expected) in [
        ("if exists a", compare("a", Relation::Equal, Operand::Exists(true))),
        ("IF missing a", compare("a", Relation::Equal, Operand::Exists(false))),
        ("if value a 'two words'", compare("a", Relation::Equal, Operand::Value("two words".into()))),
        ("if version a != 4", compare("a", Relation::NotEqual, Operand::Version(4))),
        ("if created a < 9", compare("a", Relation::Less, Operand::Created(9))),
        ("if modified a > 9", compare("a", Relation::Greater, Operand::Modified(9))),
        ("get a", TxnLine::Step(Command::Get { key: "a".into() })),
        ("else", TxnLine::Else),
        ("Commit", TxnLine::Commit),
        ("discard", TxnLine::Discard),
    ] {
        assert_eq!(parse_txn_line(line), Ok(expected), "{line}");
    }
    for line in [
        "if",
        "if a",
        "if size a 3",
        "if version a",
        "if version a ~ 3",
        "if version a x",
        "save",
        "multi",
        "nope",
        "txn",
    ] {
        assert!(parse_txn_line(line).is_err(), "{line}");
    }
    let range = |output, after: Option<&str>, limit| Command::Range {
        pattern: "a/*".into(),
        output,
        after: after.map(Into::into),
        limit,
    };
    assert_eq!(command("range a/*"), range(RangeOutput::Entries, None, 0));
    assert_eq!(command("range a/* keys after a/b limit 5"), range(RangeOutput::Keys, Some("a/b"), 5));
    assert_eq!(command("range a/* count"), range(RangeOutput::Count, None, 0));
    let causes = Causes::default().with(Cause::Created).with(Cause::ExpiryChanged);
    let options = WatchOptions { latest: true, skip_state: true, causes, ..WatchOptions::default() };
    assert_eq!(
        command("watch a/* after ab-12 new latest only created,expiry-changed"),
        Command::Watch { pattern: "a/*".into(), after: Some("ab-12".into()), options }
    );
    assert!(parse_line("watch a/* only moved").is_err() && parse_line("watch a/* after").is_err());
    assert_eq!(command("delrange a/* limit 5"), Command::DelRange { pattern: "a/*".into(), limit: 5 });
}

//! What is valid, what users get, and what edits keep.

#![allow(clippy::unwrap_used, reason = "helpers of tests")]

use std::collections::BTreeSet;

use serde_json::{Value, json};
use vaylix_flags::targeting::{Condition, RuleChange, Test};
use vaylix_flags::{Bucketing, Context, Failure, Flag, FlagSet, Stored, edit, validate};

fn set_of(entries: &[(String, String)], bucketing: Bucketing) -> FlagSet {
    let entries = entries.iter().map(|(name, value)| Stored { name, value: value.as_bytes(), revision: 1 });
    FlagSet::default().with_all(&Vec::from_iter(entries), bucketing)
}

fn left_out(set: &FlagSet) -> Vec<&str> {
    set.left_out().map(|(name, _)| name).collect()
}

fn with_rule(targeting: &Value) -> String {
    let variants = json!({ "true": true, "false": false, "on": true, "off": false });
    json!({ "state": "ENABLED", "variants": variants, "defaultVariant": "off", "targeting": targeting })
        .to_string()
}

fn variant(set: &FlagSet, name: &str, context: &Value) -> Result<String, Failure> {
    let found = set.evaluate(name, &Context::parse(&context.to_string()).unwrap(), 1_000)?;
    Ok(found.variant.unwrap().0.to_owned())
}

fn result(targeting: &Value, context: &Value) -> Result<String, Failure> {
    let set = set_of(&[("f".into(), with_rule(targeting))], Bucketing::V3);
    assert_eq!(set.left_out().next(), None);
    variant(&set, "f", context)
}

#[test]
fn the_samples_evaluate_as_in_the_providers() {
    let file: Value = serde_json::from_str(include_str!("data/flags.flagd.json")).unwrap();
    let cases: Vec<Value> = serde_json::from_str(include_str!("data/expected-flags.json")).unwrap();
    let flags =
        file["flags"].as_object().unwrap().iter().map(|(name, flag)| (name.clone(), flag.to_string()));
    let entries: Vec<_> = flags.chain([("$evaluators".into(), file["$evaluators"].to_string())]).collect();
    for (bucketing, column) in [(Bucketing::V2, "variant_v2"), (Bucketing::V3, "variant_v3")] {
        let set = set_of(&entries, bucketing);
        assert!(!set.document(None).contains("$ref"));
        for case in &cases {
            let context = Context::parse(&case["context"].to_string()).unwrap();
            let found = set.evaluate(case["flag"].as_str().unwrap(), &context, 0).unwrap();
            assert_eq!(found.variant.map(|(name, _)| name), case[column].as_str(), "{column} {case}");
            assert_eq!(found.reason.name(), case["reason"], "{case}");
        }
    }
}

#[test]
fn an_invalid_entry_is_refused_with_what_is_wrong() {
    let flag = |rest: &str| format!(r#"{{"state":"ENABLED","variants":{{"on":true,"off":false}}{rest}}}"#);
    let variants =
        |variants: &str| format!(r#"{{"state":"ENABLED","variants":{variants},"defaultVariant":"a"}}"#);
    let deep = (0..40).fold(json!(true), |inner, _| json!({ "!": [inner] }));
    for (name, value, problem) in [
        ("f", "true".into(), "must be a JSON object"),
        ("f", r#"["ENABLED",{"on":true},"on"]"#.into(), "must be a JSON object"),
        ("f", "{".into(), "line 1"),
        ("f", flag(r#","defaultVariant":"of""#), r#""of" is not one of the variants: off, on"#),
        ("f", flag(r#","defaultVariant":"on","descr":1"#), "unknown field `descr`"),
        ("f", flag(r#","defaultVariant":"on","metadata":{"a":[]}"#), r#"metadata "a""#),
        ("f", flag(r#","defaultVariant":"on""#).replace("ENABLED", "on"), "ENABLED"),
        ("f", variants(r#"{"a":1,"b":"1"}"#), "the same type"),
        ("f", variants(r#"{"a":null}"#), "is null"),
        ("f", variants(r#"{"a":1e999}"#), "out of range"),
        ("f", flag(r#","defaultVariant":"on","targeting":{"==":[1,1]}"#), r#"returns "true""#),
        ("f", variants(r#"{"a":{"$serde_json::private::RawValue":"true"},"b":false}"#), "must not be named"),
        ("f", variants("{}"), "at least one"),
        ("f", variants(&format!(r#"{{"a":{}{}}}"#, "[".repeat(100_000), "]".repeat(100_000))), "variant"),
        ("f", variants(&format!(r#"{{"a":"{}"}}"#, "x".repeat(300_000))), "the limit is 262144"),
        ("f", with_rule(&json!({ "if": [{ "regex": [1, 2] }, "on"] })), r#"unknown operator "regex""#),
        ("f", with_rule(&json!({ "$charge": [1, 2] })), "unknown operator"),
        ("f", with_rule(&json!({ "??": [1, 2] })), "unknown operator"),
        ("f", with_rule(&json!({ "if": [true, "onn"] })), r#"returns "onn""#),
        ("f", with_rule(&json!({ "==": [1] })), "needs 2 arguments"),
        ("f", with_rule(&json!({ "==": [1, 1], "!": 1 })), "one operator"),
        ("f", with_rule(&json!({ "sem_ver": [{ "var": "v" }, "=>", "1.0.0"] })), "comparison must be one of"),
        ("f", with_rule(&json!({ "sem_ver": [{ "var": "v" }, ">", "one"] })), "not a semantic version"),
        ("f", with_rule(&json!({ "fractional": [["on", 0.5], ["off", 99.5]] })), "non-negative integer"),
        ("f", with_rule(&json!({ "fractional": [["on", 0]] })), "add up"),
        ("f", with_rule(&deep), "64 levels"),
        ("", with_rule(&json!({})), "a flag name"),
        ("$flags", with_rule(&json!({})), "a flag name"),
        ("$evaluators", r#"{"staff":{"nope":1}}"#.into(), r#""staff": unknown operator"#),
        ("$metadata", r#"{"team":null}"#.into(), r#"metadata "team""#),
    ] {
        let found = validate(name, value.as_bytes()).unwrap_err().to_string();
        assert!(found.contains(problem), "{problem}: {found}");
    }
    assert_eq!(validate("a/b c", flag(r#","defaultVariant":null,"targeting":{}"#).as_bytes()), Ok(()));
    assert_eq!(validate("f", flag("").as_bytes()), Ok(()));
}

#[test]
fn operators_treat_missing_and_mistyped_properties_as_javascript_does() {
    const ID: i64 = 1_234_567_890_123_456_789;
    let (missing, text) = (json!({ "var": "missing" }), json!({ "var": "text" }));
    for (rule, expected) in [
        (json!({ "==": [missing, ""] }), "false"),
        (json!({ "!=": [missing, false] }), "true"),
        (json!({ "==": [missing, null] }), "true"),
        (json!({ "==": ["1", 1] }), "true"),
        (json!({ "==": [text, 1] }), "false"),
        (json!({ ">": [text, 1] }), "false"),
        (json!({ "<": [1, "2", 3] }), "true"),
        (json!({ "<=": [1, 4, 3] }), "false"),
        (json!({ "in": [ID - 1, [ID, ID + 1]] }), "false"),
        (json!({ "==": [(ID - 1).to_string(), ID] }), "false"),
        (json!({ "===": [{ "%": [ID, 2] }, 1] }), "true"),
        (json!({ "<": [{ "%": [text, 100] }, 10] }), "false"),
        (json!({ "===": [{ "max": [missing, "3", 1] }, 3] }), "true"),
        (json!({ "!!": { "missing": ["text", "list.1", "$flagd.flagKey"] } }), "false"),
        (json!({ "!!": { "missing": "empty" } }), "true"),
        (json!({ "!!": { "missing_some": [1, ["empty", "text"]] } }), "false"),
        (json!({ "!!": { "missing_some": [2, ["empty", "text"]] } }), "true"),
        (json!({ "in": [missing, ["a"]] }), "false"),
        (json!({ "some": [missing, { "==": [{ "var": "" }, 1] }] }), "false"),
        (json!({ "some": [{ "var": "list" }, { "==": [{ "var": "" }, 2] }] }), "true"),
        (json!({ "starts_with": [missing, "a"] }), "off"),
        (json!({ "sem_ver": ["v1.2", "~", "1.2.9+b"] }), "true"),
        (json!({ "sem_ver": ["1.0.0-rc.1", "<", 1] }), "true"),
        (json!({ "fractional": [["on", 1]] }), "off"),
        (
            json!({ "==": [{ "cat": [{ "var": "$flagd.flagKey" }, { "var": "$flagd.timestamp" }] }, "f1000"] }),
            "true",
        ),
    ] {
        let context =
            json!({ "text": "abc", "empty": "", "list": [1, 2], "$flagd": { "flagKey": "forged" } });
        assert_eq!(result(&rule, &context).as_deref(), Ok(expected), "{rule}");
    }
    assert_eq!(result(&text, &json!({ "text": "abc" })), Err(Failure::NoVariant));
}

#[test]
fn a_computed_property_name_can_have_a_default() {
    let rule = json!({ "var": [{ "cat": ["plans.", { "var": "team" }] }, "false"] });
    for (team, expected) in [("shop", "on"), ("search", "false")] {
        let context = json!({ "team": team, "plans": { "shop": "on" } });
        assert_eq!(result(&rule, &context).as_deref(), Ok(expected), "{team}");
    }
}

#[test]
fn a_default_that_fails_does_not_fail_a_rule_whose_property_exists() {
    let failing = json!({ "+": [{ "var": "team" }, 1] });
    for name in [json!("plans.shop"), json!({ "cat": ["plans.", { "var": "team" }] })] {
        let rule = json!({ "var": [name, failing] });
        let context = json!({ "team": "shop", "plans": { "shop": "on" } });
        assert_eq!(result(&rule, &context).as_deref(), Ok("on"), "{name}");
        assert!(result(&rule, &json!({ "team": "shop" })).is_err(), "{name}");
    }
}

#[test]
fn computed_property_names_nest_as_deeply_as_in_release_0_18() {
    let rule = (0..42).fold(json!("on"), |name, _| json!({ "var": name }));
    assert_eq!(result(&rule, &json!({ "on": "on" })).as_deref(), Ok("on"));
}

#[test]
fn forty_operators_nest_without_argument_arrays() {
    for operator in ["var", "!", "!!", "-", "max", "cat", "merge", "missing", "if", "and"] {
        let condition = (0..39).fold(json!(1), |inner, _| json!({ operator: inner }));
        let flag = with_rule(&json!({ "if": [condition, "on", "off"] }));
        assert_eq!(set_of(&[("f".into(), flag)], Bucketing::V3).left_out().next(), None, "{operator}");
    }
}

#[test]
fn arithmetic_fails_on_text_that_is_infinite_or_not_a_number() {
    for operator in ["+", "-", "*", "/"] {
        let rule = json!({ "<": [{ operator: [{ "var": "age" }, 10] }, 50] });
        assert_eq!(result(&rule, &json!({ "age": "2.5" })).as_deref(), Ok("true"), "{operator}");
        for age in ["NaN", "Infinity", "-inf", "1e999"] {
            assert_eq!(result(&rule, &json!({ "age": age })), Err(Failure::Operation), "{age} {operator}");
        }
    }
}

#[test]
fn arithmetic_keeps_whole_numbers_exact_and_goes_from_left_to_right() {
    const ID: i64 = (1 << 53) + 1;
    let context = json!({ "id": ID, "text": ID.to_string(), "pair": [ID, 0], "one": 1, "tenth": 0.1 });
    let var = |name: &str| json!({ "var": name });
    for (expression, expected) in [
        (json!({ "/": [var("id"), 1] }), json!(ID)),
        (json!({ "-": var("pair") }), json!(ID)),
        (json!({ "+": [var("text"), var("one"), var("one")] }), json!(ID + 2)),
        (json!({ "*": [var("text"), var("one"), var("one")] }), json!(ID)),
        (json!({ "+": [var("tenth"), 0.2, 0.3] }), json!(0.1 + 0.2 + 0.3)),
    ] {
        let rule = json!({ "===": [expression, expected] });
        assert_eq!(result(&rule, &context).as_deref(), Ok("true"), "{rule}");
    }
}

#[test]
fn costly_rules_end_and_large_contexts_are_refused() {
    let (list, all) = (Vec::from_iter(0..1000), json!({ "var": "accumulator" }));
    let nested = (0..5).fold(json!(false), |inner, _| json!({ "some": [list, inner] }));
    for rule in [
        json!({ "reduce": [list, { "cat": [all, all] }, "ab"] }),
        json!({ "reduce": [list, { "merge": [all, all] }, [1]] }),
        json!({ "reduce": [list, [all, all], 1] }),
        json!({ "reduce": [list, [[[[all]]]], 1] }),
        json!({ "map": [list, [list, { "var": "" }]] }),
        nested,
    ] {
        assert_eq!(result(&rule, &json!({})), Err(Failure::TooCostly));
    }
    let deepest = (0..64).fold(json!(true), |inner, _| json!({ "!": inner }));
    assert_eq!(result(&deepest, &json!({})).as_deref(), Ok("true"));
    let users = Vec::from_iter((0..15_000).map(|user| format!("user-{user}")));
    let listed = json!({ "in": [{ "var": "targetingKey" }, users] });
    assert_eq!(result(&listed, &json!({ "targetingKey": "user-14999" })).as_deref(), Ok("true"));

    assert!(Context::parse(r#"{"a":{"\u0024serde_json::private::RawValue":"1"}}"#).is_err());
    let deep = (0..20).fold(json!(1), |inner, _| json!({ "a": inner }));
    let wide = json!({ "a": Vec::from_iter(0..2000) });
    for context in [deep, wide, json!({ "a": "x".repeat(20_000) }), json!([])] {
        assert!(Context::parse(&context.to_string()).is_err());
    }
}

#[test]
fn a_set_leaves_out_what_it_cannot_serve_and_serves_the_rest() {
    let mut shared = json!({ "loop": { "!": { "$ref": "loop" } }, "e0": { "var": "x" } });
    for level in 1..20 {
        let lower = json!({ "$ref": format!("e{}", level - 1) });
        shared[format!("e{level}")] = json!({ "or": [lower, lower] });
    }
    let refers = |name: &str| (name.to_owned(), with_rule(&json!({ "$ref": name })));
    let mut entries = vec![("$evaluators".into(), shared.to_string()), ("restored".into(), "1".into())];
    entries.extend(["e2", "e19", "loop", "absent"].map(refers));
    let set = set_of(&entries, Bucketing::V3);
    assert_eq!(left_out(&set), ["absent", "e19", "loop", "restored"]);
    assert_eq!(variant(&set, "e2", &json!({ "x": "on" })).as_deref(), Ok("on"));
    assert_eq!(variant(&set, "loop", &json!({})), Err(Failure::LeftOut));

    // Aliases write nothing, and count all the same.
    let mut shared = json!({ "a0": 1, "many": vec![json!({ "$ref": "a40" }); 2000] });
    for alias in 1..=40 {
        shared[format!("a{alias}")] = json!({ "$ref": format!("a{}", alias - 1) });
    }
    let flag = ("f".into(), with_rule(&json!({ "in": [1, { "$ref": "many" }] })));
    let set = set_of(&[("$evaluators".into(), shared.to_string()), flag], Bucketing::V3);
    assert!(set.flag("f").unwrap().unwrap_err().to_string().contains("more than 262144 bytes"));

    let large = with_rule(&json!({ "==": [{ "var": "a" }, "x".repeat(200_000)] }));
    let entries = (0..20).rev().map(|at| (format!("f{at:02}"), large.clone()));
    let set =
        set_of(&Vec::from_iter(entries.chain([("small".into(), with_rule(&json!({})))])), Bucketing::V3);
    assert!(set.document(None).len() < 4 << 20);
    assert_eq!(left_out(&set), ["f00", "f01"]);
}

#[test]
fn a_rising_percentage_drops_no_user_and_keeps_other_rules() {
    let staff = json!({ "==": [{ "var": "targetingKey" }, "user-7"] });
    for targeting in [
        json!({}),
        json!({ "if": [staff, "on"] }),
        json!({ "if": [staff, "on", { "fractional": [{ "var": "targetingKey" }, ["off", 9], ["on", 0]] }] }),
    ] {
        let mut flag = Flag::parse("f", with_rule(&targeting).as_bytes()).unwrap();
        let mut before = BTreeSet::from_iter(flag.has_rules().then_some(7));
        for percent in [0.0, 0.5, 10.0, 33.333, 100.0] {
            flag.roll_out("on", percent).unwrap();
            assert!(flag.rollout().contains(&("on".into(), percent)), "{:?}", flag.rollout());
            let set = set_of(&[("f".into(), flag.to_json())], Bucketing::V3);
            let is_on = |user: &u32| {
                variant(&set, "f", &json!({ "targetingKey": format!("user-{user}") })).unwrap() == "on"
            };
            let now: BTreeSet<_> = (0..1000).filter(is_on).collect();
            assert!(now.is_superset(&before), "{percent} {targeting}");
            assert!((now.len() as f64 - percent * 10.0).abs() < 50.0, "{percent}: {}", now.len());
            before = now;
        }
    }
}

#[test]
fn edits_choose_the_evident_variant_or_refuse() {
    let mut flag = edit::create("f", &[("no", "false"), ("yes", "true")], None).unwrap();
    flag.switch("on").unwrap();
    assert_eq!(
        flag.to_json(),
        r#"{"state":"ENABLED","variants":{"no":false,"yes":true},"defaultVariant":"yes"}"#
    );
    flag.roll_out("on", 10.0).unwrap();
    assert_eq!((flag.default_variant(), flag.has_rules()), (Some("no"), false));
    for percent in [-1.0, 100.5, 0.0001, f64::NAN] {
        assert!(flag.roll_out("on", percent).is_err());
    }
    for (variant, percent, default) in [
        ("off", 100.0, "no"),
        ("on", 100.0, "yes"),
        ("off", 30.0, "no"),
        ("off", 0.0, "yes"),
        ("on", 0.0, "no"),
    ] {
        flag.roll_out(variant, percent).unwrap();
        assert_eq!(flag.default_variant(), Some(default), "users without a key at {percent} % {variant}");
    }
    let split = json!({ "fractional": [["on", 10], ["off", 90]] });
    for (text, problem) in [
        (with_rule(&split).replace("ENABLED", "DISABLED"), "is disabled"),
        (with_rule(&json!({ "$ref": "staff" })), "neither"),
    ] {
        let refused = Flag::parse("f", text.as_bytes()).unwrap().roll_out("on", 20.0).unwrap_err();
        assert!(refused.to_string().contains(problem), "{refused}");
    }
    let nested = flag_with(&json!({ "if": [{ "var": "beta" }, split, "off"] }));
    assert!(nested.check_rollout_is_unambiguous().unwrap_err().to_string().contains("under a condition"));
    let mut sizes = edit::create("f", &[("s", "1"), ("m", "2.0"), ("l", "3")], None).unwrap();
    assert!(sizes.switch("on").unwrap_err().to_string().ends_with("l, m, s"));
    assert!(sizes.roll_out("s", 10.0).is_err());
    sizes.roll_out("l", 10.0).unwrap();
    assert!(sizes.roll_out("m", 10.0).is_err(), "the users of l would lose it");
    assert!(edit::create("f", &[("a", r#"1,"b":2"#)], None).is_err());
}

#[test]
fn providers_get_no_description_and_floats_as_floats() {
    let flag = r#"{"state":"ENABLED","variants":{"a":1,"b":2.50},"defaultVariant":"a","description":"why"}"#;
    let served = r#"{"flags":{"f":{"state":"ENABLED","variants":{"a":1.0,"b":2.50},"defaultVariant":"a"}},"metadata":{}}"#;
    assert_eq!(set_of(&[("f".into(), flag.into())], Bucketing::V3).document(None), served);
    assert_eq!(Flag::parse("f", flag.as_bytes()).unwrap().to_json(), flag);
}

#[test]
fn numbers_are_exact_and_a_targeting_key_that_is_no_string_decides_nothing() {
    for text in ["0.1234567890123456789", "123456789.12345679", "1.7976931348623157e308", "9007199254740991"]
    {
        let flag = with_rule(&json!({ "===": [{ "var": "x" }, "NUMBER"] })).replace("\"NUMBER\"", text);
        let set = set_of(&[("f".into(), flag)], Bucketing::V3);
        let document = set.document(None);
        let served = document.split_once(r#""x"},"#).unwrap().1.split_once(']').unwrap().0;
        assert_eq!(served.parse::<f64>(), text.parse::<f64>());
        assert_eq!(variant(&set, "f", &json!({ "x": text.parse::<f64>().unwrap() })).as_deref(), Ok("true"));
    }
    assert_eq!(
        result(&json!({ "fractional": [["on", 1]] }), &json!({ "targetingKey": 7 })).as_deref(),
        Ok("off")
    );
}

/// The variant of each of 200 users. The first has all properties that the rules below ask for.
fn variants_of_users(flag: &Flag) -> Vec<String> {
    let set = set_of(&[("f".into(), flag.to_json())], Bucketing::V3);
    let first = json!({ "targetingKey": "first", "email": "al@example.com", "id": "7", "app": { "version": "2.10.0" } });
    let others = (1..200).map(|user| json!({ "targetingKey": format!("user-{user}") }));
    [first].into_iter().chain(others).map(|user| variant(&set, "f", &user).unwrap()).collect()
}

#[test]
fn a_pause_gives_all_users_one_variant_and_a_resume_gives_each_its_own_again() {
    let staff = json!({ "ends_with": [{ "var": "email" }, "@example.com"] });
    let split = json!({ "fractional": [["on", 5], ["off", 95]] });
    let plain = with_rule(&json!({})).replace(r#""defaultVariant":"off""#, r#""defaultVariant":"on""#);
    let disabled = plain.replace("ENABLED", "DISABLED");
    for text in [
        plain,
        disabled,
        with_rule(&split),
        with_rule(&staff),
        with_rule(&json!({ "if": [staff, "on", split] })),
    ] {
        let original = Flag::parse("f", text.as_bytes()).unwrap();
        let mut flag = original.clone();
        for variant in ["on", "off", "off"] {
            flag.pause(variant).unwrap();
            assert_eq!(
                (flag.paused_variant(), variants_of_users(&flag)),
                (Some(variant), vec![variant.to_owned(); 200])
            );
            assert_eq!((flag.rules(), flag.rollout()), (original.rules(), original.rollout()));
        }
        for _ in 0..2 {
            flag.resume();
            assert_eq!(flag.to_json(), original.to_json());
        }
    }
}

#[test]
fn edits_during_a_pause_take_effect_after_it() {
    let rule = Condition { property: "email".into(), test: Test::EndsWith("@example.com".into()) };
    let edit = |flag: &mut Flag| {
        flag.roll_out("on", 30.0).unwrap();
        flag.add_rule(&rule, "on", None).unwrap();
    };
    let mut running = edit::create("f", &[], None).unwrap();
    let mut paused = running.clone();
    edit(&mut running);
    paused.pause("off").unwrap();
    edit(&mut paused);
    assert_eq!(variants_of_users(&paused), ["off"; 200]);
    paused.resume();
    assert_eq!(paused.to_json(), running.to_json());
}

#[test]
fn a_rule_changes_only_the_users_that_meet_it_and_reads_back_as_it_was_given() {
    let version = |comparison: &str, version: &str| Test::Version {
        comparison: comparison.into(),
        version: version.into(),
    };
    let condition = |property: &str, test| Condition { property: property.into(), test };
    let mut original = edit::create("f", &[("on", "1"), ("off", "0"), ("new", "2")], Some("off")).unwrap();
    original.roll_out("on", 30.0).unwrap();
    let mut expected = variants_of_users(&original);
    expected[0] = "new".into();
    for rule in [
        condition("id", Test::Equals(json!(7))),
        condition("targetingKey", Test::OneOf(vec![json!("first"), json!("absent")])),
        condition("email", Test::StartsWith("al@".into())),
        condition("email", Test::EndsWith("@example.com".into())),
        condition("app.version", version(">=", "2.9.0")),
    ] {
        let mut flag = original.clone();
        for _ in 0..2 {
            flag.add_rule(&rule, "new", None).unwrap();
        }
        assert_eq!(variants_of_users(&flag), expected, "{rule:?}");
        assert_eq!(Vec::from_iter(flag.rules().iter().map(|rule| rule.comparison())), [Some(rule.clone())]);
        assert!(flag.add_rule(&rule, "off", None).is_err(), "it would never decide");
        flag.add_rule(&rule, "off", Some(1)).unwrap();
        assert_eq!(variants_of_users(&flag)[0], "off");
        assert!(flag.remove_rule(3).is_err() && flag.remove_rule(0).is_err());
        flag.remove_rule(2).unwrap();
        flag.remove_rule(1).unwrap();
        assert_eq!(flag.to_json(), original.to_json());
    }
    for wrong in [
        condition("", Test::Equals(json!(1))),
        condition("a", Test::Equals(json!({ "var": "b" }))),
        condition("a", Test::OneOf(Vec::new())),
        condition("a", Test::EndsWith(String::new())),
        condition("a", version("=>", "1")),
        condition("a", version(">", "one")),
    ] {
        assert!(original.add_rule(&wrong, "on", None).is_err(), "{wrong:?}");
    }

    let mut flag = original.clone();
    flag.add_rule(&condition("app.version", version(">=", "2.10")), "new", None).unwrap();
    assert_eq!(flag.rules()[0].comparison(), Some(condition("app.version", version(">=", "2.10.0"))));

    let mut flag =
        Flag::parse("f", with_rule(&json!({ "if": [{ "var": "id" }, "off", "on"] })).as_bytes()).unwrap();
    flag.remove_rule(1).unwrap();
    assert_eq!((flag.default_variant(), flag.has_rules()), (Some("on"), false));
}

#[test]
fn a_rollout_has_percentages_only_if_they_hold_for_every_context() {
    for (first, is_rollout) in [
        (json!({ "var": "company" }), true),
        (json!({ "or": [{ "var": "email" }, { "var": "id" }] }), true),
        (
            json!({ "if": [{ "in": [{ "var": "plan" }, ["team"]] }, { "var": "team" }, { "var": "id" }] }),
            true,
        ),
        (json!({ "if": [{ "var": "staff" }, ["true", 99], ["true", 10]] }), false),
        (json!({ "merge": ["true", { "var": "weight" }] }), false),
        (json!(["true", { "var": "weight" }]), false),
        (json!("constant"), false),
        (Value::Null, false),
    ] {
        let text = with_rule(&json!({ "fractional": [first, ["on", 1], ["off", 3]] }));
        let mut flag = Flag::parse("f", text.as_bytes()).unwrap();
        let expected = if is_rollout { vec![("on".into(), 25.0), ("off".into(), 75.0)] } else { Vec::new() };
        assert_eq!(flag.rollout(), expected, "{first}");
        assert_eq!(flag.other_targeting().is_none(), is_rollout, "{first}");
        flag.split(&[("off", 60.0), ("on", 40.0)]).unwrap();
        let sentence = flag.sentences().concat();
        assert!(sentence.find("40").unwrap() < sentence.find("60").unwrap(), "the order stays: {sentence}");
    }
}

#[test]
fn no_share_is_rounded_to_none_or_all() {
    let least = 100.0 / f64::from(i32::MAX);
    assert_eq!(
        [0.0, least, 0.001, 100.0 / 3.0, 100.0 - least, 100.0].map(vaylix_flags::percent_text),
        ["0 %", "0.00000005 %", "0.001 %", "33.333 %", "99.99999995 %", "100 %"]
    );
}

fn flag_with(targeting: &Value) -> Flag {
    Flag::parse("f", with_rule(targeting).as_bytes()).unwrap()
}

/// Which of 500 users in a country get `on`.
fn users_with_on(flag: &Flag, country: &str) -> BTreeSet<u32> {
    let set = set_of(&[("f".into(), flag.to_json())], Bucketing::V3);
    let context = |user: &u32| json!({ "targetingKey": format!("user-{user}"), "country": country });
    (0..500).filter(|user| variant(&set, "f", &context(user)).unwrap() == "on").collect()
}

#[test]
fn a_rising_percentage_of_a_rule_drops_no_user_and_affects_no_others() {
    let sweden = Condition { property: "country".into(), test: Test::Equals("SE".into()) };
    for targeting in [
        json!({}),
        json!({ "fractional": [{ "var": "targetingKey" }, ["off", 9], ["on", 1]] }),
        json!({ "fractional": [{ "var": "country" }, ["on", 0], ["off", 1]] }),
    ] {
        let mut flag = flag_with(&targeting);
        let others = users_with_on(&flag, "DE");
        let mut before = users_with_on(&flag, "SE");
        let mut change = RuleChange { condition: Some(&sweden), ..RuleChange::default() };
        for percent in [20.0, 33.333, 50.0, 100.0] {
            change.share = Some(("on", percent));
            flag.pause("off").unwrap();
            flag.set_rule(change).unwrap();
            flag.set_rule(change).unwrap();
            assert_eq!((flag.paused_variant(), flag.rules().len()), (Some("off"), 1));
            flag.resume();

            let now = users_with_on(&flag, "SE");
            assert!(now.is_superset(&before), "{percent} {targeting}");
            assert!((now.len() as f64 - percent * 5.0).abs() < 35.0, "{percent}: {}", now.len());
            assert_eq!(users_with_on(&flag, "DE"), others);
            before = now;
            change = RuleChange { rule: Some(1), ..RuleChange::default() };
        }
    }
}

#[test]
fn a_rule_at_zero_percent_also_excludes_users_without_a_targeting_key() {
    let sweden = Condition { property: "country".into(), test: Test::Equals("SE".into()) };
    let set_share = |flag: &mut Flag, rule, share| {
        let change = RuleChange { rule, condition: Some(&sweden), share: Some(share), position: None };
        flag.set_rule(change).unwrap();
    };
    let check = |flag: &Flag| {
        let set = set_of(&[("f".into(), flag.to_json())], Bucketing::V3);
        let served = ["SE", "DE"].map(|country| variant(&set, "f", &json!({ "country": country })).unwrap());
        assert_eq!(served, ["off", "on"], "{}", flag.to_json());
        assert!(users_with_on(flag, "SE").is_empty());
    };

    for share in [("on", 0.0), ("off", 100.0)] {
        let mut flag = edit::create("f", &[], Some("on")).unwrap();
        set_share(&mut flag, None, share);
        check(&flag);
        set_share(&mut flag, Some(1), ("on", 50.0));
        set_share(&mut flag, Some(1), share);
        check(&flag);
    }

    let mut rolled_out = edit::create("f", &[], None).unwrap();
    set_share(&mut rolled_out, None, ("on", 0.0));
    let mut split = Flag::parse("f", rolled_out.to_json().as_bytes()).unwrap();
    rolled_out.roll_out("on", 100.0).unwrap();
    check(&rolled_out);
    split.split(&[("on", 100.0), ("off", 0.0)]).unwrap();
    check(&split);
}

#[test]
fn a_percentage_replaces_no_expression_and_a_moved_rule_keeps_its_result() {
    let three = json!({ "fractional": [["on"], ["off"], ["true"]] });
    let mut flag = flag_with(
        &json!({ "if": [{ "var": "a" }, three, { "var": "b" }, { "var": "c" }, { "var": "d" }, "on"] }),
    );
    let mut rules = flag.rules();
    let share = |rule, percent| RuleChange { rule, share: Some(("on", percent)), ..RuleChange::default() };
    for (change, problem) in [
        (share(Some(1), 5.0), "is not a split between"),
        (share(Some(2), 5.0), "computes its variant"),
        (share(Some(3), 101.0), "from 0 to 100"),
        (share(Some(4), 5.0), "has no rule 4"),
        (share(None, 5.0), "requires a condition"),
    ] {
        let refused = flag.set_rule(change).unwrap_err();
        assert!(refused.to_string().contains(problem), "{refused}");
    }

    flag.set_rule(share(Some(3), 100.0)).unwrap();
    flag.set_rule(RuleChange { rule: Some(1), position: Some(2), ..RuleChange::default() }).unwrap();
    rules.swap(0, 1);
    assert_eq!(flag.rules(), rules);
}

#[test]
fn a_single_condition_has_words_only_if_its_result_is_a_boolean() {
    let adult = json!({ ">=": [{ "var": "age" }, 18] });
    assert_eq!(flag_with(&adult).sentences(), ["Serve true if age is at least 18, otherwise false."]);
    let plan = json!({ "and": [adult, { "var": "plan" }] });
    assert_eq!(flag_with(&plan).sentences(), [format!("Serve the result of {plan}.")]);
}

#[test]
fn a_state_of_the_wrong_type_is_named_without_a_position() {
    for state in ["null", "true", "1", "[]", "{}"] {
        let text = with_rule(&json!({})).replace(r#""ENABLED""#, state);
        assert_eq!(
            validate("f", text.as_bytes()).unwrap_err().to_string(),
            "state must be ENABLED or DISABLED"
        );
    }
}

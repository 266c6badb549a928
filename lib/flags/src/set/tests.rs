//! A version that is made from an earlier one equals one that is made from nothing, and shares what it can.

use serde_json::json;

use super::*;

type Entries = BTreeMap<String, String>;

fn flag(variant: &str, condition: &Value) -> String {
    let variants = json!({ "on": variant, "off": "" });
    json!({ "state": "ENABLED", "variants": variants, "defaultVariant": "off", "targeting": { "if": [condition, "on"] } })
        .to_string()
}

fn stored<'a>((name, value): (&'a String, &'a String)) -> Stored<'a> {
    Stored { name, value: value.as_bytes(), revision: 1 }
}

fn with_all(set: &FlagSet, entries: &Entries) -> FlagSet {
    set.with_all(&Vec::from_iter(entries.iter().map(stored)), Bucketing::V3)
}

fn users(start: &str) -> Value {
    json!({ "in": [{ "var": "targetingKey" }, Vec::from_iter((0..1000).map(|user| format!("{start}-{user:030}")))] })
}

fn context(user: &str) -> Context {
    Context::parse(
        &json!({ "targetingKey": user, "list": [{ "targetingKey": "u-".to_owned() + &"0".repeat(30) }] })
            .to_string(),
    )
    .unwrap()
}

fn results(set: &FlagSet, user: &str) -> Vec<(String, Result<String, Failure>)> {
    let all = set.evaluate_all(&context(user), 0).into_iter();
    all.map(|(name, found)| (name.to_owned(), found.map(|found| found.variant.unwrap().0.to_owned())))
        .collect()
}

#[test]
fn each_version_equals_a_new_set_and_names_what_has_changed() {
    let mut seed = 7_u64;
    let mut below = |end: u64| {
        seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (seed >> 33) % end
    };
    let mut entries = Entries::new();
    let mut set = FlagSet::default();
    let mut ways = [0, 0];
    let mut was_full = false;
    for step in 0..300 {
        let (name, value) = match below(20) {
            0 => (EVALUATORS.to_owned(), json!({ "staff": users(["u", "v"][step % 2]) }).to_string()),
            1 => (METADATA.to_owned(), json!({ "step": step }).to_string()),
            kind => {
                let value = match kind {
                    2 => "invalid".to_owned(),
                    3..8 => flag("small", &json!({ "$ref": "staff" })),
                    // Not all of these fit.
                    _ if step > 150 => flag(&"x".repeat(250_000), &json!(step)),
                    _ => flag("small", &json!(step % 2)),
                };
                (format!("f{}", below(40)), value)
            }
        };
        let quick = if below(8) == 0 {
            entries.remove(&name);
            set.with_changes(&[], &[&name])
        } else {
            entries.insert(name.clone(), value.clone());
            set.with_changes(&[stored((&name, &value))], &[])
        };
        ways[usize::from(quick.is_some())] += 1;
        let next = quick.unwrap_or_else(|| with_all(&set, &entries));
        if step < 150 || step % 25 == 0 {
            let new = with_all(&FlagSet::default(), &entries);
            assert!(next.document(None) == new.document(None), "step {step}");
            assert!(next.left_out().eq(new.left_out()), "step {step}");
        }
        let changes = next.changes_since(&set);
        let user = format!("u-{:030}", 1);
        let [before, after] = [&set, &next].map(|set| BTreeMap::from_iter(results(set, &user)));
        for flag in before.keys().chain(after.keys()) {
            let expected = match (before.get(flag), after.get(flag)) {
                (None, _) => Some(Change::Added),
                (_, None) => Some(Change::Removed),
                (old, new) if old != new => Some(Change::Updated),
                _ if *flag == name || is_shared(&name) => continue,
                _ => None,
            };
            assert_eq!(changes.get(&**flag).copied(), expected, "step {step}: {flag}");
        }
        was_full |= !next.needs.fit();
        set = next;
    }
    assert!(ways.iter().all(|count| *count > 50) && was_full, "{ways:?}");
}

#[test]
fn new_shared_rules_compile_only_the_flags_that_refer_to_any() {
    let mut entries = Entries::from([
        (EVALUATORS.to_owned(), json!({ "staff": users("u") }).to_string()),
        ("plain".to_owned(), flag("a", &json!(true))),
        ("refers".to_owned(), flag("a", &json!({ "$ref": "staff" }))),
    ]);
    let first = with_all(&FlagSet::default(), &entries);
    assert!(with_all(&first, &entries).is_like(&first));
    entries.insert(EVALUATORS.to_owned(), json!({ "staff": users("v") }).to_string());
    assert_eq!(with_all(&first, &entries).changes_since(&first), [("refers", Change::Updated)].into());
}

#[test]
fn a_linked_rule_gives_what_a_copy_gives() {
    let padding = "x".repeat(300);
    let shared = json!({
        "users": users("u"),
        "half": { "fractional": [[true, 1], [false, 1], [padding, 0]] },
        "own": { "in": [{ "var": "$flagd.flagKey" }, ["f1", "f4", padding]] },
        "fails": { "+": [{ "var": "targetingKey" }, padding] },
    });
    let conditions = |rule: &dyn Fn(&str) -> Value| {
        [
            rule("users"),
            json!({ "!": rule("users") }),
            json!({ "some": [{ "var": "list" }, rule("users")] }),
            rule("half"),
            rule("own"),
            json!({ "or": [rule("users"), rule("fails")] }),
        ]
    };
    let [linked, copied] =
        [&(|name: &str| json!({ "$ref": name })) as &dyn Fn(&str) -> Value, &|name| shared[name].clone()]
            .map(|rule| {
                let conditions = conditions(rule);
                let flags =
                    (0..30).map(|at| (format!("f{at}"), flag("a", &conditions[at % conditions.len()])));
                with_all(
                    &FlagSet::default(),
                    &flags.chain([(EVALUATORS.to_owned(), shared.to_string())]).collect(),
                )
            });
    assert_eq!(linked.shared.all_linked().len(), 4);
    assert!(linked.needs.bytes < copied.needs.bytes / 2 && linked.document(None) == copied.document(None));
    for user in [format!("u-{:030}", 7), "other".to_owned()] {
        assert_eq!(results(&linked, &user), results(&copied, &user));
    }
}

#[test]
fn a_list_that_many_flags_share_takes_room_and_budget_once() {
    let set_with = |list: Value| {
        let flags = (0..1000).map(|at| (format!("f{at}"), flag("a", &json!({ "$ref": "a (b)" }))));
        let rules = (EVALUATORS.to_owned(), json!({ "a (b)": list }).to_string());
        with_all(&FlagSet::default(), &flags.chain([rules]).collect())
    };
    let set = set_with(users("u"));
    assert!(set.needs_links() && set.left_out().next().is_none());
    let all = results(&set, &format!("u-{:030}", 999));
    assert!(all.len() == 1000 && all.iter().all(|(_, found)| found.as_deref() == Ok("on")));
    let document: Value = serde_json::from_str(&set.document(Some("shop"))).unwrap();
    assert_eq!(document["$evaluators"], json!({ "shared0": users("u") }));
    assert_eq!(document["flags"]["f7"]["targeting"]["if"][0], json!({ "$ref": "shared0" }));
    assert_eq!(document["metadata"], json!({ "scope": "shop" }));

    // Python's provider would discard a document that has this list among its evaluators.
    let set = set_with(users("é"));
    assert!(set.left_out().count() > 800 && !set.document(None).contains("$ref"));
}

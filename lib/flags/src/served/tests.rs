//! What an evaluation costs, and what it pays.

use std::cell::Cell;

use super::*;
use crate::limits::{FLAG_COST_MAX, SET_COST_MAX};
use crate::{FlagSet, Stored};

thread_local! {
    static COMPARED_NAMES: Cell<usize> = const { Cell::new(0) };
}

pub(crate) fn count_compared_name() {
    COMPARED_NAMES.set(COMPARED_NAMES.get() + 1);
}

fn flag_with(condition: &Value) -> String {
    let targeting = json!({ "if": [condition, "on", "off"] });
    let variants = json!({ "on": true, "off": false });
    json!({ "state": "ENABLED", "variants": variants, "defaultVariant": "off", "targeting": targeting })
        .to_string()
}

fn set_of(count: usize, condition: &Value) -> FlagSet {
    let flag = flag_with(condition);
    let names = Vec::from_iter((0..count).map(|number| format!("f{number}")));
    let entries = names.iter().map(|name| Stored { name, value: flag.as_bytes(), revision: 1 });
    FlagSet::default().with_all(&Vec::from_iter(entries), Bucketing::V3)
}

fn context_of(properties: usize) -> Value {
    (0..properties).map(|number| (format!("p{number:04}"), json!(1))).collect()
}

/// Whether a condition holds, and what it has taken from the budget.
fn evaluate(condition: &Value, context: &Value) -> (bool, usize) {
    let shared = Arc::default();
    let flag = Flag::parse("f0", flag_with(condition).as_bytes()).unwrap();
    let served = Served::new("f0", flag, &shared, &mut Expansion::default()).unwrap();
    let context = Context::parse(&context.to_string()).unwrap();
    let arena = Bump::new();
    let mut budget = FLAG_COST_MAX;
    let found = served.evaluate("f0", &mut Data::new(&context, 0, &shared, &arena), &mut budget);
    (found.unwrap().variant.unwrap().0 == "on", FLAG_COST_MAX - budget)
}

#[test]
fn missing_compares_a_dozen_names_among_a_thousand() {
    let mut context = context_of(1000);
    context["#before the own property"] = json!(1);
    for (name, is_missing) in [("p0999", false), ("#before the own property", false), ("p1000", true)] {
        for condition in [json!({ "missing": [name] }), json!({ "missing_some": [1, [name]] })] {
            COMPARED_NAMES.set(0);
            assert_eq!(evaluate(&condition, &context).0, is_missing, "{condition}");
            assert!((1..=12).contains(&COMPARED_NAMES.get()), "{condition}: {}", COMPARED_NAMES.get());
        }
    }
}

#[test]
fn only_a_search_in_vain_among_many_properties_costs_more() {
    for (variable, holds, more) in [
        (json!("p0001"), true, 0),
        (json!(["p0001", false]), true, 0),
        (json!("p1000"), false, 15),
        (json!(["p1000", [1]]), true, 15),
        (json!([{ "cat": ["p", 1000] }]), false, 15),
    ] {
        let [few, many] = [63, 1000].map(|count| evaluate(&json!({ "var": variable }), &context_of(count)));
        assert_eq!(few.0, holds, "{variable}");
        assert_eq!(many, (holds, few.1 + more), "{variable}");
    }
    let [few, many] =
        [63, 1000].map(|count| evaluate(&json!({ "var": "a.b" }), &json!({ "a": context_of(count) })));
    assert_eq!(many.1, few.1 + 15);
}

#[test]
fn the_targeting_key_is_hashed_and_paid_for_once() {
    let condition = json!({ "map": [vec![0; 100], { "fractional": [["a", 1], ["b", 1]] }] });
    let [short, long] =
        [1, 16_000].map(|len| evaluate(&condition, &json!({ "targetingKey": "u".repeat(len) })));
    assert_eq!(long.1, short.1 + 16_000 / 64);
}

#[test]
fn all_flags_share_one_budget_which_the_size_of_the_context_does_not_take() {
    let context = Context::parse(&context_of(1000).to_string()).unwrap();
    let served =
        |set: FlagSet| set.evaluate_all(&context, 0).iter().filter(|(_, found)| found.is_ok()).count();
    assert_eq!(served(set_of(1100, &json!({ "var": "p0001" }))), 1100);
    let costly = json!({ "map": [vec![0; 190], { "max": vec![1; 1000] }] });
    assert_eq!(served(set_of(8, &costly)), SET_COST_MAX / evaluate(&costly, &json!({})).1);
}

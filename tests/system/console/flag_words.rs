//! The rules of a flag as sentences, in the console and in `vaylixctl flag get`.

use serde_json::{Value, json};
use vaylix_testkit::ctl::run;

use crate::pages::check_every_appearance;
use crate::{MARKUP, PASSWORD, SUBMIT, SingleNode, log_in};

const PAGE: &str = "#/flags?set=shop&flag=pay";
const LISTENER_OFF: &str = "[data-notice=flags-off]";

fn flag(sweden_weight: u32) -> Value {
    let var = |name: &str| json!({ "var": name });
    let invited = json!({ "or": [{ "in": [MARKUP, var("groups")] }, { "!": var("guest") }] });
    let sweden = json!({ "fractional": [["on", sweden_weight], ["off"]] });
    let hashed = json!({ "cat": [var("$flagd.flagKey"), "salt", var("company")] });
    let targeting = json!({ "if": [
        { "and": [{ ">=": [var("age"), 18] }, invited] }, "on",
        { "==": [var("country"), "SE"] }, sweden,
        { "!=": [var("plan"), "free"] }, { "if": [{ "in": [var("id"), [9_007_199_254_740_993_u64]] }, "on"] },
        { "<": [1, var("seats"), 5] }, { "fractional": [["on", var("weight")], ["off", 1]] },
        { "fractional": [hashed, ["on", 20], ["off", 80]] },
    ] });
    flag_with(&targeting)
}

/// Each would read as "100%" of one variant, although some users get the other.
fn rollouts_without_words() -> [Value; 2] {
    [
        json!({ "fractional": [{ "if": [{ "var": "staff" }, ["on", 99], ["on", 10]] }, ["off", 1]] }),
        json!({ "fractional": [null, ["on", 1]] }),
    ]
}

fn flag_with_tiny_share() -> Value {
    flag_with(&json!({ "fractional": [["on", 1], ["off", 999_999]] }))
}

fn flag_with(targeting: &Value) -> Value {
    json!({ "state": "ENABLED", "variants": { "on": true, "off": false }, "defaultVariant": "off", "targeting": targeting })
}

#[test]
#[ignore = "needs chromium: tests/slow runs it"]
fn nested_rules_and_percentages_read_as_sentences() {
    let node = SingleNode::logged_in(&[]);
    let browser = &node.browser;
    node.call("POST", "/v1/prefixes", r#"{"prefix":"flags/","flags":"shop"}"#);
    for weight in [2, 1] {
        node.set("flags/pay", flag(weight).to_string().as_bytes());
    }
    let first = format!("If age is at least 18 and (groups contains {MARKUP} or not (guest is truthy))");
    let shows_the_rules = || {
        browser.route(PAGE);
        browser.await_texts(
            ".rule-condition, .rule-result",
            &[
                &first,
                "serve on",
                "If country is SE",
                "serve 50% on, 50% off",
                "If plan is not free",
                "If id is one of 9007199254740993",
                "serve on",
                "Otherwise",
                "serve the default variant",
                r#"If {"<":[1,{"var":"seats"},5]}"#,
                r#"serve the result of {"fractional":[["on",{"var":"weight"}],["off",1]]}"#,
                "All other users",
                "serve 20% on, 80% off, split by company",
            ],
        );
        browser.await_text(LISTENER_OFF, "--flags-port");
    };
    shows_the_rules();
    browser.await_text(
        ".flag-changes",
        "Rule changed: if country is SE, serve 66.667% on, 33.333% off → 50% on, 50% off",
    );
    check_every_appearance(browser, "nested rules");
    browser.click("#flag-switch");
    browser.click(SUBMIT);
    browser.await_text("main .banner", "Paused");

    node.user("reader", &[("read", "flags/*")]);
    browser.pick("#user", "Log out");
    log_in(browser, ("reader", PASSWORD));
    shows_the_rules();
    browser.await_none(".rules button");

    node.call("POST", "/v1/flags/resume", r#"{"name":"pay"}"#);
    for rollout in rollouts_without_words() {
        node.set("flags/pay", flag_with(&rollout).to_string().as_bytes());
        browser.await_text("#flag-others", &format!("serve the result of {rollout}"));
    }
    browser.route("#/flags?set=shop");
    browser.await_text(".serving", "the result of an expression");
    node.set("flags/pay", flag_with_tiny_share().to_string().as_bytes());
    browser.await_text(".serving", "0.0001% on");

    for team in 0..5 {
        let set = json!({ "prefix": format!("flags/team-{team}/"), "flags": format!("team-{team}") });
        node.call("POST", "/v1/prefixes", &set.to_string());
    }
    browser.route("#/flags");
    browser.choose("#set-choice", "team-4");
    browser.await_text("main", "No flags yet");
    browser.await_none("main .tabs");
}

#[test]
#[ignore = "needs chromium: tests/slow runs it"]
fn a_running_flag_listener_needs_no_notice() {
    let node = SingleNode::logged_in(&["--flags-port", "0"]);
    node.browser.route("#/flags");
    node.browser.await_text("main", "No flag sets");
    assert_eq!(node.browser.text(LISTENER_OFF), "");
}

#[test]
fn flag_get_adds_sentences_below_its_table() {
    let server = crate::Server::start(&[]).unwrap();
    run(&server, "prefix set flags/ --flags shop").ok();
    let value = json!({ "text": flag(1).to_string() }).to_string();
    crate::call(server.admin_address().unwrap(), "PUT", "/v1/keys/flags%2Fpay", &value);
    let sentences = r#"
  If age is at least 18 and (groups contains "MARKUP" or not (guest is truthy)), serve on.
  If country is "SE", serve 50 % on, 50 % off.
  If plan is not "free":
    If id is one of 9007199254740993, serve on.
    Otherwise, serve the default variant.
  If {"<":[1,{"var":"seats"},5]}, serve the result of {"fractional":[["on",{"var":"weight"}],["off",1]]}.
  Otherwise, serve 20 % on, 80 % off, split by company."#
        .replace("MARKUP", MARKUP);
    for heading in ["Targeting:", "Targeting (not in effect):"] {
        let shown = run(&server, "flag get pay").ok();
        let table = run(&server, "flag rule list pay").ok();
        assert!(
            shown.trim_end().ends_with(&format!("{}\n\n{heading}{sentences}", table.trim_end())),
            "{shown}"
        );
        run(&server, "flag pause pay").ok();
    }

    run(&server, "flag resume pay").ok();
    for rollout in rollouts_without_words() {
        let value = json!({ "text": flag_with(&rollout).to_string() }).to_string();
        crate::call(server.admin_address().unwrap(), "PUT", "/v1/keys/flags%2Fpay", &value);
        let shown = run(&server, "flag get pay").ok();
        assert!(shown.contains(&format!("Serve the result of {rollout}.")), "{shown}");
        assert!(!shown.contains('%'), "{shown}");
    }
    let value = json!({ "text": flag_with_tiny_share().to_string() }).to_string();
    crate::call(server.admin_address().unwrap(), "PUT", "/v1/keys/flags%2Fpay", &value);
    let shown = run(&server, "flag get pay").ok();
    assert!(shown.contains("on 0.0001 %, off 99.9999 %; default off"), "{shown}");
    assert!(shown.contains("Serve 0.0001 % on, 99.9999 % off."), "{shown}");
}

#[test]
#[ignore = "needs chromium: tests/slow runs it"]
fn shared_rules_and_a_single_condition_have_words() {
    let node = SingleNode::logged_in(&[]);
    let browser = &node.browser;
    let share = |domain: &str| {
        let rules =
            json!({ "staff": { "ends_with": [{ "var": "email" }, domain] }, "unused": { "var": "x" } });
        node.set("flags/$evaluators", rules.to_string().as_bytes());
    };
    node.call("POST", "/v1/prefixes", r#"{"prefix":"flags/","flags":"shop"}"#);
    share("@example.com");
    let targeting = json!({ "if": [{ "$ref": "staff" }, "true", { ">=": [{ "var": "age" }, 18] }] });
    let variants = json!({ "true": true, "false": false });
    let flag = json!({ "state": "ENABLED", "variants": variants, "defaultVariant": "false", "targeting": targeting });
    node.set("flags/pay", flag.to_string().as_bytes());

    browser.route(PAGE);
    browser.await_text("#flag-others", "serve true if age is at least 18, otherwise false");
    browser.await_texts("#flag-shared :is(dt, dd)", &["staff", "email ends with @example.com"]);
    check_every_appearance(browser, "shared rules");
    share(MARKUP);
    browser.await_text("#flag-shared", MARKUP);
    browser.click("#flag-shared a");
    browser.await_text("#key-value", "unused");
}

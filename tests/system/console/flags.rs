//! Feature flags.

use fantoccini::key::Key;
use serde_json::{Value, json};
use vaylix_testkit::Server;
use vaylix_testkit::server::address_after;

use crate::browser::Browser;
use crate::{BROWSERS, SUBMIT, SingleNode, actions, call};

#[test]
#[ignore = "needs chromium: tests/slow runs it"]
fn a_flag_is_rolled_out_without_json() {
    let node = SingleNode::logged_in(&[]);
    let browser = &node.browser;
    browser.route("#/flags");
    browser.await_text("main", "No flag sets");
    browser.click("#set-new");
    browser.type_into("#set-name", "shop");
    browser.type_into("#set-prefix", "flags/shop");
    browser.click(SUBMIT);
    browser.click("#flag-new");
    browser.type_into("#flag-name", "checkout");
    browser.type_into("#flag-description", "Pay on one page");
    browser.click(SUBMIT);
    browser.await_text("#flag-about", "Pay on one page");
    for percent in ["5", "30"] {
        browser.click("#flag-roll-out");
        browser.type_into("#flag-percent", percent);
        browser.click(SUBMIT);
        browser.await_text("#flag-others", &format!("{percent}% on"));
    }
    browser.await_texts(
        ".flag-changes li",
        &["Rollout 5% → 30%", "Rollout 0% → 5%", "Flag created (serves: off)"],
    );
    rules_are_forms(&node);
    the_switch_keeps_the_rules(&node);
    other_variants_have_shares_and_a_switch(&node);
    the_list_filters_and_switches(&node);
    a_flag_of_another_author_is_understood(&node);
}

fn a_flag_of_another_author_is_understood(node: &SingleNode) {
    let browser = &node.browser;
    let flag = |id: u64| {
        let targeting = json!({ "if": [{ "in": [{ "var": "id" }, [id, "7"]] }, "enabled", "disabled"] });
        let variants = json!({ "enabled": true, "disabled": false });
        json!({ "state": "ENABLED", "variants": variants, "defaultVariant": "enabled", "targeting": targeting, "description": "Pay on one page" })
    };
    for id in [1, 9_007_199_254_740_993] {
        node.set("flags/shop/checkout", flag(id).to_string().as_bytes());
    }
    browser.await_text("main td[data-label=Serves]", "otherwise disabled");
    browser.click(".key-link");
    browser.await_text("#flag-others", "disabledRoll out");
    browser.await_text(".history > li", r#"if id is one of 9007199254740993, "7", serve enabled"#);
    browser.click("#flag-switch");
    browser.click(SUBMIT);
    browser.await_text("main .banner", "Paused: serving “disabled” to all users");
    assert_eq!(variant(node, &json!({ "id": "7" })), "disabled");
}

/// The variant of `checkout` for a context.
fn variant(node: &SingleNode, context: &Value) -> Value {
    let request = json!({ "name": "checkout", "contextJson": context.to_string() });
    node.call("POST", "/v1/flags/evaluate", &request.to_string())["variant"].clone()
}

fn rules_are_forms(node: &SingleNode) {
    let browser = &node.browser;
    let rules =
        |texts: &[&str]| browser.await_texts(".rule-condition", &[texts, &["All other users"]].concat());
    browser.click("#rule-new");
    browser.type_into("#rule-property", "email");
    browser.choose("#rule-operator", "version >=");
    browser.type_into("#rule-values", "2.x beta");
    browser.click(SUBMIT);
    browser.await_text("dialog .problem", "is not a semantic version");
    assert!(!browser.text("dialog .problem").contains("Sem_ver"));
    browser.choose("#rule-operator", "ends_with");
    browser.type_into("#rule-values", "@example.com");
    browser.click(SUBMIT);
    rules(&["If email ends with @example.com"]);
    browser.click("#rule-new");
    browser.type_into("#rule-property", "shop.id");
    browser.choose("#rule-operator", "one_of");
    browser.type_into("#rule-values", "7\n8");
    browser.choose("#rule-kind", "number");
    browser.choose("#flag-variant", "off");
    browser.click(SUBMIT);
    rules(&["If email ends with @example.com", "If shop.id is one of 7, 8"]);
    let both = json!({ "email": "ann@example.com", "shop": { "id": 7 } });
    assert_eq!(variant(node, &both), "on");
    browser.pick("#rule-menu-2", "Move up");
    browser.click(SUBMIT);
    rules(&["If shop.id is one of 7, 8", "If email ends with @example.com"]);
    assert_eq!(variant(node, &both), "off");
    browser.pick("#rule-menu-1", "Edit");
    browser.append_text("#rule-values", "\n9");
    browser.save_screenshot("rule");
    browser.click(SUBMIT);
    rules(&["If shop.id is one of 7, 8, 9", "If email ends with @example.com"]);
    browser.await_text(".history > li", "Rule added: if shop.id is one of 7, 8, 9, serve off");
    browser.click("#flag-preview");
    browser.type_into("#flag-property-1", "ann@example.com");
    for (id, wanted) in [("9", "off"), ("10", "on")] {
        browser.type_into("#flag-property-0", id);
        browser.click(SUBMIT);
        browser.await_texts("#flag-result strong", &[wanted]);
    }
    browser.press(Key::Escape);
    browser.pick("#rule-menu-1", "Remove");
    browser.click(SUBMIT);
    rules(&["If email ends with @example.com"]);
}

fn the_switch_keeps_the_rules(node: &SingleNode) {
    let browser = &node.browser;
    let staff = json!({ "email": "ann@example.com" });
    let before = node.get("flags/shop/checkout");
    browser.click("#flag-switch");
    browser.await_texts(":focus", &["Cancel"]);
    browser.click(SUBMIT);
    browser.await_text("main .banner", "Paused: serving “off” to all users");
    browser.await_text("main", "Targeting (applies when resumed)");
    browser.await_element("#flag-switch:focus");
    assert_eq!(variant(node, &staff), "off");
    browser.click("#flag-switch");
    browser.await_text("dialog", "30% on");
    browser.click(SUBMIT);
    browser.await_text(".history > li", "Resumed");
    assert_eq!(node.get("flags/shop/checkout"), before);
}

fn other_variants_have_shares_and_a_switch(node: &SingleNode) {
    let browser = &node.browser;
    browser.click("#flag-back");
    browser.click("#flag-new");
    browser.type_into("#flag-name", "layout");
    browser.choose("#flag-kind", "text");
    browser.type_into("#flag-variants", "list\ngrid\ncards");
    browser.click(SUBMIT);
    browser.await_text("#flag-others", "list");
    browser.click("#flag-roll-out");
    browser.type_into("#flag-share-0", "20");
    browser.click(SUBMIT);
    browser.await_text("dialog .problem-title", "The percentages must add up to 100.");
    browser.type_into("#flag-share-1", "30.5");
    browser.type_into("#flag-share-2", "49.5");
    browser.click(SUBMIT);
    browser.await_text("#flag-others", "20% cards, 30.5% grid, 49.5% list");
    browser.click("#flag-switch");
    browser.click(SUBMIT);
    browser.await_text("main .banner", "Paused: serving “list” to all users");
    browser.pick("#flag-menu", "Delete");
    browser.click(SUBMIT);
    browser.await_text("main", "This flag does not exist");
    browser.click("#toast-undo");
    browser.click(SUBMIT);
    browser.await_text("#flag-others", "20% cards");
}

fn the_list_filters_and_switches(node: &SingleNode) {
    let browser = &node.browser;
    let serving = "main td[data-label=Serves]";
    browser.click("#flag-back");
    browser.await_texts(".key-link", &["checkout", "layout"]);
    browser.type_into("#flag-filter", "ONE PAGE");
    browser.await_texts(".key-link", &["checkout"]);
    browser.await_text(serving, "30% on");
    browser.await_text("main td[data-label=Changed]", "vaylix");
    // A pause holds, even if the flag has changed since the question.
    let rolled_out = node.get("flags/shop/checkout").unwrap();
    browser.click(".partly [role=switch]");
    browser.await_element(SUBMIT);
    node.call("POST", "/v1/flags/switch", r#"{"name":"checkout","variant":"on"}"#);
    browser.await_text(serving, "on for all users");
    browser.click(SUBMIT);
    browser.await_text(serving, "aused");
    assert_eq!(variant(node, &json!({})), "off");
    browser.pick(&actions("checkout"), "Undo last change");
    browser.click(SUBMIT);
    browser.await_text(serving, "on for all users");
    node.set("flags/shop/checkout", &rolled_out);
    browser.await_text(serving, "30% on");
    // A disabled flag keeps its rules when it is enabled.
    let enabled = String::from_utf8(node.get("flags/shop/checkout").unwrap()).unwrap();
    node.set("flags/shop/checkout", enabled.replace("ENABLED", "DISABLED").as_bytes());
    browser.await_text(serving, "Disabled");
    browser.click("main [role=switch]");
    browser.click(SUBMIT);
    browser.await_text(serving, "30% on");
    assert_eq!(node.get("flags/shop/checkout").unwrap(), enabled.as_bytes());
    // A flag with more variants is off while all users get `off`, and turning it on asks for a variant.
    let variants = json!({ "off": 0, "short": 5, "long": 10 });
    let delays = json!({ "state": "ENABLED", "variants": variants, "defaultVariant": "off", "description": "one page" });
    node.set("flags/shop/checkout", delays.to_string().as_bytes());
    browser.await_text(serving, "off for all users");
    browser.click("main [role=switch][aria-checked=false]");
    browser.await_text("dialog", "Serve one variant");
    browser.click("dialog .dialog-actions .button");
}

/// Follows a flag as the providers for browsers do: OFREP with its `EventSource`, and Connect with `fetch`.
const PAGE: &str = r#"
    const [base, token] = arguments;
    window.seen = {};
    const post = (url, type, body, headers) =>
      fetch(url, { method: "POST", body, headers: { "content-type": type, traceparent: "00", ...headers } });

    async function evaluate(query) {
      const url = `${base}/ofrep/v1/evaluate/flags${query}`;
      const answer = await (await post(url, "application/json", '{"context":{}}', { "x-api-key": token })).json();
      seen.ofrep = answer.flags[0].value;
      return answer;
    }
    evaluate("").then(({ eventStreams: [{ endpoint }] }) => {
      new EventSource(new URL(endpoint.requestUri, base)).onmessage = ({ data }) =>
        evaluate(`?flagConfigEtag=${JSON.parse(data).etag}`);
    });

    const service = `${base}/flagSetId=shop,token=${token}/flagd.evaluation.v1.Service`;
    const empty = new Uint8Array([0, 0, 0, 0, 2, 123, 125]);
    post(`${service}/EventStream`, "application/connect+json", empty, { "connect-protocol-version": "1" })
      .then(async ({ body }) => {
        for await (const _ of body) {
          const answer = await (await post(`${service}/ResolveAll`, "application/json", "{}")).json();
          seen.connect = answer.flags.checkout.boolValue;
        }
      });
"#;

#[test]
#[ignore = "needs chromium: tests/slow runs it"]
fn an_open_page_of_another_origin_sees_a_switch() {
    let _permit = BROWSERS.acquire();
    let server = Server::start(&["--flags-port", "0", "--flags-origins", "*"]).unwrap();
    let flags = address_after(server.startup_log(), "feature flags listen on ").unwrap();
    let post = |path: &str, body: &str| call(server.admin_address().unwrap(), "POST", path, body);
    post("/v1/prefixes", r#"{"prefix":"f/","flags":"shop"}"#);
    post("/v1/flags", r#"{"name":"checkout"}"#);
    let page =
        post("/v1/applications", r#"{"name":"page","grants":[{"permission":"evaluate","pattern":"f/*"}]}"#);
    let browser = Browser::start();
    // Any document does. The name makes its origin another one than the listener's.
    browser.open(&format!("http://localhost:{}/healthz", flags.port()));
    browser.script(PAGE, &[json!(format!("http://{flags}")), page["token"].clone()]);
    let sees = |value: bool| {
        browser.until("both protocols", &format!("seen.ofrep === {value} && seen.connect === {value}"))
    };
    sees(false);
    post("/v1/flags/switch", r#"{"name":"checkout","variant":"on"}"#);
    sees(true);
    post("/v1/flags/pause", r#"{"name":"checkout"}"#);
    sees(false);
}

#[test]
#[ignore = "needs chromium: tests/slow runs it"]
fn the_switch_pauses_a_flag_without_rules_that_has_just_changed() {
    let node = SingleNode::logged_in(&[]);
    let browser = &node.browser;
    node.call("POST", "/v1/prefixes", r#"{"prefix":"f/","flags":"shop"}"#);
    node.call("POST", "/v1/flags", r#"{"name":"checkout","defaultVariant":"on"}"#);
    browser.route("#/flags");
    browser.click("[role=switch]");
    browser.await_text("dialog", "Turn checkout off");
    node.call("POST", "/v1/flags/describe", r#"{"name":"checkout","description":"new"}"#);
    browser.click(SUBMIT);
    browser.await_text("main", "Paused");
    assert_eq!(variant(&node, &json!({})), "off");
}

//! Feature flags.

use serde_json::json;
use vaylix_testkit::Server;
use vaylix_testkit::fantoccini::key::Key;
use vaylix_testkit::server::address_after;

use crate::browser::Browser;
use crate::{SUBMIT, SingleNode, actions, call, lock_browser};

#[test]
#[ignore = "needs chromium: tests/slow runs it"]
fn a_flag_is_created_rolled_out_previewed_and_switched() {
    let node = SingleNode::logged_in(&[]);
    let browser = &node.browser;
    let (menu, serving) = (actions("checkout"), "main td[data-label='Users get']");
    let variant = |user: &str| {
        let request =
            json!({ "name": "checkout", "contextJson": json!({ "targetingKey": user }).to_string() });
        node.call("POST", "/v1/flags/evaluate", &request.to_string())["variant"].clone()
    };
    browser.route("#/flags");
    browser.await_text("main", "No flag sets");
    browser.click("#set-new");
    browser.type_into("#set-name", "shop");
    browser.type_into("#set-prefix", "flags/shop");
    browser.click(SUBMIT);
    browser.click("#flag-new");
    browser.type_into("#flag-name", "checkout");
    browser.click(SUBMIT);
    browser.await_text(serving, "off for all users");
    browser.await_text("main td[data-label=Changed]", "just now, vaylix");

    browser.pick(&menu, "Roll out");
    browser.type_into("#flag-percent", "30");
    browser.click(SUBMIT);
    browser.await_text(serving, "30 % on");
    assert!(node.get("flags/shop/checkout").is_some());
    browser.await_element(".partly [role=switch]");
    browser.pick(&menu, "Preview for a user");
    for wanted in ["on", "off"] {
        let user =
            (0..100).map(|number| format!("user-{number}")).find(|user| variant(user) == wanted).unwrap();
        browser.type_into("#flag-user", &user);
        browser.click(SUBMIT);
        browser.await_texts("#flag-result strong", &[wanted]);
    }
    browser.press(Key::Escape);

    browser.click("main [role=switch][aria-checked=true]");
    browser.await_text("dialog", "its rollout are removed");
    browser.await_texts(":focus", &["Cancel"]);
    browser.click(SUBMIT);
    browser.await_text(serving, "off for all users");
    browser.pick(&menu, "Undo the last change");
    browser.click(SUBMIT);
    browser.await_text(serving, "30 % on");

    node.call("POST", "/v1/flags/pause", r#"{"name":"checkout"}"#);
    browser.await_text(serving, "Paused off for all users");
    browser.click("main [role=switch][aria-checked=false]");
    browser.click(SUBMIT);
    browser.await_text(serving, "30 % on");

    // A question is about the flag as the user has seen it.
    browser.click("main [role=switch]");
    browser.await_element(SUBMIT);
    node.call("POST", "/v1/flags/switch", r#"{"name":"checkout","variant":"on"}"#);
    browser.await_text(serving, "on for all users");
    browser.click(SUBMIT);
    browser.await_text("dialog .problem", "Changed Meanwhile");
    assert_eq!(variant("user-1"), "on");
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
    let _lock = lock_browser();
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

//! The audit logs of a cluster.

use serde_json::json;
use vaylix_testkit::http;

use crate::{ADMIN, Scene, log_in};

#[test]
#[ignore = "needs chromium: tests/slow runs it"]
fn a_follower_shows_the_events_of_all_nodes_in_words() {
    let scene = Scene::start();
    let browser = &scene.browser;
    let follower = (scene.leader + 1) % 3;
    let other = (scene.leader + 2) % 3;
    scene.call("PUT", "/v1/keys/shop%2Fpool", r#"{"text":"5"}"#);
    for number in 0..210 {
        scene.call("PUT", &format!("/v1/keys/many{number}"), &json!({ "text": "x" }).to_string());
    }
    scene.call("DELETE", "/v1/keys/shop%2Fpool", "");
    let wrong = http::basic("absent", "wrong");
    let address = scene.cluster.admin_address(other).unwrap();
    assert_eq!(
        http::request(address, "GET", "/v1/users", &[("authorization", &wrong)], b"").unwrap().status,
        401
    );
    scene.open(follower);
    log_in(browser, ADMIN);
    browser.route("#/audit");
    let events = "td[data-label=Event]";
    assert_eq!(
        browser.texts(events)[..3],
        ["Failed to log in as absent", "Deleted shop/pool", "Set many209"]
    );
    assert_eq!(
        browser.texts("td[data-label=Node]")[..2],
        [other, scene.leader].map(|node| format!("n{}", node + 1))
    );
    browser.until(
        "each status and each time has one line",
        "[...document.querySelectorAll('.events :is(.badge, time)')].every((one) => one.offsetHeight < 30)",
    );
    // The pages have each event once.
    browser.click("main .more button");
    browser.await_text("main .more", "No older events");
    let writes: Vec<_> =
        browser.texts(events).into_iter().filter(|text| text.starts_with("Set many")).collect();
    assert_eq!(writes, Vec::from_iter((0..210).rev().map(|number| format!("Set many{number}"))));
    browser.type_into("#audit-key", "shop/pool");
    browser.await_texts(events, &["Deleted shop/pool", "Set shop/pool"]);
    browser.click("td[data-label=Event] a");
    browser.await_text("#key-detail", "This key does not exist");
    browser.pick("#key-menu", "Show in audit log");
    browser.await_texts(events, &["Deleted shop/pool", "Set shop/pool"]);
    // A list without a member says so.
    let Scene { console, mut cluster, _permit, .. } = scene;
    cluster.kill(other);
    console.browser.click("#audit-refresh");
    console.browser.await_text("#audit-missing", &format!("n{}", other + 1));
}

#[test]
#[ignore = "needs chromium: tests/slow runs it"]
fn an_unknown_outcome_is_no_refusal() {
    let scene = Scene::logged_in();
    let refused = scene.browser.script(
        "const url = new URL('audit/audit-words.js', document.querySelector('script[type=module]').src);
         return import(url).then(({ eventWords }) => ['SRV-017', 'SRV-035', 'SRV-036'].filter((errorCode) =>
             eventWords({ eventType: 'apply', status: 'error', errorCode }).includes('Rejected: ')));",
        &[],
    );
    assert_eq!(refused, json!(["SRV-017"]));
}

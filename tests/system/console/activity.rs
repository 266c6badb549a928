//! The page that shows who causes the load.

use serde_json::json;
use vaylix_proto::Command;
use vaylix_testkit::cluster::node_name;
use vaylix_testkit::ctl::run;

use crate::pages::check_every_appearance;
use crate::{MARKUP, PASSWORD, Scene, until};

const FIRST_USER: &str = "[aria-label='Load by user'] tbody tr:first-child button";
const FIRST_KEY: &str = "[aria-label='Busiest keys'] tbody tr:first-child td:nth-child(-n+3)";

#[test]
#[ignore = "needs chromium: tests/slow runs it"]
fn the_busiest_user_and_key_come_first_and_stay_text() {
    let mut scene = Scene::logged_in();
    let followers = scene.cluster.followers();
    let browser = &scene.console.browser;
    scene.user(MARKUP, &[("read", "*")]);
    let grants = json!([{ "permission": "read", "pattern": "idle/*" }]);
    scene.call("POST", "/v1/applications", &json!({ "name": "idle", "grants": grants }).to_string());
    run(scene.cluster.server(scene.leader).unwrap(), "user limit idle 0 --for 1h").ok();
    browser.click("#nav-activity");

    let key = format!("hot/{MARKUP}\u{202e}");
    let mut reader = until("a login", || scene.cluster.nodes[followers[0]].try_login_as(MARKUP, PASSWORD));
    let mut flood_until_first = || {
        until("the reader and its key come first", || {
            for _ in 0..200 {
                reader.call(&Command::Get { key: key.as_str().into() }).unwrap().unwrap();
            }
            let first_row = [&format!("hot/{MARKUP}\\u{{202e}}"), MARKUP, "GET"];
            (browser.text(FIRST_USER) == MARKUP && browser.texts(FIRST_KEY) == first_row).then_some(())
        });
    };
    flood_until_first();
    browser.await_text("[aria-label='Load by user']", "Paused for ");
    browser.await_text("[aria-label='Busiest keys'] td[data-label=Node]", &node_name(followers[0]));
    browser.await_none("main img");
    check_every_appearance(browser, "activity");

    // The limited user is last, and has sent nothing.
    browser.click("[aria-label='Load by user'] tbody tr:last-child button");
    browser.await_text("#activity-scope", "samples of idle.");
    browser.await_text("main", "No requests were sampled");
    browser.click("#activity-scope button");
    flood_until_first();

    scene.cluster.kill(followers[1]);
    scene.browser.await_text("main .banner", &format!("The figures exclude {}", node_name(followers[1])));
}

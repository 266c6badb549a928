//! The timeline of the archive.

use fantoccini::key::Key;
use serde_json::json;

use crate::archive::Store;
use crate::{ADMIN, PASSWORD, SUBMIT, Scene, SingleNode, log_in};

#[test]
#[ignore = "needs chromium: tests/slow runs it"]
fn a_click_on_the_timeline_chooses_the_time_to_restore() {
    let store = Store::new();
    let scene = Scene::with_flags(&store.flags());
    let browser = &scene.browser;
    let follower = (scene.leader + 1) % 3;
    scene.open(follower);
    log_in(browser, ADMIN);
    browser.route("#/backups");
    browser.await_element("#timeline .drill.good");
    // A backup marks the time to click on. The timeline selects whole seconds, so writes keep their distance.
    let pause = || browser.script("return new Promise((resolve) => setTimeout(resolve, 1500))", &[]);
    scene.set("shop/pool", b"10");
    pause();
    crate::call(
        scene.cluster.admin_address(follower).unwrap(),
        "POST",
        "/v1/backups",
        r#"{"name":"mark.json"}"#,
    );
    pause();
    scene.set("shop/pool", b"0");
    scene.call("POST", "/v1/archive/flush", "{}");
    browser.reload();
    browser.await_text("#timeline .backup", "mark.json");
    // Stops the page's clock, so that the marker cannot move during the click.
    browser.script("const now = Date.now(); Date.now = () => now; dispatchEvent(new Event('resize'))", &[]);
    browser.click("#timeline .backup path");
    browser.type_into("#archive-prefix", "shop/");
    browser.click(SUBMIT);
    browser.await_text("#plan-counts", "1 key to update");
    browser.click(SUBMIT);
    browser.await_text("#toast", "1 key changed");
    assert_eq!(scene.get("shop/pool").unwrap(), b"10");

    scene.user("keeper", &[("backup", "*")]);
    scene.open(scene.leader);
    log_in(browser, ("keeper", PASSWORD));
    browser.route("#/backups");
    browser.click("#timeline[role=img] .restorable");
    assert_eq!(browser.text("dialog"), "");
}

#[test]
#[ignore = "needs chromium: tests/slow runs it"]
fn no_time_in_a_gap_can_be_chosen() {
    let node = SingleNode::logged_in(&[]);
    let browser = &node.browser;
    browser.await_element("#page-title");
    browser.script(
        "return import('/console/backups/timeline.js').then(({ timeline }) => {
           const hour = 3_600_000;
           const start = Math.floor(Date.now() / 1000) * 1000 - 100 * hour;
           window.hours = [];
           const picture = timeline((ms) => hours.push(Math.round((ms - start) / hour)));
           document.querySelector('main').replaceChildren(picture.node);
           picture.set([[0, 15], [60, 90]].map(([from, to]) => ({ from: start + from * hour, to: start + to * hour })), null, []);
           document.querySelector('#timeline').focus();
         })",
        &[],
    );
    for key in [Key::Home, Key::PageUp, Key::PageUp, Key::Left, Key::End] {
        browser.press(key);
        browser.press(Key::Enter);
    }
    // The middle of the timeline is in the gap.
    browser.click("#timeline");
    assert_eq!(browser.script("return hours", &[]), json!([0, 10, 60, 15, 90, 60]));
    browser.await_text(".legend", "Not in the archive");
}

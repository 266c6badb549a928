//! The archive and the backups.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;

use serde_json::json;
use tempfile::TempDir;
use vaylix_settings::timestamp::{now_ms, parse_time};

use crate::{CONFIRM, PASSWORD, SUBMIT, SingleNode, actions, until};

/// A directory for an archive, and its key.
pub(crate) struct Store {
    folder: TempDir,
    location: String,
    key: PathBuf,
}

impl Store {
    pub(crate) fn new() -> Self {
        let folder = TempDir::new().unwrap();
        let key = folder.path().join("key");
        fs::write(&key, "7c1e94d0b35a68f2".repeat(4)).unwrap();
        fs::set_permissions(&key, Permissions::from_mode(0o600)).unwrap();
        fs::create_dir(folder.path().join("store")).unwrap();
        Self { location: format!("file://{}/store", folder.path().display()), folder, key }
    }

    pub(crate) fn flags(&self) -> [&str; 4] {
        ["--archive", &self.location, "--archive-key-file", self.key.to_str().unwrap()]
    }

    /// Nothing can be written below a file.
    fn break_it(&self) {
        let store = self.folder.path().join("store");
        fs::rename(&store, self.folder.path().join("moved")).unwrap();
        fs::write(&store, "").unwrap();
    }
}

#[test]
#[ignore = "needs chromium: tests/slow runs it"]
fn the_archive_is_shown_and_restores_a_folder() {
    let store = Store::new();
    let node = SingleNode::logged_in(&store.flags());
    let browser = &node.browser;
    browser.await_text("#tile-drill", "Passed");
    browser.await_text("#tile-archive + dd", "Covers the last");
    a_folder_returns_to_a_time(&node);
    a_time_that_occurred_twice_is_refused(&node);
    a_backup_shows_its_time_and_brings_users_back(&node);
    store.break_it();
    node.set("key", b"value");
    browser.await_text("#archive", "Archiving is failing");
    browser.route("#/overview");
    browser.await_text("#tile-archive", "Failing");
    browser.await_text(".glance", "Archiving is failing");
}

fn a_folder_returns_to_a_time(node: &SingleNode) {
    let browser = &node.browser;
    node.call("POST", "/v1/prefixes", r#"{"prefix":"shop/","addSecrets":["*password"]}"#);
    node.apply("", &[("shop/pool", "10"), ("shop/password", "hunter2"), ("shopping/list", "milk")]);
    // The field takes whole seconds.
    let second = browser.script("return window.second = Math.ceil(Date.now() / 1000 + 1) * 1000", &[]);
    browser.until("that second has passed", &format!("Date.now() > {second} + 1000"));
    node.run("del shop/password");
    node.apply("", &[("shop/pool", "0"), ("shop/new", "1"), ("shopping/list", "tea")]);
    browser.route("#/backups");
    browser.await_text("#tile-window + dd", "From 2");
    let plan = |prefix: &str| {
        browser.click("#archive-restore");
        browser.type_into("#archive-prefix", prefix);
        let local = "second - new Date(second).getTimezoneOffset() * 60000";
        browser.script(&format!("document.querySelector('#archive-time').valueAsNumber = {local}"), &[]);
        browser.click(SUBMIT);
    };
    plan("shpo");
    browser.await_text("dialog .problem-title", "no keys with the prefix");
    browser.click("dialog .icon-button");
    plan("shop");
    browser.await_texts("#plan-counts", &["1 key to create, 1 key to update, 1 key to delete"]);
    browser.save_screenshot("restore of a folder");
    assert!(!browser.text("body").contains("hunter2"));
    assert_eq!(node.get("shop/pool").unwrap(), b"0");
    browser.click(SUBMIT);
    browser.await_text("#toast", "3 keys changed");
    let values = ["shop/pool", "shop/password", "shop/new", "shopping/list"].map(|key| node.get(key));
    assert_eq!(values, [Some("10"), Some("hunter2"), None, Some("tea")].map(|value| value.map(Vec::from)));
}

fn a_backup_shows_its_time_and_brings_users_back(node: &SingleNode) {
    let browser = &node.browser;
    node.call("POST", "/v1/users", &json!({ "name": "ann", "password": PASSWORD }).to_string());
    browser.click("#backup-new");
    browser.type_into("#backup-name", "whole.json");
    browser.click(SUBMIT);
    browser.await_element(&actions("whole.json"));
    node.call("DELETE", "/v1/users/ann", "");
    a_shown_time_means_the_same_moment_on_the_command_line(node);
    browser.pick(&actions("summer.json"), "Restore");
    browser.await_text("#restore-taken", "2024-07-15 09:30:00 -02:30, ");
    browser.await_texts("#restore-deleted", &["3"]);
    browser.click("dialog .icon-button");
    browser.pick(&actions("whole.json"), "Restore");
    browser.click("#restore-withUsers");
    browser.await_text("dialog .facts", "User addedann");
    browser.await_text("#restore-credentials", "added users will have none");
    browser.click("#restore-withCredentials");
    browser.await_text("#restore-credentials", "Restored from the backup");
    browser.type_into("dialog input[type=text]", "whole.json");
    browser.click(CONFIRM);
    until("the user is back", || node.call("GET", "/v1/users", "").to_string().contains("ann").then_some(()));
}

/// Uploads two empty backups, and leaves the browser in a time zone with half hours and daylight saving time.
fn a_shown_time_means_the_same_moment_on_the_command_line(node: &SingleNode) {
    let browser = &node.browser;
    // On any day of the year, one of them has another offset than the present.
    let backups = [
        ("winter.json", 1_705_320_000_000_u64, "2024-01-15 08:30:00 -03:30"),
        ("summer.json", 1_721_044_800_000_u64, "2024-07-15 09:30:00 -02:30"),
    ];
    for (name, created_ms, _) in backups {
        let content = format!(
            r#"{{"version":2,"created_at_ms":{created_ms},"source_engine_version":3,"source_sequence":9,"entries":[]}}"#
        );
        node.call("PUT", &format!("/v1/backups/{name}/content"), &content);
    }

    browser.chromium("Emulation.setTimezoneOverride", &json!({ "timezoneId": "America/St_Johns" }));
    browser.reload();

    for (name, created_ms, local) in backups {
        let time = format!("tr:has({}) time", actions(name));
        browser.await_element(&time);
        let shown = browser.text(&time);
        assert_eq!(parse_time(&shown, now_ms()), Ok(created_ms), "{shown}");
        assert_eq!(shown, local);
    }
}

/// In this zone, the clocks went back from 02:00 to 01:00 on 3 November 2024.
fn a_time_that_occurred_twice_is_refused(node: &SingleNode) {
    let browser = &node.browser;
    browser.chromium("Emulation.setTimezoneOverride", &json!({ "timezoneId": "America/St_Johns" }));

    for (time, problem) in [("01:30:00", "occurred twice"), ("02:00:00", "earliest restorable time")] {
        browser.click("#archive-restore");
        browser.type_into("#archive-prefix", "shop");
        browser.script(&format!("document.querySelector('#archive-time').value = '2024-11-03T{time}'"), &[]);
        browser.click(SUBMIT);
        browser.await_text("dialog .problem-title", problem);
        browser.click("dialog .icon-button");
    }
}

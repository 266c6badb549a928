//! The pages show the current data: members, charts, events, settings.

use fantoccini::key::Key;
use serde_json::{Value, json};
use tempfile::TempDir;
use vaylix_testkit::process::Process;
use vaylix_testkit::{http, server};

use crate::browser::Browser;
use crate::{ADMIN, BROWSERS, PASSWORD, Scene, SingleNode, call, log_in, until};

/// The cells of every row, as they are seen.
const ROWS: &str = "return [...document.querySelectorAll('main tbody tr')].map((row) => [...row.cells].map((cell) => cell.innerText))";

/// Whether there is something in every curve, and a client writes: the first curve has been at the ground and above it.
const CHARTS_SHOW_WRITES: &str = r"
const curves = [...document.querySelectorAll('.charts path.curve')].map((curve) => curve.getAttribute('d') ?? '');
const heights = [...curves[0].matchAll(/ ([\d.]+)/g)].map(([, height]) => Number(height));
return curves.every((curve) => /^(M[\d.]+ [\d.]+h0(L[\d.]+ [\d.]+)*)+$/.test(curve) && curve.includes('L'))
  && Math.min(...heights) < Math.max(...heights)
  && parseFloat(document.querySelector('.charts .legend-value').textContent) > 0;
";

#[test]
#[ignore = "needs chromium: tests/slow runs it"]
fn the_overview_of_a_follower_shows_the_whole_cluster() {
    let scene = Scene::start();
    let browser = &scene.browser;
    let (follower, other) = ((scene.leader + 1) % 3, (scene.leader + 2) % 3);
    scene.open(follower);
    log_in(browser, ADMIN);
    browser.await_text("#pulse", "3/3 healthy");
    browser.await_texts(".member .state", &["Healthy"; 3]);
    browser.until(
        "memory and disk of each member",
        "document.querySelectorAll('.member progress').length === 6",
    );
    browser.await_text("#tile-backup", "None");
    call(scene.cluster.admin_address(other).unwrap(), "POST", "/v1/backups", r#"{"name":"daily.json"}"#);
    browser.await_text("#tile-backup + dd", &format!("on n{}", other + 1));
    browser.await_text("main .chart .hint", "UTC");
    browser.await_element("main .facts .changes time");
    until("the term", || {
        (scene.cluster.status(scene.leader)?.get("current_term") == browser.text("#term")).then_some(())
    });
    until("no client writes", || (browser.text(".charts .legend-value") == "0/s").then_some(()));
    until("the curves show that a client writes", || {
        for _ in 0..20 {
            scene.set("key", b"value");
            scene.get("key");
        }
        (browser.script(CHARTS_SHOW_WRITES, &[]) == true).then_some(())
    });
    browser.await_texts("#tile-keys", &["1"]);
    browser.route("#/cluster");
    let members = scene.cluster.addresses().into_iter().enumerate().map(|(node, address)| {
        let name =
            vaylix_testkit::cluster::node_name(node) + if node == follower { " this node" } else { "" };
        let role = if node == scene.leader { "Leader" } else { "Follower" };
        json!([name, role, "Healthy", "0 entries", address.to_string(), ""])
    });
    let members: Value = members.collect();
    until("the members as they are", || (browser.script(ROWS, &[]) == members).then_some(()));
}

/// Empties a field by keys, so that the page notices it.
fn empty(browser: &Browser, field: &str) {
    browser.type_into(field, &format!("x{}", char::from(Key::Backspace)));
}

/// The texts of these elements, each once.
fn distinct_texts(browser: &Browser, selector: &str) -> Value {
    let body =
        "return [...new Set([...document.querySelectorAll(arguments[0])].map((cell) => cell.textContent))]";
    browser.script(body, &[json!(selector)])
}

#[test]
#[ignore = "needs chromium: tests/slow runs it"]
fn the_audit_log_is_filtered() {
    let node = SingleNode::logged_in(&[]);
    let (browser, admin) = (&node.browser, node.admin);
    let make_user = |name: &str| {
        node.call("POST", "/v1/users", &json!({ "name": name, "password": PASSWORD }).to_string())
    };
    let fail = |name: &str| {
        let authorization = http::basic(name, "wrong");
        let headers = [("authorization", authorization.as_str())];
        assert_eq!(http::request(admin, "GET", "/v1/users", &headers, b"").unwrap().status, 401);
    };
    make_user("ann");
    fail("absent");
    browser.route("#/audit");
    browser.await_text("#audit-scope", "are not logged");
    let filter = |cells: &str, wanted: &str| {
        until(&format!("{cells} say {wanted}"), || {
            (browser.text("main .more").contains("No older events")
                && distinct_texts(browser, cells) == json!([wanted]))
            .then_some(())
        });
    };
    // The newest event comes first, and logins that succeeded do not hide the others.
    browser.await_text("main .more", "No older events");
    assert_eq!(
        browser.texts("td[data-label=Event]")[..2],
        ["Failed to log in as absent", "Created the user ann"]
    );
    browser.type_into("#audit-type", "auth");
    filter("td[data-label=Status] .badge", "error");
    browser.click("#audit-routine");
    browser.await_element("td[data-label=Status] .good");
    browser.click("#audit-routine");
    empty(browser, "#audit-type");
    // A failed login under a name belongs to the events of that name.
    browser.type_into("#audit-user", "absent");
    filter("td[data-label=Event]", "Failed to log in as absent");
    empty(browser, "#audit-user");
    browser.type_into("#audit-type", "RBAC");
    filter("td.details summary", "rbac_create_user");
    empty(browser, "#audit-type");
    browser.choose("#audit-status", "error");
    filter("td[data-label=Status] .badge", "error");
    // What is written from now on is narrowed down as well.
    browser.click("main input[value=live] + span");
    browser.await_text("main tbody", "username=absent");
    make_user("bob");
    fail("unknown");
    browser.await_text("main tbody", "username=unknown");
    assert_eq!(distinct_texts(browser, "td[data-label=Status] .badge"), json!(["error"]));
}

#[test]
#[ignore = "needs chromium: tests/slow runs it"]
fn settings_are_shown_with_their_sources() {
    let _permit = BROWSERS.acquire();
    let folder = TempDir::new().unwrap();
    let file = folder.path().join("vaylix.toml");
    std::fs::write(&file, "max-key-bytes = 777\n").unwrap();
    let file = file.to_str().unwrap();
    let flags = ["--config", file, "--max-value-bytes", "77777"].map(str::to_owned);
    let mut command = server::command(&folder.path().join("data"), &flags).unwrap();
    command.env("VAYLIX_MAX_KEYS_PER_BATCH", "77").env("VAYLIX_AUDIT_COMMANDS", "on");
    let process = Process::spawn(command).unwrap();
    let mut log: Vec<String> = Vec::new();
    while !log.last().is_some_and(|line| line.contains("listener ready on")) {
        log.push(process.next_line().unwrap().unwrap());
    }
    let browser = Browser::start();
    browser.open(&format!("http://{}/#/config", server::address_after(&log, server::ADMIN_READY).unwrap()));
    log_in(&browser, ADMIN);
    browser.await_element("main tbody tr");
    let rows = browser.script(ROWS, &[]);
    for (name, value, from) in [
        ("--max-value-bytes", "77777", "flag"),
        ("--max-keys-per-batch", "77", "environment\nVAYLIX_MAX_KEYS_PER_BATCH"),
        ("--max-key-bytes", "777", &format!("file\n{file}")),
        ("--request-burst", "500000", "default"),
    ] {
        let is_there = |row: &Value| row[0] == name && row[1] == value && row[2] == from;
        assert!(
            rows.as_array().unwrap().iter().any(is_there),
            "{name} = {value} from {from} is not in {rows}"
        );
    }
    // One of them decides what is in the audit log, which says so.
    browser.route("#/audit");
    browser.await_text("#audit-scope", "Key changes are logged");
}

#[test]
#[ignore = "needs chromium: tests/slow runs it"]
fn a_new_ttl_reads_as_it_was_set() {
    let node = SingleNode::logged_in(&[]);
    node.run("set session x ex 7200");
    let entry = node.call("GET", "/v1/keys/session", "");
    // The page's clock stands still, three seconds after the write.
    node.browser.script(
        "const now = arguments[0] - 7_197_000; Date.now = () => now",
        &[entry["entry"]["expiresAtMs"].clone()],
    );
    node.browser.route("#/keys");
    node.browser.await_text("main .badge", "expires in 2 h");
}

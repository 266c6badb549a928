//! The page over TLS.

use serde_json::json;
use tempfile::TempDir;
use vaylix_testkit::Server;
use vaylix_testkit::certificates::{Authority, Directory, Validity};

use crate::browser::Browser;
use crate::{ADMIN, BROWSERS, DONE, SUBMIT, actions, log_in};

#[test]
#[ignore = "needs chromium: tests/slow runs it"]
fn the_console_works_over_tls() {
    let _permit = BROWSERS.acquire();
    let folder = TempDir::new().unwrap();
    let files = Directory::at(folder.path());
    files.put(&Authority::new("site").unwrap().server("node", Validity::default()).unwrap()).unwrap();
    let (cert, key) = (files.path("server.pem"), files.path("server.key"));
    let server = Server::start(&["--ssl", "--tls-cert", &cert, "--tls-key", &key]).unwrap();
    // The browser does not know the authority.
    let browser = Browser::start_accepting_any_certificate();
    browser.open(&format!("https://{}/", server.admin_address().unwrap()));
    browser.await_element("#login-user");
    browser.await_none(".login .warn");
    log_in(&browser, ADMIN);
    browser.await_text("#pulse", "Healthy");
    browser.until(
        "the days of the certificate",
        r"/\d days left/.test(document.querySelector('main').innerText)",
    );
    let protocol = "return performance.getEntriesByType('navigation')[0].nextHopProtocol";
    assert_eq!(browser.script(protocol, &[]), "h2");
    let cookies = browser.chromium("Network.getCookies", &json!({}));
    let cookie = &cookies["cookies"][0];
    assert!(cookie["name"].as_str().unwrap().starts_with("__Host-vaylix_session_"), "{cookies}");
    assert_eq!((&cookie["secure"], &cookie["httpOnly"]), (&json!(true), &json!(true)), "{cookies}");
    assert_eq!(cookie["sameSite"], "Strict", "{cookies}");
    // Both streams, changes and files go over the one connection.
    browser.route("#/audit");
    browser.click("main input[value=live] + span");
    browser.click("#audit-routine");
    browser.await_text("main tbody", "auth");
    browser.route("#/keys");
    browser.click("#key-new");
    browser.type_into("#new-key", "key");
    browser.type_into("dialog textarea", "value");
    browser.click(SUBMIT);
    browser.await_text("#key-value", "value");
    browser.route("#/backups");
    browser.click("#backup-new");
    browser.type_into("#backup-name", "daily.json");
    browser.click(SUBMIT);
    browser.pick(&actions("daily.json"), "Download");
    let file = browser.downloaded("daily.json");
    browser.click("#backup-upload");
    browser.choose_file("#upload-file", &file);
    browser.type_into("#upload-name", "again.json");
    browser.click("#upload-go");
    browser.await_text("#outcome", "uploaded and verified");
    browser.click(DONE);
    browser.await_text("#pulse", "Healthy");
    let errors: Vec<_> =
        browser.console_errors().into_iter().filter(|error| !error.contains("status of 401")).collect();
    assert_eq!(errors, Vec::<String>::new());
}

//! `--if-not-exists`, and the setup script of the manual.

use std::fs;

use serde_json::json;
use vaylix_testkit::Server;
use vaylix_testkit::ctl::run;

use crate::page_shell::{Shell, section};

const ACCESS: &str = include_str!("../../../docs/access.md");

/// The public key of RFC 7515, appendix A.3.
const KEYS: &str = r#"{"keys":[{"kty":"EC","crv":"P-256","kid":"1",
    "x":"f83OJ3D2xF1Bg8vub9tLe1gHMzV76e8Tus9uPHvRVEU","y":"x_FEzRu9m36HLN_tue659LNpXW6pCyStikYjKIWI5a0"}]}"#;

#[test]
fn the_second_run_of_the_setup_script_changes_nothing() {
    let server = Server::start(&[]).unwrap();
    let mut shell = Shell::connected_to(&server);
    let script = section(ACCESS, "Setup scripts");
    let state =
        || ["user", "role", "token", "trust", "flag"].map(|kind| run(&server, &format!("{kind} list")).ok());
    fs::write(shell.file("jwks.json"), KEYS).unwrap();
    fs::write(shell.file("ann.password"), "first-password-1").unwrap();
    shell.follow(script);
    shell.run("vaylixctl flag rollout new-checkout 30");
    let before = state();
    let url = shell.run("cat worker.url");
    assert!(url.starts_with("vaylix://worker:vxt_"), "{url}");

    fs::write(shell.file("ann.password"), "second-password-2").unwrap();
    shell.follow(script);
    assert_eq!(state(), before);
    assert_eq!(shell.run("cat worker.url"), url);
    shell.run("VAYLIX_USER=ann VAYLIX_PASSWORD=first-password-1 vaylixctl whoami");
}

#[test]
fn an_existing_object_is_reported_and_is_an_error_without_the_option() {
    let server = Server::start(&[]).unwrap();
    run(&server, "prefix set flags/ --flags shop").ok();
    for command in
        ["user create ann --no-password", "role create r", "flag create f", "app create a --read a/"]
    {
        let repeatable = format!("{command} --if-not-exists");
        assert_eq!(run(&server, &format!("{repeatable} --json")).json().get("existed"), None);
        assert_eq!(run(&server, &format!("{repeatable} --json")).json(), json!({ "existed": true }));
        let again = run(&server, &repeatable);
        assert!((again.stdout + &again.stderr).contains("already exists; nothing was changed"), "{command}");
        run(&server, command).failed(1, "already exists");
    }
}

#[test]
fn an_existing_application_must_have_what_is_requested() {
    let server = Server::start(&[]).unwrap();
    let create = |options: &str| run(&server, &format!("app create shop --if-not-exists {options}"));
    assert!(create("--read config/ --write shop/ --no-token").ok().contains("client certificate"));
    run(&server, "grant add read short/? shop").ok();
    assert_eq!(create("--write shop/db/ --evaluate config/flags/ --print-token").ok(), "");
    for (options, problem) in [
        ("--write config/", "lacks write on config/*;"),
        ("--read *", "lacks read on *;"),
        ("--read short/", "lacks read on short/*;"),
        ("--write shop/ --quota 1MiB", "lacks a quota on shop/;"),
    ] {
        create(options).failed(1, problem);
    }
    run(&server, "user rights shop write config/a").different();
    run(&server, "prefix set shop/ --quota 1MiB").ok();
    create("--write shop/ --quota 1MiB").ok();

    let refusal = run(&server, "app create admin --read a/ --if-not-exists").failed(1, "choose another name");
    assert!(!refusal.contains("role drop"), "{refusal}");
}

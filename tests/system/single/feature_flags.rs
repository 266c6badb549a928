//! `vaylixctl flag`.

use vaylix_testkit::ctl::{admin_address, ctl, program};
use vaylix_testkit::outcome::outcome;
use vaylix_testkit::{Server, skip};

use crate::ctl::ctl_at_terminal;

/// A server whose flag `f` is at 5 %, and the address of its control plane.
fn rolled_out() -> (Server, String) {
    let server = Server::start(&[]).unwrap();
    let at = admin_address(&server);
    for line in ["prefix set flags/ --flags shop", "flag create f --description Checkout", "flag rollout f 5"]
    {
        run(&at, line);
    }
    (server, at)
}

fn run(at: &str, line: &str) -> String {
    ctl(at, &Vec::from_iter(line.split(' '))).ok()
}

#[test]
fn a_grant_for_all_environments_covers_their_sets_and_keeps_the_default_set() {
    let (_server, at) = rolled_out();
    run(&at, "prefix set prod/shop/flags/ --flags prod");
    run(&at, "flag create f --set prod");
    let token = run(&at, "app create web --read flags/ --print-token");
    run(&at, "grant add read */shop/* web");
    let as_web = |line: &str| {
        let mut command = program(&at, &Vec::from_iter(line.split(' ')));
        command.env("VAYLIX_PASSWORD", token.trim());
        outcome(command)
    };
    let key_of = |line: &str| as_web(line).json()["flag"]["key"].clone();

    assert_eq!(key_of("flag get f --json --set prod"), "prod/shop/flags/f");
    assert!(as_web("key history --prefix prod/shop/flags/").ok().contains("prod/shop/flags/f"));
    as_web("key history --prefix prod/").failed(1, "permission denied");

    assert_eq!(key_of("flag get f --json"), "flags/f");
    run(&at, "grant remove read flags/* web");
    assert_eq!(key_of("flag get f --json"), "prod/shop/flags/f");
    run(&at, "prefix set dev/shop/flags/ --flags dev");
    as_web("flag get f").failed(1, "specify one of the flag sets: dev,prod");
}

#[test]
fn rules_and_the_percentage_outlast_a_pause() {
    let (_server, at) = rolled_out();
    let gets = |properties: &str| {
        let line = format!("flag eval f --json {properties}");
        ctl(&at, &Vec::from_iter(line.split(' '))).json()["variant"].clone()
    };
    let rules = [
        ("id --equals 7", "id=\"7\"", "id equals 7"),
        ("team --one-of 3,ops", "team=\"3\"", r#"team is one of 3, "3", "ops""#),
        ("email --starts-with qa+", "email=qa+1@example.org", r#"email starts with "qa+""#),
        ("email --ends-with @example.com", "email=al@example.com", r#"email ends with "@example.com""#),
        ("app.version --semver >=2.10", "app.version=2.10.1", r#"app.version is a version >= "2.10.0""#),
    ];
    for (rule, user, _) in rules {
        assert_eq!(gets(user), "off", "{rule}");
        run(&at, &format!("flag rule add f {rule}"));
        assert_eq!(gets(user), "on", "{rule}");
    }
    let stored = run(&at, "key get flags/f --raw");
    assert!(run(&at, "flag pause f").contains("paused at off; after a resume: by rules, then on 5 %"));
    let listed = run(&at, "flag rule list f");
    for (_, user, words) in rules {
        assert!(gets(user) == "off" && listed.contains(words), "{words}: {listed}");
    }
    run(&at, "flag resume f");
    assert_eq!(run(&at, "key get flags/f --raw"), stored);

    run(&at, "flag rule remove f 1");
    assert_eq!([gets(rules[0].1), gets(rules[1].1)], ["off", "on"]);
    ctl(&at, &["flag", "rule", "remove", "f", "5"]).failed(1, "no rule 5");
    let flag = r#"{"state":"ENABLED","variants":{"on":1,"off":0},"defaultVariant":"off","targeting":{"if":[{"var":"a"},"off","on"]}}"#;
    run(&at, &format!("key put flags/g {flag}"));
    assert!(run(&at, "flag rule list g").split_whitespace().rev().take(2).eq(["on", "others"]));
    assert!(run(&at, "flag list").contains("Checkout"));
    ctl(&at, &["flag", "delete", "f"]).failed(2, "use --yes");
    run(&at, "flag delete f --yes");
    assert!(!run(&at, "flag list").contains("Checkout"));
}

#[test]
fn a_switch_asks_at_a_terminal_before_it_drops_a_rollout() {
    if !skip::can_run(skip::TERMINAL) {
        return;
    }
    let (_server, at) = rolled_out();
    for verb in ["on", "off"] {
        let (status, text) = ctl_at_terminal(&at, &["flag", verb, "f"], b"n\n");
        assert!(status == 1 && text.contains("on 5 %") && text.contains("flag pause"), "{text}");
    }
    assert!(run(&at, "flag list").contains("on 5 %"));
    assert_eq!(ctl_at_terminal(&at, &["flag", "off", "f"], b"y\n").0, 0);
    let (status, text) = ctl_at_terminal(&at, &["flag", "off", "f"], b"n\n");
    assert!(status == 0 && !text.contains("[y/N]"), "there is nothing to drop: {text}");
}

#[test]
fn a_switch_ends_a_rollout_but_no_pause() {
    let (_server, at) = rolled_out();
    run(&at, "flag pause f");
    ctl(&at, &["flag", "on", "f", "--yes"]).failed(1, "flag resume");
    run(&at, "flag resume f");
    run(&at, "flag off f");
    ctl(&at, &["flag", "on", "f"]).failed(0, "warning: flags/f was on for only some users");
    // Scripts may end a rollout, and switch a flag that has none.
    for line in ["flag on f --yes", "flag off f", "flag on f", "flag rollout f 30", "flag on f", "flag on f"]
    {
        run(&at, line);
    }
}

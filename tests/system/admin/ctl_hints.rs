//! What `vaylixctl` tells a person about the next step.

use vaylix_testkit::ctl::{self, run};
use vaylix_testkit::outcome::outcome;
use vaylix_testkit::process::{Process, isolated};
use vaylix_testkit::{Server, skip};

/// Runs a command in a terminal, and returns both of its output streams.
fn in_terminal(server: &Server, line: &str) -> String {
    let program = ctl::program("", &[]);
    let line = format!("\"$CTL\" --endpoint {} {line}", ctl::admin_address(server));
    let mut terminal = isolated("script");
    terminal.args(["--quiet", "--return", "--command", &line, "/dev/null"]);
    terminal.envs(program.get_envs().filter_map(|(name, value)| Some((name, value?))));
    terminal.env("CTL", program.get_program());
    outcome(terminal).ok()
}

#[test]
fn key_put_shows_its_revision_in_a_terminal_only() {
    let server = Server::start(&[]).unwrap();
    run(&server, "prefix set shop/ --usual-secrets").ok();
    let scripted = run(&server, "key put shop/pool 1");
    assert_eq!((&*scripted.stdout, &*scripted.stderr), ("key shop/pool is written\n", ""));
    if !skip::can_run(skip::TERMINAL) {
        return;
    }
    let shown = in_terminal(&server, "key set shop/pool 2");
    let (_, undo) = shown.split_once("to undo this change: vaylixctl ").expect(&shown);
    run(&server, &format!("{} --yes", undo.trim())).ok();
    assert_eq!(run(&server, "key get shop/pool --raw").ok(), "1");
    assert!(in_terminal(&server, "key put shop/password x").contains("key history 'shop/password'"));
    assert_eq!(in_terminal(&server, "key put no-history 1").trim(), "key no-history is written");
}

#[test]
fn watching_a_bare_prefix_suggests_a_pattern() {
    let server = Server::start(&[]).unwrap();
    for (pattern, has_hint) in [("shop/", true), ("shop/*", false), ("shop/pool", false)] {
        let watch = Process::spawn(ctl::program(&ctl::admin_address(&server), &["watch", pattern])).unwrap();
        let first = watch.next_line().unwrap().unwrap();
        assert_eq!(first.ends_with("use 'shop/*'"), has_hint, "{first}");
        let heading = if has_hint { watch.next_line().unwrap().unwrap() } else { first };
        assert!(heading.starts_with("REVISION"), "{heading}");
    }
}

#[test]
fn flag_get_shows_the_description_rules_and_rollout() {
    let server = Server::start(&[]).unwrap();
    for line in [
        "prefix set flags/ --flags shop",
        "flag create checkout",
        "flag set-description checkout One-page",
        "flag rule add checkout email --ends-with @example.com",
        "flag rollout checkout 10",
    ] {
        run(&server, line).ok();
    }
    let shown = run(&server, "flag get checkout").ok();
    for part in ["flags/checkout", "Description:  One-page", "email ends with", "on 10 %"] {
        assert!(shown.contains(part), "{shown}");
    }
    assert_eq!(run(&server, "flag get checkout --json").json()["flag"]["description"], "One-page");
    run(&server, "flag rm checkout -y").ok();
    assert_eq!(run(&server, "flag get checkout").status, 1);
}

//! The previous release shares a cluster with this one, and its tools work with this server.

use std::path::{Path, PathBuf};

use vaylix_testkit::cluster::Cluster;
use vaylix_testkit::outcome::{Outcome, outcome};
use vaylix_testkit::process::isolated;
use vaylix_testkit::server::PROGRAM;
use vaylix_testkit::{Server, ctl, scratch, skip};

use crate::trial::{SLOW_ELECTIONS, TIMEOUT, Trial};

/// Names the directory with the binaries of the previous release.
const PROGRAMS: &str = "VAYLIX_LAST_RELEASE";

/// Shell commands, each with its exit status and a part of its output.
const SCRIPT: &[(&str, i32, &str)] = &[
    ("vaylix-client set city paris", 0, "OK"),
    ("vaylixctl key get city", 0, "paris"),
    ("vaylix-client mget city missing", 0, "paris, (nil)"),
    ("vaylix-client lock jobs/report --ttl 60s -- sh -c 'vaylixctl lock list; exit 7'", 7, "jobs/report"),
    ("vaylixctl prefix set shop/", 0, "shop/"),
    ("vaylixctl key apply examples/shop/config.yaml --prefix shop/ --yes", 0, "db/pool"),
    ("vaylix-client run --prefix shop/ -- env", 0, "DB_POOL=10"),
    ("vaylixctl key export --prefix shop/ --to shop.yaml --skip-secrets && cat shop.yaml", 0, "pool"),
    ("vaylix-client incr shop/db/pool", 0, "11"),
    ("vaylixctl key diff shop.yaml --prefix shop/", 1, "11 -> 10"),
    ("vaylixctl key history shop/db/pool", 0, "10 -> 11"),
    ("vaylixctl prefix set flags/shop/ --flags shop", 0, "flags/shop/"),
    ("vaylixctl flag create checkout && vaylixctl flag on checkout", 0, "checkout"),
    ("vaylixctl flag eval checkout --json", 0, r#""valueJson": "true""#),
    ("vaylixctl app create shop --read shop/ >url && vaylixctl token list shop", 0, "shop"),
    ("unset VAYLIX_PASSWORD; VAYLIX_URL=$(cat url) vaylix-client get shop/db/pool", 0, "11"),
    ("unset VAYLIX_PASSWORD; VAYLIX_URL=$(cat url) vaylix-client get city", 1, "SRV-017"),
    ("vaylixctl audit list --of-user shop --json", 0, "SRV-017"),
    ("vaylixctl backup save all.json && vaylix-client set city rome", 0, "OK"),
    ("vaylixctl backup restore --file all.json --yes && vaylix-client get city", 0, "paris"),
    ("vaylixctl status", 0, env!("CARGO_PKG_VERSION")),
    ("vaylixctl members", 0, "n3"),
];

fn programs() -> PathBuf {
    std::path::absolute(std::env::var_os(PROGRAMS).expect(PROGRAMS)).unwrap()
}

#[test]
#[ignore = "run by `tests/slow previous_release`"]
fn a_rolling_upgrade_with_a_downgrade_loses_no_write() {
    let previous = programs().join("vaylix");
    let mut trial = Trial::start_each("upgrade from the previous release", 3, &|_| {
        let program = format!("{PROGRAM}{}", previous.display());
        SLOW_ELECTIONS.map(str::to_owned).into_iter().chain([program]).collect()
    });

    // Each release leads while it is the minority, so it needs the votes and acknowledgements of the other.
    trial.replace(0, None);
    lead(&trial, 0);
    trial.replace(1, None);
    lead(&trial, 2);

    // The previous release opens the files that this one wrote as the leader.
    trial.replace(0, Some(&previous));
    trial.replace(0, None);
    trial.replace(2, None);

    let finalized = trial.upgrade("POST", b"{}");
    assert_eq!(finalized["featureLevel"], finalized["nextFeatureLevel"], "{finalized}");
    trial.wait_until_recovered();
    trial.finish_and_check();
}

/// Applies the example's access files to this server. Returns the diff that a reviewer with only `inspect` gets.
fn apply_and_review(program: &Path) -> Outcome {
    let server = Server::start(&[&format!("{PROGRAM}{}", program.display())]).unwrap();
    let access = |password: &str, words: &[&str]| {
        let mut command = ctl::program(&ctl::admin_address(&server), &["access"]);
        command.args(words).args(["platform.yaml", "shop.yaml"]).env("VAYLIX_PASSWORD", password);
        command.current_dir(Path::new(vaylix_testkit::workspace::ROOT).join("examples/teams"));
        outcome(command)
    };
    access("vaylix", &["apply", "--prune", "--yes"]).ok();
    access("vaylix", &["diff"]).ok();

    let reviewer = ctl::run(&server, "token create platform.plan").ok();
    access(reviewer.trim(), &["diff"])
}

#[test]
#[ignore = "run by `tests/slow previous_release`"]
fn access_files_work_with_its_server() {
    apply_and_review(&programs().join("vaylix")).ok();
}

#[test]
#[ignore = "run by `tests/slow previous_release`"]
fn access_files_require_an_administrator_on_release_0_17() {
    let Some(releases) = std::env::var_os("VAYLIX_RELEASED_PROGRAMS") else {
        return skip::report("VAYLIX_RELEASED_PROGRAMS is missing");
    };
    let program = std::path::absolute(releases).unwrap().join("0.17/vaylix");
    apply_and_review(&program).failed(2, "servers before release 0.18");
}

/// Release 0.18 is the last that reports no users.
#[test]
#[ignore = "run by `tests/slow previous_release`"]
fn top_names_the_members_that_report_no_users() {
    let Some(releases) = std::env::var_os("VAYLIX_RELEASED_PROGRAMS") else {
        return skip::report("VAYLIX_RELEASED_PROGRAMS is missing");
    };
    let mut cluster = Cluster::prepare(3, &[]);
    cluster.use_program(2, Some(&std::path::absolute(releases).unwrap().join("0.18/vaylix")));
    cluster.start_all();
    cluster.settle();
    let [new, old] = [0, 2].map(|node| cluster.admin_address(node).unwrap().to_string());

    for (endpoints, has_users) in [(new.clone(), true), (format!("{old},{new}"), true), (old, false)] {
        let plain = ctl::ctl(&endpoints, &["top", "--once"]).ok();
        assert_eq!(plain.lines().count(), 1 + endpoints.split(',').count(), "{plain}");
        let details = ctl::ctl(&endpoints, &["top", "--once", "--details"]);
        details.fails(3, &["node n3 is missing: it runs"]);
        assert_eq!(details.stdout.contains("\nUSER "), has_users, "{details:?}");
        ctl::ctl(&endpoints, &["top", "--once", "--of-user", "vaylix"])
            .failed(3, "node n3 is missing: it runs");
    }
}

fn lead(trial: &Trial, node: usize) {
    trial.cluster.promote(node, TIMEOUT).unwrap();
    trial.wait_until_recovered();
}

#[test]
#[ignore = "run by `tests/slow previous_release`"]
fn its_tools_work_through_a_follower_of_this_release() {
    let cluster = Cluster::start(3, &SLOW_ELECTIONS);
    let (leader, followers) = cluster.roles();
    // The tools try the follower first. Restores and data plane writes continue at the leader.
    let servers = [followers[0], leader].map(|node| cluster.server(node).unwrap());

    let home = scratch::directory().unwrap();
    let examples = Path::new(vaylix_testkit::workspace::ROOT).join("examples");
    std::os::unix::fs::symlink(examples, home.path().join("examples")).unwrap();
    let variables = [
        ("PATH", format!("{}:/usr/bin:/bin", programs().display())),
        ("VAYLIXCTL_ENDPOINTS", servers.map(ctl::admin_address).join(",")),
        ("VAYLIX_URL", format!("vaylix://{},{}", servers[0].address(), servers[1].address())),
        ("VAYLIX_PASSWORD", "vaylix".to_owned()),
    ];

    for &(line, status, expected) in SCRIPT {
        let mut shell = isolated("sh");
        shell.args(["-c", line]).envs(variables.clone()).current_dir(home.path());
        let result = outcome(shell);
        assert_eq!(result.status, status, "{line}: {result:?}");
        assert!(result.stdout.contains(expected) || result.stderr.contains(expected), "{line}: {result:?}");
    }
}

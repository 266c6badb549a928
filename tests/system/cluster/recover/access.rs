//! Who may log in after a cluster has gone back in time.

use vaylix_proto::{Command, Reply};
use vaylix_testkit::ctl::ctl;

use super::steps::{
    ask_for, assert_contains, at_leader, last_change, old_files, pin_admin_address, recover, start, write,
};
use crate::support::{Cluster, until};

/// A cluster, and the control plane address of its first node.
fn start_with_endpoint() -> (Cluster, String) {
    let mut cluster = start(3, &["--auth-failure-limit", "100000"]);
    cluster.nodes[0].stop();
    let endpoint = pin_admin_address(&mut cluster.nodes[0]);
    cluster.nodes[0].start();
    cluster.settle();
    (cluster, endpoint)
}

#[test]
fn the_present_users_and_secret_patterns_stay() {
    let (cluster, endpoint) = start_with_endpoint();
    let run = |line: &str| ctl(&endpoint, &line.split(' ').chain(["--yes"]).collect::<Vec<_>>()).ok();
    run("user create ann --new-password first-password-1");
    let holders = ["dropped", "demoted"].map(|name| {
        let token = run(&format!("app create {name} --write jobs/ --print-token")).trim().to_owned();
        let mut holder = at_leader(&cluster);
        holder.call(&Command::Auth { user: name.into(), password: token.clone().into() }).unwrap().unwrap();
        ask_for(&mut holder, &format!("jobs/{name}"));
        (name, token)
    });
    write(&cluster, b"good");
    let at = last_change(&cluster);

    run("user drop dropped");
    run("role revoke demoted demoted");
    run("user password ann --new-password second-password-2");
    run("prefix set shop/ --secret pin");
    write(&cluster, b"mistake");
    let rules = || ["user list", "role list"].map(run);
    let present = rules();

    // A follower gets the rules from another node.
    let source = &cluster.nodes[cluster.followers()[0]].name;
    let output = recover(&cluster.nodes[1], &format!("--at {at} --from {source} --yes")).ok();
    cluster.expect_everywhere("k", b"good");
    assert_eq!(rules(), present);
    assert_contains(&run("prefix list"), "pin");
    for node in &cluster.nodes {
        until("the new password works", || node.try_login_as("ann", "second-password-2"));
        assert!(node.try_login_as("ann", "first-password-1").is_none());
        assert!(node.try_login_as(holders[0].0, &holders[0].1).is_none());
        assert!(node.try_login_as(holders[1].0, &holders[1].1).is_some());
    }

    assert_contains(&output, "stay as they are now");
    assert!(!output.contains("replaced cluster lacked"), "{output}");
    assert!(!output.contains("revocations are lost"), "{output}");
    assert!(output.ends_with(&format!("vaylix recover --from {}\n", old_files(&output))), "{output}");
    assert_contains(&output, "are back until their leases expire: jobs/demoted, jobs/dropped.");
    for (name, _) in holders {
        let get = Command::Get { key: format!("jobs/{name}").into() };
        until("the lease ends", || {
            (at_leader(&cluster).call(&get).unwrap() == Ok(Reply::NotFound)).then_some(())
        });
    }
}

#[test]
fn a_new_user_gets_no_lease_of_a_dropped_one_of_the_same_name() {
    let (cluster, endpoint) = start_with_endpoint();
    let run = |line: &str| ctl(&endpoint, &line.split(' ').chain(["--yes"]).collect::<Vec<_>>()).ok();
    let log_in = |token: &str| {
        let mut connection = at_leader(&cluster);
        let login = Command::Auth { user: "job".into(), password: token.trim().to_owned().into() };
        connection.call(&login).unwrap().unwrap();
        connection
    };
    let first = run("app create job --write jobs/ --print-token");
    let (lease, _, _) = ask_for(&mut log_in(&first), "jobs/import");
    write(&cluster, b"good");
    let at = last_change(&cluster);

    run("user drop job");
    run("role drop job");
    let second = run("app create job --write jobs/ --print-token");
    write(&cluster, b"mistake");
    recover(&cluster.nodes[1], &format!("--at {at} --yes")).ok();
    cluster.expect_everywhere("k", b"good");
    log_in(&second).call(&Command::RenewLease { lease }).unwrap().unwrap_err();
}

#[test]
fn with_users_the_result_lists_the_commands_that_end_the_access_which_has_returned() {
    let (cluster, endpoint) = start_with_endpoint();
    let run = |line: &str| ctl(&endpoint, &line.split(' ').chain(["--yes"]).collect::<Vec<_>>()).ok();
    let can_log_in = |user: &str, password: &str| {
        let login = Command::Auth { user: user.into(), password: password.to_owned().into() };
        at_leader(&cluster).call(&login).unwrap().is_ok()
    };

    let url = run("app create deployer --write shop/");
    let token = url.split_once("://deployer:").unwrap().1.split_once('@').unwrap().0;
    let tokens = run("token list");
    let id = tokens.lines().find(|line| line.contains("deployer")).unwrap().split(' ').next().unwrap();
    run("app create gone --read shop/");
    run("role create ops");
    run("grant add read ops/* ops");
    run("role grant deployer ops");
    write(&cluster, b"good");
    let at = last_change(&cluster);

    for line in
        [&format!("token revoke {id}"), "user drop gone", "role drop gone", "role revoke deployer ops"]
    {
        run(line);
    }
    run("grant remove read ops/* ops");
    write(&cluster, b"mistake");
    let rules = || ["user list", "role list", "token list"].map(run);
    let revoked = rules();
    run("user create hired --no-password");

    let source = &cluster.nodes[cluster.followers()[0]].name;
    let output = recover(&cluster.nodes[1], &format!("--at {at} --from {source} --with-users --yes")).ok();
    assert_contains(&output, "revoked access becomes valid again");
    assert!(!output.contains(token) && !output.contains("argon"), "{output}");
    assert!(can_log_in("deployer", token));

    for line in output.lines().filter_map(|line| line.strip_prefix("  vaylixctl ")) {
        run(&line.split_once("  #").unwrap().0.replace('\'', ""));
    }
    assert!(!can_log_in("deployer", token));
    assert_eq!(rules(), revoked, "{output}");

    // The undo restores a user that the first recovery has discarded, and that nobody has dropped.
    let (_, printed) = output.split_once("another --at: vaylix recover ").unwrap();
    let undo = recover(&cluster.nodes[1], &format!("{printed} --yes")).ok();
    assert_contains(&undo, "Run the commands for what you have revoked:\n  vaylixctl user drop hired ");
}

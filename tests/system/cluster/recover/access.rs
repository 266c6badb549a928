//! The access that returns when a cluster goes back in time.

use vaylix_proto::Command;
use vaylix_testkit::ctl::ctl;

use super::steps::{
    assert_contains, at_leader, last_change, old_files, pin_admin_address, recover, start, write,
};

#[test]
fn the_result_lists_the_commands_that_end_the_access_which_has_returned() {
    let mut cluster = start(3, &[]);
    cluster.nodes[0].stop();
    let endpoint = pin_admin_address(&mut cluster.nodes[0]);
    cluster.nodes[0].start();
    cluster.settle();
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
    let output = recover(&cluster.nodes[1], &format!("--at {at} --from {source} --yes")).ok();
    assert_contains(&output, "since that time become valid again");
    assert!(!output.contains(token) && !output.contains("argon"), "{output}");
    assert!(can_log_in("deployer", token));

    for line in output.lines().filter_map(|line| line.strip_prefix("  vaylixctl ")) {
        run(&line.split_once("  #").unwrap().0.replace('\'', ""));
    }
    assert!(!can_log_in("deployer", token));
    assert_eq!(rules(), revoked, "{output}");
    assert!(!output.contains("an earlier recovery"), "{output}");

    // The undo restores a user that the first recovery has discarded, and that nobody has dropped.
    let undo = recover(&cluster.nodes[1], &format!("--from {} --yes", old_files(&output))).ok();
    assert_contains(&undo, "Run only the commands for what you have revoked:\n  vaylixctl user drop hired ");
    assert_contains(&undo, "Access that an earlier recovery has revived can still be valid");
    assert!(!undo.contains("has made revoked access valid"), "{undo}");
}

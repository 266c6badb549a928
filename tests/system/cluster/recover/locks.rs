//! What the plan says about the loss, and what stays when a cluster goes back in time.

use serde_json::json;
use vaylix_proto::{Command, Reply};
use vaylix_testkit::ctl::ctl;
use vaylix_testkit::etcd::Etcd;
use vaylix_testkit::outcome::outcome;
use vaylix_testkit::port::free_port;
use vaylix_testkit::wire::set_command;

use super::steps::{
    LONG_TTL_MS, ask_for, assert_contains, at_leader, command, last_change, lose_disks, old_files,
    pin_admin_address, recover, start, write,
};

/// `cron/1234`: the key of the etcd lease 0x1234 in the queue of the lock `cron`.
const ETCD_KEY_BASE64: &str = "Y3Jvbi8xMjM0";
const ETCD_LEASE: u64 = 0x1234;

#[test]
fn held_locks_and_maintenance_mode_outlast_going_back() {
    let mut cluster = start(3, &[]);
    let etcd_address = free_port();
    cluster.nodes[0].stop();
    let endpoint = pin_admin_address(&mut cluster.nodes[0]);
    let etcd_flags = [etcd_address.ip().to_string(), etcd_address.port().to_string()];
    cluster.nodes[0].add_flags(&["--etcd-bind", &etcd_flags[0], "--etcd-port", &etcd_flags[1]]);
    cluster.nodes[0].start();
    cluster.set("was-plain", b"restored");
    write(&cluster, b"good");
    let at = last_change(&cluster);

    let url = ctl(&endpoint, &["app", "create", "late", "--write", "jobs/"]).ok();
    let token = url.split_once("://late:").unwrap().1.split_once('@').unwrap().0;
    let mut late = at_leader(&cluster);
    late.call(&Command::Auth { user: "late".into(), password: token.into() }).unwrap().unwrap();
    let (lease, _, old_token) = ask_for(&mut late, "jobs/a b\n");
    cluster.call_leader(&Command::Del { keys: vec!["was-plain".into()] });
    ask_for(&mut at_leader(&cluster), "was-plain");
    let etcd = Etcd::of_admin(cluster.server(0).unwrap());
    etcd.call("lease/grant", &json!({ "ID": ETCD_LEASE, "TTL": LONG_TTL_MS / 1000 }));
    etcd.call("kv/put", &json!({ "key": ETCD_KEY_BASE64, "lease": ETCD_LEASE }));
    write(&cluster, b"mistake");
    cluster.call_leader(&Command::MaintenanceOn);

    let mut without_zone = command(&cluster.nodes[1], "--yes --at");
    without_zone.arg(at.trim_end_matches('Z').replace('T', " "));
    outcome(without_zone).failed(2, "has no zone");

    let plan = recover(&cluster.nodes[1], &format!("--dry-run --at {at}")).ok();
    for line in [
        &format!("as of {at}.\nThat was "),
        "This discards the writes from ",
        r"with a lease now (3): cron/1234, jobs/a\x20b\x0a, was-plain. The longest TTL is 10m.",
        "Maintenance mode is on, and stays on.",
    ] {
        assert_contains(&plan, line);
    }

    // A follower gets the locks from another node.
    let source = &cluster.nodes[cluster.followers()[0]].name;
    let output = recover(&cluster.nodes[1], &format!("--at {at} --from {source} --yes")).ok();
    assert_contains(output.split_once("locks were not kept").expect(&output).1, ": was-plain.");
    cluster.expect_everywhere("k", b"good");
    cluster.expect_everywhere("was-plain", b"restored");
    let mut admin = at_leader(&cluster);
    assert!(admin.call(&set_command("k", "refused")).unwrap().unwrap_err().message.contains("aintenance"));
    admin.call(&Command::MaintenanceOff).unwrap().unwrap();

    // A change of the access rules ends the leases of users who are gone, or who lack a permission.
    ctl(&endpoint, &["app", "create", "other", "--read", "jobs/"]).ok();
    admin.call(&Command::RenewLease { lease }).unwrap().unwrap_err();
    let (_, kind, _) = ask_for(&mut admin, "jobs/a b\n");
    assert_eq!(kind, "place");
    let (_, _, new_token) = ask_for(&mut admin, "jobs/new");
    assert!(new_token > old_token);

    let etcd = Etcd::of_admin(cluster.server(0).unwrap());
    assert_eq!(
        etcd.call("kv/range", &json!({ "key": ETCD_KEY_BASE64 }))["kvs"][0]["lease"],
        ETCD_LEASE.to_string()
    );
    assert_eq!(etcd.call("lease/timetolive", &json!({ "ID": ETCD_LEASE }))["TTL"], "-1");

    // Undoing the recovery goes back too.
    let undo = recover(&cluster.nodes[1], &format!("--from {} --yes", old_files(&output))).ok();
    assert_contains(&undo, "This discards the present state");
    cluster.expect_everywhere("k", b"mistake");
    assert_eq!(ask_for(&mut at_leader(&cluster), "jobs/new").1, "place");
}

#[test]
fn leased_keys_that_differ_from_the_restored_time_are_named_and_can_be_restored() {
    let cluster = start(3, &[]);
    let mut client = at_leader(&cluster);
    let mut lease_with = |key: &str, value: &'static str| {
        let Ok(Reply::Count(lease)) = client.call(&Command::GrantLease { ttl_ms: LONG_TTL_MS }).unwrap()
        else {
            panic!("no lease")
        };
        client.call(&Command::Del { keys: vec![key.into()] }).unwrap().unwrap();
        client.call(&Command::Lock { key: key.into(), lease, value: value.into() }).unwrap().unwrap();
    };
    for key in ["moved", "moved-only", "released", "untouched"] {
        lease_with(key, "right");
    }
    write(&cluster, b"good");
    let at = last_change(&cluster);
    lease_with("moved", "mistake");
    lease_with("moved-only", "right");
    lease_with("new", "mistake");
    cluster.call_leader(&Command::Del { keys: vec!["released".into()] });
    write(&cluster, b"mistake");

    let arguments = format!("--at {at} --yes");
    let output = recover(&cluster.nodes[0], &arguments).ok();
    assert_contains(&output, "A leased key keeps its present value if it is new since that time");
    assert_contains(&output, "differ from the restored time: moved, new.");
    assert_contains(&output, "until their leases expire: released. The longest TTL is 10m.");
    cluster.expect_everywhere("moved", b"mistake");
    assert_contains(&recover(&cluster.nodes[0], &arguments).ok(), "To restore that time again");

    cluster.call_leader(&Command::MaintenanceOn);
    let arguments = format!("{arguments} --from {} --restore-leased-keys", old_files(&output));
    let output = recover(&cluster.nodes[0], &arguments).ok();
    assert_contains(&output, "can have two holders");
    assert!(!output.contains("present value"), "{output}");
    cluster.expect_everywhere("moved", b"right");
    assert_eq!(
        cluster.call_leader(&Command::Get { key: "new".into() }),
        cluster.call_leader(&Command::Get { key: "never".into() })
    );
    let refusal = at_leader(&cluster).call(&set_command("k", "refused")).unwrap().unwrap_err();
    assert_contains(&refusal.message, "aintenance");
    assert_contains(&recover(&cluster.nodes[1], &arguments).ok(), "Nothing is restored again");
}

#[test]
fn a_lock_that_a_survivor_has_only_in_its_log_stays_taken() {
    let mut cluster = start(3, &[]);
    let at = last_change(&cluster);
    let (leader, followers) = cluster.roles();
    let [survivor, lost] = followers[..] else { panic!("{followers:?}") };
    cluster.kill(lost);
    assert_eq!(ask_for(&mut at_leader(&cluster), "job").1, "token");

    // After a crash, a node applies nothing without a leader.
    cluster.kill(survivor);
    cluster.nodes[lost].start();
    lose_disks(&mut cluster, &[leader, lost]);
    cluster.nodes[survivor].start();

    let output = recover(&cluster.nodes[lost], &format!("--at {at} --yes")).ok();
    assert_contains(&output, "The number of writes that only the lost nodes had is unknown.");
    assert_eq!(ask_for(&mut at_leader(&cluster), "job").1, "place");
}

//! A cluster of release 0.12 whose nodes are upgraded, until the operator finalizes the upgrade.

use std::path::PathBuf;

use serde_json::json;
use vaylix_proto::{Command, WriteId};
use vaylix_testkit::ctl::run;
use vaylix_testkit::etcd::Etcd;
use vaylix_testkit::process::TIMEOUT;
use vaylix_testkit::server::PROGRAM;
use vaylix_testkit::timeouts::SLOW_ELECTIONS;
use vaylix_testkit::wire::{Connection, DEFAULT_LOGIN};
use vaylix_testkit::{Cluster, Server, wait};

use crate::binary_keys::FLAGS;
use crate::configuration::Desk;
use crate::support::get;

/// Names a folder with the server of release 0.12.
const PREVIOUS_PROGRAMS: &str = "VAYLIX_PREVIOUS_PROGRAMS";

/// The flag that starts the server of release 0.12.
fn previous_release() -> String {
    let folder = PathBuf::from(std::env::var_os(PREVIOUS_PROGRAMS).expect(PREVIOUS_PROGRAMS));
    format!("{PROGRAM}{}", std::path::absolute(folder.join("vaylix")).unwrap().display())
}

/// Three nodes of release 0.12, each with these settings of the administrator's password. The first node leads.
fn previous_cluster(passwords: [&str; 3]) -> Cluster {
    Cluster::start_each(3, &|node| {
        let login = ["--user", DEFAULT_LOGIN.0, "--password", passwords[node]];
        let flags = [&FLAGS[..], &SLOW_ELECTIONS, &login].concat();
        flags.into_iter().map(str::to_owned).chain([previous_release()]).collect()
    })
}

/// Upgrades all nodes. The last one never leads.
fn upgrade(cluster: &mut Cluster) {
    for (node, leader) in [(1, 0), (2, 0), (0, 1)] {
        cluster.promote(leader, TIMEOUT).unwrap();
        cluster.stop(node).unwrap();
        cluster.use_program(node, None);
        cluster.start_node(node).unwrap();
        cluster.await_caught_up(TIMEOUT).unwrap();
    }
    // A node can catch up from its own log before the leader has reconnected to it.
    wait::until("the leader reaches all nodes", || {
        (!run(leader(cluster), "upgrade status").ok().contains("does not respond")).then_some(())
    });
}

fn leader(cluster: &Cluster) -> &Server {
    cluster.server(cluster.leader()).unwrap()
}

/// Takes the lock `job` with a new lease of this id.
fn lock(etcd: &Etcd, lease: u64) {
    etcd.call("lease/grant", &json!({ "TTL": 3600, "ID": lease }));
    let locked = etcd.call("lock/lock", &json!({ "name": "am9i", "lease": lease }));
    assert!(locked["key"].is_string(), "{locked}");
}

#[test]
#[ignore = "needs the server of release 0.12 in VAYLIX_PREVIOUS_PROGRAMS"]
fn whatever_deletes_all_keys_ends_the_leases_of_etcd() {
    let mut cluster = previous_cluster([DEFAULT_LOGIN.1; 3]);
    upgrade(&mut cluster);
    let server = leader(&cluster);
    assert!(run(server, "upgrade status").ok().contains("has feature level 4"));
    run(server, "backup create empty.json").ok();
    let etcd = Etcd::of_admin(server);
    let has_ended = |lease: u64| etcd.call("lease/timetolive", &json!({ "ID": lease }))["TTL"] == "-1";

    lock(&etcd, 7);
    assert!(!has_ended(7));
    let mut connection = Connection::login_to_watch(server.address(), TIMEOUT).unwrap();
    connection.call(&Command::RegisterWriter { writer: 1 }).unwrap().unwrap();
    let write = WriteId { writer: 1, number: 1, confirmed_below: 0 };
    connection.call_numbered(write, &Command::Clear).unwrap().unwrap();
    assert!(has_ended(7));

    lock(&etcd, 8);
    connection.call_numbered(write, &Command::Clear).unwrap().unwrap();
    assert!(!has_ended(8), "a repeated write changes nothing");
    run(server, "backup restore empty.json --yes").ok();
    assert!(has_ended(8));
}

#[test]
#[ignore = "needs the server of release 0.12 in VAYLIX_PREVIOUS_PROGRAMS"]
fn the_lock_of_an_etcd_client_is_not_broken_behind_its_back() {
    let server = Server::start(&[&FLAGS[..], &[&previous_release()]].concat()).unwrap();
    lock(&Etcd::of_admin(&server), 0x77);
    run(&server, "lock break job/77 --yes").failed(1, "vaylixctl lease end 119");
    assert!(get(&server, "job/77").is_some());
}

#[test]
#[ignore = "needs the server of release 0.12 in VAYLIX_PREVIOUS_PROGRAMS"]
fn an_import_names_the_keys_that_need_the_finalized_upgrade() {
    let source = Server::start(&[&FLAGS[..], &["--disable-auth"]].concat()).unwrap();
    let etcd = Etcd::new(&source, "");
    etcd.put(b"a/\xff", "v").unwrap();
    let mut cluster = previous_cluster([DEFAULT_LOGIN.1; 3]);
    upgrade(&mut cluster);
    let refusal = run(leader(&cluster), &format!("import etcd http://{} --yes", etcd.address));
    refusal.failed(1, "needs `vaylixctl upgrade finalize`");
}

#[test]
#[ignore = "needs the server of release 0.12 in VAYLIX_PREVIOUS_PROGRAMS"]
fn a_node_with_an_outdated_password_does_not_bring_it_back() {
    let mut cluster = previous_cluster([DEFAULT_LOGIN.1, DEFAULT_LOGIN.1, "the-outdated-password"]);
    upgrade(&mut cluster);
    run(leader(&cluster), "upgrade finalize --yes").ok();
    cluster.promote(2, TIMEOUT).unwrap();
    wait::until("the node judges its password", || {
        cluster.log(2).iter().any(|line| line.contains("has no effect")).then_some(())
    });
    run(leader(&cluster), "whoami").ok();
    assert!(!cluster.log(2).iter().any(|line| line.contains("administrator created or updated")));
}

#[test]
#[ignore = "needs the server of release 0.12 in VAYLIX_PREVIOUS_PROGRAMS"]
fn an_older_leader_replaces_no_secret_and_ends_no_pause() {
    let desk = Desk::with(&[&previous_release()]);
    desk.run("prefix set shop/ --secret *password").ok();
    let flag = r#""state":"ENABLED","variants":{"on":true,"off":false},"defaultVariant":"on""#;
    desk.apply(&format!("password: real\nflag: '{{{flag},\"targeting\":{{\"if\":[true,\"off\",null]}}}}'\n"));
    let before = desk.keys();
    let apply = |text: &str| {
        desk.write("git.yaml", text);
        desk.run("key apply git.yaml --prefix shop/ --skip-secrets --keys-only --yes")
    };
    apply("password: ${PW}").failed(1, "the plan changes shop/password");
    apply(&format!("flag: '{{{flag}}}'")).failed(1, "the plan changes shop/flag");
    assert_eq!(desk.keys(), before);
    apply("host: db1").failed(0, "runs an earlier release");

    // A masked flag, without `--skip-secrets`.
    let apply_plainly = |text: &str| {
        desk.write("git.yaml", text);
        desk.run("key apply git.yaml --prefix shop/ --yes")
    };
    apply_plainly(&format!("no_password: '{{{flag},\"targeting\":{{\"if\":[true,\"off\",null]}}}}'"))
        .failed(0, "runs an earlier release");
    apply_plainly(&format!("no_password: '{{{flag}}}'")).failed(1, "the plan changes shop/no_password");
}

#[test]
#[ignore = "needs the server of release 0.12 in VAYLIX_PREVIOUS_PROGRAMS"]
fn an_older_leader_takes_a_new_password_and_shows_every_plan() {
    let desk = Desk::with(&[&previous_release()]);
    desk.run("prefix set shop/ --secret *password").ok();
    desk.apply("password: old");
    desk.apply("password: new\nhost: ${HOST}");
    desk.write("git.yaml", "password: ${PW}");
    desk.run("key apply git.yaml --prefix shop/ --plan").failed(0, "the plan changes shop/password");
    desk.run("key apply git.yaml --prefix shop/ --yes").failed(1, "the plan changes shop/password");
    assert_eq!(desk.keys()["shop/password"], "new");
    desk.write("git.yaml", "password: newer");
    desk.run("key apply git.yaml --prefix shop/ --ignore-secrets --yes").failed(1, "does not support");
    desk.run("key apply git.yaml --prefix shop/ --skip-secrets --yes").ok();
    assert_eq!(desk.keys()["shop/password"], "newer");
}

#[test]
#[ignore = "needs the server of release 0.12 in VAYLIX_PREVIOUS_PROGRAMS"]
fn an_older_cluster_imports_leases() {
    let source = Server::start(&[&FLAGS[..], &["--disable-auth"]].concat()).unwrap();
    let etcd = Etcd::new(&source, "");
    lock(&etcd, 0x77);
    let server = Server::start(&[&FLAGS[..], &[&previous_release()]].concat()).unwrap();
    // The node reports its etcd port as 0, which is what it was given.
    run(&server, &format!("import etcd http://{} --to {} --yes", etcd.address, server.etcd_address())).ok();
    assert!(get(&server, "job/77").is_some());
    Etcd::of_admin(&server).call("lease/revoke", &json!({ "ID": 0x77 }));
    assert!(get(&server, "job/77").is_none());
}

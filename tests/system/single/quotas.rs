//! Quotas, the memory reserve, and what an operator sees of each team.

use std::net::SocketAddr;

use serde_json::{Value, json};
use tempfile::TempDir;
use vaylix_proto::text::{Line, parse_line};
use vaylix_proto::{Command, ErrorReply, Reply};
use vaylix_testkit::ctl::{admin_address, ctl, program, run};
use vaylix_testkit::etcd::Etcd;
use vaylix_testkit::outcome::{Outcome, outcome};
use vaylix_testkit::process::TIMEOUT;
use vaylix_testkit::wire::{Connection, set_command};
use vaylix_testkit::{Cluster, Server, cluster, http, wait};

fn command(line: &str) -> Command {
    match parse_line(line) {
        Ok(Line::Command(command)) => command,
        other => panic!("{line}: {other:?}"),
    }
}

/// An application that may write the keys under its name.
struct App {
    token: String,
    connection: Connection,
}

impl App {
    fn create(server: &Server, name: &str, options: &str) -> Self {
        let token = run(server, &format!("app create {name} --write {name}/ --print-token{options}")).ok();
        let token = token.trim().to_owned();
        let mut connection = Connection::open_to_watch(server.address(), TIMEOUT).unwrap();
        connection
            .call(&Command::Auth { user: name.into(), password: token.clone().into() })
            .unwrap()
            .unwrap();
        Self { token, connection }
    }

    fn call(&mut self, command: &Command) -> Result<Reply, ErrorReply> {
        self.connection.call(command).unwrap()
    }

    fn run(&self, server: &Server, line: &str) -> Outcome {
        let mut program = program(&admin_address(server), &line.split(' ').collect::<Vec<_>>());
        program.env("VAYLIX_PASSWORD", &self.token);
        outcome(program)
    }
}

fn row<'a>(rows: &'a Value, field: &str, name: &str) -> &'a Value {
    rows.as_array().unwrap().iter().find(|row| row[field] == name).unwrap_or(&Value::Null)
}

fn metrics(address: SocketAddr, authorization: &str) -> String {
    let page = http::request(address, "GET", "/metrics", &[("authorization", authorization)], b"").unwrap();
    assert_eq!(page.status, 200);
    page.text()
}

/// Puts `shop/more` through etcd's API.
#[track_caller]
fn assert_etcd_refuses(server: &Server, token: &str) {
    let refusal = Etcd::new(server, token).post("kv/put", &json!({ "key": "c2hvcC9tb3Jl", "value": "MQ==" }));
    assert!(refusal.text().contains(r#""etcdserver: mvcc: database space exceeded""#), "{}", refusal.text());
    assert!(refusal.header("vaylix-reason").starts_with("the prefix 'shop/' would exceed"));
}

#[test]
fn a_team_stays_within_its_quota_on_every_listener_and_after_a_restart() {
    let mut server = Server::start(&["--etcd-port", "0"]).unwrap();
    let mut shop = App::create(&server, "shop", " --quota 10000");
    // Each takes 200 bytes.
    let writes: Vec<_> =
        (100..300).map(|number| set_command(&format!("shop/{number}"), vec![b'v'; 104])).collect();
    writes.iter().for_each(|write| shop.connection.send(write).unwrap());
    shop.connection.flush().unwrap();
    let answers: Vec<_> = writes.iter().map(|write| shop.connection.receive(write).unwrap()).collect();
    assert!(answers[..50].iter().all(Result::is_ok));
    for refusal in answers[50..].iter().map(|answer| answer.as_ref().unwrap_err()) {
        assert_eq!(refusal.code, "SRV-013");
        assert!(refusal.message.contains("'shop/' would exceed its quota of 10000 bytes"), "{refusal}");
    }
    shop.run(&server, "prefix set shop/ --quota 1GiB").failed(1, "SRV-017");
    shop.run(&server, "key put shop/more 1").failed(1, "'shop/' would exceed");

    let dir = TempDir::new().unwrap();
    let file = dir.path().join("more.json");
    std::fs::write(&file, r#"{"more":"1"}"#).unwrap();
    let plan = format!("key apply {} --prefix shop/ --plan", file.display());
    run(&server, &plan).failed(1, "'shop/' would exceed");
    run(&server, &format!("{plan} --prune")).ok();

    assert_etcd_refuses(&server, &shop.token);

    run(&server, "snapshot").ok();
    server.kill().unwrap();
    server.restart().unwrap();
    run(&server, "key put shop/more 1").failed(1, "'shop/' would exceed");
    run(&server, "key delete shop/100 --yes").ok();
    run(&server, "key put shop/more 1").ok();
}

#[test]
fn a_quota_changes_no_other_setting_and_no_other_setting_changes_it() {
    let server = Server::start(&[]).unwrap();
    run(&server, "prefix set shop/ --history 90d --secret *password --quota 1MiB").ok();
    let managed = run(&server, "prefix list --json").json()["prefixes"].clone();
    run(&server, "prefix set shop/ --quota 5 --plan").ok();
    run(&server, "prefix set shop/cart/ --quota 1KiB").ok();
    let listed = run(&server, "prefix list --json").json();
    assert_eq!(listed["prefixes"], managed, "shop/cart/ stays in the history of shop/");
    assert_eq!(row(&listed["quotas"], "prefix", "shop/")["quotaBytes"], "1048576");
    assert_eq!(row(&listed["quotas"], "prefix", "shop/cart/")["quotaBytes"], "1024");

    run(&server, "prefix set shop/ --quota 1").ok();
    run(&server, "prefix delete shop/ --yes").failed(0, "the quota is kept");
    run(&server, "key put shop/cart/1 1").failed(1, "'shop/' would exceed");
    run(&server, "prefix set shop/ --quota 0").failed(2, "--quota off");
    run(&server, "prefix set shop/ --quota off").ok();
    run(&server, "key put shop/cart/1 1").ok();

    run(&server, "app create all --write * --quota 1MiB").failed(1, "must not be empty");
    run(&server, "app create cart --write shop/cart/ --quota 1MiB").failed(1, "has a quota of");
    run(&server, "app create cart --write shop/cart/ --quota 1KiB").failed(0, "created");
    run(&server, "app create all --write bank").failed(0, "warning: bank lacks a separator");
}

#[test]
fn a_restore_keeps_to_the_quotas_or_brings_its_own() {
    let server = Server::start(&[]).unwrap();
    for line in [
        "key put shop/a 1",
        "key put shop/b 1",
        "prefix set shop/ --quota 150",
        "backup create all.json --with-prefixes",
        // The prefix would be no larger than it is.
        "backup restore all.json --yes",
    ] {
        run(&server, line).ok();
    }
    let mut admin = Connection::login(server.address()).unwrap();
    let Reply::Value(document) = admin.call(&Command::Backup).unwrap().unwrap() else {
        panic!("no document")
    };
    let document = std::str::from_utf8(&document).unwrap();
    run(&server, "key delete shop/b --yes").ok();
    let refused = "the backup has 190 bytes under the prefix 'shop/'";
    run(&server, "backup restore all.json --plan").failed(1, refused);
    run(&server, "backup restore all.json --yes").failed(1, refused);
    for verb in ["restore", "restore check"] {
        for source in ["from all.json", &format!("{document:?}")] {
            let refusal = admin.call(&command(&format!("{verb} {source}"))).unwrap().unwrap_err();
            assert!(refusal.message.contains(refused), "{refusal}");
        }
    }
    run(&server, "prefix set shop/ --quota 100").ok();
    run(&server, "backup restore all.json --with-prefixes --yes").ok();
    let listed = run(&server, "prefix list --json").json();
    assert_eq!(
        listed["quotas"],
        json!([{ "prefix": "shop/", "keyCount": "2", "usedBytes": "190", "quotaBytes": "150" }])
    );
}

#[test]
fn usage_and_metrics_name_only_what_the_client_may_see() {
    let server = Server::start(&["--metrics-bind", "127.0.0.1:0"]).unwrap();
    let mut shop = App::create(&server, "shop", " --quota 380");
    let mut bank = App::create(&server, "ba\"nk", "");
    for line in ["set shop/a 1", "lease 600", "watch shop/*"] {
        shop.call(&command(line)).unwrap();
    }
    bank.call(&set_command("ba\"nk/a", "1")).unwrap();

    let all = run(&server, "usage --json").json();
    let of_shop = json!({ "prefix": "shop/", "keyCount": "1", "usedBytes": "95", "quotaBytes": "380" });
    assert_eq!(*row(&all["prefixes"], "prefix", "shop/"), of_shop);
    assert_eq!(row(&all["prefixes"], "prefix", "ba\"nk/")["usedBytes"], "96");
    assert_eq!(all["prefixes"][0]["keyCount"], "2");
    let user = json!({ "user": "shop", "sessionCount": "1", "watchCount": "1", "leaseCount": "1" });
    assert_eq!(*row(&all["users"], "user", "shop"), user);
    assert!(
        run(&server, "usage").ok().lines().any(|line| line.starts_with("shop/") && line.ends_with("25%"))
    );

    let own = shop.run(&server, "usage --json").json();
    assert_eq!((&own["prefixes"], &own["users"]), (&json!([of_shop]), &json!([user])));
    assert_eq!(shop.run(&server, "usage --prefix shop/a --json").json()["prefixes"][0]["usedBytes"], "95");
    shop.run(&server, "usage --prefix ba").failed(1, "SRV-017");
    assert!(!bank.run(&server, "prefix list").ok().contains("shop"));

    let control_plane = server.admin_address().unwrap();
    let page = metrics(control_plane, &http::basic("vaylix", "vaylix"));
    for line in [
        r#"vaylix_prefix_used_bytes{prefix="shop/"} 95"#,
        r#"vaylix_prefix_quota_bytes{prefix="shop/"} 380"#,
        r#"vaylix_prefix_keys{prefix="ba\"nk/"} 1"#,
        r#"vaylix_user_sessions{user="ba\"nk"} 1"#,
        r#"vaylix_user_watches{user="shop"} 1"#,
        r#"vaylix_user_leases{user="shop"} 1"#,
    ] {
        assert!(page.lines().any(|found| found == line), "{line}");
    }
    run(&server, "grant add metrics * ba\"nk").ok();
    let open = http::get(server.metrics_address().unwrap(), "/metrics").unwrap().text();
    for page in [open, metrics(control_plane, &format!("Bearer {}", bank.token))] {
        assert!(page.contains("\nvaylix_quota_fullest_ratio 0.25\n") && !page.contains("shop"), "{page}");
    }
}

#[test]
fn a_follower_sets_a_quota_and_sums_all_nodes_or_names_the_missing_one() {
    let mut cluster = Cluster::start(3, &["--etcd-port", "0"]);
    let leader = cluster.leader();
    let follower = cluster.server((leader + 1) % 3).unwrap();
    let token = App::create(follower, "shop", " --quota 1").token;
    assert_etcd_refuses(follower, &token);
    cluster.await_caught_up(TIMEOUT).unwrap();

    let watch = |node| {
        let mut connection =
            Connection::login_to_watch(cluster.server(node).unwrap().address(), TIMEOUT).unwrap();
        connection.call(&command("watch shop/*")).unwrap().unwrap();
        connection
    };
    let _watchers = [0, 1, 2].map(watch);
    let mut holder = Connection::login_to_watch(cluster.server(leader).unwrap().address(), TIMEOUT).unwrap();
    holder.call(&command("lease 600")).unwrap().unwrap();
    cluster.await_caught_up(TIMEOUT).unwrap();
    let at = admin_address(follower);
    let usage = ctl(&at, &["usage", "--json"]).json();
    let admin = row(&usage["users"], "user", "vaylix");
    assert_eq!((&admin["watchCount"], &admin["leaseCount"]), (&json!("3"), &json!("1")));

    let gone = (leader + 2) % 3;
    cluster.kill(gone);
    ctl(&at, &["usage"]).failed(3, &format!("node {} is missing", cluster::node_name(gone)));
}

#[test]
fn a_team_that_fills_the_memory_leaves_room_for_the_others() {
    let server = Server::start(&["--memory-limit-bytes", "192MiB", "--etcd-port", "0"]).unwrap();
    let mut shop = App::create(&server, "shop", "");
    let mut bank = App::create(&server, "bank", "");
    let write = |number: usize| set_command(&format!("shop/{number}"), vec![b'v'; 100_000]);
    let refusal = (0..4000).find_map(|number| shop.call(&write(number)).err()).unwrap();
    assert_eq!(refusal.code, "SRV-101");
    assert!(refusal.message.contains("for the user shop:"), "{refusal}");
    shop.run(&server, "key put shop/more 1").failed(1, "for the user shop:");
    shop.call(&set_command("shop/0", vec![b'v'; 100_001])).unwrap_err();
    shop.call(&command("set shop/0 shorter")).unwrap();
    for line in ["set bank/a 1", "lease 10"] {
        bank.call(&command(line)).unwrap();
    }
    // A load balancer must keep the node for the other team.
    let etcd = Etcd::of_admin(&server);
    wait::until("the alarm is raised", || {
        etcd.call("maintenance/alarm", &json!({})).to_string().contains("NOSPACE").then_some(())
    });
    assert_eq!(http::get(server.etcd_address(), "/health").unwrap().status, 200);
    // Whatever takes the rest of the reserve, the other team keeps its share.
    let mut admin = Connection::login(server.address()).unwrap();
    let refusal = (4000..8000).find_map(|number| admin.call(&write(number)).unwrap().err()).unwrap();
    assert_eq!(refusal.code, "SRV-101");
    bank.call(&command("set bank/b 1")).unwrap();
    shop.call(&command("delrange shop/*")).unwrap();
    wait::until("the team writes again", || shop.call(&write(0)).ok());
}

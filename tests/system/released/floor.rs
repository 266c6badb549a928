//! A leader raises old data to feature level 8 before it serves.
//!
//! The previous release never raises a level by itself. So its server turns the recorded data directories into
//! unfinalized clusters, full disks and archives of their level.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value;
use tempfile::TempDir;
use vaylix_proto::hello::Capabilities;
use vaylix_proto::{Command, Reply, SetOptions};
use vaylix_testkit::mount::Mount;
use vaylix_testkit::noise::noise;
use vaylix_testkit::outcome::outcome;
use vaylix_testkit::process::{TIMEOUT, isolated};
use vaylix_testkit::server::PROGRAM;
use vaylix_testkit::timeouts::SLOW_ELECTIONS;
use vaylix_testkit::wire::{Connection, DEFAULT_LOGIN, set_command};
use vaylix_testkit::{Cluster, Link, Server, control, ctl, scratch, wait};

const FLOOR: u64 = 8;

macro_rules! at_each_level {
    ($($scenario:ident),*) => {
        $(mod $scenario {
            at_each_level!(@test $scenario, level_0, "0.10-node", 0);
            at_each_level!(@test $scenario, level_3, "0.11-node", 3);
            at_each_level!(@test $scenario, level_4, "0.12-node", 4);
            at_each_level!(@test $scenario, level_7, "0.15-node", 7);
        })*
    };
    (@test $scenario:ident, $name:ident, $recording:literal, $level:literal) => {
        #[test]
        #[ignore = "run by `tests/slow level_floor`"]
        fn $name() {
            super::$scenario(&super::OldData::unpack($recording, $level));
        }
    };
}

at_each_level!(rolling_upgrade, killed_leader, full_disk, rebuild);

/// A recorded data directory.
struct OldData {
    home: TempDir,
    level: u64,
    /// The keys without an expiry, with their values.
    keys: Vec<(String, Vec<u8>)>,
}

impl OldData {
    fn unpack(recording: &str, level: u64) -> Self {
        let home = scratch::directory().unwrap();
        let file = format!("{}/data/released/{recording}.tar.gz", env!("CARGO_MANIFEST_DIR"));
        let mut tar = isolated("tar");
        tar.args(["-xzf", &file]).current_dir(home.path());
        outcome(tar).ok();

        let expected = fs::read(home.path().join("expected.json")).unwrap();
        let expected: Value = serde_json::from_slice(&expected).unwrap();
        let mut keys = Vec::new();
        for (key, row) in expected["cases"][0]["state"]["keys"].as_object().unwrap() {
            if let Some(value) = row[0].as_str()
                && row[2] == 0
            {
                keys.push((key.clone(), STANDARD.decode(value).unwrap()));
            }
        }
        assert!(keys.len() > 50, "{recording} has {} keys", keys.len());
        Self { home, level, keys }
    }

    /// Copies the directory, and starts the previous release on it, with the default administrator.
    fn start_previous(&self, data_dir: &Path, options: &[&str]) -> Server {
        let mut copy = isolated("cp");
        copy.arg("-RpT").arg(self.home.path().join("data")).arg(data_dir);
        outcome(copy).ok();

        let program = format!("{PROGRAM}{}", previous_server().display());
        let own = [&*program, "--user", DEFAULT_LOGIN.0, "--password", DEFAULT_LOGIN.1];
        let server = Server::start_in(data_dir, &[&own, options].concat()).unwrap();
        assert_eq!(level_of(&server), Some(self.level));
        server
    }

    /// Three nodes of the previous release with this data. The first one leads.
    fn unfinalized_cluster(&self) -> Cluster {
        let mut cluster = Cluster::prepare_with_proxies(3, &|_| SLOW_ELECTIONS.map(str::to_owned).to_vec());
        stop(self.start_previous(cluster.data_dir(0), &[]));
        for node in 0..3 {
            cluster.use_program(node, Some(&previous_server()));
            cluster.start_node(node).unwrap();
        }
        for node in &cluster.nodes[1..] {
            let join = Command::ClusterJoin {
                node: node.name.as_str().into(),
                address: node.address.to_string().into(),
            };
            wait::until("the node is added", || cluster.nodes[0].call(&join).ok());
        }
        wait::until("the others have joined", || {
            let is_ready = |node| cluster.status(node).is_some_and(|status| status.get("ready") == "true");
            (0..3).all(is_ready).then_some(())
        });
        await_level(&cluster, self.level);
        cluster
    }

    fn expect_keys(&self, server: &Server) {
        let mut session = wait::until("a login", || Connection::login(server.address()).ok());
        for chunk in self.keys.chunks(200) {
            let read = Command::MGet { keys: chunk.iter().map(|(key, _)| key.as_str().into()).collect() };
            let reply = wait::until("a read", || session.call(&read).unwrap().ok());
            let values = chunk.iter().map(|(_, value)| Some(value.clone().into())).collect();
            assert_eq!(reply, Reply::Strings(values));
        }
    }
}

fn previous_server() -> PathBuf {
    let folder = std::env::var_os("VAYLIX_LAST_RELEASE").expect("VAYLIX_LAST_RELEASE is set");
    std::path::absolute(folder).unwrap().join("vaylix")
}

fn stop(mut server: Server) {
    assert!(server.stop("TERM").unwrap().success());
}

/// The level that this node has applied.
fn level_of(server: &Server) -> Option<u64> {
    let (status, response) = control::call_as(server, Some(DEFAULT_LOGIN), "GET", "/v1/cluster/status", "");
    // JSON omits the level 0.
    (status == 200).then(|| response["status"]["featureLevel"].as_u64().unwrap_or(0))
}

fn await_level(cluster: &Cluster, level: u64) {
    for server in (0..cluster.len()).filter_map(|node| cluster.server(node)) {
        wait::until(&format!("feature level {level}"), || (level_of(server)? == level).then_some(()));
    }
}

fn replace(cluster: &mut Cluster, node: usize, program: Option<&Path>) {
    assert!(cluster.stop(node).unwrap().success());
    cluster.use_program(node, program);
    cluster.start_node(node).unwrap();
    wait::until("the node is ready", || (cluster.status(node)?.get("ready") == "true").then_some(()));
}

fn call(server: &Server, command: &Command) -> Result<Reply, vaylix_proto::ErrorReply> {
    Connection::login(server.address()).unwrap().call(command).unwrap()
}

fn rolling_upgrade(old: &OldData) {
    let mut cluster = old.unfinalized_cluster();
    let (leader, followers) = cluster.roles();
    for &node in &followers {
        replace(&mut cluster, node, None);
    }

    // Followers leave the level alone, and forward to a leader that refuses what the level lacks.
    let mut forwarded = cluster.nodes[followers[0]].login_with(Capabilities::FORWARDING);
    assert_eq!(forwarded.call(&set_command("upgrade", "mixed")).unwrap(), Ok(Reply::Ok));
    cluster.expect_everywhere("upgrade", b"mixed");
    await_level(&cluster, old.level);
    if old.level < 5 {
        ctl::run(cluster.server(followers[0]).unwrap(), "prefix set floor/ --quota 1MiB")
            .failed(1, "SRV-104");
    }

    // The node of the previous release is still a member, and applies the activation.
    cluster.promote(followers[0], TIMEOUT).unwrap();
    assert_eq!(level_of(cluster.server(followers[0]).unwrap()), Some(FLOOR));
    await_level(&cluster, FLOOR);
    ctl::run(cluster.server(followers[1]).unwrap(), "prefix set floor/ --quota 1MiB").ok();

    replace(&mut cluster, leader, None);
    for node in 0..3 {
        replace(&mut cluster, node, Some(&previous_server()));
    }
    cluster.set("upgrade", b"undone");
    cluster.expect_everywhere("upgrade", b"undone");
    for node in 0..3 {
        old.expect_keys(cluster.server(node).unwrap());
    }
}

#[test]
#[ignore = "run by `tests/slow level_floor`"]
fn a_new_cluster_with_a_member_of_the_previous_release_stays_at_the_floor_until_it_is_finalized() {
    let mut cluster = Cluster::prepare_with_proxies(3, &|_| SLOW_ELECTIONS.map(str::to_owned).to_vec());
    cluster.use_program(2, Some(&previous_server()));
    cluster.start_all();
    await_level(&cluster, FLOOR);
    cluster.promote(0, TIMEOUT).unwrap();

    let run = |cluster: &Cluster, command: &str| ctl::run(cluster.server(0).unwrap(), command);
    assert!(run(&cluster, "upgrade status").ok().contains("After you finalize"));
    run(&cluster, "upgrade finalize --yes").failed(1, "supports only feature level 8");

    replace(&mut cluster, 2, None);
    await_level(&cluster, FLOOR);
    run(&cluster, "upgrade finalize --yes").ok();
    await_level(&cluster, FLOOR + 1);
    assert!(!run(&cluster, "upgrade status").ok().contains("After you finalize"));
}

#[test]
#[ignore = "run by `tests/slow level_floor`"]
fn every_restore_works_before_the_upgrade_is_finalized() {
    // The source has recorded a revocation, which needs feature level 9.
    let folder = scratch::directory().unwrap();
    let file = folder.path().join("newer.json").display().to_string();
    let source = Server::start(&[]).unwrap();
    for line in ["user create gone --no-password", "user drop gone --yes", "user create kept --no-password"] {
        ctl::run(&source, line).ok();
    }
    ctl::run(&source, "key put restored 1").ok();
    ctl::run(&source, &format!("backup save {file} --with-users")).ok();
    assert!(fs::read_to_string(&file).unwrap().contains("gone"));

    let mut cluster = Cluster::prepare_with_proxies(3, &|_| SLOW_ELECTIONS.map(str::to_owned).to_vec());
    cluster.use_program(2, Some(&previous_server()));
    cluster.start_all();
    await_level(&cluster, FLOOR);
    cluster.promote(0, TIMEOUT).unwrap();
    let run = |cluster: &Cluster, line: &str| ctl::run(cluster.server(0).unwrap(), line).ok();

    // Returns the keys with a lease after a restore that removes the holder's user too.
    let restore_under_lock = |cluster: &Cluster, option: &str| {
        let token = run(cluster, "app create job --write jobs/ --print-token");
        let mut job = cluster.nodes[0].login_with(Capabilities::REVISIONS);
        job.call(&Command::Auth { user: "job".into(), password: token.trim().to_owned().into() })
            .unwrap()
            .unwrap();
        let granted = job.call(&Command::GrantLease { ttl_ms: 600_000 }).unwrap().unwrap();
        let Reply::Count(lease) = granted else { panic!("{granted:?}") };
        job.call(&Command::Lock { key: "jobs/import".into(), lease, value: "".into() }).unwrap().unwrap();

        run(cluster, &format!("backup restore --file {file} {option} --yes"));
        cluster.expect_everywhere("restored", b"1");
        assert!(run(cluster, "user list").contains("kept"));
        run(cluster, "lock list")
    };
    for option in ["--with-users", "--with-credentials"] {
        assert!(!restore_under_lock(&cluster, option).contains("jobs/import"), "as in the previous release");
    }

    // The node of the previous release has the same keys, and can read the restored users.
    cluster.promote(2, TIMEOUT).unwrap();
    let previous = cluster.server(2).unwrap();
    assert_eq!(call(previous, &Command::Count), Ok(Reply::Count(1)));
    assert!(ctl::run(previous, "user list").ok().contains("kept"));

    replace(&mut cluster, 2, None);
    cluster.promote(0, TIMEOUT).unwrap();
    run(&cluster, "upgrade finalize --yes");
    assert!(restore_under_lock(&cluster, "--with-users").contains("jobs/import"));
}

fn killed_leader(old: &OldData) {
    let mut cluster = old.unfinalized_cluster();
    cluster.set("upgrade", b"before");
    for node in 0..3 {
        cluster.kill(node);
        cluster.use_program(node, None);
    }
    // The delay keeps the activation in flight for long enough to be seen.
    cluster.network().set_between_nodes(Link::Delay(Duration::from_millis(200)));
    cluster.start_all();

    let leader = wait::until("a leader has proposed its activation", || {
        (0..3).find(|&node| {
            let log = cluster.log(node);
            log.iter().any(|line| line.contains("raising the feature level"))
        })
    });
    cluster.kill(leader);
    cluster.network().heal();

    let next = cluster.await_other_leader(leader, TIMEOUT).unwrap();
    assert_eq!(level_of(cluster.server(next).unwrap()), Some(FLOOR));
    cluster.start_node(leader).unwrap();
    await_level(&cluster, FLOOR);
    cluster.expect_everywhere("upgrade", b"before");
    cluster.set("upgrade", b"after");
    cluster.expect_everywhere("upgrade", b"after");
    for node in 0..3 {
        old.expect_keys(cluster.server(node).unwrap());
    }
}

fn full_disk(old: &OldData) {
    let Some(disk) = Mount::new(48) else { return };
    let audit = old.home.path().join("audit.log");
    let options = ["--audit-log-path", audit.to_str().unwrap()];
    let mut previous = old.start_previous(&disk.data_dir(), &options);
    let mut session = Connection::login(previous.address()).unwrap();
    let mut written = 0;
    let mut write = |session: &mut Connection| {
        written += 1;
        let key = format!("filler/{written}").into();
        let set = Command::Set { key, value: noise(64 << 10, written), options: SetOptions::default() };
        session.call(&set).unwrap()
    };
    wait::until("the disk is full in spite of snapshots", || {
        disk.fill();
        while write(&mut session).is_ok() {}
        let health = session.entries(&Command::Health).unwrap();
        (health["reason"] == "disk_full" && write(&mut session).is_err()).then_some(())
    });
    previous.kill().unwrap();
    disk.fill();

    let server = Server::start_in(&disk.data_dir(), &options).unwrap();
    assert_eq!(level_of(&server), Some(FLOOR));
    old.expect_keys(&server);
    let mut session = Connection::login(server.address()).unwrap();
    assert_eq!(write(&mut session).unwrap_err().code, "ENG-002");
    let key = old.keys.iter().map(|(key, _)| key.as_str()).find(|key| !key.contains("flags")).unwrap();
    assert_eq!(call(&server, &Command::Del { keys: vec![key.into()] }), Ok(Reply::Count(1)));
}

/// Rebuilds from an archive that ends before the activation, and from one whose log contains it.
fn rebuild(old: &OldData) {
    let home = old.home.path();
    let key = home.join("archive-key");
    fs::write(&key, "0123456789abcdef".repeat(4)).unwrap();
    fs::create_dir(home.join("archive")).unwrap();
    let url = format!("file://{}", home.join("archive").display());
    let options =
        ["--archive", &url, "--archive-key-file", key.to_str().unwrap(), "--archive-drill-hours", "0"];

    let write_and_rebuild = |server: Server, value: &'static str| {
        assert_eq!(call(&server, &set_command("upgrade", value)), Ok(Reply::Ok));
        wait::until("the archive has the write", || {
            let (status, _) = control::call(&server, "POST", "/v1/archive/flush", "{}");
            (status == 200).then_some(())
        });
        stop(server);

        let rebuilt = Server::start(&["--restore-from", &url, options[2], options[3]]).unwrap();
        assert_eq!(level_of(&rebuilt), Some(FLOOR));
        old.expect_keys(&rebuilt);
        let read = call(&rebuilt, &Command::Get { key: "upgrade".into() });
        assert_eq!(read, Ok(Reply::Value(value.to_owned().into())));
    };
    let data_dir = home.join("archived");
    write_and_rebuild(old.start_previous(&data_dir, &options), "before");
    write_and_rebuild(Server::start_in(&data_dir, &options).unwrap(), "after");
}

/// Nodes of release 0.12 and earlier have no record of their configured administrator.
#[test]
#[ignore = "run by `tests/slow level_floor`"]
fn nodes_without_a_recorded_administrator_apply_the_configured_password() {
    for (password, other) in
        [(DEFAULT_LOGIN.1, "changed at the upgrade"), ("changed at the upgrade", DEFAULT_LOGIN.1)]
    {
        let old = OldData::unpack("0.12-node", 4);
        let mut cluster = old.unfinalized_cluster();
        for node in &mut cluster.nodes {
            node.kill();
            assert!(!node.dir().join("administrator.bin").exists());
            node.add_flags(&["--user", DEFAULT_LOGIN.0, "--password", password]);
        }
        for node in 0..3 {
            cluster.use_program(node, None);
        }
        cluster.start_all();

        for node in &cluster.nodes {
            wait::until("the node records the password", || {
                node.dir().join("administrator.bin").exists().then_some(())
            });
            wait::until("the password works", || node.try_login_as(DEFAULT_LOGIN.0, password));
            assert!(node.try_login_as(DEFAULT_LOGIN.0, other).is_none());
        }
    }
}

#[test]
fn the_activation_names_the_secret_patterns_that_are_case_sensitive() {
    let old = OldData::unpack("0.12-node", 4);
    let server = Server::start_in(&old.home.path().join("data"), &[]).unwrap();
    let log = server.startup_log();
    assert!(log.iter().any(|line| line.contains("secret patterns are case-sensitive")), "{log:#?}");
}

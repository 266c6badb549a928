//! How nodes form a cluster, and which nodes and clients are refused.

use std::io::Read as _;
use std::net::TcpListener;

use vaylix_proto::frame::Compression;
use vaylix_proto::hello::{Capabilities, ClientHello};
use vaylix_proto::opcode::Opcode;
use vaylix_proto::response::Shape;
use vaylix_proto::{Command, Reply};
use vaylix_testkit::process::Process;
use vaylix_testkit::server;
use vaylix_testkit::wire::{Connection, set_command};

use crate::support::{Cluster, FAST_ELECTIONS, SLOW_ELECTIONS, one_port_on_hosts, until};

#[test]
fn three_nodes_form_a_cluster() {
    let cluster = Cluster::start(3, &[]);
    let (leader, followers) = cluster.roles();
    let [leader, follower] = [leader, followers[0]].map(|at| &cluster.nodes[at]);
    cluster.set("k", b"v");
    cluster.expect_everywhere("k", b"v");

    let refusal = follower.call(&set_command("k", "w")).unwrap_err();
    assert_eq!(refusal.code, "SRV-037");
    let hint =
        format!("writes are rejected on follower nodes; leader={} address={}", leader.name, leader.address);
    assert_eq!(refusal.message, hint);

    let seen = leader.entries(&Command::ShowCluster);
    assert_eq!(seen["quorum_size"], "2");
    assert_eq!(seen["member_count"], "3");
    for node in &cluster.nodes {
        assert_eq!(seen[&format!("member.{}.advertise_addr", node.name)], node.address.to_string());
        assert_eq!(seen[&format!("member.{}.voter", node.name)], "true");
        until("the node is ready", || (node.health().get("ready")? == "true").then_some(()));
        assert_eq!(node.entries(&Command::ShowCluster)["leader_advertise_addr"], leader.address.to_string());
    }
    let replication = leader.entries(&Command::ShowReplication);
    assert_eq!(replication["known_followers"], "2");
    assert_eq!(replication[&format!("follower.{}.stale", follower.name)], "false");
    assert_eq!(follower.entries(&Command::ShowReplication)["upstream"], leader.address.to_string());
}

#[test]
fn nodes_on_different_hosts_can_use_the_same_port() {
    let mut cluster = Cluster::prepare_at(&one_port_on_hosts(3), &FAST_ELECTIONS);
    cluster.start_all();
    let leader = cluster.leader();
    let seen = cluster.nodes[leader].entries(&Command::ShowCluster);
    for node in &cluster.nodes {
        assert_eq!(seen[&format!("member.{}.advertise_addr", node.name)], node.address.to_string());
    }
    cluster.set("k", b"v");
    cluster.kill(leader);
    assert_ne!(cluster.leader(), leader);
    cluster.set("k", b"w");
    cluster.nodes[leader].start();
    cluster.expect_everywhere("k", b"w");
}

#[test]
fn users_and_permissions_are_replicated_and_survive_the_leader() {
    const PASSWORD: &str = "Correct-Horse-7";
    let mut cluster = Cluster::start(3, &SLOW_ELECTIONS);
    let leader = cluster.leader();
    cluster.set("a", b"1");
    for change in [
        Command::CreateUser { user: "mira".into(), password: PASSWORD.into() },
        Command::CreateRole { role: "reader".into() },
        Command::GrantPermission { permission: "read".into(), pattern: "a*".into(), role: "reader".into() },
        Command::GrantRole { role: "reader".into(), user: "mira".into() },
    ] {
        cluster.nodes[leader].call(&change).unwrap();
    }
    let expect_rights = |cluster: &Cluster| {
        for node in cluster.nodes.iter().filter(|node| node.server.is_some()) {
            let mut mira = until("the login", || node.try_login_as("mira", PASSWORD));
            let mut read = |key: &str| mira.call(&Command::Get { key: key.into() }).unwrap();
            until("what she may read", || (read("a") == Ok(Reply::Value("1".into()))).then_some(()));
            assert_eq!(read("b").unwrap_err().code, "SRV-017", "{}", node.name);
        }
    };
    expect_rights(&cluster);
    cluster.kill(leader);
    let next = cluster.leader();
    expect_rights(&cluster);
    cluster.nodes[next].call(&Command::DropUser { user: "mira".into() }).unwrap();
    for node in cluster.nodes.iter().filter(|node| node.server.is_some()) {
        until("the user is dropped", || node.try_login_as("mira", PASSWORD).is_none().then_some(()));
    }
}

/// Without the others it has applied only its last snapshot, in which users may have old passwords.
#[test]
fn a_node_restarted_without_its_cluster_accepts_no_login() {
    const PASSWORDS: [&str; 2] = ["Correct-Horse-7", "Correct-Horse-8"];
    let mut cluster = Cluster::start(3, &SLOW_ELECTIONS);
    let create = Command::CreateUser { user: "mira".into(), password: PASSWORDS[0].into() };
    cluster.nodes[cluster.leader()].call(&create).unwrap();
    until("the login", || cluster.nodes[0].try_login_as("mira", PASSWORDS[0]));
    // That takes a snapshot.
    cluster.nodes[0].stop();
    cluster.nodes[0].start();
    let alter = Command::AlterUserPassword { user: "mira".into(), password: PASSWORDS[1].into() };
    cluster.nodes[cluster.leader()].call(&alter).unwrap();
    until("the new password", || cluster.nodes[0].try_login_as("mira", PASSWORDS[1]));
    (0..3).for_each(|at| cluster.kill(at));
    cluster.nodes[0].start();
    for password in PASSWORDS {
        let mut connection = Connection::open(cluster.nodes[0].address).unwrap();
        let auth = Command::Auth { user: "mira".into(), password: password.into() };
        let refusal = connection.call(&auth).unwrap().unwrap_err();
        assert_eq!(refusal.code, "SRV-005", "{refusal}");
    }
    cluster.nodes[1].start();
    until("the new password", || cluster.nodes[0].try_login_as("mira", PASSWORDS[1]));
    assert!(cluster.nodes[0].try_login_as("mira", PASSWORDS[0]).is_none());
}

/// Its own log does not have the change of the password, which happened while it was down.
#[test]
fn a_session_with_an_old_password_ends_when_the_node_gets_the_new_one() {
    const PASSWORDS: [&str; 2] = ["Correct-Horse-7", "Correct-Horse-8"];
    let mut cluster = Cluster::start(3, &SLOW_ELECTIONS);
    let create = Command::CreateUser { user: "mira".into(), password: PASSWORDS[0].into() };
    cluster.nodes[cluster.leader()].call(&create).unwrap();
    until("the login", || cluster.nodes[0].try_login_as("mira", PASSWORDS[0]));
    // That takes a snapshot, which has the user.
    cluster.nodes[0].stop();
    let alter = Command::AlterUserPassword { user: "mira".into(), password: PASSWORDS[1].into() };
    cluster.nodes[cluster.leader()].call(&alter).unwrap();
    (1..3).for_each(|at| cluster.kill(at));
    cluster.nodes[0].start();
    let mut mira = until("the old password", || cluster.nodes[0].try_login_as("mira", PASSWORDS[0]));
    assert!(mira.call(&Command::WhoAmI).unwrap().is_ok());
    cluster.nodes[1].start();
    let refusal = until("her session ends", || mira.call(&Command::WhoAmI).unwrap().err());
    assert_eq!(refusal.code, "SRV-007", "{refusal}");
    until("the new password", || cluster.nodes[0].try_login_as("mira", PASSWORDS[1]));
}

#[test]
fn a_cluster_is_bootstrapped_only_when_all_nodes_are_up() {
    let mut cluster = Cluster::prepare(3, &[]);
    for node in &mut cluster.nodes[..2] {
        node.start();
    }
    for node in &cluster.nodes[..2] {
        // No user can log in yet: there are no users before there is a cluster.
        let mut connection = Connection::open(node.address).unwrap();
        let refusal = connection.call(&Command::Get { key: "k".into() }).unwrap().unwrap_err();
        assert_eq!(refusal.code, "SRV-007");
    }
    assert!(cluster.find_leader().is_none());
    cluster.nodes[2].start();
    cluster.leader();
    cluster.set("k", b"v");
    cluster.expect_everywhere("k", b"v");
}

#[test]
fn a_node_that_waits_for_two_others_logs_that_once() {
    let mut cluster = Cluster::prepare(3, &[]);
    let missing = [1, 2].map(|at| TcpListener::bind(cluster.nodes[at].address).unwrap());
    missing.iter().for_each(|listener| listener.set_nonblocking(true).unwrap());
    cluster.nodes[0].start();
    // Each round of discovery asks both. They hang up, in turns first.
    for round in 0..10 {
        let mut asked = missing.each_ref().map(|listener| until("it asks", || listener.accept().ok()).0);
        for connection in &mut asked {
            connection.set_nonblocking(false).unwrap();
            assert!(connection.read(&mut [0; 1024]).unwrap() > 0);
        }
        if round % 2 == 1 {
            asked.reverse();
        }
        asked.into_iter().for_each(drop);
    }
    let server = cluster.nodes[0].server.as_ref().unwrap();
    let log = [server.startup_log(), &server.take_log()].concat();
    let reasons = log.iter().filter_map(|line| line.split_once("not part of a cluster yet: waiting for "));
    let reasons: Vec<_> = reasons.map(|(_, reason)| reason).collect();
    assert!(!reasons.is_empty() && reasons.iter().all(|reason| reason.starts_with("n2 ")), "{log:#?}");
    // On a busy machine a connection may time out instead, and another reason is worth a line.
    assert!(reasons.array_windows().all(|[one, next]| one != next), "{log:#?}");
}

#[test]
fn a_node_with_another_secret_is_refused() {
    let mut cluster = Cluster::prepare(3, &[]);
    let other = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(other.path(), "not the secret of this cluster").unwrap();
    for node in &mut cluster.nodes[..2] {
        node.start();
    }
    let last = &mut cluster.nodes[2];
    last.replace_flag("--cluster-secret-file", other.path().to_str().unwrap());
    last.start();
    let log = last.server.as_mut().unwrap();
    until("the refusal in the log", || {
        log.next_line()
            .unwrap()
            .filter(|line| line.contains("SRV-008") || line.contains("same cluster secret"))
    });
    assert!(cluster.find_leader().is_none());
}

#[test]
fn clients_cannot_send_the_requests_of_nodes() {
    let cluster = Cluster::start(3, &[]);
    let node = &cluster.nodes[cluster.leader()];
    for opcode in Opcode::ALL.iter().filter(|opcode| opcode.is_internal()) {
        let mut anonymous = Connection::open(node.address).unwrap();
        let refusal =
            anonymous.call_opaque(*opcode, b"\0").unwrap().reply(Shape::Empty).unwrap().unwrap_err();
        assert_eq!(refusal.code, "SRV-007", "{opcode:?}");
        let mut administrator = node.login();
        let refusal =
            administrator.call_opaque(*opcode, b"\0").unwrap().reply(Shape::Empty).unwrap().unwrap_err();
        assert_eq!(refusal.code, "SRV-016", "{opcode:?}");

        // A client that claims to be a node, and sends a request without having proved it.
        let offer =
            ClientHello { desired_compression: Compression::None, ..ClientHello::new("vaylix-peer", "0") };
        let mut impostor = Connection::open_as(node.address, &offer).unwrap();
        let refusal = impostor.call_opaque(*opcode, b"\0").unwrap().reply(Shape::Empty).unwrap().unwrap_err();
        let expected = if *opcode == Opcode::ReplicationStatus { "SRV-030" } else { "SRV-007" };
        assert_eq!(refusal.code, expected, "{opcode:?}");
        assert!(impostor.call_opaque(*opcode, b"\0").is_err(), "the connection is closed");
    }
    // A call that is well formed, and a proof that is not one.
    let offer =
        ClientHello { desired_compression: Compression::None, ..ClientHello::new("vaylix-peer", "0") };
    let mut impostor = Connection::open_as(node.address, &offer).unwrap();
    let call = [&[0, 1][..], &[7; 32], &[0; 8], &[0], b"card"].concat();
    let challenge = impostor.call_opaque(Opcode::ReplicationStatus, &call).unwrap();
    assert_eq!(challenge.payload.len(), 1 + 32);
    let proof = [&[0, 2][..], &[7; 32]].concat();
    let refusal = impostor.call_opaque(Opcode::ReplicationStatus, &proof).unwrap();
    assert_eq!(refusal.reply(Shape::Empty).unwrap().unwrap_err().code, "SRV-008");
}

#[test]
fn a_follower_serves_linearizable_reads_on_request() {
    let cluster = Cluster::start(3, &[]);
    let mut writer = cluster.nodes[cluster.leader()].login();
    let mut reader =
        cluster.nodes[cluster.followers()[0]].login_with(Capabilities::LINEARIZABLE_FOLLOWER_READS);
    for round in 0..200 {
        let value = round.to_string();
        writer.call(&set_command("k", value.clone())).unwrap().unwrap();
        let read = reader.call(&Command::Get { key: "k".into() }).unwrap().unwrap();
        assert_eq!(read, Reply::Value(value.into()), "acknowledged before it was read");
    }
}

#[test]
fn a_cluster_without_a_secret_or_with_contradicting_settings_does_not_start() {
    let temp = tempfile::TempDir::new().unwrap();
    let run = |flags: &[&str], status: i32| {
        let mut all = vec!["--node-id", "a", "--cluster-peers", "a@127.0.0.1:9,b@127.0.0.1:10"];
        all.extend(flags);
        let all: Vec<String> = all.iter().map(ToString::to_string).collect();
        let mut process = Process::spawn(server::command(temp.path(), &all).unwrap()).unwrap();
        let mut output = String::new();
        while let Some(line) = process.next_line().unwrap() {
            output.push_str(&line);
        }
        assert_eq!(process.wait().unwrap().code(), Some(status), "{output}");
        output
    };
    // The secret may come later, so that another start may succeed.
    assert!(run(&[], 1).contains("[SRV-030] a cluster needs a secret"));
    let password = ["--replication-password", "a long password"];
    let open = run(&[&password[..], &["--bind", "0.0.0.0"]].concat(), 2);
    assert!(open.contains("--user and --password"), "{open}");
    assert!(
        run(&[&password[..], &["--replication-advertise-addr", "127.0.0.1:11"]].concat(), 2)
            .contains("but --replication-advertise-addr is")
    );
}

#[test]
fn write_ack_mode_local_acknowledges_like_majority() {
    let mut cluster = Cluster::start(3, &[&SLOW_ELECTIONS[..], &["--write-ack-mode", "local"]].concat());
    for node in &cluster.nodes {
        let log = node.server.as_ref().unwrap().startup_log();
        assert!(log.iter().any(|line| line.contains("behaves like majority")), "{log:?}");
    }
    cluster.set("k", b"v");
    let leader = cluster.leader();
    cluster.kill(leader);
    cluster.nodes[(leader + 1) % 3].expect("k", b"v");
}

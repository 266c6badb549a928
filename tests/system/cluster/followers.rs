//! What a node that does not lead answers, command by command.

use std::collections::BTreeSet;
use std::time::Duration;

use serde_json::{Value, json};
use vaylix_proto::hello::Capabilities;
use vaylix_proto::text::{Line, parse_line};
use vaylix_proto::{Code, Command, Dump, Opcode, Reply};
use vaylix_testkit::network::{Link, Party};
use vaylix_testkit::wire::{Connection, set_command};
use vaylix_testkit::{control, etcd};

use crate::support::{Cluster, Node, SLOW_ELECTIONS, until};

/// Every command, and the answer of a follower: `same` is the answer of the leader, `own` an answer of the follower's own,
/// anything else the code of its refusal. `DOCUMENT` stands for a logical backup. The order matters: backups are
/// written to a file before they are read.
const COMMANDS: &str = "
auth vaylix vaylix                          | own
ping                                        | same
get k                                       | same
get missing                                 | same
mget k missing n                            | same
exists k                                    | same
ttl lasting                                 | same
getex k                                     | same
scan 0 match k* count 5                     | same
list                                        | same
count                                       | same
dbsize                                      | same
show key k                                  | same
set k v if revision 1                       | SRV-037
delif k revision 1                          | SRV-037
range k*                                    | same
delrange k*                                 | SRV-037
txn                                         | SRV-037
info                                        | own
metrics                                     | own
metrics prom                                | own
health                                      | own
show cluster                                | own
show replication                            | own
maintenance status                          | own
whoami                                      | same
show users                                  | same
show roles                                  | same
show grants                                 | same
show grants for user vaylix                 | same
show grants for role admin                  | same
backup                                      | own
backup to follower.json                     | own
backup verify DOCUMENT                      | same
backup verify from follower.json            | own
restore check DOCUMENT                      | same
restore check from follower.json            | own
backup verify from missing.json             | SRV-004
set k v                                     | SRV-037
setnx k v                                   | SRV-037
mset k v                                    | SRV-037
del k                                       | SRV-037
getdel k                                    | SRV-037
watch * after 1                             | SRV-030
show leases                                 | same
show locks                                  | same
lease 60                                    | SRV-037
renew 1                                     | SRV-037
drop lease 1                                | SRV-037
lock k lease 1                              | SRV-037
unlock k lease 1                            | SRV-037
set k v lease 1                             | SRV-037
getex k ex 5                                | SRV-037
getex k px 5                                | SRV-037
getex k persist                             | SRV-037
incr n                                      | SRV-037
decr n                                      | SRV-037
expire k 5                                  | SRV-037
persist k                                   | SRV-037
rename k l                                  | SRV-037
renamenx k l                                | SRV-037
clear                                       | SRV-037
multi                                       | SRV-037
exec                                        | SRV-037
discard                                     | SRV-037
save                                        | SRV-037
snapshot                                    | SRV-037
restore DOCUMENT                            | SRV-037
restore from follower.json                  | SRV-037
create user u password Correct-Horse-7      | SRV-037
alter user vaylix password Correct-Horse-7  | SRV-037
drop user u                                 | SRV-037
create role r                               | SRV-037
drop role r                                 | SRV-037
grant role admin to vaylix                  | SRV-037
revoke role admin from vaylix               | SRV-037
grant permission read on k* to admin        | SRV-037
revoke permission read on k* from admin     | SRV-037
maintenance on                              | SRV-037
maintenance off                             | SRV-037
cluster join n4 127.0.0.1:1                 | SRV-037
cluster remove n1                           | SRV-037
promote follower                            | SRV-038
pause replication                           | own
resume replication                          | own
";

fn parse(line: &str, document: &str) -> Command {
    let Line::Command(command) = parse_line(line).unwrap_or_else(|error| panic!("{line}: {error}")) else {
        panic!("{line} is no command")
    };
    let inline = |dump: &Dump| matches!(dump, Dump::Inline(text) if &**text == "DOCUMENT");
    match command {
        Command::BackupVerify(dump) if inline(&dump) => Command::BackupVerify(Dump::Inline(document.into())),
        Command::RestoreCheck(dump) if inline(&dump) => Command::RestoreCheck(Dump::Inline(document.into())),
        Command::Restore(dump) if inline(&dump) => Command::Restore(Dump::Inline(document.into())),
        command => command,
    }
}

/// Keys of every kind: replaced, counted, moved, lasting and removed ones.
fn fill(leader: &mut Connection) {
    let lines = [
        "set k v1",
        "set k v2",
        "incr n",
        "incr n",
        "set lasting v ex 100000",
        "expire n 200000",
        "set moved v",
        "rename moved there",
        "set gone v",
        "del gone",
        "set short v px 1",
        "mset m1 1 m2 2 k v3",
    ];
    for line in lines {
        leader.call(&parse(line, "")).unwrap().unwrap_or_else(|refusal| panic!("{line}: {refusal}"));
    }
    leader.call(&set_command("bytes", (0..=255).collect::<Vec<u8>>())).unwrap().unwrap();
}

/// `None` while the node does not answer, or asks for a retry.
fn backup(node: &Node) -> Option<Value> {
    match node.try_login()?.call(&Command::Backup).unwrap() {
        Ok(Reply::Value(document)) => Some(serde_json::from_slice(&document).unwrap()),
        Err(refusal) if refusal.known_code() == Some(Code::ReplicationAcknowledgementUnavailable) => None,
        other => panic!("BACKUP answered {other:?}"),
    }
}

/// A backup of each node, all of them of the same log entry.
fn backups_at_one_entry(cluster: &Cluster) -> Vec<Value> {
    until("all nodes are at the same entry", || {
        let backups: Vec<_> = cluster.nodes.iter().map(backup).collect::<Option<_>>()?;
        let sequences: BTreeSet<_> =
            backups.iter().map(|backup| backup["source_sequence"].as_u64()).collect();
        (sequences.len() == 1).then_some(backups)
    })
}

#[test]
fn a_follower_answers_reads_and_backups_and_refuses_changes() {
    let cluster = Cluster::start(3, &[]);
    let (leader, followers) = cluster.roles();
    let mut leader = cluster.nodes[leader].login();
    fill(&mut leader);
    let node = &cluster.nodes[followers[0]];
    node.expect("bytes", &(0..=255).collect::<Vec<u8>>());
    let document = backup(node).unwrap().to_string();

    let mut follower = node.login_with(Capabilities::REVISIONS);
    let mut leader = cluster.nodes[cluster.leader()].login_with(Capabilities::REVISIONS);
    let mut seen = BTreeSet::new();
    for row in COMMANDS.lines().filter(|row| !row.is_empty()) {
        let (line, expected) = row.split_once('|').unwrap();
        let (line, expected) = (line.trim(), expected.trim());
        let command = parse(line, &document);
        seen.insert(command.opcode().as_u8());
        let answer = follower.call(&command).unwrap();
        match (expected, answer) {
            ("own", answer) => assert!(answer.is_ok(), "{line}: {answer:?}"),
            ("same", answer) => {
                // A second may have passed between the two, which shows in what is left of a time.
                let expected_answer = leader.call(&command).unwrap();
                assert!(
                    answer == expected_answer || follower.call(&command).unwrap() == expected_answer,
                    "{line}: {answer:?}, {expected_answer:?}"
                );
            }
            (code, answer) => assert_eq!(answer.unwrap_err().code, code, "{line}"),
        }
    }
    let missing: Vec<_> = Opcode::ALL
        .iter()
        .filter(|opcode| !opcode.usage().is_empty() && !seen.contains(&opcode.as_u8()))
        .map(|opcode| opcode.name())
        .collect();
    assert!(missing.is_empty(), "the table lacks {missing:?}");
    // The file is the follower's own.
    let verify = Command::BackupVerify(Dump::File("follower.json".into()));
    assert_eq!(leader.call(&verify).unwrap().unwrap_err().code, "SRV-004");
}

#[test]
fn backups_of_all_nodes_at_one_entry_are_equal() {
    let mut cluster = Cluster::start(3, &SLOW_ELECTIONS);
    fill(&mut cluster.nodes[cluster.leader()].login());
    let backups = backups_at_one_entry(&cluster);
    let entries = backups[0]["entries"].as_array().unwrap();
    assert_eq!(entries.len(), 7, "{entries:?}");
    assert!(backups.iter().all(|backup| backup["entries"] == backups[0]["entries"]), "{backups:#?}");

    // Also after another one has taken over, and the first has come back.
    let former = cluster.leader();
    cluster.kill(former);
    cluster.set("k", b"v4");
    cluster.set("more", b"1");
    cluster.nodes[former].start();
    let again = backups_at_one_entry(&cluster);
    assert!(again.iter().all(|backup| backup["entries"] == again[0]["entries"]), "{again:#?}");
    assert!(again[0]["source_sequence"].as_u64() > backups[0]["source_sequence"].as_u64());
}

#[test]
fn a_follower_that_gets_a_snapshot_holds_one_state_at_a_time() {
    // The follower checks the snapshot at a low priority, which is slow on a busy machine.
    const STATE_BYTES: usize = 48 << 20;
    const VALUE_BYTES: usize = 48 << 10;
    let flags =
        ["--wal-retain-segments", "0", "--pitr-retain-seconds", "0", "--wal-segment-size-bytes", "1048576"];
    let mut cluster = Cluster::start(3, &flags);
    let (leader, followers) = cluster.roles();
    let away = followers[0];
    let mut client = cluster.nodes[leader].login();
    let mut write = |count: usize| {
        for number in 0..count {
            let write = set_command(&format!("k{number}"), vec![b'x'; VALUE_BYTES]);
            until("a write", || client.call(&write).unwrap().ok());
        }
    };
    write(STATE_BYTES / VALUE_BYTES);
    cluster.set("last", b"before");
    cluster.nodes[away].expect("last", b"before");
    cluster.nodes[away].stop();
    write(50);
    cluster.set("last", b"after");
    cluster.call_leader(&Command::Save);

    cluster.nodes[away].start();
    let server = cluster.server(away).unwrap();
    let started_bytes = server.resident_bytes().unwrap();
    // No login yet: hashing a password takes memory too.
    until("it is ready", || {
        let probe = vaylix_testkit::http::get(server.admin_address()?, "/readyz").ok()?;
        (probe.status == 200).then_some(())
    });
    let grown_bytes = server.peak_resident_bytes().unwrap() - started_bytes;
    println!("it has grown by {grown_bytes} bytes from {started_bytes}");
    assert!(grown_bytes < STATE_BYTES as u64 / 2);
    assert!(cluster.log(away).iter().any(|line| line.contains("installing a snapshot")));
    cluster.nodes[away].expect("last", b"after");
}

#[test]
fn a_distant_follower_judges_a_password_by_the_newest_rules() {
    let flags = [&SLOW_ELECTIONS[..], &["--etcd-port", "0", "--auth-failure-limit", "1"]].concat();
    let cluster = Cluster::start_with_proxies(3, &flags);
    let (leader, followers) = cluster.roles();
    let follower = cluster.server(followers[0]).unwrap();
    let mut operator = cluster.nodes[leader].login();
    let mut change = |line: &str| operator.call(&parse(line, "")).unwrap().unwrap();
    let mut application = Connection::open(follower.address()).unwrap();
    let mut log_in = |user: &str, password: &str| {
        let auth = Command::Auth { user: user.into(), password: password.into() };
        application.call(&auth).unwrap().map_err(|refusal| refusal.code.to_string())
    };
    // Longer than the wait of a correct password, and well below that of a refusal.
    let distance = Link::Delay(Duration::from_millis(400));
    cluster.network().set(Party::Node(leader), Party::Node(followers[0]), distance);

    change("create user ann password Correct-Horse-1");
    assert_eq!(log_in("ann", "Correct-Horse-1"), Ok(Reply::Ok));

    change("alter user ann password Correct-Horse-2");
    let (status, response) =
        control::call_as(follower, Some(("ann", "Correct-Horse-2")), "GET", "/v1/whoami", "");
    assert_eq!(status, 200, "{response}");

    change("alter user ann password Correct-Horse-3");
    let login = json!({ "name": "ann", "password": "Correct-Horse-3" });
    let response = etcd::call(follower.etcd_address(), "auth/authenticate", &login);
    assert!(response["token"].is_string(), "{response}");

    change("alter user ann password Correct-Horse-4");
    assert_eq!(log_in("ann", "guess"), Err("SRV-008".to_owned()));
    assert_eq!(
        log_in("ann", "Correct-Horse-4"),
        Err("SRV-031".to_owned()),
        "the guess counts against the new password"
    );

    change("alter user ann password Correct-Horse-5");
    assert_eq!(log_in("ann", "Correct-Horse-5"), Ok(Reply::Ok), "a new password ends the lockout at once");

    cluster.network().set(Party::Node(leader), Party::Node(followers[0]), Link::Drop);
    assert_eq!(log_in("unknown", "guess"), Err("SRV-005".to_owned()), "the rules may be on their way");
    assert_eq!(log_in("unknown", "guess"), Err("SRV-031".to_owned()), "the guess counts all the same");
}

#[test]
fn a_cut_off_follower_refuses_no_password_for_good_and_retries_lock_nobody_out() {
    const NEW: &str = "Correct-Horse-2";
    let flags = [&SLOW_ELECTIONS[..], &["--etcd-port", "0", "--auth-failure-limit", "2"]].concat();
    let cluster = Cluster::start_with_proxies(3, &flags);
    let (leader, followers) = cluster.roles();
    let follower = cluster.server(followers[0]).unwrap();
    let mut operator = cluster.nodes[leader].login();
    let mut change = |line: &str| operator.call(&parse(line, "")).unwrap().unwrap();
    let log_in = |password: &str| {
        let auth = Command::Auth { user: "ann".into(), password: password.into() };
        let reply = Connection::open(follower.address()).unwrap().call(&auth).unwrap();
        reply.map_err(|refusal| refusal.code.to_string())
    };
    change("create user ann password Correct-Horse-1");
    until("the follower has the user", || log_in("Correct-Horse-1").ok());

    for other in [leader, followers[1]] {
        cluster.network().set(Party::Node(other), Party::Node(followers[0]), Link::Reset);
    }
    change(&format!("alter user ann password {NEW}"));
    assert_eq!(log_in(NEW), Err("SRV-005".to_owned()));
    let (status, response) = control::call_as(follower, Some(("ann", NEW)), "GET", "/v1/whoami", "");
    assert_eq!((status, &response["code"]), (503, &json!("SRV-005")), "{response}");
    let login = json!({ "name": "ann", "password": NEW });
    let response = etcd::call(follower.etcd_address(), "auth/authenticate", &login);
    assert_eq!(response["message"], "etcdserver: no leader", "{response}");
    assert_eq!(log_in("Correct-Horse-1"), Ok(Reply::Ok), "three retries are one failure");

    cluster.network().heal();
    until("the follower has the new password", || match log_in(NEW) {
        Err(code) if code == "SRV-005" => None,
        reply => Some(reply.unwrap()),
    });
}

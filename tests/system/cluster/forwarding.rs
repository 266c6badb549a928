//! A follower passes the writes of a client on, if the client asks for that.

use vaylix_proto::hello::Capabilities;
use vaylix_proto::text::{Line, parse_line};
use vaylix_proto::{Command, Reply};
use vaylix_testkit::binary::CLIENT;
use vaylix_testkit::wire::{Connection, set_command};

use crate::support::{Cluster, until};

const WANTED: Capabilities =
    Capabilities::REVISIONS.union(Capabilities::FORWARDING).union(Capabilities::EXPLAINED_DENIALS);

fn command(line: &str) -> Command {
    let Ok(Line::Command(command)) = parse_line(line) else { panic!("{line}") };
    command
}

/// A session at a follower that has passed a write on.
fn at_follower(cluster: &Cluster) -> Connection {
    let mut session = cluster.nodes[cluster.followers()[0]].login_with(WANTED);
    until("the follower knows its leader", || session.call(&set_command("ready", "")).unwrap().ok());
    session
}

#[test]
fn a_pipeline_keeps_its_order_through_a_follower() {
    let cluster = Cluster::start(3, &[]);
    let mut session = at_follower(&cluster);
    // More than one message to the leader takes, with reads, failures and changes of rights in between.
    let mut pipeline = Vec::new();
    for count in 1..=700 {
        pipeline.push((command("incr n"), Ok(Reply::Integer(count))));
        match count % 300 {
            10 => pipeline.push((command("get n"), Ok(Reply::Value(count.to_string().into())))),
            20 => pipeline.push((command("incr ready"), Err("ENG-015"))),
            30 => pipeline.push((command(&format!("create role r{count}")), Ok(Reply::Ok))),
            40 => pipeline.push((command("renew 999999"), Err("SRV-105"))),
            _ => {}
        }
    }
    for (command, _) in &pipeline {
        session.send(command).unwrap();
    }
    session.flush().unwrap();
    for (command, expected) in pipeline {
        let answer = session.receive(&command).unwrap();
        assert_eq!(
            answer.as_ref().map_err(|refusal| &*refusal.code),
            expected.as_ref().map_err(|code| *code)
        );
    }
    cluster.expect_everywhere("n", b"700");

    let Ok(Reply::Count(lease)) = session.call(&command("lease 600")).unwrap() else { panic!("no lease") };
    assert_eq!(session.call(&Command::RenewLease { lease }).unwrap(), Ok(Reply::Ok));
    assert_eq!(session.call(&Command::Multi).unwrap().unwrap_err().code, "SRV-037");
}

#[test]
fn a_forwarded_write_has_the_rights_of_its_user_and_ends_with_it() {
    let cluster = Cluster::start(3, &[]);
    let mut session = at_follower(&cluster);
    let mut call = |line: &str| session.call(&command(line)).unwrap();
    for line in [
        "create user ann password first-secret-17",
        "create role shop",
        "grant permission write on shop/* to shop",
        "grant role shop to ann",
        "auth ann first-secret-17",
        "set shop/a 1",
    ] {
        assert_eq!(call(line), Ok(Reply::Ok), "{line}");
    }
    for (line, missing) in [
        ("mset shop/a 2 bank/a 2", r#"`write` permission on the key "bank/a""#),
        ("getdel shop/a", r#"`read` permission on the key "shop/a""#),
        ("range shop/*", r#"`read` permission on the keys "shop/*""#),
        ("create role other", "`role_admin` permission"),
    ] {
        let message = format!("permission denied: the user ann lacks the {missing}");
        assert_eq!(call(line).unwrap_err().message, message);
    }
    cluster.call_leader(&command("drop user ann"));
    assert_eq!(call("set shop/a 3").unwrap_err().code, "SRV-007");
    assert_eq!(call("set shop/a 3").unwrap_err().code, "SRV-007");
    cluster.expect_everywhere("shop/a", b"1");
}

#[test]
fn a_job_under_a_lock_writes_through_the_follower_that_gave_it_the_lock() {
    let cluster = Cluster::start(3, &[]);
    drop(at_follower(&cluster));
    let url = format!("vaylix://vaylix:vaylix@{}", cluster.nodes[cluster.followers()[0]].address);
    let mut job = CLIENT.command().unwrap();
    job.env("VAYLIX_URL", &url)
        .args(["lock", "job", "--ttl", "600", "--"])
        .arg(CLIENT.path().unwrap())
        .args(["set", "day", "1"]);
    let output = job.output().unwrap();
    assert!(output.status.success(), "{output:?}");
    cluster.expect_everywhere("day", b"1");
}

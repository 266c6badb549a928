//! `vaylix-client watch` and `vaylix-client lock` while leaders are killed.

use std::io::Write as _;
use std::process::Stdio;

use vaylix_testkit::process::Process;
use vaylix_testkit::session;

use crate::support::{Cluster, FAST_ELECTIONS};

#[test]
fn a_watch_and_a_lock_outlive_the_leader() {
    let mut cluster = Cluster::start(3, &FAST_ELECTIONS);
    let addresses: Vec<_> = cluster.nodes.iter().map(|node| node.address.to_string()).collect();
    let url = format!("vaylix://vaylix:vaylix@{}", addresses.join(","));
    let start = |words: &[&str]| {
        let mut client = session::command(&[&["--url", &url], words].concat()).unwrap();
        client.stdin(Stdio::piped());
        Process::spawn(client).unwrap()
    };
    let expect = |process: &Process, line: &str| {
        // On an overloaded machine, the watch reports an election as an outage.
        let mut lines = std::iter::from_fn(|| process.next_line().unwrap());
        assert_eq!(lines.find(|line| !line.contains("[client.watch]")).as_deref(), Some(line));
    };
    let watch = start(&["watch", "app/*"]);
    expect(&watch, "watching       0 keys, and every change from now on");
    let mut holder =
        start(&["lock", "job", "--ttl", "20", "--", "sh", "-c", "echo first; read line; exit $line"]);
    expect(&holder, "first");
    let mut next = start(&["lock", "job", "--ttl", "20", "--", "echo", "second"]);

    for round in 0..2 {
        let leader = cluster.leader();
        cluster.set(&format!("app/before-{round}"), b"1");
        cluster.kill(leader);
        cluster.set(&format!("app/after-{round}"), b"1");
        cluster.nodes[leader].start();
        expect(&watch, &format!("created        app/before-{round} = 1"));
        expect(&watch, &format!("created        app/after-{round} = 1"));
    }
    assert_eq!(next.take_lines(), [""; 0], "the first one has the lock");
    holder.take_stdin().unwrap().write_all(b"5\n").unwrap();
    assert_eq!(holder.wait().unwrap().code(), Some(5));
    expect(&next, "second");
    assert!(next.wait().unwrap().success());
}

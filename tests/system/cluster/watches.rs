//! Every node of a cluster can take a watch over: it has the history, and refuses only for the time being.

use std::net::SocketAddr;

use vaylix_proto::watch::{Push, WatchOptions};
use vaylix_proto::{Command, ErrorReply, Text};
use vaylix_testkit::process::TIMEOUT;
use vaylix_testkit::timeouts::SLOW_ELECTIONS;
use vaylix_testkit::wire::{Connection, set_command};
use vaylix_testkit::{Cluster, wait};

fn watch(address: SocketAddr, after: Option<Text>) -> Result<Connection, ErrorReply> {
    let mut connection = Connection::login_to_watch(address, TIMEOUT).unwrap();
    let watch = Command::Watch { pattern: "counter".into(), after, options: WatchOptions::default() };
    connection.call(&watch).unwrap().map(|_| connection)
}

/// A watch on this node. Until it begins, each refusal must be one after which clients try again.
pub(crate) fn patient_watch(address: SocketAddr, after: Option<&Text>) -> Connection {
    wait::until("a watch", || {
        let retried =
            |refusal: &ErrorReply| assert!(["SRV-036", "SRV-037"].contains(&&*refusal.code), "{refusal}");
        watch(address, after.cloned()).inspect_err(retried).ok()
    })
}

#[test]
fn a_watch_begins_on_a_new_cluster_and_resumes_after_a_burst_and_a_crash_of_all_nodes() {
    // The burst makes the leader allocate a whole log segment, which can take a second in /dev/shm.
    let flags = [&["--disable-auth", "--watch-history-bytes", "2MiB"][..], &SLOW_ELECTIONS].concat();
    let mut cluster = Cluster::prepare(3, &flags);
    cluster.start_all();
    let addresses = cluster.addresses();
    let state = patient_watch(addresses[0], None).receive_push().unwrap();
    assert!(matches!(state.content, Ok(Push::Synced { .. })), "before the first write: {state:?}");

    // The burst fills the history several times, for longer than a node takes to notice that.
    let leader = cluster.leader();
    let mut writer = Connection::open(addresses[leader]).unwrap();
    for _ in 0..100 {
        writer.call(&set_command("document", vec![7; 200_000])).unwrap().unwrap();
    }
    let Ok(Push::Synced { token }) = patient_watch(addresses[leader], None).receive_push().unwrap().content
    else {
        panic!("no token")
    };
    writer.call(&set_command("counter", "1")).unwrap().unwrap();
    let resumes = |address| {
        let frame = patient_watch(address, Some(&token)).receive_push().unwrap();
        assert!(matches!(frame.content, Ok(Push::Changes { .. })), "{frame:?}");
    };
    cluster.await_caught_up(TIMEOUT).unwrap();
    addresses.iter().copied().for_each(resumes);

    (0..3).for_each(|node| cluster.kill(node));
    cluster.start_node(0).unwrap();
    assert_eq!(watch(addresses[0], Some(token.clone())).unwrap_err().code, "SRV-036");
    cluster.start_node(1).unwrap();
    resumes(addresses[0]);
}

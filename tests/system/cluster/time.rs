//! When keys end, and what a node says of its clock.

use std::time::Duration;

use vaylix_proto::hello::Capabilities;
use vaylix_proto::{Command, Expiration, Reply, SetOptions};
use vaylix_testkit::Clocks;
use vaylix_testkit::wire::Connection;

use crate::support::{Cluster, until};

/// All nodes answer from the state that the log has ended the key in, not from their own idea of the time.
#[test]
fn a_key_that_is_missing_in_a_linearizable_read_is_missing_in_every_later_one() {
    let cluster = Cluster::start(3, &[]);
    let mut writer = cluster.nodes[cluster.leader()].login();
    let mut readers: Vec<Connection> =
        cluster.nodes.iter().map(|node| node.login_with(Capabilities::LINEARIZABLE_FOLLOWER_READS)).collect();
    for number in 0..25 {
        let key = format!("lock:{number}");
        let options = SetOptions { expiration: Some(Expiration::Millis(40)), ..SetOptions::default() };
        let set = Command::Set { key: key.as_str().into(), value: "x".into(), options };
        assert_eq!(writer.call(&set).unwrap(), Ok(Reply::Ok));
        let mut read = |reader: usize| {
            let get = Command::Get { key: key.as_str().into() };
            readers[reader].call(&get).unwrap().unwrap()
        };
        let mut next = 0..;
        until("the key ends", || (read(next.next()? % 3) == Reply::NotFound).then_some(()));
        for reader in 0..3 {
            assert_eq!(read(reader), Reply::NotFound, "{key} came back on node {reader}");
        }
    }
}

#[test]
fn a_node_reports_a_wrong_clock_until_it_is_right_again() {
    let Some(clocks) = Clocks::new(1) else { return };
    let flags = clocks.variables(0);
    let flags: Vec<&str> = flags.iter().map(String::as_str).collect();
    let cluster = Cluster::start(1, &flags);
    let node = &cluster.nodes[0];
    let server = node.server.as_ref().unwrap();
    assert_eq!(node.health().get("clock_offset_ms"), None);
    clocks.set(0, "+30m");
    let log_line = server.wait_for_log("the wall clock differs").unwrap();
    assert!(log_line.contains("WARN"), "{log_line}");
    let offset: u64 = node.health()["clock_offset_ms"].parse().unwrap();
    // Meanwhile the time of the log approaches the clock, by a hundredth of what passes.
    let nearly_half_an_hour = Duration::from_secs(29 * 60).as_millis();
    assert!(u128::from(offset) > nearly_half_an_hour, "{offset} ms");
    clocks.set(0, "+0");
    server.wait_for_log("the wall clock matches the cluster time again").unwrap();
    assert_eq!(node.health().get("clock_offset_ms"), None);
}

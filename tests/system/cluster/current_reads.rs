//! Reads of the control plane on followers.

use vaylix_proto::{Command, Reply};
use vaylix_testkit::control::{admin_address, call, log_in};
use vaylix_testkit::ctl::ctl;
use vaylix_testkit::http;
use vaylix_testkit::wire::DEFAULT_LOGIN;

use crate::support::{Cluster, STABLE_ELECTIONS};

const STALE: &str = "vaylix-stale";

#[test]
fn a_read_on_a_follower_is_current_or_marked_as_stale() {
    let cluster = Cluster::start(3, &STABLE_ELECTIONS);
    let (leader, followers) = cluster.roles();
    let leader = cluster.server(leader).unwrap();
    let follower = cluster.server(followers[0]).unwrap();
    let authorization = log_in(follower, DEFAULT_LOGIN);
    let get = |path: &str| {
        http::request(admin_address(follower), "GET", path, &[("authorization", &authorization)], b"")
            .unwrap()
    };
    let put = |key: &str, value: &str| {
        let (status, response) = call(leader, "PUT", &format!("/v1/keys/{key}?raw"), value);
        assert_eq!(status, 200, "{response}");
    };
    let mut current_count = 0;
    for round in 0..20 {
        put("k", &round.to_string());
        let read = get("/v1/keys/k?raw");
        // On an overloaded machine, the follower may not catch up in time.
        if read.header(STALE).is_empty() {
            assert_eq!(read.text(), round.to_string());
            current_count += 1;
        }
    }
    assert!(current_count > 0);

    cluster.nodes[followers[0]].expect("k", b"19");
    assert_eq!(cluster.nodes[followers[0]].call(&Command::PauseReplication), Ok(Reply::Ok));
    put("k", "newest");
    put("added", "later");
    for (path, status, stale) in [
        ("/v1/keys/k", 200, "true"),
        ("/v1/keys/added", 404, "true"),
        ("/v1/keys", 200, "true"),
        ("/v1/users", 200, "true"),
        ("/v1/cluster/status", 200, ""),
    ] {
        let read = get(path);
        assert_eq!((read.status, read.header(STALE)), (status, stale), "{path}");
    }
    let both = format!("{},{}", admin_address(follower), admin_address(leader));
    for (key, value) in [("k", "newest"), ("added", "later")] {
        let read = ctl(&both, &["key", "get", "--raw", key]);
        assert_eq!((read.stdout.as_str(), read.stderr.as_str()), (value, ""));
    }
    let alone = ctl(&admin_address(follower).to_string(), &["key", "get", "--raw", "k"]);
    assert_eq!(alone.stdout, "19");
    alone.fails(0, &["may be out of date"]);
}

//! A copy of a node, with the name, seeds, secret and archive of production, never changes production.

use vaylix_proto::{Command, Reply};
use vaylix_testkit::outcome::outcome;
use vaylix_testkit::process::isolated;
use vaylix_testkit::wire::Connection;
use vaylix_testkit::{Link, Party, Server, ctl, scratch, wire};

use super::archive::{flush, flush_at, rebuild};
use super::steps::{
    REFUSED, SMALL_SEGMENTS, assert_contains, assert_untouched, command_in, expect_one_cluster, last_change,
    write,
};
use crate::archive::Place;
use crate::support::{Cluster, FAST_ELECTIONS, free_port, until};

#[derive(Clone, Copy, PartialEq, Eq)]
enum Advertised {
    OwnAddress,
    ProductionAddress,
}

fn rehearse(advertised: Advertised, goes_back: bool) {
    let place = Place::new();
    let mut production =
        Cluster::start_with_proxies(3, &[&place.flags()[..], &SMALL_SEGMENTS, &FAST_ELECTIONS].concat());
    write(&production, b"old");
    let at = if goes_back { format!("--at {}", last_change(&production)) } else { String::new() };
    write(&production, b"copied");

    let parent = scratch::directory().unwrap();
    let dir = parent.path().join("copy");
    production.nodes[2].stop();
    assert!(isolated("cp").arg("-a").arg(production.data_dir(2)).arg(&dir).status().unwrap().success());
    production.nodes[2].start();
    write(&production, b"production");
    flush(&production);

    let address = free_port();
    let mut flags = production.nodes[2].flags().to_vec();
    flags.extend(["--bind".into(), address.ip().to_string(), "--port".into(), address.port().to_string()]);
    if advertised == Advertised::OwnAddress {
        let original = production.nodes[2].address.to_string();
        for flag in &mut flags {
            *flag = flag.replace(&original, &address.to_string());
        }
    }
    let flags: Vec<_> = flags.iter().map(String::as_str).collect();
    let run = || outcome(command_in(&dir, &flags, &format!("{at} --from n3 --lost n1,n2 --yes")));

    // The copy reaches production, stopped and then running.
    run().fails(REFUSED, &["To rehearse on a copy"]);
    let copy = Server::start_in(&dir, &flags).unwrap();
    run().fails(REFUSED, &["To rehearse on a copy"]);
    drop(copy);

    // For the proxies, the copy is a client.
    for node in 0..3 {
        production.network().set_both(Party::Clients, Party::Node(node), Link::Reset);
    }
    let output = run().ok();
    let copy = Server::start_in(&dir, &flags).unwrap();
    let value = until("a read of the copy", || {
        Connection::login(address).ok()?.call(&Command::Get { key: "k".into() }).ok()?.ok()
    });
    let expected = if goes_back { "old" } else { "copied" };
    assert_eq!(value, Reply::Value(expected.into()), "{output}{:#?}", copy.startup_log());
    until("a write to the copy", || wire::set(address, "k", b"rehearsal").ok());
    flush_at(&ctl::admin_address(&copy));
    assert_contains(&rebuild(&place, &[]).unwrap_err().to_string(), "has several clusters");

    // The recovered copy reaches production, which loses its leader and gets it back.
    production.network().heal();
    drop(copy);
    let _copy = Server::start_in(&dir, &flags).unwrap();
    run().fails(REFUSED, &["To rehearse on a copy"]);
    let leader = production.leader();
    production.kill(leader);
    production.nodes[leader].start();
    expect_one_cluster(&production, b"production");
    flush(&production);
    assert_untouched(&production);
}

#[test]
fn a_recovered_copy_at_another_address_stops_no_node() {
    rehearse(Advertised::OwnAddress, true);
}

#[test]
#[ignore = "run by `tests/slow recover`"]
fn no_other_rehearsal_changes_production() {
    rehearse(Advertised::OwnAddress, false);
    rehearse(Advertised::ProductionAddress, false);
    rehearse(Advertised::ProductionAddress, true);
}

//! HAProxy gets its configuration from `render`, while the nodes of the cluster fail.

use std::collections::BTreeSet;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use vaylix_testkit::port::Port;
use vaylix_testkit::process::{Process, TIMEOUT};
use vaylix_testkit::timeouts::SLOW_ELECTIONS;
use vaylix_testkit::wire::Connection;
use vaylix_testkit::{Cluster, http, skip, wait};

use super::{Folder, await_line, mset};

const TEMPLATE: &str = "\
global
    nbthread 1
    maxconn 20
defaults
    mode http
    timeout client {{ keys.timeout }}
frontend site
    bind {{ keys.address }}
    http-request return status 200 content-type text/plain string {{ keys.first }}-{{ keys.second }}
";

/// Keeps a copy of each file that HAProxy starts with.
const RELOAD: &str = "cat haproxy.cfg >> loaded && haproxy -D -f haproxy.cfg -p pid -sf $(cat pid)";

/// Kills the daemon when it is dropped.
struct Daemon<'a>(&'a Folder);

impl Drop for Daemon<'_> {
    fn drop(&mut self) {
        if let Some(id) = self.0.read("pid").and_then(|id| id.trim().parse().ok()) {
            // It may have ended by itself.
            drop(Process::signal_id(id, "KILL"));
        }
    }
}

fn write(cluster: &Cluster, pairs: &[(&str, &str)]) {
    wait::until("the leader has written the keys", || {
        Connection::login(cluster.addresses()[cluster.find_leader()?]).ok()?.call(&mset(pairs)).ok()?.ok()
    });
}

#[test]
fn haproxy_is_reconfigured_through_failovers_and_reads_no_bad_file() {
    if !skip::can_run(&["haproxy", "-v"]) {
        return skip::report("haproxy is not installed");
    }
    let (folder, site) = (Folder::new(), Port::reserve());
    let address = site.address().to_string();
    let mut cluster = Cluster::start(3, &SLOW_ELECTIONS);
    let release = |cluster: &Cluster, name: &str, timeout: &str| {
        let keys =
            [("lb/first", name), ("lb/second", name), ("lb/timeout", timeout), ("lb/address", &address)];
        write(cluster, &keys);
    };
    let await_answer = |name: &str| {
        let answer = format!("{name}-{name}");
        wait::until(&answer, || http::get(site.address(), "/").ok().filter(|found| found.text() == answer));
    };
    let file = |name: &str| {
        let values = [("first", name), ("second", name), ("timeout", "1m"), ("address", &address)];
        let fill = |text: String, (key, value)| text.replace(&format!("{{{{ keys.{key} }}}}"), value);
        values.into_iter().fold(TEMPLATE.to_owned(), fill)
    };
    release(&cluster, "one", "1m");
    cluster.await_caught_up(TIMEOUT).unwrap();
    let leader = cluster.leader();
    // The client begins at the first address.
    let mut servers = cluster.addresses();
    servers.swap(0, leader);
    folder.write("template", TEMPLATE);
    folder.write("pid", "");
    let _daemon = Daemon(&folder);
    let mut client =
        folder.client(&servers, &["render", "template", "--prefix", "lb/", "--to", "haproxy.cfg"]);
    client.args(["--check", "haproxy -c -f {}", "--exec", RELOAD]);
    let client = Process::spawn(client).unwrap();
    await_answer("one");

    let seen = thread::scope(|scope| {
        let (running, ended) = mpsc::channel::<()>();
        let folder = &folder;
        let reader = scope.spawn(move || {
            let mut seen = BTreeSet::new();
            while ended.recv_timeout(Duration::from_millis(1)) == Err(RecvTimeoutError::Timeout) {
                seen.insert(folder.read("haproxy.cfg"));
            }
            seen
        });
        cluster.kill(leader);
        release(&cluster, "two", "1m");
        await_answer("two");

        release(&cluster, "bad", "soon");
        await_line(&client, "haproxy.cfg is unchanged: the --check command exited with status 1");
        await_answer("two");

        // Whichever node has the watch now, it fails too.
        (0..3).filter(|node| *node != leader).for_each(|node| cluster.kill(node));
        await_answer("two");
        (0..3).for_each(|node| cluster.start_node(node).unwrap());
        release(&cluster, "three", "1m");
        await_answer("three");
        drop(running);
        reader.join().unwrap()
    });
    let good = ["one", "two", "three"].map(file);
    assert_eq!(folder.read("loaded").unwrap(), good.concat());
    assert!(!seen.is_empty() && seen.is_subset(&good.map(Some).into()), "{seen:#?}");
    wait::until("the last reload has ended", || folder.read(".haproxy.cfg.reload").is_none().then_some(()));
}

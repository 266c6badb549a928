//! The archive in a directory, through the programs. `archive/src/tests` has the failures of the store and of
//! objects, and `tests/archive` has S3.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::process::Command;

use serde_json::Value;
use tempfile::TempDir;
use vaylix_settings::timestamp::shown_time;
use vaylix_testkit::binary::SERVER;
use vaylix_testkit::ctl::{admin_address, program};
use vaylix_testkit::mount::Mount;
use vaylix_testkit::server::PROGRAM;
use vaylix_testkit::wire::{Connection, set_command};
use vaylix_testkit::{Server, http};

use crate::support::{Cluster, SLOW_ELECTIONS, until};

/// A directory for an archive, beside two keys.
pub(crate) struct Place {
    root: TempDir,
    location: String,
    key: String,
    other_key: String,
}

impl Place {
    pub(crate) fn new() -> Self {
        let root = TempDir::new().unwrap();
        let path = |name: &str| root.path().join(name).display().to_string();
        fs::create_dir(path("archive")).unwrap();
        fs::write(path("key"), "0123456789abcdef".repeat(4)).unwrap();
        fs::write(path("other"), "fedcba9876543210".repeat(4)).unwrap();
        Self {
            location: format!("file://{}", path("archive")),
            key: path("key"),
            other_key: path("other"),
            root,
        }
    }

    pub(crate) fn flags(&self) -> [&str; 4] {
        ["--archive", &self.location, "--archive-key-file", &self.key]
    }

    pub(crate) fn directory(&self) -> PathBuf {
        self.root.path().join("archive")
    }

    fn tool(&self, arguments: &[&str]) -> (Option<i32>, String) {
        output(SERVER.command().unwrap().arg("archive").args(arguments).args(self.flags()))
    }
}

/// The exit status, and both streams.
fn output(command: &mut Command) -> (Option<i32>, String) {
    let done = command.output().unwrap();
    (done.status.code(), String::from_utf8([done.stdout, done.stderr].concat()).unwrap())
}

pub(crate) fn ctl(server: &Server, arguments: &[&str]) -> (Option<i32>, String) {
    output(program(&admin_address(server), arguments).env("VAYLIX_USER", "vaylix"))
}

#[track_caller]
fn succeed(server: &Server, arguments: &[&str]) -> String {
    let (status, said) = ctl(server, arguments);
    assert_eq!(status, Some(0), "{said}");
    said
}

fn server(cluster: &Cluster, node: usize) -> &Server {
    cluster.server(node).unwrap()
}

fn newest_time(server: &Server) -> String {
    succeed(server, &["archive", "flush"]);
    let status: Value = serde_json::from_str(&succeed(server, &["archive", "status", "--json"])).unwrap();
    status["restorable"][0]["toMs"].as_str().unwrap().to_owned()
}

fn metric(server: &Server, name: &str) -> Option<String> {
    let page = http::get(server.metrics_address()?, "/metrics").ok()?.text();
    page.lines().find_map(|line| Some(line.strip_prefix(name)?.strip_prefix(' ')?.to_owned()))
}

#[test]
fn empty_nodes_rebuild_the_cluster_of_a_time_with_its_users() {
    let place = Place::new();
    let mut old = Cluster::start(3, &[&place.flags()[..], &SLOW_ELECTIONS].concat());
    old.set("early", b"1");
    let first = old.leader();
    let url = succeed(server(&old, first), &["app", "create", "shop", "--read", "e"]);
    let token = url.split_once("vaylix://shop:").unwrap().1.split_once('@').unwrap().0.to_owned();
    succeed(server(&old, first), &["archive", "flush"]);
    old.kill(first);
    old.set("early", b"2");
    // A follower has the leader flush.
    let time = shown_time(newest_time(server(&old, old.followers()[0])).parse().unwrap());
    old.set("early", b"too late");
    succeed(server(&old, old.leader()), &["archive", "flush"]);
    // One disk is left, so no node restores.
    let restore = ["--restore-from", &place.location, "--restore-at", &time];
    let without_zone = ["--restore-from", &place.location, "--restore-at", time.trim_end_matches('Z')];
    let lost = old.leader();
    old.kill(lost);
    old.nodes[lost].wipe();
    old.nodes[lost].add_flags(&without_zone);
    old.nodes[lost].start();
    until("the empty node says why it waits", || {
        old.log(lost).iter().any(|line| line.contains("--restore-from has no effect")).then_some(())
    });
    drop(old);

    let refusal = Server::start(&[&without_zone[..], &["--archive-key-file", &place.key]].concat());
    let refusal = format!("{:#}", refusal.unwrap_err());
    assert!(refusal.contains("--restore-at: the time has no zone"), "{refusal}");

    let mut empty = Cluster::prepare(3, &place.flags());
    empty.start_all();
    let refusing = empty.nodes[0].server.as_mut().unwrap();
    assert!(refusing.wait_for_log("--archive-shared").unwrap().contains("vaylix recover --from-archive"));
    let readiness = until("the probe names the archive", || {
        let response = http::get(refusing.admin_address().unwrap(), "/readyz").unwrap();
        assert_eq!(response.status, 503);
        Some(response.text()).filter(|text| text.contains("has the archive of a cluster"))
    });
    assert!(readiness.contains("[-]cluster failed: awaiting_leader\n"), "{readiness}");
    assert!(!readiness.contains(&place.location), "{readiness}");
    drop(empty);

    let mut mixed = Cluster::prepare(3, &[]);
    mixed.nodes[1].add_flags(&[&restore[..], &["--archive-key-file", &place.key]].concat());
    mixed.start_all();
    until("the first node forms no empty cluster", || {
        mixed.log(0).iter().any(|line| line.contains("was started with --restore-from")).then_some(())
    });
    drop(mixed);

    let mut mixed = Cluster::prepare(3, &[&restore[..2], &["--archive-key-file", &place.key]].concat());
    mixed.nodes[1].add_flags(&restore[2..]);
    mixed.start_all();
    until("the first node does not restore the newest state", || {
        mixed.log(0).iter().any(|line| line.contains("was started with --restore-at")).then_some(())
    });
    drop(mixed);

    let mut new = Cluster::start(3, &[&place.flags()[..], &restore, &SLOW_ELECTIONS].concat());
    new.expect_everywhere("early", b"2");
    for node in &new.nodes {
        until("the application logs in", || node.try_login_as("shop", &token));
    }
    // All seeds vote, and a node with data does not restore again.
    new.set("new", b"3");
    let first = new.leader();
    new.kill(first);
    new.set("new", b"4");
    new.nodes[first].start();
    new.expect_everywhere("new", b"4");
    assert!(succeed(server(&new, first), &["archive", "drill"]).contains("passed: 2 keys"));
    let (status, listed) = place.tool(&["list"]);
    assert!(status == Some(0) && listed.contains("cluster_count=2\n"), "{listed}");
    assert_eq!(listed.matches("restored_from=none").count(), 1, "{listed}");

    // Settings that are left from this rebuild do not bring back the cluster before it.
    let origins = listed.lines().filter_map(|line| line.strip_prefix("restored_from=")?.split_once(" at "));
    let old_id = origins.map(|(id, _)| id).next().unwrap();
    let elsewhere = Place::new();
    let again = |archive: &str, more: &[&str]| {
        let flags = ["--archive", archive, "--archive-key-file", &place.key, "--restore-cluster", old_id];
        Server::start(&[&flags[..], &restore, more].concat())
    };
    succeed(&again(&elsewhere.location, &[]).unwrap(), &["archive", "flush"]);
    for archive in [&place.location, &elsewhere.location] {
        let refusal = format!("{:#}", again(archive, &[]).unwrap_err());
        assert!(refusal.contains("may have superseded"), "{refusal}");
    }
    again(&place.location, &["--archive-shared"]).unwrap();
}

#[test]
fn a_follower_with_another_key_shows_that_before_it_leads() {
    let place = Place::new();
    let mut cluster = Cluster::start(3, &[&place.flags()[..], &["--metrics-bind", "127.0.0.1:0"]].concat());
    cluster.set("key", b"1");
    let (leader, followers) = cluster.roles();
    succeed(server(&cluster, leader), &["archive", "flush"]);
    let node = &mut cluster.nodes[followers[0]];
    node.kill();
    node.replace_flag("--archive-key-file", &place.other_key);
    node.start();
    let reachable = |node| metric(server(&cluster, node), "vaylix_archive_reachable");
    until("the follower notices", || reachable(followers[0]).filter(|value| value == "0"));
    assert_eq!([reachable(leader), reachable(followers[1])], [Some("1".into()), Some("1".into())]);
    cluster.expect_everywhere("key", b"1");
}

#[test]
fn a_single_server_exports_a_prefix_drills_and_is_rebuilt() {
    let place = Place::new();
    let old = Server::start(&[&place.flags()[..], &["--metrics-bind", "127.0.0.1:0"]].concat()).unwrap();
    succeed(&old, &["prefix", "set", "shop/", "--history", "90d"]);
    for key in ["shoes", "shop/a", "shop/b", "shopping"] {
        succeed(&old, &["key", "put", key, "old"]);
    }
    let time = newest_time(&old);
    succeed(&old, &["key", "put", "shop/a", "new"]);
    // A drill has the keys of its server, whatever has become of their files.
    let moved = place.root.path().join("moved");
    fs::rename(&place.key, &moved).unwrap();
    assert!(succeed(&old, &["archive", "drill"]).contains("passed: 4 keys"));
    fs::rename(&moved, &place.key).unwrap();

    let file = place.root.path().join("old.json");
    let export =
        |prefix| place.tool(&["export", "--at", &time, "--prefix", prefix, "--to", file.to_str().unwrap()]);
    assert!(export("typo/").1.contains("no keys with the prefix") && !file.exists());
    assert!(export("shop/").1.contains("keys=2\n"));
    assert_eq!(fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
    let exported = fs::read_to_string(&file).unwrap();
    assert_eq!(exported.matches(r#""value_base64":"b2xk""#).count(), 2, "{exported}");
    assert_eq!((export("").0, fs::read_to_string(&file).unwrap()), (Some(1), exported));

    let late = place.tool(&["export", "--at", "0s", "--to", moved.to_str().unwrap()]);
    assert!(late.1.contains("the archive ends at") && !moved.exists(), "{late:?}");

    let local = place.tool(&["export", "--at", "2020-01-01 08:00", "--to", moved.to_str().unwrap()]);
    assert!(local.0 == Some(2) && local.1.contains("has no zone") && !moved.exists(), "{local:?}");

    let (status, said) = place.tool(&["verify", "--drill-memory-bytes", "1"]);
    assert_eq!(status, Some(3), "a drill ends itself at its limit: {said}");

    let restore = |key| ["--restore-from", &place.location, "--archive-key-file", key];
    let data = place.root.path().join("data");
    let refusal = format!("{:#}", Server::start_in(&data, &restore(&place.other_key)).unwrap_err());
    assert!(refusal.contains("ENG-008"), "{refusal}");
    let new = Server::start_in(&data, &restore(&place.key)).unwrap();
    assert!(succeed(&new, &["key", "get", "shop/a", "--raw"]).starts_with("new"));
    let history = ["key", "history", "shop/a"];
    assert_eq!(succeed(&new, &history), succeed(&old, &history));
    assert_eq!(ctl(&new, &["archive", "status"]).0, Some(1), "it has no archive of its own");
    assert!(ctl(&new, &["archive", "flush"]).1.contains("SRV-104"));

    succeed(&old, &["key", "put", "shop/c", "new"]);
    let apply = ["--format", "backup", "--strip", "shop/", "--prefix", "shop/", "--prune", "--yes"];
    succeed(&old, &[&["key", "apply", file.to_str().unwrap()], &apply[..]].concat());
    assert!(succeed(&old, &["key", "get", "shop/a", "--raw"]).starts_with("old"));
    assert_eq!(ctl(&old, &["key", "get", "shop/c"]).0, Some(1));
    succeed(&old, &["archive", "flush"]);

    let folder = fs::read_dir(place.root.path().join("archive")).unwrap().next().unwrap().unwrap().path();
    let log = fs::read_dir(folder.join("log")).unwrap().map(|entry| entry.unwrap().path());
    fs::write(log.max().unwrap(), "damaged").unwrap();
    let (status, said) = ctl(&old, &["archive", "drill"]);
    assert!(status == Some(1) && said.contains("failed: ") && said.contains("is damaged"), "{said}");
    for name in ["vaylix_archive_drill_failed", "vaylix_archive_gaps_total"] {
        assert_eq!(metric(&old, name).unwrap(), "1", "{name}");
    }
    succeed(&old, &["archive", "drill"]);
    assert_eq!(metric(&old, "vaylix_archive_drill_skipped").unwrap(), "0");
}

#[test]
fn an_archive_leaves_room_on_its_disk() {
    let Some(mount) = Mount::new(2) else { return };
    let place = Place::new();
    fs::create_dir(mount.data_dir()).unwrap();
    let location = format!("file://{}", mount.data_dir().display());
    let flags = ["--archive", &location, "--archive-key-file", &place.key, "--metrics-bind", "127.0.0.1:0"];
    let server = Server::start(&flags).unwrap();
    let mut connection = Connection::login(server.address()).unwrap();
    let refusal = (0..12).find_map(|number| {
        let mut value = vec![0; 200_000];
        getrandom::fill(&mut value).unwrap();
        connection.call(&set_command(&format!("key{number}"), value)).unwrap().unwrap();
        Some(ctl(&server, &["archive", "flush"])).filter(|(status, _)| *status != Some(0))
    });
    assert!(refusal.unwrap().1.contains("nearly full"));
    let (status, said) = ctl(&server, &["archive", "drill"]);
    assert!(status == Some(1) && said.contains("did not cover the latest writes"), "{said}");
    let (_, said) = ctl(&server, &["archive", "status"]);
    assert!(said.contains("was skipped: it did not cover the latest writes"), "{said}");
    assert_eq!(metric(&server, "vaylix_archive_drill_skipped").unwrap(), "1");
    fs::write(mount.ballast(), vec![0; 200_000]).unwrap();
}

#[test]
fn settings_that_cannot_work_are_refused_before_any_request() {
    let place = Place::new();
    let (key, data) = (&*place.key, place.root.path().join("data"));
    let within = format!("file://{}/archive", data.display());
    let s3 =
        ["--archive", "s3://bucket", "--archive-endpoint", "http://127.0.0.1:1", "--archive-key-file", key];
    for (arguments, expected) in [
        (vec!["--archive", &place.location], "--archive-key-file"),
        (vec!["--archive", &within, "--archive-key-file", key], "inside the data directory"),
        (vec!["--archive", "/mnt/archive"], "file:///DIRECTORY"),
        (vec!["--restore-at", "1h"], "--restore-from"),
        (vec!["--restore-from", &place.location, "--restore-at", "9999-01-01T00:00Z"], "in the future"),
        (vec!["--archive-drill-hours", "90min"], "whole number of hours"),
        (s3.to_vec(), "AWS_ACCESS_KEY_ID"),
        ([&s3[..], &["--archive-credentials", "web-identity"]].concat(), "AWS_ROLE_ARN"),
    ] {
        let mut command = SERVER.command().unwrap();
        command
            .env_clear()
            .args(["--port", "0", "--disable-admin", "--data-dir"])
            .arg(&data)
            .args(&arguments);
        let (status, said) = output(&mut command);
        assert!(status == Some(2) && said.contains(expected), "{arguments:?}: {said}");
        assert!(!data.exists(), "{arguments:?}");
    }
}

#[test]
fn provisioned_settings_keep_their_archive_through_a_change_to_tls() {
    let place = Place::new();
    let dir = place.root.path().join("shared");
    let provision = |more: &[&str]| {
        output(
            SERVER.command().unwrap().args(["provision", "--tls-host", "n1", "--dir"]).arg(&dir).args(more),
        )
        .0
    };
    for more in [&["plain", "--archive", &place.location][..], &["plain"], &["tls"]] {
        assert_eq!(provision(&[&["--settings"], more].concat()), Some(0));
        let listed = output(
            SERVER.command().unwrap().arg("--config").arg(dir.join("n1.toml")).args(["archive", "list"]),
        );
        let is_empty = listed.1.starts_with("cluster_count=0\n") && listed.1.contains("has no archive");
        assert!(listed.0 == Some(0) && is_empty, "{listed:?}");
    }
    assert_eq!(provision(&["--settings", "plain", "--archive", "s3://other"]), Some(1));
}

#[test]
fn a_rebuilt_cluster_takes_the_password_of_its_settings() {
    let place = Place::new();
    let old = Cluster::start(3, &place.flags());
    succeed(server(&old, old.leader()), &["archive", "flush"]);
    drop(old);
    let rebuild = ["--restore-from", &place.location, "--password", "the-new-password"];
    let mut new = Cluster::prepare(3, &[&place.flags()[..], &rebuild].concat());
    new.start_all();
    for node in &new.nodes {
        until("the new password holds", || {
            assert!(node.try_login().is_none(), "the password of the archive never works");
            node.try_login_as("vaylix", "the-new-password")
        });
    }
}

#[test]
fn a_node_that_never_had_the_mount_begins_no_second_archive() {
    let mounted = Place::new();
    let bare = Place::new();
    // One path that leads to another directory on the last node.
    let flags = ["--archive", "file:///proc/self/cwd/archive", "--archive-key-file", &mounted.key];
    let mut cluster = Cluster::prepare(3, &flags);
    for place in [&mounted, &bare] {
        let folder = place.root.path();
        let server = SERVER.path().unwrap();
        let script = format!("#!/bin/sh\ncd '{}' && exec '{}' \"$@\"\n", folder.display(), server.display());
        fs::write(folder.join("start"), script).unwrap();
        fs::set_permissions(folder.join("start"), fs::Permissions::from_mode(0o755)).unwrap();
    }
    for (node, place) in cluster.nodes.iter_mut().zip([&mounted, &mounted, &bare]) {
        node.add_flags(&[&format!("{PROGRAM}{}/start", place.root.path().display())]);
    }
    cluster.start_all();
    cluster.set("k", b"v");
    succeed(server(&cluster, cluster.leader()), &["archive", "flush"]);
    succeed(server(&cluster, cluster.leader()), &["leader", "transfer", "n3", "--yes"]);
    cluster.set("k", b"w");
    let (status, said) = ctl(server(&cluster, 2), &["archive", "flush"]);
    assert!(status != Some(0) && said.contains("mount the directory again"), "{said}");
    assert_eq!(fs::read_dir(bare.root.path().join("archive")).unwrap().count(), 0);
}

#[test]
fn a_node_that_is_restored_from_a_disk_names_the_later_writes_of_the_archive() {
    for is_older in [true, false] {
        let place = Place::new();
        let mut old = Server::start(&place.flags()).unwrap();
        let sequences = ["old", "new"].map(|value| {
            let mut client = Connection::login(old.address()).unwrap();
            client.call(&set_command("limit", value)).unwrap().unwrap();
            client.entries(&vaylix_proto::Command::Info).unwrap()["storage.last_applied_sequence"].clone()
        });
        succeed(&old, &["archive", "flush"]);
        old.kill().unwrap();
        let target = place.root.path().join("restored");
        let mut restore = SERVER.command().unwrap();
        restore.args(["pitr", "restore", "--to-sequence", &sequences[usize::from(!is_older)]]);
        let (status, said) =
            output(restore.arg("--source-dir").arg(old.data_dir()).arg("--target-dir").arg(&target));
        assert_eq!(status, Some(0), "{said}");

        let new = Server::start_in(&target, &place.flags()).unwrap();
        succeed(&new, &["archive", "flush"]);
        let said = succeed(&new, &["archive", "status"]);
        assert_eq!(said.contains("later writes"), is_older, "{said}");
        let (status, said) = place.tool(&["verify"]);
        assert_eq!(status, Some(0), "the new cluster follows the old one, so no id is needed: {said}");
    }
}

#[test]
fn a_rebuild_revives_no_password_that_the_settings_had_replaced() {
    const RETIRED: &str = "sample-old-111";
    const PRESENT: &str = "sample-new-222";
    for count in [1, 3] {
        let place = Place::new();
        let login = ["--user", "vaylix", "--password", RETIRED, "--auth-failure-limit", "100000"];
        let flags = [&place.flags()[..], &login].concat();
        let mut old = Cluster::prepare(1, &flags);
        for password in [RETIRED, PRESENT] {
            old.nodes[0].replace_flag("--password", password);
            old.start_all();
            until(password, || old.nodes[0].try_login_as("vaylix", password));
            let mut flush =
                program(&admin_address(server(&old, 0)), &["archive", "flush", "--user", "vaylix"]);
            assert_eq!(output(flush.env("VAYLIX_PASSWORD", password)).0, Some(0));
            old.kill(0);
        }

        let mut new = Cluster::prepare(count, &[&flags[..], &["--restore-from", &place.location]].concat());
        // The second start shows that the first has not only delayed the change.
        for _ in 0..2 {
            new.start_all();
            for node in &new.nodes {
                until("the present password holds", || {
                    assert!(node.try_login_as("vaylix", RETIRED).is_none(), "the retired password works");
                    node.try_login_as("vaylix", PRESENT)
                });
            }
            (0..count).for_each(|node| new.kill(node));
        }
    }
}

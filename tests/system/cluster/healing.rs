//! Members with a flipped bit repair themselves, and change nothing where that would not be safe.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use vaylix_proto::{Command, Reply};
use vaylix_testkit::noise::noise;
use vaylix_testkit::wire::{Connection, set_command};
use vaylix_testkit::{Mount, http};

use crate::disks::stop_and_move;
use crate::support::{Cluster, FAST_ELECTIONS, Node, SLOW_ELECTIONS, until};

const REJOIN: &str = "--cluster-rejoin-after-damage";

/// Within the records of a segment, and within the content of the other files.
const IN_RECORDS: u64 = 700;
const IN_CONTENT: u64 = 130;

pub(crate) fn flip(path: &Path, offset: u64) {
    let file = fs::File::options().read(true).write(true).open(path).unwrap();
    let mut byte = [0];
    file.read_exact_at(&mut byte, offset).unwrap();
    file.write_all_at(&[byte[0] ^ 4], offset).unwrap();
}

fn active_segment(dir: &Path) -> PathBuf {
    let mut paths = fs::read_dir(dir.join("wal")).unwrap().map(|file| file.unwrap().path());
    paths.find(|path| path.file_name().unwrap().to_str().unwrap().starts_with("active")).unwrap()
}

/// The content of each file, without those that every start may change.
fn files(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut found = BTreeMap::new();
    for path in fs::read_dir(dir).unwrap().map(|file| file.unwrap().path()) {
        if path.is_dir() {
            found.extend(files(&path));
        } else if !path.ends_with("LOCK") && path.extension().is_none_or(|extension| extension != "tmp") {
            found.insert(path.clone(), fs::read(path).unwrap());
        }
    }
    found
}

fn metric(node: &Node, name: &str) -> f64 {
    let authorization = http::basic("vaylix", "vaylix");
    let address = node.server.as_ref().unwrap().admin_address().unwrap();
    let page = http::request(address, "GET", "/metrics", &[("authorization", &authorization)], b"").unwrap();
    let value = page.text().lines().find_map(|line| line.strip_prefix(name)?.trim().parse().ok());
    value.unwrap()
}

/// Waits for the audit event of a repair, and checks the metric of its alert.
fn expect_report(node: &Node, method: &str, file: &str) {
    let is_reported = |line: &str| ["storage_repaired", method, file].iter().all(|word| line.contains(word));
    until("the audit event", || {
        fs::read_to_string(node.dir().join("audit.log")).unwrap().lines().any(is_reported).then_some(())
    });
    assert!(metric(node, "vaylix_storage_repaired_timestamp_seconds ") > 0.0);
}

/// Ends the writer also when the test fails.
struct StopOnDrop<'a>(&'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

#[test]
fn a_member_that_cannot_start_rejoins_while_a_client_writes() {
    let mut cluster =
        Cluster::start(3, &[&SLOW_ELECTIONS[..], &[REJOIN, "--wal-segment-size-bytes", "1048576"]].concat());
    let addresses: Vec<_> = cluster.nodes.iter().map(|node| node.address).collect();
    let is_over = AtomicBool::new(false);
    let acknowledged = AtomicU64::new(0);
    let key = |number: u64| format!("key:{number}");
    let write = || {
        for address in addresses.iter().cycle().take_while(|_| !is_over.load(Ordering::Relaxed)) {
            let Ok(mut connection) = Connection::login(*address) else { continue };
            let next = || set_command(&key(acknowledged.load(Ordering::Relaxed)), "v");
            while !is_over.load(Ordering::Relaxed) && matches!(connection.call(&next()), Ok(Ok(_))) {
                acknowledged.fetch_add(1, Ordering::Relaxed);
                std::thread::sleep(Duration::from_millis(50));
            }
            std::thread::sleep(Duration::from_millis(50));
        }
    };
    let await_writes = || {
        let goal = acknowledged.load(Ordering::Relaxed) + 3;
        until("more writes", || (acknowledged.load(Ordering::Relaxed) >= goal).then_some(()));
    };
    std::thread::scope(|scope| {
        let _stop = StopOnDrop(&is_over);
        scope.spawn(write);
        for name in ["snapshot.bin", "manifest.bin", "vote.bin", "active"] {
            let victim = if ["snapshot.bin", "manifest.bin"].contains(&name) {
                // Only the leader takes a snapshot on request.
                until("a snapshot", || {
                    let leader = cluster.find_leader()?;
                    cluster.nodes[leader].call(&Command::Save).ok().map(|_| leader)
                })
            } else {
                await_writes();
                cluster.followers()[0]
            };
            let member = cluster.nodes[victim].name.clone();
            let earlier_id = until("it has one id", || cluster.id_of(&member));
            cluster.kill(victim);
            let dir = cluster.nodes[victim].dir().to_owned();
            let path = if name == "active" { active_segment(&dir) } else { dir.join(name) };
            flip(&path, if name == "active" { 20 } else { IN_CONTENT });
            let damaged = fs::read(&path).unwrap();

            let node = &mut cluster.nodes[victim];
            node.start();
            let log = node.server.as_ref().unwrap().startup_log();
            assert!(
                log.iter().any(|line| line.contains("storage repaired") && line.contains(name)),
                "{log:#?}"
            );
            until("it is ready", || (node.health().get("ready")? == "true").then_some(()));
            expect_report(node, "rejoin", name);
            let kept = dir.join("damaged").join(path.strip_prefix(&dir).unwrap());
            assert!(fs::read(kept).unwrap() == damaged, "{name}");
            assert!(metric(node, "vaylix_storage_files_set_aside ") > 0.0);
            fs::remove_dir_all(dir.join("damaged")).unwrap();
            until("the alert ends", || (metric(node, "vaylix_storage_files_set_aside ") < 1.0).then_some(()));
            assert_ne!(until("it has one id", || cluster.id_of(&member)), earlier_id);
            await_writes();
        }
    });
    cluster.set("last", b"v");
    cluster.expect_everywhere("last", b"v");
    for node in &cluster.nodes {
        let mut connection = node.login();
        for number in 0..acknowledged.load(Ordering::Relaxed) {
            let value = connection.call(&Command::Get { key: key(number).into() }).unwrap();
            assert_eq!(value, Ok(Reply::Value("v".into())), "{} lacks key {number}", node.name);
        }
    }
}

#[test]
fn a_running_member_finds_and_repairs_damage_on_its_schedule() {
    let mut cluster = Cluster::start(3, &[]);
    let victim = cluster.followers()[0];
    cluster.nodes[victim].stop();
    cluster.nodes[victim].add_flags(&["--storage-verify-interval-seconds", "1"]);
    cluster.nodes[victim].start();
    cluster.set("k", b"v");
    let node = &mut cluster.nodes[victim];
    node.expect("k", b"v");
    flip(&active_segment(node.dir()), IN_RECORDS);
    expect_report(node, "memory", "active");
    for name in ["snapshot.bin", "manifest.bin", "vote.bin"] {
        flip(&node.dir().join(name), IN_CONTENT);
        expect_report(node, "memory", name);
    }
    let log_line = node.server.as_ref().unwrap().wait_for_log("storage repaired").unwrap();
    assert!(log_line.contains("ENG-007"), "{log_line}");
    until("only the old segment is left", || {
        (metric(node, "vaylix_storage_findings ") <= metric(node, "vaylix_storage_history_findings "))
            .then_some(())
    });
    node.kill();
    node.start();
    node.expect("k", b"v");
}

/// Starts the node, and checks that it refuses with this advice and changes no file.
pub(crate) fn expect_refusal(node: &mut Node, advice: &str) {
    let before = files(node.dir());
    let refusal = node.try_start().unwrap_err().to_string();
    assert!(refusal.contains(advice), "{refusal}");
    assert!(files(node.dir()) == before, "files have changed: {refusal}");
}

#[test]
fn no_file_changes_with_a_wrong_key_a_newer_format_an_earlier_rejoin_or_a_damaged_majority() {
    let keys = tempfile::tempdir().unwrap();
    let [right, wrong] = ["1", "2"].map(|digit| {
        let path = keys.path().join(digit);
        fs::write(&path, format!("{digit:0>64}")).unwrap();
        path.to_str().unwrap().to_owned()
    });
    let flags = [REJOIN, "--kek-file", &right, "--wal-segment-size-bytes", "1048576"];
    let mut cluster = Cluster::start(3, &[&FAST_ELECTIONS[..], &flags].concat());
    cluster.set("k", b"v");
    cluster.expect_everywhere("k", b"v");
    cluster.kill(0);
    let node = &mut cluster.nodes[0];
    let vote = node.dir().join("vote.bin");
    let intact = fs::read(&vote).unwrap();

    let mut newer = intact.clone();
    newer[8] += 1;
    let (content, checksum) = newer.split_last_chunk_mut().unwrap();
    *checksum = crc32fast::hash(content).to_le_bytes();
    fs::write(&vote, newer).unwrap();
    expect_refusal(node, "start that release");
    // A start finds this damage before it reads the vote.
    let manifest = node.dir().join("manifest.bin");
    let earlier = fs::read(&manifest);
    fs::write(&manifest, [0; 200]).unwrap();
    expect_refusal(node, "start that release");
    earlier.map_or_else(|_| fs::remove_file(&manifest), |content| fs::write(&manifest, content)).unwrap();

    fs::write(&vote, &intact).unwrap();
    flip(&vote, IN_CONTENT);
    node.replace_flag("--kek-file", &wrong);
    expect_refusal(node, "specify the correct key");
    node.replace_flag("--kek-file", &right);

    fs::create_dir(node.dir().join("damaged")).unwrap();
    fs::write(node.dir().join("damaged/vote.bin"), &intact).unwrap();
    expect_refusal(node, "replace the disk");
    fs::remove_dir_all(node.dir().join("damaged")).unwrap();

    cluster.kill(1);
    flip(&cluster.nodes[1].dir().join("vote.bin"), IN_CONTENT);
    std::thread::scope(|scope| {
        for node in &mut cluster.nodes[..2] {
            scope.spawn(|| expect_refusal(node, "quorum loss procedure"));
        }
    });
}

#[test]
fn files_of_another_cluster_stay_in_place_although_their_vote_is_unreadable() {
    let flags = [REJOIN, "--wal-segment-size-bytes", "1048576"];
    let mut other = Cluster::start(3, &flags);
    other.set("k", b"v");
    other.expect_everywhere("k", b"v");
    for node in 0..3 {
        other.kill(node);
    }
    let dir = other.nodes[0].dir();
    assert!(!dir.join("snapshot.bin").exists(), "a snapshot would tell the clusters apart");
    flip(&dir.join("vote.bin"), IN_CONTENT);

    let mut cluster = Cluster::start(3, &flags);
    let follower = cluster.followers()[0];
    cluster.kill(follower);
    cluster.nodes[follower].move_to(dir.to_owned());
    expect_refusal(&mut cluster.nodes[follower], "writes that the leader lacks");
}

#[test]
fn a_member_that_has_set_its_files_aside_bootstraps_no_cluster_with_empty_nodes() {
    // The first seed bootstraps a cluster, and the others have to keep it from that.
    for (set_aside, reason) in [(0, "has set its damaged files aside"), (2, "still has the data")] {
        let mut cluster = Cluster::prepare(3, &[]);
        let damaged = cluster.nodes[set_aside].dir().join("damaged");
        fs::create_dir_all(&damaged).unwrap();
        fs::write(damaged.join("cause.txt"), "a flipped bit").unwrap();
        cluster.start_all();
        let first = cluster.nodes[0].server.as_ref().unwrap();
        if !first.startup_log().iter().any(|line| line.contains(reason)) {
            first.wait_for_log(reason).unwrap();
        }
        assert_eq!(cluster.find_leader(), None);
    }
}

#[test]
fn a_full_member_names_the_files_that_it_has_set_aside() {
    let Some(mount) = Mount::new(16) else { return };
    let mut cluster = Cluster::start(3, &[REJOIN, "--wal-segment-size-bytes", "1048576"]);
    let small = cluster.followers()[0];
    stop_and_move(&mut cluster.nodes[small], &mount);
    flip(&mount.data_dir().join("vote.bin"), IN_CONTENT);
    cluster.nodes[small].start();
    cluster.set("k", b"v");
    cluster.nodes[small].expect("k", b"v");
    let mut numbers = 0..;
    until("an error that names the directory", || {
        mount.fill();
        if cluster.nodes[small].health().get("reason").is_none_or(|reason| reason != "disk_full") {
            let number = numbers.next()?;
            cluster.set(&format!("k{number}"), &noise(200_000, number));
        }
        cluster
            .log(small)
            .iter()
            .any(|line| line.contains("disk full") && line.contains("/damaged"))
            .then_some(())
    });
}

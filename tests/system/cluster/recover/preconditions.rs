//! What would fail after the commit is refused before it, and the cluster keeps serving.

use std::fs;
use std::path::{Path, PathBuf};

use vaylix_testkit::process::isolated;
use vaylix_testkit::{Mount, binary, scratch, skip};

use super::steps::{
    REFUSED, assert_untouched, expect_one_cluster, last_change, recover, replaced_count, start, write,
};
use crate::disks::stop_and_move;
use crate::support::until;

/// A directory that is mounted on itself. It keeps its device number, but rename(2) no longer leaves it.
struct BindMount(PathBuf);

impl BindMount {
    fn new(directory: &Path) -> Option<Self> {
        let mounted = isolated("mount").arg("--bind").args([directory, directory]).output();
        if mounted.as_ref().is_ok_and(|output| output.status.success()) {
            return Some(Self(directory.to_owned()));
        }
        skip::report(format_args!("no directory could be mounted: {mounted:?}"));
        None
    }
}

impl Drop for BindMount {
    fn drop(&mut self) {
        let unmounted = isolated("umount").arg("--lazy").arg(&self.0).status();
        assert!(unmounted.is_ok_and(|status| status.success()) || std::thread::panicking());
    }
}

#[test]
fn a_node_that_could_not_restart_or_move_its_files_stops_no_cluster() {
    let files = scratch::directory().unwrap();
    let programs = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let [kek, settings, away] = ["kek", "vaylix.toml", "away"].map(|name| files.path().join(name));
    let program = programs.path().join("vaylix");
    let right_kek = "0123456789abcdef".repeat(4);
    fs::write(&kek, &right_kek).unwrap();
    fs::write(&settings, "").unwrap();
    assert!(isolated("cp").arg(binary::SERVER.path().unwrap()).arg(&program).status().unwrap().success());

    let mut cluster = start(3, &["--kek-file", kek.to_str().unwrap()]);
    cluster.nodes[0].stop();
    cluster.use_program(0, Some(&program));
    cluster.nodes[0].add_flags(&["--config", settings.to_str().unwrap()]);
    cluster.nodes[0].start();
    write(&cluster, b"old");
    let arguments = format!("--at {} --from n2 --yes", last_change(&cluster));
    write(&cluster, b"mistake");
    let expect_refusal = |causes: &[&str]| recover(&cluster.nodes[1], &arguments).fails(REFUSED, causes);

    let moved = programs.path().join("moved");
    fs::rename(&program, &moved).unwrap();
    expect_refusal(&["n1 cannot", "cannot execute", program.to_str().unwrap()]);
    fs::rename(&moved, &program).unwrap();

    fs::write(&settings, "no-such-setting = 1").unwrap();
    expect_refusal(&["n1 cannot", "no-such-setting"]);
    fs::write(&settings, format!("password-file = {away:?}")).unwrap();
    expect_refusal(&["n1 cannot", away.to_str().unwrap()]);
    fs::write(&settings, "").unwrap();

    fs::rename(&kek, &away).unwrap();
    expect_refusal(&["could not start again", kek.to_str().unwrap()]);
    fs::write(&kek, "fedcba9876543210".repeat(4)).unwrap();
    expect_refusal(&["could not start again", kek.to_str().unwrap()]);
    fs::write(&kek, &right_kek).unwrap();

    let replaced = cluster.data_dir(2).join("replaced");
    fs::create_dir(&replaced).unwrap();
    for directory in [cluster.data_dir(2).join("wal"), replaced.clone()] {
        let Some(_mount) = BindMount::new(&directory) else { break };
        expect_refusal(&["n3 cannot", &format!("{} is on another mount", directory.display())]);
    }
    fs::remove_dir(replaced).unwrap();
    assert_untouched(&cluster);
    expect_one_cluster(&cluster, b"mistake");

    recover(&cluster.nodes[1], &arguments).ok();
    expect_one_cluster(&cluster, b"old");
}

#[test]
fn a_source_that_cannot_store_the_request_can_be_stopped_after_the_error() {
    let mut cluster = start(3, &[]);
    let source = cluster.leader();
    let node = &cluster.nodes[source];
    let arguments = format!("--at {} --from {} --yes", last_change(&cluster), node.name);
    write(&cluster, b"mistake");

    // The source stores the request after it has reserved the other nodes.
    fs::create_dir(node.dir().join("recovery.request.tmp")).unwrap();
    recover(node, &arguments).fails(REFUSED, &["nothing was changed", "recovery.request"]);
    cluster.kill(source);

    expect_one_cluster(&cluster, b"mistake");
}

#[test]
#[ignore = "run by `tests/slow recover`"]
fn old_files_are_cleaned_on_a_disk_without_room_for_an_empty_file() {
    let Some(mount) = Mount::of_xfs() else { return };
    let mut cluster = start(3, &[]);
    stop_and_move(&mut cluster.nodes[0], &mount);
    cluster.nodes[0].start();
    write(&cluster, b"old");
    recover(&cluster.nodes[0], &format!("--at {} --yes", last_change(&cluster))).ok();

    mount.fill();
    let file = cluster.data_dir(0).join("empty");
    until("the disk has no room for a file", || {
        let created = fs::File::create(&file).and_then(|_| fs::remove_file(&file));
        mount.fill();
        created.err()
    });
    recover(&cluster.nodes[0], "--clean --yes").ok();
    assert_eq!(replaced_count(&cluster.nodes[0]), 0);
}

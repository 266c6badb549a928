//! A sample of the recovery matrix with the real program: exit status 1, one line with the code and the file on standard
//! error, and a directory that is as it was. The whole matrix is a test of the node.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use tempfile::TempDir;
use vaylix_proto::{Command, Reply};
use vaylix_testkit::Server;
use vaylix_testkit::wire::{Connection, set, set_command};

use crate::support::run_server;

type Files = BTreeMap<PathBuf, Vec<u8>>;
type Change<'a> = &'a dyn Fn(&mut Vec<u8>);

fn files(root: &Path) -> Files {
    let mut files = Files::new();
    for directory in [root.to_owned(), root.join("wal"), root.join("snapshots")] {
        let Ok(entries) = std::fs::read_dir(directory) else { continue };
        for entry in entries {
            let path = entry.unwrap().path();
            // The lock names the last process, for people only; temporary files are no part of the data.
            if path.is_file() && !path.ends_with("LOCK") && path.extension().is_none_or(|e| e != "tmp") {
                files.insert(path.strip_prefix(root).unwrap().to_owned(), std::fs::read(&path).unwrap());
            }
        }
    }
    files
}

#[test]
fn missing_or_damaged_files_prevent_the_start_with_their_code_and_are_not_changed() {
    let parent = TempDir::new().unwrap();
    let data_dir = parent.path().join("data");
    let flags = ["--wal-segment-size-bytes", "65536", "--wal-retain-segments", "2"];
    let mut running = Server::start_in(&data_dir, &flags).unwrap();
    let mut connection = Connection::login(running.address()).unwrap();
    for number in 0..20 {
        let set = set_command(&format!("k{number}"), vec![b'v'; 10_000]);
        assert_eq!(connection.call(&set).unwrap(), Ok(Reply::Ok));
    }
    assert_eq!(connection.call(&Command::Save).unwrap(), Ok(Reply::Ok));
    assert_eq!(connection.call(&set_command("after", vec![b'v'; 70_000])).unwrap(), Ok(Reply::Ok));
    // A clean stop might take a snapshot, and what that covers is not read.
    running.kill().unwrap();
    let good = files(&data_dir);
    let segments: Vec<_> = good.keys().filter(|name| name.extension().is_some_and(|e| e == "wal")).collect();
    assert!(segments.len() >= 3, "{segments:?}");
    let flip = |content: &mut Vec<u8>| {
        let middle = content.len() / 2;
        content[middle] ^= 1;
    };
    let last = segments[segments.len() - 1].to_str().unwrap();
    let rows: [(&str, &str, Option<Change<'_>>); 10] = [
        ("keyring.bin", "ENG-009", None),
        ("keyring.bin", "ENG-007", Some(&flip)),
        ("manifest.bin", "ENG-007", Some(&flip)),
        ("snapshot.bin", "ENG-007", None),
        ("snapshot.bin", "ENG-009", Some(&|content| content.fill(0))),
        ("vote.bin", "ENG-007", None),
        ("wal/origin.bin", "ENG-014", None),
        (last, "ENG-007", Some(&flip)),
        (last, "ENG-014", Some(&|content| content.truncate(4096))),
        // Before the node starts, which would change the directory.
        ("audit.log", "SRV-028", Some(&|content| content[20] ^= 1)),
    ];
    for (name, code, change) in rows {
        for (file, content) in &good {
            std::fs::write(data_dir.join(file), content).unwrap();
        }
        match change {
            None => std::fs::remove_file(data_dir.join(name)).unwrap(),
            Some(change) => {
                let mut content = good[Path::new(name)].clone();
                change(&mut content);
                std::fs::write(data_dir.join(name), content).unwrap();
            }
        }
        let before = files(&data_dir);
        let (output, status) = run_server(&data_dir, &flags);
        assert_eq!(status, Some(1), "{name}: {output}");
        let refusal = output.lines().find(|line| line.starts_with(&format!("[{code}] ")));
        let refusal = refusal.unwrap_or_else(|| panic!("{name}: no {code} in {output}"));
        // The refusal of an audit log has a form of its own, and a warning before it names the file.
        let named = if code == "SRV-028" { &output } else { refusal };
        assert!(named.contains(Path::new(name).file_name().unwrap().to_str().unwrap()), "{named}");
        assert!(files(&data_dir) == before, "{name}: the directory was changed");
    }
}

#[test]
fn unusable_paths_prevent_the_start_and_nothing_is_changed() {
    let parent = TempDir::new().unwrap();
    let data_dir = parent.path().join("data");
    let mut running = Server::start_in(&data_dir, &[]).unwrap();
    set(running.address(), "k", b"v").unwrap();
    running.kill().unwrap();
    let before = files(&data_dir);
    let plain_file = parent.path().join("file");
    std::fs::write(&plain_file, "").unwrap();
    let wal = data_dir.join("wal");
    let text = |path: &Path| path.to_str().unwrap().to_owned();
    for (flag, value, expected) in [
        ("--backup-dir", text(&data_dir), "ENG-011"),
        ("--backup-dir", text(&wal), "ENG-011"),
        ("--backup-dir", text(&plain_file), "ENG-002"),
        ("--audit-log-path", text(&plain_file.join("audit.log")), "SRV-004"),
        ("--audit-log-path", text(&data_dir), "SRV-004"),
    ] {
        let (output, status) = run_server(&data_dir, &[flag, &value]);
        assert_eq!(status, Some(1), "{output}");
        assert!(
            output.contains(&format!("[{expected}]")) && output.contains(&value),
            "{flag} {value}: {output}"
        );
        assert!(files(&data_dir) == before, "{flag} {value}: the directory was changed");
    }
    std::fs::remove_dir_all(&wal).unwrap();
    let (output, status) = run_server(&data_dir, &[]);
    assert_eq!(status, Some(1), "{output}");
    assert!(output.contains("[ENG-014]") && output.contains("the log was lost"), "{output}");
    assert!(!wal.exists(), "it is not made again");
}

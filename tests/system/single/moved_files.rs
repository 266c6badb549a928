//! All commands agree on what a data directory holds, also while its files are being moved.

use std::fs;
use std::path::Path;

use vaylix_testkit::outcome::{Outcome, outcome};
use vaylix_testkit::process::isolated;
use vaylix_testkit::{Server, scratch, wire};

use crate::support::vaylix;

const COMMANDS: [&str; 6] = ["verify", "rewrap-keys", "rotate-key", "pitr restore", "init", "recover"];

/// Each row has a state, and for each command the status and a part of its output.
const TABLE: [(&str, [(i32, &str); 6]); 5] = [
    ("present", [(0, ""), (0, ""), (0, ""), (0, ""), (1, "has data"), (0, "Dry run")]),
    ("kept", [(0, ""), (0, "replaced/0badcafe"), (0, ""), (0, ""), (1, "has data"), (0, "Dry run")]),
    (
        "being set aside",
        [
            (1, "moved its files to damaged/"),
            (1, "start the server"),
            (1, "start the server"),
            (0, "moved its files to damaged/"),
            (1, "has data"),
            (1, "Start it, and it continues"),
        ],
    ),
    (
        "committed",
        [
            (0, "a recovery replaced its files"),
            (1, "start the server"),
            (1, "start the server"),
            (0, "a recovery replaced its files"),
            (1, "has data"),
            (1, "Start it, and it continues"),
        ],
    ),
    (
        "without its keyring",
        [
            (1, "a recovery replaced its files"),
            (1, "start the server"),
            (1, "start the server"),
            (1, "a recovery replaced its files"),
            (1, "has data"),
            (1, "Start it, and it continues"),
        ],
    ),
];

fn put(data: &Path, name: &str, content: &str) {
    fs::create_dir_all(data.join(name).parent().unwrap()).unwrap();
    fs::write(data.join(name), content).unwrap();
}

fn move_into(data: &Path, name: &str, folder: &str) {
    fs::create_dir_all(data.join(folder)).unwrap();
    fs::rename(data.join(name), data.join(folder).join(name)).unwrap();
}

fn arrange(data: &Path, state: &str) {
    match state {
        "present" => put(data, "damaged/cause.txt", ""),
        "kept" => put(data, "replaced/0badcafe/keyring.bin", "old"),
        "being set aside" => {
            put(data, "rejoining", "a cause");
            move_into(data, "vote.bin", "damaged");
        }
        "committed" => put(data, "recovery.commit", "0badcafe\n"),
        _ => {
            put(data, "recovery.commit", "0badcafe\n");
            move_into(data, "keyring.bin", "replaced/0badcafe");
        }
    }
}

/// `home` has the settings of a node, and its directory `data`.
fn run(home: &Path, command: &str) -> Outcome {
    let [home, data, kek, target] =
        ["", "data", "kek", "target"].map(|name| home.join(name).display().to_string());
    outcome(vaylix(&match command {
        "verify" | "rotate-key" => vec!["storage", command, "--data-dir", &data],
        "rewrap-keys" => vec!["storage", command, "--data-dir", &data, "--new-kek-file", &kek],
        "pitr restore" => {
            vec!["pitr", "restore", "--source-dir", &data, "--target-dir", &target, "--to-time", "0s"]
        }
        // A node that has data cannot get a key-encryption key in this way.
        "init" => vec!["init", "--dir", &home, "--kek-file", &kek, "localhost"],
        _ => vec!["recover", "--data-dir", &data, "--from", "local", "--dry-run"],
    }))
}

#[test]
fn each_command_knows_whether_the_files_are_in_place() {
    let mut server = Server::start(&["--wal-segment-size-bytes", "65536"]).unwrap();
    wire::set(server.address(), "k", b"v").unwrap();
    server.kill().unwrap();

    let mut wrong = Vec::new();
    for (state, expected) in TABLE {
        for (command, (status, part)) in COMMANDS.into_iter().zip(expected) {
            let home = scratch::directory().unwrap();
            let data = home.path().join("data");
            assert!(isolated("cp").arg("-a").arg(server.data_dir()).arg(&data).status().unwrap().success());
            put(home.path(), "kek", &"0123456789abcdef".repeat(4));
            arrange(&data, state);

            let found = run(home.path(), command);
            let output = found.stdout + &found.stderr;
            let names_unused_folder = state == "present" && output.contains("damaged");
            if found.status != status || !output.contains(part) || names_unused_folder {
                wrong.push(format!("{state}, {command}: status {}: {output}", found.status));
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn a_standalone_server_starts_empty_only_if_no_old_file_holds_a_byte() {
    for (name, content, starts) in [
        ("damaged/cause.txt", "", true),
        ("damaged/vote.bin", "old", false),
        ("replaced/a/vote.bin", "old", false),
    ] {
        let data = scratch::directory().unwrap();
        put(data.path(), name, content);
        assert_eq!(Server::start_in(data.path(), &[]).is_ok(), starts, "{name}");
    }
}

//! Data that earlier releases wrote still opens, and has the same contents. The server raises older data
//! to feature level 8 before it serves.
//!
//! Each file in `data/released` holds data directories, backups or an archive, written by the release in its name.
//! Never change these files. Add new ones when a release adds a feature level or a format. Levels 1 and 2 were
//! released only as part of level 3.
//!
//! The `expected.json` in each file has a list of `cases`, and each case starts one server. In command lines,
//! `{home}` is the directory of the unpacked files.
//!
//! | Field | Meaning |
//! |---|---|
//! | `offline` | Subcommands of `vaylix` that must succeed before the server starts |
//! | `data_dir` | The data directory; by default an empty one |
//! | `server` | Options of the server |
//! | `vaylixctl` | A command that loads the data |
//! | `state` | The contents that the release reported, by [table](state::table) |
//! | `requests` | [Requests](Node::send), each with the `status` and the `response` that the release returned |

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod floor;
mod node;
mod state;

use std::fs;
use std::path::Path;

use serde_json::Value;
use vaylix_testkit::outcome::outcome;
use vaylix_testkit::process::isolated;
use vaylix_testkit::{binary, ctl, scratch};

use crate::node::{Node, PASSWORD, USER};

/// The lowest feature level at which a server serves.
const LEVEL_FLOOR: u64 = 8;

macro_rules! recordings {
    ($($test:ident: $file:literal,)*) => {
        $(#[test]
        fn $test() {
            check_recording($file);
        })*
    };
}

recordings! {
    a_node_of_level_0: "0.10-node",
    a_node_of_level_0_with_a_kek: "0.10-node-with-kek",
    a_node_of_level_3: "0.11-node",
    a_node_of_level_4: "0.12-node",
    a_node_of_level_5: "0.13-node",
    a_node_of_level_6: "0.14-node",
    a_node_of_level_7: "0.15-node",
    a_node_of_level_8: "0.18-node",
    a_node_of_release_0_19: "0.19-node",
    an_archive_of_level_4: "0.12-archive",
    an_archive_of_level_5: "0.13-archive",
    an_archive_of_level_6: "0.14-archive",
    an_archive_of_level_7: "0.15-archive",
    an_archive_of_level_8: "0.18-archive",
    an_archive_of_release_0_19: "0.19-archive",
    a_snapshot_and_an_archive_with_raw_frames: "0.19-uncompressed",
    a_request_that_restores_leased_keys: "0.19-rewound",
    a_rebuilt_cluster_with_kept_locks: "0.18-rebuilt",
    a_recovery_that_is_finished_requested_interrupted_or_undone: "0.17-recovered",
    a_restore_with_distinct_creation_revisions: "0.18-restored",
    an_import_with_leases_and_a_raised_revision: "0.14-imported",
    backups_of_level_0: "0.10-backups",
    backups_of_level_3: "0.11-backups",
    backups_of_level_4: "0.12-backups",
    backups_of_level_5: "0.13-backups",
    backups_of_level_6: "0.14-backups",
    backups_of_level_7: "0.15-backups",
    backups_of_level_8: "0.18-backups",
    backups_of_release_0_19: "0.19-backups",
    saved_prefixes_and_an_etcd_snapshot_of_level_5: "0.13-saved",
    saved_prefixes_and_an_etcd_snapshot_of_level_7: "0.15-saved",
}

fn check_recording(name: &str) {
    let home = scratch::directory().unwrap();
    let file = format!("{}/data/released/{name}.tar.gz", env!("CARGO_MANIFEST_DIR"));
    let mut tar = isolated("tar");
    tar.args(["-xzf", &file]).current_dir(home.path());
    outcome(tar).ok();

    let expected = fs::read(home.path().join("expected.json")).unwrap();
    let expected: Value = serde_json::from_slice(&expected).unwrap();
    for case in expected["cases"].as_array().unwrap() {
        check_case(home.path(), case);
    }
}

fn check_case(home: &Path, case: &Value) {
    for line in list(&case["offline"]) {
        let mut command = binary::SERVER.command().unwrap();
        command.args(arguments(home, line)).current_dir(home);
        outcome(command).ok();
    }

    let data_dir = case["data_dir"].as_str().map(|name| home.join(name));
    let node = Node::start(data_dir.as_deref(), &arguments(home, &case["server"]));
    let name = text(&case["name"]);
    let level = state::feature_level(&node);
    assert!(level >= LEVEL_FLOOR, "{name}: the server serves at level {level}");

    if let Some(line) = case.get("vaylixctl") {
        let mut command = ctl::program(&ctl::admin_address(&node.server), &["--user", USER, "--yes"]);
        command.env("VAYLIX_PASSWORD", PASSWORD).args(arguments(home, line)).current_dir(home);
        outcome(command).ok();
    }

    for (table, rows) in case["state"].as_object().unwrap() {
        let expected = rows.as_object().unwrap();
        let actual = state::table(&node, table);
        for row in expected.keys().chain(actual.keys()) {
            assert_eq!(actual.get(row), expected.get(row), "{name}: {row:?} in {table}");
        }
    }

    for request in case["requests"].as_array().unwrap() {
        let context = format!("{name}: {} ({})", text(&request["name"]), text(&request["call"]));
        let (status, response) = node.send(request);
        assert_eq!(request["status"], status, "{context}: {response}");
        assert_contains(&response, &request["response"], &context);
    }
}

/// Compares a response with a recorded one. Later releases may add fields.
fn assert_contains(actual: &Value, recorded: &Value, path: &str) {
    match (actual, recorded) {
        (Value::Object(_), Value::Object(fields)) => {
            for (name, field) in fields {
                assert_contains(&actual[name], field, &format!("{path}.{name}"));
            }
        }
        (Value::Array(actual), Value::Array(recorded)) if actual.len() == recorded.len() => {
            for (index, item) in recorded.iter().enumerate() {
                assert_contains(&actual[index], item, &format!("{path}[{index}]"));
            }
        }
        _ => assert_eq!(actual, recorded, "{path}"),
    }
}

/// The recorded releases took the users back in time too, which now needs an option.
fn arguments(home: &Path, line: &Value) -> Vec<String> {
    let line = text(line)
        .replace("--restore-at ", "--restore-with-users --restore-at ")
        .replace("--from local:replaced/", "--with-users --from local:replaced/");
    line.split_whitespace().map(|word| word.replace("{home}", home.to_str().unwrap())).collect()
}

/// A string field, which the API omits when it is empty.
fn text(field: &Value) -> &str {
    field.as_str().unwrap_or_default()
}

/// A list field, which the API omits when it is empty.
fn list(field: &Value) -> &[Value] {
    field.as_array().map_or(&[], Vec::as_slice)
}

//! What `init` and `join` may change on a node that has data: everything except its secrets, its KEK, its name
//! and its cluster.

use std::path::{Path, PathBuf};

use toml::{Table, Value};
use vaylix_consensus::Seed;
use vaylix_settings::INSTALLED_DIR;

use super::invitation::Invitation;
use super::node_files::Role;
use super::{peers_of, read_node};
use crate::error::{ServerError, refuse};
use crate::own_files::exists;

/// The data directory of the service that the package installs.
const SERVICE_DATA_DIR: &str = "/var/lib/vaylix";

pub(super) fn data_dir(dir: &Path, settings: &Table) -> PathBuf {
    match settings.get("data-dir").and_then(Value::as_str) {
        Some(chosen) => chosen.into(),
        None if dir == Path::new(INSTALLED_DIR) => SERVICE_DATA_DIR.into(),
        None => dir.join("data"),
    }
}

pub(super) fn has_data(dir: &Path, settings: &Table) -> Result<bool, ServerError> {
    exists(&data_dir(dir, settings).join("keyring.bin"))
}

/// Gives the nodes the names that they have in the `present` settings. The first one is this node.
pub(super) fn keep_names(nodes: &mut [Seed], present: &Table) -> Result<(), ServerError> {
    if let Some(name) = present.get("node-id").and_then(Value::as_str) {
        name.clone_into(&mut nodes[0].name);
    }
    for peer in peers_of(present)? {
        if let Some(node) = nodes.iter_mut().find(|node| node.address == peer.address) {
            node.name = peer.name;
        }
    }
    match nodes.iter().find(|node| nodes.iter().filter(|other| other.name == node.name).count() > 1) {
        Some(Seed { name, .. }) => refuse(format!("two nodes would be called {name}: name this host first")),
        None => Ok(()),
    }
}

/// Refuses settings and files with which the node in `dir` could no longer use its data.
pub(super) fn check(dir: &Path, wanted: &Invitation, role: Role) -> Result<(), ServerError> {
    let Some(harm) = harm(&read_node(dir, false)?, wanted, role)? else { return Ok(()) };
    refuse(format!(
        "{} has data, so nothing was changed: {harm}. To begin anew, stop the server and move its data away",
        data_dir(dir, &wanted.settings).display()
    ))
}

fn harm(present: &Invitation, wanted: &Invitation, role: Role) -> Result<Option<String>, ServerError> {
    let differs = |setting| present.settings.get(setting) != wanted.settings.get(setting);
    let is_member = present.settings.contains_key("cluster-peers");
    let kek_file = wanted.settings.get("kek-file").and_then(Value::as_str);
    let lacks_kek = kek_file.map(|file| exists(Path::new(file))).transpose()? == Some(false);
    let replaced = ["cluster-secret-file", "archive-key-file", "password-file"].into_iter().find(|setting| {
        present.files.contains_key(setting) && !secrets(present, setting).eq(secrets(wanted, setting))
    });
    Ok(Some(if role == Role::Joins && !is_member {
        "only an empty node can join. To grow this server, run `vaylix init` here with all hosts".to_owned()
    } else if is_member && !wanted.settings.contains_key("cluster-peers") {
        "a member cannot become a single server. Name all hosts of its cluster".to_owned()
    } else if let Some(name) = present.settings.get("node-id").filter(|_| differs("node-id")) {
        format!("it belongs to the node {name}. Name this host first")
    } else if differs("kek-file") || lacks_kek {
        "the node would get another key-encryption key. docs/operations.md says how to change that".to_owned()
    } else if let Some(setting) = replaced {
        format!("the node would lose the secret in its {setting}. To replace that, move the file away first")
    } else {
        return Ok(None);
    }))
}

/// The server ignores white space at the end of a secret.
fn secrets<'a>(node: &'a Invitation, setting: &str) -> impl Iterator<Item = &'a [u8]> {
    node.files.get(setting).into_iter().flatten().map(|content| content.trim_ascii_end())
}

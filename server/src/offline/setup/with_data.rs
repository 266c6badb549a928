//! What `init` and `join` may change on a node that has data: everything except its secrets, its KEK, its name
//! and its cluster.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use toml::{Table, Value};
use vaylix_consensus::Seed;
use vaylix_engine::layout::Files;
use vaylix_settings::INSTALLED_DIR;

use super::invitation::Invitation;
use super::node_files::Role;
use super::{REJOIN_SETTING, peers_of, read_node, read_settings};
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
    Ok(Files::read(&data_dir(dir, settings))?.has_data())
}

/// Gives the nodes the names that they have in the `present` settings. The first one is this node. Without
/// data it keeps its name only at a listed address, so that a mistyped host can be corrected.
pub(super) fn keep_names(nodes: &mut [Seed], present: &Table, has_data: bool) -> Result<(), ServerError> {
    if has_data && let Some(name) = present.get("node-id").and_then(Value::as_str) {
        name.clone_into(&mut nodes[0].name);
    }
    for peer in peers_of(present)? {
        if let Some(node) = nodes.iter_mut().find(|node| node.address == peer.address) {
            node.name = peer.name;
        }
    }
    match nodes.iter().find(|node| nodes.iter().filter(|other| other.name == node.name).count() > 1) {
        Some(Seed { name, .. }) => refuse(format!("two nodes would be called {name}: list this host first")),
        None => Ok(()),
    }
}

/// The name of the node with the `present` settings, if this is its address.
pub(super) fn name_at(address: &str, present: &Table) -> Result<Option<String>, ServerError> {
    let text = |setting| present.get(setting).and_then(Value::as_str);
    let is_listed =
        peers_of(present)?.iter().any(|peer| Some(&*peer.name) == text("node-id") && peer.address == address);
    let is_own = is_listed || text("replication-advertise-addr") == Some(address);
    Ok(if is_own { text("node-id").map(str::to_owned) } else { None })
}

/// Whether a member takes this setting from an invitation. The others are tuned for its host by now, and its
/// operator decides whether it rejoins after damage.
pub(super) fn is_of_cluster(setting: &str) -> bool {
    let starts = ["cluster-", "tls-", "ssl", "archive", "user", "password"];
    setting != REJOIN_SETTING && starts.into_iter().any(|start| setting.starts_with(start))
}

/// Names each setting that has changed, because clients depend on the addresses of such a node.
pub(super) fn describe_changes(before: &Table, after: &Table) -> String {
    let shown = |name: &str, settings: &Table| match settings.get(name) {
        None => "not set".to_owned(),
        Some(_) if name == "password" => "a password".to_owned(),
        Some(value) => value.to_string(),
    };
    let names: BTreeSet<_> = before.keys().chain(after.keys()).collect();
    let changed = names.into_iter().filter(|name| before.get(*name) != after.get(*name));
    let lines = changed.map(|name| format!("  {name}: {} -> {}\n", shown(name, before), shown(name, after)));
    format!("this node keeps its data; restart it if it is running\n{}", lines.collect::<String>())
}

/// Refuses settings and files with which the node in `dir` could no longer use its data.
pub(super) fn check(dir: &Path, wanted: &Invitation, role: Role) -> Result<(), ServerError> {
    let Some(harm) = harm(dir, wanted, role)? else { return Ok(()) };
    refuse(format!(
        "{} has data, so nothing was changed: {harm}. To start over, stop the server and move its data \
         directory aside",
        data_dir(dir, &wanted.settings).display()
    ))
}

fn harm(dir: &Path, wanted: &Invitation, role: Role) -> Result<Option<String>, ServerError> {
    let present = &read_node(dir, false)?;
    let named = read_settings(dir)?;
    let unseen = [("cluster-peers", "cluster-secret-file"), ("archive", "archive-key-file")]
        .into_iter()
        .find(|(user, file)| named.contains_key(*user) && !named.contains_key(*file));
    let has_no_logins = wanted.settings.get("disable-auth") == Some(&true.into());
    let differs = |setting| present.settings.get(setting) != wanted.settings.get(setting);
    let is_member = present.settings.contains_key("cluster-peers");
    let kek_file = wanted.settings.get("kek-file").and_then(Value::as_str);
    let lacks_kek = kek_file.map(|file| exists(Path::new(file))).transpose()? == Some(false);
    let replaced = ["cluster-secret-file", "archive-key-file", "password-file"].into_iter().find(|setting| {
        present.files.contains_key(setting) && !secrets(present, setting).eq(secrets(wanted, setting))
    });
    Ok(Some(if role == Role::Joins && !is_member {
        "only an empty node can join. To expand this server into a cluster, run `vaylix init` here with all \
         hosts"
            .to_owned()
    } else if is_member && !wanted.settings.contains_key("cluster-peers") {
        "a member cannot become a single server. List all of the cluster's hosts".to_owned()
    } else if differs("node-id")
        && let Some(name) = present.settings.get("node-id")
    {
        format!("the data belongs to node {name}. List this host first")
    } else if differs("kek-file") || lacks_kek {
        "the node would get a different key-encryption key. To change that key, see docs/storage.md"
            .to_owned()
    } else if has_no_logins && (differs("bind") || differs("admin-bind")) {
        "with disable-auth, anyone on the network could access the data. Remove that setting".to_owned()
    } else if let Some((_, file)) = unseen {
        format!(
            "the node uses a secret that is not in its settings file. Store the secret in a file, and set \
             {file}"
        )
    } else if let Some(setting) = replaced {
        format!(
            "the node would lose the secret in its {setting}. To replace the secret, move that file aside \
             first"
        )
    } else {
        return Ok(None);
    }))
}

/// The server ignores white space at the end of a secret.
fn secrets<'a>(node: &'a Invitation, setting: &str) -> impl Iterator<Item = &'a [u8]> {
    node.files.get(setting).into_iter().flatten().map(|content| content.trim_ascii_end())
}

//! Chooses the secrets of the node on which `vaylix init` runs.

use std::path::Path;

use super::invitation::{Invitation, SHARED_FILES};
use super::options::Init;
use super::with_data::{data_dir, has_data};
use crate::error::{ServerError, refuse};
use crate::own_files::{self, failed};
use crate::{package_secrets, tls};

/// Adds the files that were named, and keeps or generates the secrets that a node needs. Returns a line for each
/// of those. The secrets of a node that `is_set_up` may be on other hosts already, so they always stay.
pub(super) fn add(
    dir: &Path,
    arguments: &Init,
    node: &mut Invitation,
    is_set_up: bool,
) -> Result<String, ServerError> {
    for (setting, path) in [
        ("archive-key-file", &arguments.archive_key_file),
        ("archive-credentials-file", &arguments.archive_credentials_file),
        ("archive-ca-cert", &arguments.archive_ca_cert),
    ] {
        if let Some(path) = path {
            if vaylix_settings::may_be_secret(path) {
                return refuse(format!("--{setting}: {}", vaylix_settings::FileError::NoSecretFile));
            }
            node.files.insert(setting, vec![std::fs::read(path).map_err(failed(path))?]);
        }
    }
    // A single server without a cluster secret has its own, and its clients trust that CA.
    if !is_set_up && let Some(own) = own_files::read(&data_dir(dir, &node.settings).join(tls::SECRET_FILE))? {
        node.files.entry("cluster-secret-file").or_insert(vec![own]);
    }
    let may_be_in_use = is_set_up || has_data(dir, &node.settings)?;
    let mut report = String::new();
    for (setting, name) in SHARED_FILES {
        let is_needed = match setting {
            "password-file" => !node.settings.contains_key("password"),
            "archive-key-file" => node.settings.contains_key("archive"),
            _ => setting == "cluster-secret-file",
        };
        if !is_needed {
            continue;
        }
        let path = dir.join(name);
        let usual =
            own_files::read(&path)?.filter(|content| !content.is_empty()).map(|content| vec![content]);
        let configured = node.files.remove(setting);
        let is_in_use = may_be_in_use && configured.is_some();
        let found = configured.or_else(|| usual.clone());
        let is_shared = found == usual && package_secrets::is_from_image(&path)?;
        let (kept, origin) = match found {
            Some(_) if is_shared && !is_in_use => {
                (None, "generated, in the place of the one from the machine image")
            }
            Some(found) if is_shared => (Some(found), "kept, but it came with the machine image: replace it"),
            Some(found) => (Some(found), "kept"),
            None if setting == "archive-key-file" => {
                (None, "generated; to read an existing archive, repeat this with --archive-key-file")
            }
            None => (None, "generated"),
        };
        let generate = || own_files::new_secret().map(|secret| vec![secret.into_bytes()]);
        node.files.insert(setting, kept.map_or_else(generate, Ok)?);
        report += &format!("  {name}: {origin}\n");
    }
    Ok(report)
}

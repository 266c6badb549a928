//! The local copy of the keys, for a start without a server.
//!
//! The file is JSON: `{"vaylix_cache": 1, "layers": [[PREFIX, {NAME: VALUE}]]}`, with values in Base64.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, Write as _};
use std::path::PathBuf;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use serde::{Deserialize, Serialize};
use vaylix_files::{DirectorySync, Draft, Existing};

use super::{Snapshot, Values};
use crate::tasks::configuration::tell_problem;
use crate::tasks::configuration::variables::Naming;

const VERSION: u32 = 1;

#[derive(Serialize, Deserialize)]
struct Content {
    vaylix_cache: u32,
    layers: Vec<(String, BTreeMap<String, String>)>,
}

pub(in crate::tasks::configuration) struct Cache {
    path: PathBuf,
    naming: Naming,
    log: &'static str,
}

impl Cache {
    pub(super) fn new(path: PathBuf, naming: Naming, log: &'static str) -> Self {
        Self { path, naming, log }
    }

    /// None if there is no copy yet, or one of other prefixes.
    ///
    /// # Errors
    /// Also for another kind of file, which the client must not overwrite.
    pub(super) fn read(&self, prefixes: &[String]) -> Result<Option<Snapshot>, String> {
        let path = self.path.display();
        let foreign = || format!("--cache {path} is not a cache file written by vaylix-client");
        let bytes = match fs::metadata(&self.path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Ok(found) if !found.is_file() => return Err(foreign()),
            _ => fs::read(&self.path).map_err(|error| format!("--cache {path} cannot be read: {error}"))?,
        };
        if bytes.is_empty() {
            return Ok(None);
        }
        let Some(layers) = decode(&bytes) else {
            if !bytes.starts_with(format!("{{\"vaylix_cache\":{VERSION},").as_bytes()) {
                return Err(foreign());
            }
            tell_problem(self.log, &format!("--cache {path} is damaged and will be rewritten"));
            return Ok(None);
        };
        let is_same_selection = layers.iter().map(|(prefix, _)| prefix).eq(prefixes);
        Ok(is_same_selection.then_some(Snapshot { layers, revision: 0, unchanged_since: 0 }))
    }

    /// Replaces the copy. A failure is only a warning: a full disk must not stop the service.
    pub(in crate::tasks::configuration) fn save(&self, snapshot: &Snapshot) {
        if let Err(error) = self.write(snapshot) {
            tell_problem(self.log, &format!("--cache {} cannot be written: {error}", self.path.display()));
        }
    }

    /// Only the owner can read the file, and a crash leaves the old one or the new one.
    fn write(&self, snapshot: &Snapshot) -> io::Result<()> {
        let mut draft = Draft::beside(&self.path, 0o600)?;
        draft.file().write_all(&encode(snapshot, &self.naming)?)?;
        draft.publish(&self.path, Existing::Replace, DirectorySync::Required)
    }
}

fn encode(snapshot: &Snapshot, naming: &Naming) -> serde_json::Result<Vec<u8>> {
    let encoded = |values: &Values| {
        values
            .iter()
            .filter(|(name, _)| !naming.excludes(name))
            .map(|(name, value)| (name.clone(), BASE64_STANDARD.encode(value.clone().into_bytes())))
            .collect()
    };
    let layers = snapshot.layers.iter().map(|(prefix, values)| (prefix.clone(), encoded(values))).collect();
    serde_json::to_vec(&Content { vaylix_cache: VERSION, layers })
}

fn decode(bytes: &[u8]) -> Option<Vec<(String, Values)>> {
    let content: Content = serde_json::from_slice(bytes).ok()?;
    if content.vaylix_cache != VERSION {
        return None;
    }
    let decoded = |values: BTreeMap<String, String>| -> Option<Values> {
        values
            .into_iter()
            .map(|(name, text)| Some((name, BASE64_STANDARD.decode(text).ok()?.into())))
            .collect()
    };
    content.layers.into_iter().map(|(prefix, values)| Some((prefix, decoded(values)?))).collect()
}

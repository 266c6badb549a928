//! The contexts file: named settings for connecting to clusters. `vaylixctl` writes it, and `vaylix-client`
//! reads it too. It never contains a password, only the path of a file with one.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};

use crate::text::FileError;
use crate::toml_file::read_toml;

/// The content of the file.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Contexts {
    /// The context that `vaylixctl` uses by default.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub current: Option<String>,
    /// The contexts by their names.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub contexts: BTreeMap<String, Context>,
    /// The settings that this release does not know.
    #[serde(flatten, skip_serializing)]
    pub unknown: BTreeMap<String, IgnoredAny>,
}

/// How to connect and log in to a cluster. For missing values the usual defaults apply.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Context {
    /// The control planes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub endpoints: Vec<String>,
    /// The user who logs in.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    /// The file with the password.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub password_file: Option<PathBuf>,
    /// Whether the cluster speaks TLS.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub ssl: bool,
    /// The authorities to trust instead of those of the system.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tls_ca_cert: Option<PathBuf>,
    /// The client certificate.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tls_cert: Option<PathBuf>,
    /// The key of the client certificate.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tls_key: Option<PathBuf>,
    /// The settings that this release does not know.
    #[serde(flatten, skip_serializing)]
    pub unknown: BTreeMap<String, IgnoredAny>,
}

impl Contexts {
    /// The name of the file among the settings of the user.
    pub const FILE: &str = "ctl.toml";

    /// Reads the file; empty if it does not exist.
    ///
    /// # Errors
    /// [`FileError`].
    pub fn read(path: &Path) -> Result<Self, FileError> {
        match read_toml(path) {
            Err(FileError::Io { source, .. }) if source.kind() == ErrorKind::NotFound => Ok(Self::default()),
            read => read,
        }
    }

    /// The name of a setting that this release does not know, if the file has one.
    #[must_use]
    pub fn unknown_setting(&self) -> Option<&String> {
        self.unknown.keys().chain(self.contexts.values().flat_map(|context| context.unknown.keys())).next()
    }

    /// The context of this name.
    ///
    /// # Errors
    /// A message with the names that exist.
    pub fn named(&self, name: &str) -> Result<&Context, String> {
        self.contexts.get(name).ok_or_else(|| {
            let known: Vec<_> = self.contexts.keys().map(String::as_str).collect();
            match known.is_empty() {
                true => format!("there is no context {name}: create one with `vaylixctl context set`"),
                false => format!("there is no context {name}; available contexts: {}", known.join(", ")),
            }
        })
    }
}

//! The contexts file: named settings for connecting to clusters. It never contains a password, only the path of a file
//! with one.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use vaylix_settings::FileError;

use crate::error::{Error, file_error};

/// The content of the file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Contexts {
    /// The context that is used by default.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) current: Option<String>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) contexts: BTreeMap<String, Context>,
}

/// How to connect and log in to a cluster. For missing values the usual defaults apply.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Context {
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) endpoints: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) user: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) password_file: Option<PathBuf>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) ssl: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) tls_ca_cert: Option<PathBuf>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) tls_cert: Option<PathBuf>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) tls_key: Option<PathBuf>,
}

impl Contexts {
    /// Reads the file; empty if it does not exist.
    pub(crate) fn read(path: &Path) -> Result<Self, Error> {
        match vaylix_settings::read_toml(path) {
            Err(FileError::Io { source, .. }) if source.kind() == ErrorKind::NotFound => Ok(Self::default()),
            Err(FileError::Io { source, .. }) => Err(Error::file(path, source)),
            read => read.map_err(Error::usage),
        }
    }

    /// Replaces the file atomically.
    pub(crate) fn write(&self, path: &Path) -> Result<(), Error> {
        let text = toml::to_string_pretty(self).map_err(|error| Error::file(path, error))?;
        if let Some(folder) = path.parent() {
            std::fs::create_dir_all(folder).map_err(file_error(folder))?;
        }
        let draft = path.with_extension("toml.draft");
        std::fs::write(&draft, text).map_err(file_error(&draft))?;
        std::fs::rename(&draft, path).map_err(file_error(path))
    }

    /// The context of this name.
    pub(crate) fn named(&self, name: &str) -> Result<&Context, Error> {
        self.contexts.get(name).ok_or_else(|| {
            let known: Vec<_> = self.contexts.keys().map(String::as_str).collect();
            let known = if known.is_empty() { "none is".to_owned() } else { known.join(", ") };
            Error::Usage(format!("there is no context called {name} (known: {known})"))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_written_is_read_again() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("new/ctl.toml");
        assert_eq!(Contexts::read(&path).unwrap(), Contexts::default());
        let mut contexts = Contexts { current: Some("west".to_owned()), ..Contexts::default() };
        let west = Context {
            endpoints: vec!["a:9174".to_owned(), "b:9174".to_owned()],
            password_file: Some(PathBuf::from("/run/secrets/vaylix")),
            ssl: true,
            ..Context::default()
        };
        contexts.contexts.insert("west".to_owned(), west);
        contexts.write(&path).unwrap();
        assert_eq!(Contexts::read(&path).unwrap(), contexts);
        assert!(contexts.named("east").unwrap_err().to_string().contains("west"));
    }

    #[test]
    fn a_password_in_the_file_is_refused() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("ctl.toml");
        std::fs::write(&path, "[contexts.a]\npassword = \"secret\"\n").unwrap();
        let error = Contexts::read(&path).unwrap_err();
        assert_eq!(error.exit_status(), 2);
        assert!(error.to_string().contains("password"), "{error}");
    }
}

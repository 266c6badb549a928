//! Reads and writes the contexts file.

use std::fs::File;
use std::io::Write as _;
use std::path::Path;

use vaylix_files::{DirectorySync, Draft, Existing, directory_of};
use vaylix_settings::{Contexts, FileError};

use crate::error::{Error, file_error};

/// Reads the file; empty if it does not exist. An unknown setting is refused: it may be misspelt, and
/// [`write`] would drop it.
pub(crate) fn read(path: &Path) -> Result<Contexts, Error> {
    let contexts = Contexts::read(path).map_err(|error| match error {
        FileError::Io { source, .. } => Error::file(path, source),
        error => Error::usage(error),
    })?;
    match contexts.unknown_setting() {
        Some(name) => Err(Error::Usage(format!(
            "{}: unknown setting `{name}`: the valid context settings are endpoints, user, \
             password_file, ssl, tls_ca_cert, tls_cert and tls_key",
            path.display()
        ))),
        None => Ok(contexts),
    }
}

/// Keeps other processes from changing the file, until the result is dropped. None where the file system has no
/// such locks.
pub(crate) fn lock(path: &Path) -> Result<Option<File>, Error> {
    let folder = directory_of(path);
    std::fs::create_dir_all(folder).map_err(file_error(folder))?;
    let opened = File::open(folder).map_err(file_error(folder))?;
    Ok(opened.lock().is_ok().then_some(opened))
}

/// Replaces the file atomically.
pub(crate) fn write(contexts: &Contexts, path: &Path) -> Result<(), Error> {
    let text = toml::to_string_pretty(contexts).map_err(|error| Error::file(path, error))?;
    if let Some(folder) = path.parent() {
        std::fs::create_dir_all(folder).map_err(file_error(folder))?;
    }
    let name = path.with_extension("toml.draft");
    let mut draft = Draft::create(&name, 0o666).map_err(file_error(&name))?;
    draft.file().write_all(text.as_bytes()).map_err(file_error(&name))?;
    draft.publish(path, Existing::Replace, DirectorySync::IfPossible).map_err(file_error(path))
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use vaylix_settings::Context;

    use super::*;

    #[test]
    fn what_is_written_is_read_again() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("new/ctl.toml");
        assert_eq!(read(&path).unwrap(), Contexts::default());
        let mut contexts = Contexts { current: Some("west".to_owned()), ..Contexts::default() };
        let west = Context {
            endpoints: vec!["a:9174".to_owned(), "b:9174".to_owned()],
            password_file: Some(PathBuf::from("/run/secrets/vaylix")),
            ssl: true,
            ..Context::default()
        };
        contexts.contexts.insert("west".to_owned(), west);
        write(&contexts, &path).unwrap();
        assert_eq!(read(&path).unwrap(), contexts);
        assert!(contexts.named("east").unwrap_err().contains("west"));
    }

    #[test]
    fn a_password_in_the_file_is_refused() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("ctl.toml");
        std::fs::write(&path, "[contexts.a]\npassword = \"secret\"\n").unwrap();
        let error = read(&path).unwrap_err();
        assert_eq!(error.exit_status(), 2);
        assert!(error.to_string().contains("`password`"), "{error}");
    }
}

//! Reads a key-encryption key from a file or from the environment. Never from the command line, which all users of the
//! machine can see.

use std::path::Path;

use vaylix_engine::Kek;
use vaylix_engine::kek::{InvalidKek, KekFileError};
use vaylix_settings::{FileError, Secret, clean, is_set, may_be_secret};
use zeroize::Zeroizing;

use crate::error::{ServerError, refuse};

/// The possible sources of a key-encryption key.
pub(crate) struct KekSource<'a> {
    /// The option that names the file.
    pub(crate) option: &'static str,
    pub(crate) file: Option<&'a Path>,
    /// The environment variable that holds the key itself, as text.
    pub(crate) variable: &'static str,
}

impl<'a> KekSource<'a> {
    /// The current key of the keyring.
    pub(crate) fn current(file: Option<&'a Path>) -> Self {
        Self { option: "--kek-file", file, variable: "VAYLIX_KEK" }
    }

    /// The new key of the keyring.
    pub(crate) fn replacement(file: Option<&'a Path>) -> Self {
        Self { option: "--new-kek-file", file, variable: "VAYLIX_NEW_KEK" }
    }

    /// A key of the archive.
    pub(crate) fn of_archive(file: Option<&'a Path>) -> Self {
        Self { option: "--archive-key-file", file, variable: "VAYLIX_ARCHIVE_KEY" }
    }

    /// Reads the key; `None` if there is none.
    ///
    /// # Errors
    /// [`ServerError::Arguments`] when both sources are set or the key is invalid. That includes an empty variable,
    /// which is more likely a mistake than the wish to have no key. [`ServerError::Storage`] when the file cannot be
    /// read.
    pub(crate) fn read(&self) -> Result<Option<Kek>, ServerError> {
        let Self { option, file, variable } = self;
        let invalid_kek = |source: String, error: InvalidKek| {
            let kind = if option.starts_with("--archive") { "archive" } else { "key-encryption" };
            ServerError::Arguments(format!("invalid {kind} key in {source}: {error}"))
        };
        // Beside a file, an empty variable counts as not set. Alone it would make a directory that is not protected.
        let text = std::env::var_os(variable).filter(|text| file.is_none() || is_set(text));
        match (file, text) {
            (Some(file), None) if may_be_secret(file) => {
                refuse(format!("{option}: {}, or put the key into {variable}", FileError::NoSecretFile))
            }
            (Some(_), Some(_)) => refuse(format!("set {option} or {variable}, not both")),
            (Some(file), None) => match Kek::from_file(file) {
                Ok(kek) => Ok(Some(kek)),
                // The text of a key, as editors save it: with a byte-order mark, in UTF-16, or in quotes.
                Err(KekFileError::InvalidKek(error)) => {
                    let text = Secret::read(file).ok();
                    let kek = text.and_then(|text| Kek::from_text(clean(text.expose())).ok());
                    kek.map(Some).ok_or_else(|| invalid_kek(file.display().to_string(), error))
                }
                Err(KekFileError::Io(error)) => Err(ServerError::Storage(error)),
            },
            (None, Some(text)) => {
                let text = text.into_string().map(Zeroizing::new).map_err(|_| InvalidKek::Form);
                let kek = text.and_then(|text| Kek::from_text(clean(&text)));
                kek.map(Some).map_err(|error| invalid_kek((*variable).to_owned(), error))
            }
            (None, None) => Ok(None),
        }
    }
}

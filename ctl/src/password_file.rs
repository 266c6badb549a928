//! The password file of a command that runs long enough for its API token or JWT to be replaced.

use std::path::{Path, PathBuf};

use vaylix_proto::Code;
use vaylix_settings::Secret;

use crate::error::Error;

/// Marks the files that `vaylixctl login` writes. A setting in the context cannot: earlier releases refuse new ones.
pub(crate) const SINGLE_SIGN_ON_EXTENSION: &str = "sso-token";

pub(crate) fn is_from_single_sign_on(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == SINGLE_SIGN_ON_EXTENSION)
}

#[derive(Clone)]
pub(crate) struct PasswordFile {
    path: PathBuf,
    /// What the file had when it was last read.
    password: String,
}

impl PasswordFile {
    pub(crate) fn new(path: PathBuf, password: String) -> Self {
        Self { path, password }
    }

    pub(crate) fn is_from_single_sign_on(&self) -> bool {
        is_from_single_sign_on(&self.path)
    }

    /// The new password in the file, if `error` has refused or ended the login. Each is returned once.
    pub(crate) fn replacement_after(&mut self, error: &Error) -> Option<String> {
        if !error.is(Code::AuthenticationRequired) && !error.is(Code::AuthenticationFailed) {
            return None;
        }
        self.password = Secret::read_replacement(&self.path, &self.password)?;
        Some(self.password.clone())
    }
}

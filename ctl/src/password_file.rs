//! The password file of a command that runs long enough for its API token to be replaced.

use std::path::PathBuf;

use vaylix_proto::Code;
use vaylix_settings::Secret;

use crate::error::Error;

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

    /// The new password in the file, if `error` has refused or ended the login. Each is returned once.
    pub(crate) fn replacement_after(&mut self, error: &Error) -> Option<String> {
        if !error.is(Code::AuthenticationRequired) && !error.is(Code::AuthenticationFailed) {
            return None;
        }
        self.password = Secret::read_replacement(&self.path, &self.password)?;
        Some(self.password.clone())
    }
}

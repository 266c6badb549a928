//! The time of this node's last backup, which outlasts the backup's file and a restart.
//!
//! The file `last-backup` in the data directory has it as unix milliseconds, in decimal digits and with a line feed.

use std::fs::{self, OpenOptions};
use std::io::{self, ErrorKind, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;

use super::BackupDir;
use crate::disk::if_exists;

pub(super) const FILE_NAME: &str = "last-backup";

impl BackupDir {
    /// The time that was [recorded](Self::record_last) last. Without one, when the newest backup in the directory was
    /// written: earlier releases record nothing.
    ///
    /// # Errors
    /// I/O errors, and a record that is no number.
    pub fn last_ms(&self) -> io::Result<Option<u64>> {
        if let Some(text) = if_exists(fs::read_to_string(&self.0.last_path))? {
            return text
                .trim()
                .parse()
                .map(Some)
                .map_err(|error| io::Error::new(ErrorKind::InvalidData, error));
        }
        let files = self.list()?;
        Ok(files.iter().filter(|file| file.has_manifest).map(|file| file.modified_at_ms).max())
    }

    /// Records the time of a backup, in unix milliseconds. After a crash the record is the old or the new one.
    ///
    /// # Errors
    /// I/O errors.
    pub fn record_last(&self, created_at_ms: u64) -> io::Result<()> {
        let _guard = self.0.last_lock.lock();
        let next = self.0.last_path.with_added_extension("tmp");
        let mut file = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&next)?;
        file.write_all(format!("{created_at_ms}\n").as_bytes())?;
        file.sync_all()?;
        fs::rename(&next, &self.0.last_path)
    }
}

//! The time of this node's last backup, which outlasts the backup's file and a restart.
//!
//! The file `last-backup` in the data directory has it as unix milliseconds, in decimal digits and with a line feed.

use std::io::{self, ErrorKind, Write as _};

use super::BackupDir;
use crate::disk::if_exists;

const FILE_NAME: &str = "last-backup";
const NEXT_NAME: &str = "last-backup.tmp";

impl BackupDir {
    /// The time that was [recorded](Self::record_last) last. Without one, when the newest backup in the directory was
    /// written: earlier releases record nothing.
    ///
    /// # Errors
    /// I/O errors, and a record that is no number.
    pub fn last_ms(&self) -> io::Result<Option<u64>> {
        let record = if_exists(self.0.data.lock().open_file(FILE_NAME))?;
        if let Some(file) = record.flatten() {
            let text = io::read_to_string(file)?;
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
        let probe = &self.0.probe;
        let data = self.0.data.lock();
        data.remove(NEXT_NAME, probe)?;
        let mut file = data.create(NEXT_NAME, probe)?;
        file.write_all(format!("{created_at_ms}\n").as_bytes())?;
        file.sync_all()?;
        data.rename(NEXT_NAME, FILE_NAME, probe)
    }
}

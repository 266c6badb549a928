//! Writes a backup to a file while another thread reads the file and checks it.

use std::fs::File;
use std::io::{self, Read, Seek as _, Write as _};
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::sync::mpsc::{self, Receiver, SyncSender};

use tokio::task::JoinHandle;
use vaylix_backup::{Checked, DumpError};

use crate::error::{Error, file_error};
use crate::render::time;

/// Bytes between syncs. One sync of the whole file would stall the log of a node on the same disk.
const SYNC_BYTES: usize = 4 << 20;

/// The file that receives a backup.
#[derive(Clone, Copy)]
pub(super) struct Destination<'a> {
    pub(super) file: &'a File,
    /// Names the file in errors.
    pub(super) path: &'a Path,
    /// False for a temporary file, which need not reach the disk.
    pub(super) is_durable: bool,
}

/// A backup that is arriving.
pub(super) struct Download<'a> {
    destination: Destination<'a>,
    unsynced_bytes: usize,
    /// The sync that runs while the next bytes arrive.
    sync: Option<JoinHandle<io::Result<()>>>,
    grown: SyncSender<()>,
    check: JoinHandle<Result<Checked, DumpError>>,
}

impl<'a> Download<'a> {
    /// Empties the file.
    pub(super) fn begin(destination: Destination<'a>) -> Result<Self, Error> {
        let Destination { mut file, path, .. } = destination;
        file.set_len(0).map_err(file_error(path))?;
        file.rewind().map_err(file_error(path))?;
        let (grown, growth) = mpsc::sync_channel(1);
        let source = GrowingFile { file: file.try_clone().map_err(file_error(path))?, position: 0, growth };
        let check = tokio::task::spawn_blocking(|| vaylix_backup::check(source, time::now_ms()));
        Ok(Self { destination, unsynced_bytes: 0, sync: None, grown, check })
    }

    pub(super) async fn append(&mut self, chunk: &[u8]) -> Result<(), Error> {
        let Destination { mut file, path, is_durable } = self.destination;
        file.write_all(chunk).map_err(file_error(path))?;
        // Fails if a signal is pending already, or if the check has ended with an error, which `finish` returns.
        _ = self.grown.try_send(());
        self.unsynced_bytes += chunk.len();
        if is_durable && self.unsynced_bytes >= SYNC_BYTES {
            self.wait_for_sync().await?;
            let file = file.try_clone().map_err(file_error(path))?;
            self.sync = Some(tokio::task::spawn_blocking(move || file.sync_data()));
            self.unsynced_bytes = 0;
        }
        Ok(())
    }

    /// Ends the document, and waits for the result of its check.
    pub(super) async fn finish(mut self) -> Result<Result<Checked, DumpError>, Error> {
        self.wait_for_sync().await?;
        drop(self.grown);
        self.check.await.map_err(|error| Error::Local(format!("cannot check the backup: {error}")))
    }

    /// The system reports a failed write to one sync only, so a later sync would succeed.
    async fn wait_for_sync(&mut self) -> Result<(), Error> {
        let Some(sync) = self.sync.take() else { return Ok(()) };
        sync.await.unwrap_or_else(|error| Err(error.into())).map_err(file_error(self.destination.path))
    }
}

/// Reads a file that is still being written. It ends when the sender of `growth` is dropped.
struct GrowingFile {
    file: File,
    position: u64,
    /// Signalled after each write.
    growth: Receiver<()>,
}

impl Read for GrowingFile {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            let count = self.file.read_at(buffer, self.position)?;
            if count > 0 || buffer.is_empty() || self.growth.recv().is_err() {
                self.position += count as u64;
                return Ok(count);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DOCUMENT: &[u8] = br#"{"version":2,"created_at_ms":1,"source_engine_version":3,"source_sequence":1,
        "entries":[{"key":"a","value_base64":"YQ==","expires_at_ms":null,"version":1}]}"#;

    async fn download(file: &File, document: &[u8]) -> Result<Checked, DumpError> {
        let mut download =
            Download::begin(Destination { file, path: Path::new("-"), is_durable: true }).unwrap();
        for byte in document {
            download.append(&[*byte]).await.unwrap();
            std::thread::yield_now();
        }
        download.finish().await.unwrap()
    }

    #[tokio::test]
    async fn the_check_sees_exactly_the_bytes_of_the_last_attempt() {
        let file = tempfile::tempfile().unwrap();
        download(&file, &DOCUMENT[..DOCUMENT.len() - 1]).await.unwrap_err();
        download(&file, &[DOCUMENT, b" x"].concat()).await.unwrap_err();
        let expected = vaylix_backup::check(DOCUMENT, 0).unwrap().summary;
        assert_eq!(download(&file, DOCUMENT).await.unwrap().summary, expected);
    }
}

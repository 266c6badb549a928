//! Copies the lines of the log to a stream, from a thread of its own.
//!
//! The thread reads the files, so a stalled stream blocks nothing and needs no queue. It copies only synced events:
//! a crash cannot give their sequence numbers to others.

use std::fs::File;
use std::io::{self, BufRead as _, BufReader, Seek as _, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Condvar, Mutex};
use serde::Deserialize;

use super::files;

/// Pause after a failed read or write.
const RETRY_EVERY: Duration = Duration::from_millis(if cfg!(test) { 2 } else { 1000 });
/// How long closing the log waits for the stream.
const FINISH_TIME_MAX: Duration = Duration::from_secs(1);
/// Lines between two records of the position, and so the most that a restart repeats.
const ROUND_LINES_MAX: usize = 256;

/// A handle of the thread.
pub(super) struct Mirror(Arc<Shared>);

struct Shared {
    progress: Mutex<Progress>,
    changed: Condvar,
}

/// Sequence numbers of events.
struct Progress {
    synced: u64,
    copied: u64,
    is_closed: bool,
}

impl Mirror {
    /// Starts copying the log at `path`, whose last event is `synced`: from the recorded position, or else from there.
    pub(super) fn start(path: &Path, synced: u64, output: Box<dyn Write + Send>) -> io::Result<Self> {
        let copied = files::read_mirrored(path).map_or(synced, |recorded| recorded.min(synced));
        let progress = Mutex::new(Progress { synced, copied, is_closed: false });
        let shared = Arc::new(Shared { progress, changed: Condvar::new() });
        let copier = Copier { path: path.to_owned(), output, copied, file: None, line: Vec::new() };
        let mirror = Self(Arc::clone(&shared));
        std::thread::Builder::new().name("audit-stdout".to_owned()).spawn(move || copier.run(&shared))?;
        Ok(mirror)
    }

    /// Reports that the events up to `sequence` are on disk.
    pub(super) fn advance(&self, sequence: u64) {
        self.0.progress.lock().synced = sequence;
        self.0.changed.notify_all();
    }

    /// The last event that was copied.
    pub(super) fn copied(&self) -> u64 {
        self.0.progress.lock().copied
    }

    /// Waits briefly for the remaining lines, and ends the thread.
    pub(super) fn finish(&self) {
        let mut progress = self.0.progress.lock();
        self.0.changed.wait_while_for(&mut progress, |now| now.copied < now.synced, FINISH_TIME_MAX);
        progress.is_closed = true;
        self.0.changed.notify_all();
    }
}

struct Copier {
    path: PathBuf,
    output: Box<dyn Write + Send>,
    copied: u64,
    /// The file of event `copied`, positioned after its line.
    file: Option<BufReader<File>>,
    line: Vec<u8>,
}

impl Copier {
    fn run(mut self, shared: &Shared) {
        let mut was_failing = false;
        let mut synced = self.copied;
        loop {
            let copied = self.copy(synced);
            let outcome = copied.and(files::write_mirrored(&self.path, self.copied));
            if let (Err(error), false) = (&outcome, was_failing) {
                tracing::warn!(target: "server.audit", %error, "--audit-stdout failed, and will retry");
            }
            was_failing = outcome.is_err();
            let mut progress = shared.progress.lock();
            let has_advanced = std::mem::replace(&mut progress.copied, self.copied) < self.copied;
            shared.changed.notify_all();
            if was_failing && !has_advanced {
                shared.changed.wait_while_for(&mut progress, |now| !now.is_closed, RETRY_EVERY);
            }
            shared.changed.wait_while(&mut progress, |now| now.copied >= now.synced && !now.is_closed);
            if progress.is_closed {
                return;
            }
            synced = progress.synced;
        }
    }

    /// Copies one round of lines, up to event `synced`.
    fn copy(&mut self, synced: u64) -> io::Result<()> {
        for _ in 0..ROUND_LINES_MAX {
            if self.copied >= synced {
                break;
            }
            // After an error there is no file, so the next round searches for its position.
            let (file, sequence) = self.read_next()?;
            if sequence > synced {
                return Err(missing());
            }
            // One call for each line: standard output is locked for a call, so no other line gets into it.
            self.output.write_all(&self.line)?;
            self.output.flush()?;
            let events = sequence - self.copied - 1;
            if events > 0 {
                tracing::warn!(target: "server.audit", events, "--audit-stdout skipped deleted events");
            }
            (self.file, self.copied) = (Some(file), sequence);
        }
        Ok(())
    }

    /// Reads the first line after event `copied`. Returns its file and its sequence number.
    fn read_next(&mut self) -> io::Result<(BufReader<File>, u64)> {
        let next = self.copied + 1;
        if let Some(mut file) = self.file.take()
            && read_event(&mut file, &mut self.line)? == Some(next)
        {
            return Ok((file, next));
        }
        // The list comes second, so that it has every file before the active one, also during a rotation.
        let mut active = BufReader::new(File::open(&self.path)?);
        let active_first = read_event(&mut active, &mut self.line)?;
        active.rewind()?;
        let mut closed = files::closed(&self.path)?;
        if active_first.is_some_and(|first| first <= next) {
            closed.clear();
        }
        let holder = closed.iter().rposition(|file| file.first <= next).unwrap_or(0);
        let closed = closed.iter().skip(holder).map(|file| File::open(&file.path).map(BufReader::new));
        for file in closed.chain([Ok(active)]) {
            let mut file = file?;
            while let Some(sequence) = read_event(&mut file, &mut self.line)? {
                if sequence >= next {
                    return Ok((file, sequence));
                }
            }
        }
        Err(missing())
    }
}

fn missing() -> io::Error {
    io::Error::other("the next event is not in the audit log")
}

/// Reads the next complete line that is an event, and returns its sequence number; none at the end of the file.
fn read_event(file: &mut BufReader<File>, line: &mut Vec<u8>) -> io::Result<Option<u64>> {
    #[derive(Deserialize)]
    struct Numbered {
        sequence: u64,
    }

    loop {
        line.clear();
        file.read_until(b'\n', line)?;
        if line.last() != Some(&b'\n') {
            return Ok(None);
        }
        // After another program has truncated the file, the position may be within a line.
        if let Ok(Numbered { sequence }) = serde_json::from_slice(line) {
            return Ok(Some(sequence));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::sync::mpsc::{Receiver, SyncSender, sync_channel};

    use super::*;
    use crate::{Log, Settings};

    const PATIENCE: Duration = Duration::from_secs(60);

    /// A stream that blocks until each line is received.
    struct Stream(SyncSender<Vec<u8>>);

    impl Write for Stream {
        fn write(&mut self, line: &[u8]) -> io::Result<usize> {
            self.0.send(line.to_vec()).map_err(io::Error::other)?;
            Ok(line.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    /// A log whose files hold a few events each.
    fn open(path: &Path, closed_files_max: usize) -> (Log, Receiver<Vec<u8>>) {
        let mut settings = Settings::new(path.into());
        (settings.file_bytes_max, settings.closed_files_max) = (2000, closed_files_max);
        settings.sync_interval = Duration::ZERO;
        let (sender, lines) = sync_channel(0);
        let log = Log::open_with(settings, |writer| {
            writer.mirror_to(Box::new(Stream(sender))).unwrap();
            writer
        });
        (log.unwrap(), lines)
    }

    async fn record(log: &Log, count: usize) {
        for _ in 0..count {
            log.record("test", &[]);
            log.flush().await;
        }
    }

    /// The lines up to that of event `last`.
    fn receive(lines: &Receiver<Vec<u8>>, last: u64) -> Vec<String> {
        let mut received = Vec::new();
        while !received.last().is_some_and(|line: &String| line.contains(&format!("\"sequence\":{last},"))) {
            received.push(String::from_utf8(lines.recv_timeout(PATIENCE).unwrap()).unwrap());
        }
        received
    }

    fn text_of_files(path: &Path) -> String {
        let closed = files::closed(path).unwrap().into_iter().map(|file| file.path);
        closed.chain([path.to_owned()]).map(|path| fs::read_to_string(path).unwrap()).collect()
    }

    #[tokio::test]
    async fn a_stalled_stream_gets_every_line_after_rotations_and_a_restart() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("audit.log");
        let (log, lines) = open(&path, 100);
        record(&log, 20).await;
        assert_eq!((log.sequence(), log.mirror_lag()), (20, 20));
        let mut copy = receive(&lines, 7);
        drop(lines);
        while log.mirror_lag() > 13 {
            tokio::time::sleep(RETRY_EVERY).await;
        }
        log.close();

        let (log, lines) = open(&path, 100);
        record(&log, 3).await;
        copy.extend(receive(&lines, 23));
        log.close();
        assert!(files::closed(&path).unwrap().len() > 2);
        assert_eq!(copy.concat(), text_of_files(&path));
    }

    #[tokio::test]
    async fn a_stalled_stream_continues_with_the_oldest_file_that_is_left() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("audit.log");
        let (log, lines) = open(&path, 1);
        record(&log, 30).await;
        let copy = receive(&lines, 30);
        log.close();
        assert!(copy.len() < 30 && copy.concat().ends_with(&text_of_files(&path)), "{copy:?}");
    }

    #[tokio::test]
    async fn the_copy_continues_after_another_program_truncates_the_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("audit.log");
        let (log, lines) = open(&path, 100);
        record(&log, 1).await;
        receive(&lines, 1);
        fs::write(&path, "").unwrap();
        record(&log, 1).await;
        // The second event reports the gap.
        let copy = receive(&lines, 3);
        log.close();
        assert_eq!(copy.concat(), text_of_files(&path));
    }
}

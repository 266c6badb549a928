//! A bounded queue in front of an output stream, so that a log reader that stops reading blocks no other thread.
//!
//! One thread writes the lines in order. Lines that do not fit in the queue are dropped and counted. When the
//! stream accepts data again, a warning with their number takes their place.

use std::io::{self, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};

/// The size of the lines that wait. The thread holds as much again while it writes.
const QUEUE_BYTES_MAX: usize = 2 << 20;

static DROPPED_LINES: AtomicU64 = AtomicU64::new(0);

/// The number of log lines that this process has dropped.
#[must_use]
pub fn dropped_log_lines() -> u64 {
    DROPPED_LINES.load(Ordering::Relaxed)
}

/// A handle of the queue. Each [`write`](Write::write) is one line, and never blocks.
#[derive(Clone, Default)]
pub struct LogQueue(Arc<Shared>);

#[derive(Default)]
struct Shared {
    state: Mutex<State>,
    /// Wakes the thread.
    queued: Condvar,
    /// Wakes the callers of [`LogQueue::drain`].
    written: Condvar,
}

#[derive(Default)]
struct State {
    waiting: Batch,
    /// Lines that were dropped since the last warning.
    unreported_lines: u64,
    /// Lines that the queue has accepted, and those of them that the thread is done with.
    accepted_lines: u64,
    finished_lines: u64,
}

#[derive(Default)]
struct Batch {
    bytes: Vec<u8>,
    lines: u64,
}

impl LogQueue {
    /// Starts the thread that writes to `output`. It runs until the process ends.
    ///
    /// # Errors
    /// When the thread cannot be started.
    pub fn start(output: impl Write + Send + 'static) -> io::Result<Self> {
        let warn = |lines| tracing::warn!(lines, "dropped log lines because the log was not being read");
        Self::start_with(output, warn)
    }

    fn start_with(
        output: impl Write + Send + 'static,
        warn: impl Fn(u64) + Send + 'static,
    ) -> io::Result<Self> {
        let queue = Self::default();
        let shared = Arc::clone(&queue.0);
        std::thread::Builder::new().name("log".to_owned()).spawn(move || shared.run(output, warn))?;
        Ok(queue)
    }

    /// Queues a line, or drops it if the queue is full.
    pub fn push(&self, line: &[u8]) {
        let mut state = self.0.state.lock();
        if state.waiting.bytes.len() + line.len() > QUEUE_BYTES_MAX {
            state.count_dropped(1);
            return;
        }
        state.waiting.bytes.extend_from_slice(line);
        state.waiting.lines += 1;
        state.accepted_lines += 1;
        drop(state);
        self.0.queued.notify_one();
    }

    /// Waits until the lines that are queued now have been written, but at most `timeout`. Returns whether they were.
    pub fn drain(&self, timeout: Duration) -> bool {
        let deadline = Instant::now() + timeout;
        let mut state = self.0.state.lock();
        let last = state.accepted_lines;
        self.0.written.wait_while_until(&mut state, |state| state.finished_lines < last, deadline);
        state.finished_lines >= last
    }
}

impl Write for LogQueue {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.push(line);
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Shared {
    fn run(&self, mut output: impl Write, warn: impl Fn(u64)) {
        let mut is_output_working = true;
        loop {
            let mut state = self.state.lock();
            self.queued.wait_while(&mut state, |state| state.waiting.lines == 0);
            let batch = std::mem::take(&mut state.waiting);
            // A warning that cannot be written would be a dropped line itself, and cause the next warning.
            let dropped = if is_output_working { std::mem::take(&mut state.unreported_lines) } else { 0 };
            drop(state);
            if dropped > 0 {
                // The queue has just been emptied, so the warning fits, and follows the last line before the gap.
                warn(dropped);
            }
            is_output_working = output.write_all(&batch.bytes).and_then(|()| output.flush()).is_ok();
            let mut state = self.state.lock();
            state.finished_lines += batch.lines;
            if !is_output_working {
                state.count_dropped(batch.lines);
            }
            drop(state);
            self.written.notify_all();
        }
    }
}

impl State {
    fn count_dropped(&mut self, lines: u64) {
        self.unreported_lines += lines;
        DROPPED_LINES.fetch_add(lines, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead as _, BufReader};
    use std::sync::mpsc;

    use super::*;

    const PATIENCE: Duration = Duration::from_secs(60);

    #[test]
    fn a_reader_that_stops_costs_lines_and_is_told_how_many() {
        const LINE_BYTES: usize = 1024;
        const LINES: usize = 3 * QUEUE_BYTES_MAX / LINE_BYTES;
        let (reader, writer) = io::pipe().unwrap();
        let (warn, warnings) = mpsc::channel();
        let queue = LogQueue::start_with(writer, move |lines| warn.send(lines).unwrap()).unwrap();
        for number in 0..LINES {
            queue.push(format!("{number:0width$}\n", width = LINE_BYTES - 1).as_bytes());
        }
        assert!(!queue.drain(Duration::from_millis(10)), "the pipe is full");

        let read = std::thread::spawn(move || {
            let lines = BufReader::new(reader).lines().map(Result::unwrap);
            lines.map_while(|line| line.parse().ok()).collect::<Vec<usize>>()
        });
        assert!(queue.drain(PATIENCE));
        queue.push(b"end\n");
        let numbers = read.join().unwrap();
        let dropped: u64 = warnings.try_iter().sum();
        assert!(numbers.is_sorted() && dropped > 0 && dropped_log_lines() >= dropped);
        assert_eq!(numbers.len() as u64 + dropped, LINES as u64);
    }

    #[test]
    fn lines_for_a_reader_that_has_gone_are_dropped() {
        let (reader, writer) = io::pipe().unwrap();
        drop(reader);
        let queue = LogQueue::start_with(writer, |_| panic!("no warning can be written")).unwrap();
        for _ in 0..3 {
            queue.push(b"line\n");
            assert!(queue.drain(PATIENCE));
        }
        assert_eq!(queue.0.state.lock().unreported_lines, 3);
    }
}

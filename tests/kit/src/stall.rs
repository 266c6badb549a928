//! A disk that hangs, or is slow or broken: affects every sync of a running process until this is dropped.
//!
//! A debugger (`strace`) stops each thread before the system call of a sync. Everything else in the process continues,
//! unlike in a suspended process.

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Child, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use crate::process::{Process, isolated};
use crate::skip;

/// Ten minutes: longer than any test.
const HELD_FOR_MICROS: &str = "600000000";

/// While it exists, no sync of the process returns, or each one fails. Dropping it ends that.
#[derive(Debug)]
pub struct Stall {
    tracer: Child,
}

impl Stall {
    /// Whether `strace` is installed and may trace a process that runs already, which Ubuntu lets only root
    /// do. If not, that is [reported](skip::report).
    ///
    /// # Panics
    /// When `strace` fails for another reason.
    #[must_use]
    pub fn is_allowed() -> bool {
        if !skip::can_run(skip::STRACE) {
            return false;
        }
        // It ends when its input is closed.
        let mut probe = isolated("cat").stdin(Stdio::piped()).spawn().expect("cat can be started");
        let attached = Self::begin(probe.id()).and_then(Self::end);
        probe.wait().expect("cat ends");
        match attached {
            Ok(()) => true,
            Err(error) if error.to_string().contains("Operation not permitted") => {
                skip::report(error);
                false
            }
            Err(error) => panic!("{error:#}"),
        }
    }

    /// Stops the syncs of the process `id` and of all its threads.
    ///
    /// # Errors
    /// When `strace` (a Debian package of that name) is missing or is not allowed to attach.
    pub fn begin(id: u32) -> Result<Self> {
        Self::inject(id, &format!("delay_enter={HELD_FOR_MICROS}"))
    }

    /// Delays each sync of the process by this time instead, as on a slow disk.
    ///
    /// # Errors
    /// As [`Stall::begin`].
    pub fn begin_slow(id: u32, each: Duration) -> Result<Self> {
        Self::inject(id, &format!("delay_enter={}", each.as_micros()))
    }

    /// Makes the syncs of the process fail instead, as on a broken disk.
    ///
    /// # Errors
    /// As [`Stall::begin`].
    pub fn begin_failing(id: u32) -> Result<Self> {
        Self::inject(id, "error=EIO")
    }

    /// Makes the reads of one file fail instead of the syncs, as on a network disk that is briefly away.
    ///
    /// # Errors
    /// As [`Stall::begin`].
    pub fn begin_failing_reads(id: u32, file: &Path) -> Result<Self> {
        let file = file.to_str().context("the path is not UTF-8")?;
        Self::attach(id, &["-P", file, "-e", "trace=read,pread64", "-e", "inject=read,pread64:error=EIO"])
    }

    /// Delays each opening of one file by this time instead. The file need not exist yet.
    ///
    /// # Errors
    /// As [`Stall::begin`].
    pub fn begin_slow_opens(id: u32, file: &Path, each: Duration) -> Result<Self> {
        let file = file.to_str().context("the path is not UTF-8")?;
        let fault = format!("inject=openat:delay_enter={}", each.as_micros());
        Self::attach(id, &["-P", file, "-e", "trace=openat", "-e", &fault])
    }

    /// Stops the allocation of disk space instead of the syncs.
    ///
    /// # Errors
    /// As [`Stall::begin`].
    pub fn begin_hanging_allocations(id: u32) -> Result<Self> {
        let fault = format!("inject=fallocate:delay_enter={HELD_FOR_MICROS}");
        Self::attach(id, &["-e", "trace=fallocate", "-e", &fault])
    }

    fn inject(id: u32, fault: &str) -> Result<Self> {
        Self::attach(id, &["-e", "trace=fdatasync,fsync", "-e", &format!("inject=fdatasync,fsync:{fault}")])
    }

    fn attach(id: u32, options: &[&str]) -> Result<Self> {
        let tracer = isolated("strace")
            .args(options)
            .args(["-f", "-o", "/dev/null", "-p"])
            .arg(id.to_string())
            .stdin(Stdio::null())
            .stderr(Stdio::piped())
            .spawn()
            .context("cannot start strace, a Debian package of that name")?;
        let mut stall = Self { tracer };
        stall.await_attached()?;
        Ok(stall)
    }

    fn await_attached(&mut self) -> Result<()> {
        let stderr = self.tracer.stderr.take().context("its messages are piped")?;
        let mut messages = BufReader::new(stderr);
        let mut text = String::new();
        while !text.contains("attached") {
            ensure!(messages.read_line(&mut text)? != 0, "strace could not attach: {}", text.trim());
        }
        // The rest is read and discarded, or strace would block on a full pipe.
        std::thread::spawn(move || std::io::copy(&mut messages, &mut std::io::sink()));
        Ok(())
    }

    /// Ends the fault.
    ///
    /// # Errors
    /// When strace cannot be signalled or waited for.
    pub fn end(mut self) -> Result<()> {
        self.detach()
    }

    fn detach(&mut self) -> Result<()> {
        if self.tracer.try_wait()?.is_none() {
            Process::signal_id(self.tracer.id(), "INT")?;
        }
        self.tracer.wait().context("cannot wait for strace")?;
        Ok(())
    }
}

impl Drop for Stall {
    fn drop(&mut self) {
        // A traced process continues when its tracer ends for any reason.
        if self.detach().is_err() {
            let _ = self.tracer.kill();
            let _ = self.tracer.wait();
        }
    }
}

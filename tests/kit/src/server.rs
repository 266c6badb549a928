//! A server process on a free loopback port.

use std::fs::{File, TryLockError};
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use tempfile::TempDir;

use crate::process::{self, Process};
use crate::{binary, scratch, wait};

/// The text the server logs once it accepts connections, followed by its address.
const READY: &str = "listener ready on ";

/// The text the server logs once its control plane accepts connections, which is before it is ready, and the same for the
/// listener of probes and metrics.
pub const ADMIN_READY: &str = "control plane listens on ";
/// See [`ADMIN_READY`].
pub const METRICS_READY: &str = "probes and metrics listen on ";

/// The text that the server logs before the address of its etcd API.
pub const ETCD_READY: &str = "etcd's API listens on ";

/// A running server with a data directory of its own.
#[derive(Debug)]
pub struct Server {
    process: Process,
    address: SocketAddr,
    flags: Vec<String>,
    data_dir: PathBuf,
    /// Keeps a fresh directory alive as long as the server; `None` for a directory of the caller's.
    owned_dir: Option<TempDir>,
    /// What it logged until it was ready.
    startup_log: Vec<String>,
}

impl Server {
    /// Starts a server with these flags on a fresh data directory, [in memory](scratch::directory) if possible.
    ///
    /// # Errors
    /// When it cannot be started or ends before it is ready; the message holds its output.
    pub fn start(flags: &[&str]) -> Result<Self> {
        Self::start_below(scratch::directory()?, flags)
    }

    /// The same on the disk, for tests in which it matters that a sync takes time.
    ///
    /// # Errors
    /// As [`Server::start`].
    pub fn start_on_disk(flags: &[&str]) -> Result<Self> {
        Self::start_below(TempDir::new().context("no temporary directory")?, flags)
    }

    fn start_below(parent: TempDir, flags: &[&str]) -> Result<Self> {
        let data_dir = parent.path().join("data");
        let mut server = Self::start_in(&data_dir, flags)?;
        server.owned_dir = Some(parent);
        Ok(server)
    }

    /// Starts a server with these flags on `data_dir`.
    ///
    /// # Errors
    /// As [`Server::start`].
    pub fn start_in(data_dir: &Path, flags: &[&str]) -> Result<Self> {
        Self::start_with_hook(data_dir, flags, |_| {})
    }

    /// The same. `on_spawn` is called with the process id as soon as there is one, long before the server is ready.
    ///
    /// # Errors
    /// As [`Server::start`].
    pub fn start_with_hook(data_dir: &Path, flags: &[&str], on_spawn: impl FnOnce(u32)) -> Result<Self> {
        let flags: Vec<String> = flags.iter().map(ToString::to_string).collect();
        let (process, address, startup_log) = launch(data_dir, &flags, on_spawn)?;
        Ok(Self { process, address, flags, data_dir: data_dir.to_owned(), owned_dir: None, startup_log })
    }

    /// Where it listens.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Where its control plane listens, if it has one.
    #[must_use]
    pub fn admin_address(&self) -> Option<SocketAddr> {
        address_after(&self.startup_log, ADMIN_READY)
    }

    /// Where probes and metrics have a listener of their own, if they have.
    #[must_use]
    pub fn metrics_address(&self) -> Option<SocketAddr> {
        address_after(&self.startup_log, METRICS_READY)
    }

    /// The address of etcd's API. Panics if the server runs without it.
    #[must_use]
    pub fn etcd_address(&self) -> SocketAddr {
        address_after(self.startup_log(), ETCD_READY).expect("the server has --etcd-port")
    }

    /// Its data directory.
    #[must_use]
    pub fn data_dir(&self) -> &Path {
        &self.data_dir
    }

    /// Its process id.
    #[must_use]
    pub fn id(&self) -> u32 {
        self.process.id()
    }

    /// Bytes of memory that it has resident.
    ///
    /// # Errors
    /// When the system does not say, because it has ended.
    pub fn resident_bytes(&self) -> Result<u64> {
        self.status_bytes("VmRSS:")
    }

    /// The same without the pages of its program, of which the system maps more or fewer from run to run.
    ///
    /// # Errors
    /// When the system does not say, because it has ended.
    pub fn allocated_bytes(&self) -> Result<u64> {
        self.status_bytes("RssAnon:")
    }

    /// The most memory that it ever had resident, in bytes.
    ///
    /// # Errors
    /// When the system does not say, because it has ended.
    pub fn peak_resident_bytes(&self) -> Result<u64> {
        self.status_bytes("VmHWM:")
    }

    fn status_bytes(&self, field: &str) -> Result<u64> {
        let status = std::fs::read_to_string(format!("/proc/{}/status", self.id()))?;
        let line = status.lines().find_map(|line| line.strip_prefix(field)).context("no such field")?;
        let kib: u64 = line.trim().trim_end_matches(" kB").parse()?;
        Ok(kib * 1024)
    }

    /// The processor time that it has taken so far, in steps of 10 ms.
    ///
    /// # Errors
    /// When the system does not say, because it has ended.
    pub fn processor_time(&self) -> Result<Duration> {
        Ok(name_and_processor_time(&std::fs::read_to_string(format!("/proc/{}/stat", self.id()))?)?.1)
    }

    /// The same for its threads of this name.
    ///
    /// # Errors
    /// When it has no such thread.
    pub fn processor_time_of(&self, thread_name: &str) -> Result<Duration> {
        let times = self.thread_times(thread_name)?;
        anyhow::ensure!(!times.is_empty(), "no thread is called {thread_name}");
        Ok(times.into_iter().sum())
    }

    /// The CPU time of each thread that has this name.
    ///
    /// # Errors
    /// When the server has exited.
    pub fn thread_times(&self, thread_name: &str) -> Result<Vec<Duration>> {
        let mut times = Vec::new();
        for thread in std::fs::read_dir(format!("/proc/{}/task", self.id()))? {
            // Other threads come and go.
            let Ok(stat) = std::fs::read_to_string(thread?.path().join("stat")) else { continue };
            let (name, time) = name_and_processor_time(&stat)?;
            if name == thread_name {
                times.push(time);
            }
        }
        Ok(times)
    }

    /// What it logged before it was ready.
    #[must_use]
    pub fn startup_log(&self) -> &[String] {
        &self.startup_log
    }

    /// Waits until it logs a line with this text, after the lines that were read before. Returns that line.
    ///
    /// # Errors
    /// When there is none in time, or the server ends.
    pub fn wait_for_log(&self, text: &str) -> Result<String> {
        while let Some(line) = self.process.next_line()? {
            if line.contains(text) {
                return Ok(line);
            }
        }
        bail!("the server ended before it logged {text:?}")
    }

    /// Takes what it has logged since it was ready, or since the last time.
    #[must_use]
    pub fn take_log(&self) -> Vec<String> {
        self.process.take_lines()
    }

    /// Stops it with this signal and waits for its end.
    ///
    /// # Errors
    /// When it does not end in time.
    pub fn stop(&mut self, signal: &str) -> Result<ExitStatus> {
        self.process.signal(signal)?;
        self.process.wait()
    }

    /// The next line of what it logs after it was ready; `None` when it has closed its output.
    ///
    /// # Errors
    /// When nothing comes in time.
    pub fn next_line(&self) -> Result<Option<String>> {
        self.process.next_line()
    }

    /// Sends it this signal.
    ///
    /// # Errors
    /// When it cannot be sent.
    pub fn signal(&self, name: &str) -> Result<()> {
        self.process.signal(name)
    }

    /// Waits for its end.
    ///
    /// # Errors
    /// When it does not end in time.
    pub fn wait(&mut self) -> Result<ExitStatus> {
        self.process.wait()
    }

    /// Kills it outright, as a crash would, and waits until its data directory is unlocked.
    ///
    /// # Errors
    /// When it cannot be killed, or the directory stays locked.
    pub fn kill(&mut self) -> Result<()> {
        self.process.kill()?;
        // A child that the server was starting, such as a restore drill, shares the lock until it executes its
        // program.
        let is_unlocked = || (!self.has_directory_lock()).then_some(());
        wait::within("the killed server's data directory is unlocked", process::TIMEOUT, is_unlocked)
    }

    fn has_directory_lock(&self) -> bool {
        let Ok(file) = File::open(self.data_dir.join("LOCK")) else { return false };
        let holder = format!("process {}\n", self.process.id());
        if !io::read_to_string(&file).is_ok_and(|content| content == holder) {
            return false;
        }
        match file.try_lock_shared() {
            // Closing the file is not enough, because another test may be starting a process that inherits it.
            Ok(()) => file.unlock().expect("a held lock can be released"),
            Err(error) => return matches!(error, TryLockError::WouldBlock),
        }
        false
    }

    /// Starts it again, after [`Server::stop`] or [`Server::kill`], on the same directory with the same flags.
    ///
    /// # Errors
    /// As [`Server::start`].
    pub fn restart(&mut self) -> Result<()> {
        let (process, address, startup_log) = launch(&self.data_dir, &self.flags, |_| {})?;
        self.process = process;
        self.address = address;
        self.startup_log = startup_log;
        Ok(())
    }
}

/// How the names of variables begin that a server can be started with.
const VARIABLES: [&str; 5] = ["OTEL_", "RUST_LOG", "LD_PRELOAD", "FAKETIME_", "VAYLIX_"];

/// A flag for tests that depend on the time or memory of a password hash. Without it, a debug build hashes at
/// the lowest cost.
pub const REAL_HASHES: &str = "VAYLIX_TEST_HASHES=real";

/// A flag that begins like this names the server's program, instead of the one of this workspace.
pub const PROGRAM: &str = "program=";

/// The server's command line; without `--port` and `--admin-port` among the flags the system chooses them. What has the
/// form `NAME=value` with one of the [names](VARIABLES) is no flag but a variable of its environment.
///
/// # Errors
/// When the binary cannot be found or built.
pub fn command(data_dir: &Path, flags: &[String]) -> Result<Command> {
    let program = flags.iter().find_map(|given| given.strip_prefix(PROGRAM));
    let mut command = match program {
        Some(path) => Command::new(path),
        None => Command::new(binary::SERVER.path()?),
    };
    if !flags.iter().any(|flag| flag == "--port") {
        command.arg("--port").arg("0");
    }
    // Tests run beside each other.
    if !flags.iter().any(|flag| flag == "--admin-port" || flag == "--disable-admin") {
        command.arg("--admin-port").arg("0");
    }
    let variable = |given: &String| {
        let (name, value) = given.split_once('=')?;
        VARIABLES.iter().find(|known| name.starts_with(**known))?;
        Some((name.to_owned(), value.to_owned()))
    };
    command
        .arg("--data-dir")
        .arg(data_dir)
        .args(flags.iter().filter(|given| variable(given).is_none() && !given.starts_with(PROGRAM)));
    process::clear_environment(&mut command);
    command.envs(flags.iter().filter_map(variable));
    command.stdin(Stdio::null());
    Ok(command)
}

/// The address after this text in one of the lines.
#[must_use]
pub fn address_after(log: &[String], text: &str) -> Option<SocketAddr> {
    let rest = log.iter().find_map(|line| line.split_once(text).map(|(_, rest)| rest))?;
    address(rest)?.parse().ok()
}

/// The address that a text begins with, in a line for people or in JSON.
fn address(text: &str) -> Option<&str> {
    text.split(|letter: char| letter.is_whitespace() || letter == '"').next()
}

fn launch(
    data_dir: &Path,
    flags: &[String],
    on_spawn: impl FnOnce(u32),
) -> Result<(Process, SocketAddr, Vec<String>)> {
    let mut process = Process::spawn(process::with_shell_setup(&command(data_dir, flags)?))?;
    on_spawn(process.id());
    let mut log = Vec::new();
    while let Some(line) = process.next_line()? {
        let address = line.split_once(READY).and_then(|(_, rest)| address(rest));
        let address = address.map(str::parse).transpose().context("the ready line names no address")?;
        log.push(line);
        if let Some(address) = address {
            return Ok((process, address, log));
        }
    }
    let status = process.wait()?;
    bail!("the server ended before it was ready ({status}):\n{}", log.join("\n"))
}

/// Reads the file `stat` of a process or a thread.
fn name_and_processor_time(stat: &str) -> Result<(&str, Duration)> {
    let (name, rest) =
        stat.split_once('(').and_then(|(_, rest)| rest.rsplit_once(')')).context("no name in stat")?;
    let ticks = rest.split_whitespace().skip(11).take(2).map(str::parse::<u64>).sum::<Result<u64, _>>()?;
    // A hundred in a second, on every Linux that there is.
    Ok((name, Duration::from_millis(ticks * 10)))
}

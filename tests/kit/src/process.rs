//! Programs under test: what they see of the machine, and one child process whose output is collected line by
//! line.

use std::collections::VecDeque;
use std::ffi::OsStr;
use std::io::{BufRead, BufReader, Read};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, Once};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use rustix::process::{Pid, Resource, Rlimit, Signal, getrlimit, kill_process, setrlimit};

use crate::wait;

/// How long anything a test waits for may take before the test fails.
pub const TIMEOUT: Duration = Duration::from_secs(60);

/// A home directory that is missing, and that not even root can create: settings of the developer are out of
/// sight, and a program that writes into its home needs one from its test.
const NO_HOME: &str = "/proc/no-home";

/// Takes the place of the machine's certificate authorities, which may be missing. It is a self-signed
/// certificate whose key was not kept, so it vouches for no server.
const SYSTEM_AUTHORITIES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/system-authorities.pem");

const SIGNALS: [(&str, Signal); 13] = [
    ("ALRM", Signal::ALARM),
    ("WINCH", Signal::WINCH),
    ("CONT", Signal::CONT),
    ("HUP", Signal::HUP),
    ("INT", Signal::INT),
    ("KILL", Signal::KILL),
    ("QUIT", Signal::QUIT),
    ("STOP", Signal::STOP),
    ("TERM", Signal::TERM),
    ("TSTP", Signal::TSTP),
    ("USR1", Signal::USR1),
    ("USR2", Signal::USR2),
    ("WINCH", Signal::WINCH),
];

/// The signals that the program which starts the tests may have ignored, and that tests depend on.
const INHERITED_SIGNALS: [Signal; 9] = [
    Signal::HUP,
    Signal::INT,
    Signal::QUIT,
    Signal::TERM,
    Signal::TSTP,
    Signal::TTIN,
    Signal::TTOU,
    Signal::USR1,
    Signal::USR2,
];

/// Fixes what only a running process can change of itself, and becomes the program. A machine that allows
/// fewer open files keeps its limit.
const SHELL_SETUP: &str = r#"umask 022; ulimit -c 0; ulimit -S -n 1024 2>/dev/null || :; exec "$0" "$@""#;

/// Lets this process open as many files as the machine allows: the pipes and connections of all tests that
/// run side by side are in it.
///
/// # Errors
/// When the system refuses that.
pub fn raise_file_limit() -> Result<()> {
    let files = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: files.maximum, ..files })
        .context("cannot raise the limit of open files")
}

/// Keeps programs from inheriting ignored signals: `nohup` ignores SIGHUP, and a shell SIGINT and SIGQUIT for
/// a job in the background. This process catches them instead and does nothing, and a caught signal has its
/// default action again in a new program.
fn stop_passing_on_ignored_signals() {
    static DONE: Once = Once::new();
    DONE.call_once(|| {
        let status = std::fs::read_to_string("/proc/self/status").expect("the tests need Linux");
        let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:")).expect("Linux has the field");
        let ignored = u64::from_str_radix(mask.trim(), 16).expect("the mask is hexadecimal");
        for signal in INHERITED_SIGNALS.map(Signal::as_raw) {
            if ignored & 1 << (signal - 1) != 0 {
                signal_hook::flag::register(signal, Arc::default()).expect("the signal can be caught");
            }
        }
    });
}

/// Whether no thread of the process runs any more. A process that has ended counts as suspended.
fn is_suspended(id: u32) -> bool {
    let Ok(threads) = std::fs::read_dir(format!("/proc/{id}/task")) else { return true };
    threads.flatten().all(|thread| {
        // The state follows the name, which is in parentheses and may contain any character.
        let stat = std::fs::read_to_string(thread.path().join("stat")).unwrap_or_default();
        stat.rsplit_once(") ").is_none_or(|(_, fields)| fields.starts_with(['T', 't', 'Z', 'X']))
    })
}

/// A command that runs `program`, to which the test adds arguments and variables. The program sees nothing
/// else of the machine but `PATH`: its environment, standard input, signals, umask and limits are the same in
/// every shell, and its home directory is missing.
///
/// The command is that of a shell, which the program replaces. So the process id is that of the program, and
/// `get_program` and `get_args` are of use together only.
#[must_use]
pub fn isolated(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new("sh");
    command.args(["-c", SHELL_SETUP]).arg(program).stdin(Stdio::null());
    clear_environment(&mut command);
    command
}

/// The same command after [`SHELL_SETUP`]. Standard input is empty.
pub(crate) fn with_shell_setup(command: &Command) -> Command {
    let mut wrapped = isolated(command.get_program());
    wrapped.args(command.get_args());
    for (name, value) in command.get_envs() {
        match value {
            Some(value) => wrapped.env(name, value),
            None => wrapped.env_remove(name),
        };
    }
    wrapped
}

/// Takes away what the test process has inherited, and sets what programs look for.
pub(crate) fn clear_environment(command: &mut Command) {
    if cfg!(target_os = "linux") {
        stop_passing_on_ignored_signals();
    }
    // One by one, and not with `env_clear`: `get_envs` then tells everything to tests that wrap the command
    // into another.
    for (name, _) in std::env::vars_os().filter(|(name, _)| name != "PATH") {
        command.env_remove(name);
    }
    // Older versions of macOS lack C.UTF-8.
    let locale = if cfg!(target_os = "macos") { "en_US.UTF-8" } else { "C.UTF-8" };
    command.env("HOME", NO_HOME).env("LC_ALL", locale).env("TZ", "UTC");
    command.env("SSL_CERT_FILE", SYSTEM_AUTHORITIES);
    command.env("VAYLIX_TEST_HASHES", "cheap");
}

/// Lines a process has printed and the test has not read yet.
#[derive(Debug, Default)]
struct Output {
    lines: VecDeque<String>,
    ended: bool,
}

/// A running child. Killed, by its own process id, when dropped.
#[derive(Debug)]
pub struct Process {
    child: Child,
    output: Arc<(Mutex<Output>, Condvar)>,
}

impl Process {
    /// Starts `command` with standard output and standard error joined in one stream.
    ///
    /// # Errors
    /// When the process cannot be started.
    pub fn spawn(mut command: Command) -> Result<Self> {
        raise_file_limit()?;
        let (reader, writer) = std::io::pipe().context("no pipe for the output")?;
        command.stdout(writer.try_clone().context("no second pipe end")?).stderr(writer);
        let child = command.spawn().with_context(|| format!("cannot start {command:?}"))?;
        // The parent's copies of the write end live in `command`; without them the reader sees the end.
        drop(command);
        let output = Arc::new((Mutex::new(Output::default()), Condvar::new()));
        let sink = Arc::clone(&output);
        std::thread::spawn(move || collect(reader, &sink));
        Ok(Self { child, output })
    }

    /// The operating system's process id.
    #[must_use]
    pub fn id(&self) -> u32 {
        self.child.id()
    }

    /// The child's standard input, if it was piped and not taken before.
    pub fn take_stdin(&mut self) -> Option<std::process::ChildStdin> {
        self.child.stdin.take()
    }

    /// The next line of output without its line end; `None` when the process has closed its output.
    ///
    /// # Errors
    /// When nothing arrives within [`TIMEOUT`].
    pub fn next_line(&self) -> Result<Option<String>> {
        let (lock, changed) = &*self.output;
        let deadline = Instant::now() + TIMEOUT;
        let mut output = guard(lock);
        loop {
            if let Some(line) = output.lines.pop_front() {
                return Ok(Some(line));
            }
            if output.ended {
                return Ok(None);
            }
            let left = deadline.saturating_duration_since(Instant::now());
            if left.is_zero() {
                bail!("no output within {TIMEOUT:?}");
            }
            output = changed.wait_timeout(output, left).map_or_else(|e| e.into_inner().0, |(o, _)| o);
        }
    }

    /// Takes the lines that have arrived and were not read yet, without waiting.
    #[must_use]
    pub fn take_lines(&self) -> Vec<String> {
        guard(&self.output.0).lines.drain(..).collect()
    }

    /// Sends a signal by name.
    ///
    /// # Errors
    /// When the name is unknown or the process is gone.
    pub fn signal(&self, name: &str) -> Result<()> {
        Self::signal_id(self.id(), name)
    }

    /// Sends a signal by name to a child that is not one of ours to collect output from. After `STOP`, it
    /// waits until the process is suspended.
    ///
    /// # Errors
    /// When the name is unknown or the process is gone, or when the process is never suspended.
    pub fn signal_id(id: u32, name: &str) -> Result<()> {
        let (_, signal) = SIGNALS.iter().find(|(known, _)| *known == name).context("an unknown signal")?;
        let process = Pid::from_raw(id.try_into()?).context("0 is no process")?;
        kill_process(process, *signal).with_context(|| format!("cannot send SIG{name} to process {id}"))?;
        if name == "STOP" {
            // The kernel suspends the threads when the first of them handles the signal. On a busy machine,
            // the others can answer requests until then.
            wait::within("the process is suspended", TIMEOUT, || is_suspended(id).then_some(()))?;
        }
        Ok(())
    }

    /// Waits for the end of the process.
    ///
    /// # Errors
    /// When it is still running after [`TIMEOUT`].
    pub fn wait(&mut self) -> Result<ExitStatus> {
        // The end of the output is the event to wait for; the exit follows at once.
        let (lock, changed) = &*self.output;
        let deadline = Instant::now() + TIMEOUT;
        let mut output = guard(lock);
        while !output.ended {
            let left = deadline.saturating_duration_since(Instant::now());
            if left.is_zero() {
                bail!("process {} still runs after {TIMEOUT:?}", self.child.id());
            }
            output = changed.wait_timeout(output, left).map_or_else(|e| e.into_inner().0, |(o, _)| o);
        }
        drop(output);
        self.child.wait().context("cannot wait for the process")
    }

    /// Kills the process outright and waits until it is gone.
    ///
    /// # Errors
    /// When it cannot be killed.
    pub fn kill(&mut self) -> Result<()> {
        self.child.kill().context("cannot kill the process")?;
        self.child.wait().context("cannot wait for the killed process")?;
        Ok(())
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // Either may fail only because the process is gone already, which is what is wanted.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn guard(lock: &Mutex<Output>) -> MutexGuard<'_, Output> {
    lock.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
}

fn collect(reader: impl Read, sink: &(Mutex<Output>, Condvar)) {
    let (lock, changed) = sink;
    let mut reader = BufReader::new(reader);
    let mut line = Vec::new();
    loop {
        line.clear();
        let read = reader.read_until(b'\n', &mut line).unwrap_or(0);
        let mut output = guard(lock);
        if read == 0 {
            output.ended = true;
            changed.notify_all();
            return;
        }
        if line.last() == Some(&b'\n') {
            line.pop();
        }
        output.lines.push_back(String::from_utf8_lossy(&line).into_owned());
        changed.notify_all();
    }
}

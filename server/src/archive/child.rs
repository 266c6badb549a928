//! Runs `vaylix archive` in a child process. In the server, a second state would count against the memory
//! limit and stop writes.
//!
//! The child exits before it takes the free memory: a kill by the kernel can take the whole container. It
//! also exits when its standard input closes, which the server keeps open.

use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::{Command, ExitStatus, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use vaylix_engine::{Kek, progress};
use vaylix_proto::Code;
use zeroize::Zeroizing;

use super::options::StoreOptions;

/// The server reads this many bytes of a child's results, and one more if there are more.
pub(super) const OUTPUT_BYTES_MAX: u64 = 48 << 20;
/// The exit status of a child that has reached its memory limit.
const OUT_OF_MEMORY: i32 = 3;
/// The server keeps this part (1/4) of the free memory, to grow meanwhile.
const SPARED_PART: u64 = 4;
/// How often the child checks its memory, and the server the child.
const CHECK_INTERVAL: Duration = Duration::from_millis(10);
/// Where all cores are busy, the child gets a tenth of the time of a thread that serves clients.
const NICENESS: i32 = 10;

/// What a child needs to read the server's archive.
#[derive(Clone)]
pub(super) struct Launcher {
    pub(super) store: StoreOptions,
    pub(super) keys: Vec<Kek>,
}

/// How a child has exited.
pub(super) struct Exit {
    pub(super) status: ExitStatus,
    /// Its standard output.
    pub(super) output: Vec<u8>,
    /// The last line of its standard error.
    pub(super) last_line: String,
    memory_bytes: u64,
}

impl Exit {
    /// The memory that was free, in MiB, if the child has needed more.
    pub(super) fn exceeded_mib(&self) -> Option<u64> {
        (self.status.code() == Some(OUT_OF_MEMORY)).then_some(self.memory_bytes >> 20)
    }

    /// The code and the cause, if the child has failed with an error of its own.
    pub(super) fn error(&self) -> Option<(Code, &str)> {
        let (code, cause) = self.last_line.strip_prefix('[')?.split_once("] ")?;
        (self.status.code() == Some(1)).then_some((Code::from_code(code)?, cause))
    }
}

impl Launcher {
    /// Runs `vaylix archive` with these arguments. `report` gets its progress, as lines for people.
    pub(super) fn run(
        &self,
        arguments: &[&str],
        report: &(dyn Fn(&str) + Sync),
        is_cancelled: &AtomicBool,
    ) -> io::Result<Exit> {
        // A pipe would keep the child waiting.
        if let Some(file) = self.store.archive_credentials_file.as_ref().filter(|file| !file.is_file()) {
            let problem =
                format!("the archive reader must reopen {}, which is not a regular file", file.display());
            return Err(io::Error::other(problem));
        }
        let free_bytes = vaylix_services::free_memory_bytes();
        let memory_bytes = free_bytes.map_or(u64::MAX, |free| free - free / SPARED_PART);
        // This release, also after an upgrade has replaced its file.
        let program = Some(PathBuf::from("/proc/self/exe")).filter(|path| path.exists());
        let mut command = Command::new(program.map_or_else(std::env::current_exe, Ok)?);
        command.arg0("vaylix").arg("archive").args(arguments).args(self.store.arguments());
        command.arg(format!("--drill-memory-bytes={memory_bytes}"));
        // The arguments are complete, and the settings file may have been edited since the start.
        command.env_remove("VAYLIX_CONFIG").env_remove("RUST_LOG");
        let mut child =
            command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
        let mut input = child.stdin.take();
        let messages = child.stderr.take().expect("it is piped");
        let results = child.stdout.take().expect("it is piped");
        if let Err(error) = self.send_keys(input.as_mut().expect("it is piped")) {
            // Its exit status says why.
            tracing::debug!(%error, "the archive reader exited before it received its keys");
        }
        let mut output = Vec::new();
        let (status, last_line) = thread::scope(|scope| {
            // The results may be more than a pipe holds. Beyond the limit, the closed pipe stops the child.
            let collect = || results.take(OUTPUT_BYTES_MAX + 1).read_to_end(&mut output);
            let collector = thread::Builder::new().spawn_scoped(scope, collect);
            let reader = thread::Builder::new().spawn_scoped(scope, || {
                let lines = BufReader::new(messages).lines().map_while(Result::ok);
                let marker = format!("{}: ", progress::TARGET);
                lines
                    .inspect(|line| line.split_once(&marker).into_iter().for_each(|(_, step)| report(step)))
                    .last()
            });
            loop {
                if reader.is_err() || collector.is_err() || is_cancelled.load(Ordering::Relaxed) {
                    drop(input.take());
                }
                if let Some(status) = child.try_wait()? {
                    collector?.join().map_err(|_| io::Error::other("a thread panicked"))??;
                    return io::Result::Ok((status, reader?.join().ok().flatten().unwrap_or_default()));
                }
                thread::sleep(CHECK_INTERVAL);
            }
        })?;
        Ok(Exit { status, output, last_line, memory_bytes })
    }

    fn send_keys(&self, input: &mut impl io::Write) -> io::Result<()> {
        for key in &self.keys {
            write!(input, "{} ", *key.expose())?;
        }
        writeln!(input)
    }
}

/// Makes this process such a child, and returns the keys from the server. Call it before other threads
/// start: they inherit the priority.
pub(crate) fn confine(memory_bytes: u64) -> io::Result<Vec<Kek>> {
    let niceness = rustix::process::getpriority_process(None)?.max(NICENESS);
    rustix::process::setpriority_process(None, niceness)?;
    if let Err(error) = std::fs::write("/proc/self/oom_score_adj", "1000") {
        tracing::debug!(%error, "cannot raise the OOM score of this process");
    }
    let check_memory = move || {
        if vaylix_services::resident_bytes().is_some_and(|resident| resident > memory_bytes) {
            // The exit status says it too.
            drop(writeln!(io::stderr(), "the archive reader reached its memory limit"));
            std::process::exit(OUT_OF_MEMORY);
        }
    };
    check_memory();
    thread::Builder::new().spawn(move || {
        loop {
            thread::sleep(CHECK_INTERVAL);
            check_memory();
        }
    })?;
    let mut line = Zeroizing::new(String::new());
    io::stdin().read_line(&mut line)?;
    let keys =
        line.split_whitespace().map(Kek::from_text).collect::<Result<_, _>>().map_err(io::Error::other)?;
    thread::Builder::new().spawn(|| {
        // An error ends the input as well.
        drop(io::copy(&mut io::stdin(), &mut io::sink()));
        std::process::exit(1);
    })?;
    Ok(keys)
}

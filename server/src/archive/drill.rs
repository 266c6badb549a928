//! A drill is `vaylix archive verify` in a child process. In the server, a second state would count against the
//! memory limit and stop writes.
//!
//! The child ends itself before it takes the free memory: a kill by the kernel can take the whole container. It
//! also ends when its standard input does, which the server keeps open.

use std::ffi::OsString;
use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread;
use std::time::Duration;

use vaylix_archive::{DrillContext, Driller, Inspection, Verdict};
use vaylix_engine::{Kek, progress};
use vaylix_proto::Code;
use zeroize::Zeroizing;

use super::options::StoreOptions;

/// The key in the output of a failed verification with the last time before damaged log.
pub(crate) const BROKEN_AFTER: &str = "broken_after_ms";
/// The key in the output of a drill with what it has found before the newest base.
pub(crate) const INSPECTION: &str = "inspection";
/// The exit status of a child that has reached its memory limit.
const OUT_OF_MEMORY: i32 = 3;
/// The server keeps this part (1/4) of the free memory, to grow meanwhile.
const SPARED_PART: u64 = 4;
/// How often the child checks its memory, and the server the child.
const CHECK_INTERVAL: Duration = Duration::from_millis(10);
/// Where all cores are busy, the child gets a tenth of the time of a thread that serves clients.
const NICENESS: i32 = 10;

/// Drills with these settings of the store.
pub(super) fn in_child_process(store: StoreOptions, keys: Vec<Kek>) -> Driller {
    Arc::new(move |context| {
        // A pipe would keep the child waiting.
        if let Some(file) = store.archive_credentials_file.as_ref().filter(|file| !file.is_file()) {
            let reason = format!("it reads {} again, which is no regular file", file.display());
            return (Verdict::Skipped(reason), None);
        }
        run(&store.arguments(), &keys, context)
            .unwrap_or_else(|error| (Verdict::Skipped(format!("cannot run the drill: {error}")), None))
    })
}

fn run(
    store: &[OsString],
    keys: &[Kek],
    context: &DrillContext<'_>,
) -> io::Result<(Verdict, Option<Inspection>)> {
    let memory_bytes = vaylix_access::free_memory_bytes().map_or(u64::MAX, |free| free - free / SPARED_PART);
    // This release, also after an upgrade has replaced its file.
    let program = Some(PathBuf::from("/proc/self/exe")).filter(|path| path.exists());
    let mut command = Command::new(program.map_or_else(std::env::current_exe, Ok)?);
    command.arg0("vaylix").args(["archive", "verify"]).args(store);
    command.args([format!("--cluster={}", context.cluster), format!("--drill-memory-bytes={memory_bytes}")]);
    // The arguments are complete, and the settings file may have been edited since the start.
    command.env_remove("VAYLIX_CONFIG").env_remove("RUST_LOG");
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
    let (mut input, messages) = (child.stdin.take(), child.stderr.take().expect("it is piped"));
    let line =
        keys.iter().try_for_each(|key| write!(input.as_ref().expect("it is piped"), "{} ", *key.expose()));
    if let Err(error) = line.and_then(|()| writeln!(input.as_ref().expect("it is piped"))) {
        // Its exit status says why.
        tracing::debug!(%error, "the drill has ended before it had its keys");
    }
    let mut results = child.stdout.take().expect("it is piped");
    let mut output = String::new();
    let (status, last_line) = thread::scope(|scope| {
        // The findings may be more than a pipe holds.
        let collector = thread::Builder::new().spawn_scoped(scope, || results.read_to_string(&mut output));
        let reader = thread::Builder::new().spawn_scoped(scope, || {
            let lines = BufReader::new(messages).lines().map_while(Result::ok);
            let marker = format!("{}: ", progress::TARGET);
            lines
                .inspect(|line| {
                    line.split_once(&marker).into_iter().for_each(|(_, step)| (context.report)(step))
                })
                .last()
        });
        loop {
            if reader.is_err() || collector.is_err() || context.is_cancelled.load(Ordering::Relaxed) {
                drop(input.take());
            }
            if let Some(status) = child.try_wait()? {
                collector?.join().map_err(|_| io::Error::other("a thread panicked"))??;
                return io::Result::Ok((status, reader?.join().ok().flatten().unwrap_or_default()));
            }
            thread::sleep(CHECK_INTERVAL);
        }
    })?;
    let value = |key: &str| output.lines().find_map(|line| line.strip_prefix(key)?.strip_prefix('='));
    let number = |key: &str| value(key)?.parse().ok();
    let (code, reason) = last_line.split_once(": ").unwrap_or_default();
    let is_of_archive =
        [Code::ChecksumValidationFailure, Code::EncryptedStorageFailure, Code::RestorePointUnavailable]
            .iter()
            .any(|known| code.contains(known.code()));
    let verdict = match (status.code(), ["base_index", "restored_index", "keys"].map(number)) {
        (Some(0), [Some(base_index), Some(index), Some(keys)]) => Verdict::Passed { base_index, index, keys },
        (Some(OUT_OF_MEMORY), _) => Verdict::Skipped(format!(
            "it needs more than the {} MiB of memory that are free: run `vaylix archive verify` elsewhere",
            memory_bytes >> 20
        )),
        (Some(1), _) if is_of_archive => {
            Verdict::Failed { reason: reason.to_owned(), broken_after_ms: number(BROKEN_AFTER) }
        }
        (Some(1), _) => Verdict::Skipped(reason.to_owned()),
        _ => Verdict::Skipped(format!("the drill has ended with {status}: {last_line}")),
    };
    Ok((verdict, value(INSPECTION).and_then(Inspection::from_word)))
}

/// Makes this process the child of a drill, and returns the keys from the server. Call it before other threads
/// start: they inherit the priority.
pub(crate) fn confine(memory_bytes: u64) -> io::Result<Vec<Kek>> {
    let niceness = rustix::process::getpriority_process(None)?.max(NICENESS);
    rustix::process::setpriority_process(None, niceness)?;
    if let Err(error) = std::fs::write("/proc/self/oom_score_adj", "1000") {
        tracing::debug!(%error, "cannot make the drill the first choice of the kernel's OOM killer");
    }
    let check_memory = move || {
        if vaylix_access::resident_bytes().is_some_and(|resident| resident > memory_bytes) {
            // The exit status says it too.
            drop(writeln!(io::stderr(), "the drill has reached its memory limit"));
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

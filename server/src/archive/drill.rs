//! A drill is `vaylix archive verify` in a [child process](super::child). If a second copy of all keys does not
//! fit into the free memory, another child repeats it with only the keys that the recent log uses.

use std::io;
use std::sync::Arc;

use vaylix_archive::{DrillContext, Driller, Inspection, Verdict};
use vaylix_proto::Code;

use super::child::{Exit, Launcher};

/// The key in the output of a failed verification with the last time before damaged log.
pub(crate) const BROKEN_AFTER: &str = "broken_after_ms";
/// The key in the output of a drill with what it has found before the newest base.
pub(crate) const INSPECTION: &str = "inspection";

pub(super) fn in_child_process(launcher: Launcher) -> Driller {
    Arc::new(move |context| match run(&launcher, context) {
        Ok(exit) => judge(&exit),
        Err(error) => (Verdict::Skipped(format!("cannot run the restore drill: {error}")), None),
    })
}

fn run(launcher: &Launcher, context: &DrillContext<'_>) -> io::Result<Exit> {
    let cluster = format!("--cluster={}", context.cluster);
    let exit = launcher.run(&["verify", &cluster], context.report, context.is_cancelled)?;
    let Some(free_mib) = exit.exceeded_mib() else { return Ok(exit) };

    tracing::info!(
        free_mib,
        "not enough memory for all keys: the restore drill holds only those in the recent log"
    );
    launcher.run(&["verify", &cluster, "--drill-used-keys"], context.report, context.is_cancelled)
}

fn judge(exit: &Exit) -> (Verdict, Option<Inspection>) {
    let output = String::from_utf8_lossy(&exit.output);
    let value = |key: &str| output.lines().find_map(|line| line.strip_prefix(key)?.strip_prefix('='));
    let number = |key: &str| value(key)?.parse().ok();
    let verdict = if let Some(free_mib) = exit.exceeded_mib() {
        Verdict::Skipped(format!(
            "the restore drill needs more than the {free_mib} MiB of free memory: add memory, or run \
             `vaylix archive verify` on another machine. Nothing is deleted from the archive until a drill passes"
        ))
    } else if let Some((code, cause)) = exit.error() {
        let reason = cause.to_owned();
        match code {
            Code::ChecksumValidationFailure
            | Code::EncryptedStorageFailure
            | Code::RestorePointUnavailable => {
                Verdict::Failed { reason, broken_after_ms: number(BROKEN_AFTER) }
            }
            _ => Verdict::Skipped(reason),
        }
    } else if exit.status.success()
        && let [Some(base_index), Some(index), Some(keys)] =
            ["base_index", "restored_index", "keys"].map(number)
    {
        Verdict::Passed { base_index, index, keys }
    } else {
        Verdict::Skipped(format!("the restore drill exited with {}: {}", exit.status, exit.last_line))
    };
    (verdict, value(INSPECTION).and_then(Inspection::from_word))
}

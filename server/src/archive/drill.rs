//! A drill is `vaylix archive verify` in a [child process](super::child).

use std::sync::Arc;

use vaylix_archive::{Driller, Inspection, Verdict};
use vaylix_proto::Code;

use super::child::{Exit, Launcher};

/// The key in the output of a failed verification with the last time before damaged log.
pub(crate) const BROKEN_AFTER: &str = "broken_after_ms";
/// The key in the output of a drill with what it has found before the newest base.
pub(crate) const INSPECTION: &str = "inspection";

pub(super) fn in_child_process(launcher: Launcher) -> Driller {
    Arc::new(move |context| {
        let arguments = ["verify", &format!("--cluster={}", context.cluster)];
        match launcher.run(&arguments, context.report, context.is_cancelled) {
            Ok(exit) => judge(&exit),
            Err(error) => (Verdict::Skipped(format!("cannot run the restore drill: {error}")), None),
        }
    })
}

fn judge(exit: &Exit) -> (Verdict, Option<Inspection>) {
    let output = String::from_utf8_lossy(&exit.output);
    let value = |key: &str| output.lines().find_map(|line| line.strip_prefix(key)?.strip_prefix('='));
    let number = |key: &str| value(key)?.parse().ok();
    let verdict = if let Some(free_mib) = exit.exceeded_mib() {
        Verdict::Skipped(format!(
            "the restore drill needs more than the {free_mib} MiB of free memory: run `vaylix archive \
             verify` on another machine"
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

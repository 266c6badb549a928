//! The server reads a prefix of an earlier time with `vaylix archive export` in a [child process](super::child).

use std::sync::Arc;

use vaylix_engine::dump::{self, DumpError};
use vaylix_proto::{Code, ErrorReply};
use vaylix_services::KeyWrite;
use vaylix_services::archive::{PrefixChoice, PrefixReader};

use super::child::{Launcher, OUTPUT_BYTES_MAX};

pub(super) fn in_child_process(launcher: Launcher) -> PrefixReader {
    Arc::new(move |choice| read(&launcher, choice))
}

fn read(launcher: &Launcher, choice: &PrefixChoice<'_>) -> Result<Vec<KeyWrite<'static>>, ErrorReply> {
    let failure = |cause: &dyn std::fmt::Display| {
        ErrorReply::new(Code::ServerFilesystemIoFailure, format!("cannot read the archive: {cause}"))
    };
    let too_large = |problem: String| ErrorReply::new(Code::QuotaExceeded, problem);
    let arguments = [
        "export",
        "--to=-",
        &format!("--cluster={}", choice.cluster),
        &format!("--at={}", choice.time_ms),
        &format!("--prefix={}", choice.prefix),
    ];
    let exit = launcher.run(&arguments, &|_| {}, choice.is_cancelled).map_err(|error| failure(&error))?;
    if exit.output.len() as u64 > OUTPUT_BYTES_MAX {
        return Err(too_large(
            "the prefix is too large for one plan: restore narrower prefixes one at a time".into(),
        ));
    }
    if let Some(free_mib) = exit.exceeded_mib() {
        return Err(too_large(format!(
            "reading the archive needs more than the {free_mib} MiB of free memory on the leader: run \
             `vaylix archive export` on another machine"
        )));
    }
    if let Some((code, cause)) = exit.error() {
        return Err(ErrorReply::new(code, cause.to_owned()));
    }
    if !exit.status.success() {
        return Err(failure(&format_args!("{}: {}", exit.status, exit.last_line)));
    }
    entries(&exit.output).map_err(|error| failure(&error))
}

fn entries(document: &[u8]) -> Result<Vec<KeyWrite<'static>>, DumpError> {
    let version = dump::check(document, 0)?.summary.header.version;
    let mut entries = Vec::new();
    dump::entries(document, version, |entry| {
        entries.push(KeyWrite {
            key: entry.key,
            value: Some(entry.value),
            expires_at_ms: entry.expires_at_ms,
        });
        true
    })?;
    Ok(entries)
}

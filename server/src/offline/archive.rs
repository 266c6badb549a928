//! `vaylix archive`: its output.

use std::io;
use std::path::Path;
use std::time::Duration;

use vaylix_archive::{
    Archive, DrillOutcome, Error, Held, Patience, Restored, Survey, Verification, shown_time,
};
use vaylix_engine::progress::ProgressTracker;
use vaylix_engine::{Kek, dump};
use vaylix_files::{DirectorySync, Draft, Existing};
use vaylix_settings::shown;

use super::{line, or_none, print};
use crate::archive::options::{ArchiveCommand, ArchiveOptions, Export, StoreOptions, Verify, moment};
use crate::archive::{self, child, drill};
use crate::error::{ServerError, refuse};

/// How long a tool waits for a store that has stopped answering.
const PATIENCE: Patience = Patience::Limited(Duration::from_secs(120));

pub(super) fn run(command: ArchiveCommand, server: &ArchiveOptions) -> Result<String, ServerError> {
    let open = |store: StoreOptions, keys: Option<Vec<Kek>>| {
        let store = store.or(&server.store);
        let Some(location) = &store.archive else {
            return refuse(
                "specify the archive location with --archive, or the settings of a server with --config",
            );
        };
        let keys = keys.map_or_else(|| archive::keys(&store), Ok)?;
        Ok(archive::open(location, &store, keys)?.with_patience(PATIENCE))
    };
    let tracker = ProgressTracker::default();
    match command {
        ArchiveCommand::List(store) => list(&open(store, None)?),
        ArchiveCommand::Verify(Verify { cluster, drill_memory_bytes, drill_used_keys, store }) => {
            let keys = drill_memory_bytes.map(child::confine).transpose().map_err(ServerError::Runtime)?;
            let held = if drill_used_keys { Held::UsedKeys } else { Held::AllKeys };
            let verified = open(store, keys)?.choose(cluster, "--cluster")?.verify(held, &tracker);
            report(verified, drill_memory_bytes.is_some())
        }
        ArchiveCommand::Export(Export { to, at, clock, prefix, drill_memory_bytes, cluster, store }) => {
            let keys = drill_memory_bytes.map(child::confine).transpose().map_err(ServerError::Runtime)?;
            let is_child = keys.is_some();
            let at = at.map(|ms| moment("--at", ms, clock)).transpose().unwrap_or_else(|problem| {
                clap::Error::raw(clap::error::ErrorKind::ValueValidation, problem + "\n").exit()
            });
            if !is_child && to == Path::new("-") {
                return refuse("--to must be a file, not standard output");
            }
            // Before the restore, which may take long.
            if !is_child && to.symlink_metadata().is_ok() {
                return Err(not_written(&to)(io::ErrorKind::AlreadyExists.into()));
            }
            let restored =
                open(store, keys)?.choose(cluster, "--cluster")?.restore_along_origins(at, &tracker)?;
            // Applied with --prune, an older state would delete keys that existed at that time.
            if restored.ends_early {
                let end = shown_time(restored.time_ms);
                let problem = format!(
                    "the archive ends at {end}, before --at: run `vaylixctl archive flush` if the cluster \
                     is running, or omit --at to export the latest state"
                );
                return Err(Error::Unavailable(problem).into());
            }
            if is_child {
                let mut output = io::BufWriter::new(io::stdout().lock());
                write_prefix(&restored, &prefix, &mut output, ServerError::Output)?;
                return Ok(String::new());
            }
            let keys = export(&restored, &prefix, &to)?;
            Ok(summary(&restored, keys))
        }
    }
}

/// The server of a drill gets all findings, and judges old damage itself.
fn report(Verification { newest, inspection }: Verification, is_drill: bool) -> Result<String, ServerError> {
    if let Err(Error::Broken { reached_ms, .. }) = &newest {
        print(&format!("{}={reached_ms}\n", drill::BROKEN_AFTER))?;
    }
    if let Some(inspection) = &inspection {
        if is_drill {
            print(&format!("{}={}\n", drill::INSPECTION, inspection.to_word()))?;
        } else {
            inspection.problems().for_each(|problem| tracing::warn!("{problem}"));
        }
    }
    let restored = newest?;
    let summary = summary(&restored, restored.state.len_with_omitted());
    match inspection.and_then(|inspection| inspection.news()) {
        Some(news) if !is_drill => print(&summary).and(Err(news.into())),
        _ => Ok(summary),
    }
}

fn list(archive: &Archive) -> Result<String, ServerError> {
    let mut out = String::new();
    let folders = archive.folders()?;
    line(&mut out, "cluster_count", folders.len());
    if folders.is_empty() {
        let hint = archive.hint()?.unwrap_or_else(|| "check the path, and that it is mounted".to_owned());
        tracing::warn!("{} has no archive: {hint}", archive.location());
    }
    for folder in archive.baseless(&folders)? {
        tracing::warn!("cluster {} has no base snapshot and cannot be restored", folder.cluster());
    }
    let mut problem = None;
    let mut is_any_readable = false;
    for folder in folders {
        let Survey { origin, bases, restorable, last_drill, drill_passed_ms, problems, inspection } =
            folder.survey()?;
        is_any_readable |= !restorable.is_empty();
        // One wrong key is the problem of every object.
        if let Some(last) = problems.last() {
            tracing::warn!(unreadable_objects = problems.len(), "{last}");
            problem = Some(last.clone());
        }
        out.push('\n');
        line(&mut out, "cluster", folder.cluster());
        line(
            &mut out,
            "restored_from",
            or_none(origin.map(|from| format!("{} at {}", from.cluster, shown_time(from.time_ms)))),
        );
        line(&mut out, "base_count", bases);
        let span = |from_ms, to_ms| format!("{}/{}", shown_time(from_ms), shown_time(to_ms));
        let mut previous = None;
        for range in &restorable {
            if let Some(end_ms) = previous.replace(range.to_ms) {
                line(&mut out, "gap", span(end_ms, range.from_ms));
            }
            line(&mut out, "restorable", span(range.from_ms, range.to_ms));
        }
        for problem in inspection.problems() {
            line(&mut out, "damage", problem);
        }
        let drill = last_drill.map(|drill| match drill.outcome {
            DrillOutcome::Passed => format!("{} passed", shown_time(drill.ended_ms)),
            DrillOutcome::Failed => format!("{} failed: {}", shown_time(drill.ended_ms), drill.reason),
            DrillOutcome::Skipped => format!("{} skipped: {}", shown_time(drill.ended_ms), drill.reason),
        });
        line(&mut out, "last_drill", or_none(drill));
        line(&mut out, "drill_passed_at", or_none(drill_passed_ms.map(shown_time)));
    }
    problem.filter(|_| !is_any_readable).map_or(Ok(out), |problem| Err(problem.into()))
}

/// Writes the keys that were live at the restored time, and returns their number.
fn write_prefix(
    restored: &Restored,
    prefix: &str,
    sink: &mut impl io::Write,
    failure: impl Fn(io::Error) -> ServerError,
) -> Result<u64, ServerError> {
    let at_ms = restored.expiry_ms;
    let summary = dump::write_prefix(&restored.state, prefix, None, at_ms, sink).map_err(&failure)?;
    // Applied with --prune, the export of a misspelled prefix would delete the live keys.
    if summary.entry_count == 0 {
        let problem =
            format!("at {} there were no keys with the prefix {}", shown_time(at_ms), shown(prefix));
        return Err(Error::Unavailable(problem).into());
    }
    sink.flush().map_err(failure)?;
    Ok(summary.entry_count)
}

/// The same into a file, which appears whole or not at all.
fn export(restored: &Restored, prefix: &str, path: &Path) -> Result<u64, ServerError> {
    let mut temporary = path.as_os_str().to_owned();
    temporary.push(format!(".{}.tmp", std::process::id()));
    let mut draft = Draft::create_new(temporary.as_ref(), 0o600).map_err(not_written(path))?;
    let count = write_prefix(restored, prefix, draft.file(), not_written(path))?;
    draft.publish(path, Existing::Replace, DirectorySync::IfPossible).map_err(not_written(path))?;
    Ok(count)
}

fn not_written(path: &Path) -> impl Fn(io::Error) -> ServerError {
    |source| ServerError::Provision { path: path.to_owned(), source }
}

fn summary(restored: &Restored, keys: u64) -> String {
    let mut out = String::new();
    line(&mut out, "restored_at", shown_time(restored.time_ms));
    line(&mut out, "restored_index", restored.index);
    line(&mut out, "base_index", restored.base_index);
    line(&mut out, "digest", restored.state.digest());
    line(&mut out, "compared_digests", restored.digests);
    line(&mut out, "keys", keys);
    out
}

//! Online verification of the snapshots, which may be replaced, archived and removed at the same time.

use std::ops::ControlFlow;
use std::path::{Path, PathBuf};

use super::content::{check_state, check_state_at_once};
use super::manifest::Manifest;
use super::{Reader, check_manifest, open_file, open_last, retention};
use crate::content::Content;
use crate::disk::{drop_cached, list_directory};
use crate::error::{Result, StorageError};
use crate::keyring::Keyring;
use crate::layout::DataDir;
use crate::scrub::Watch;

/// The files of all snapshots, the last one first.
pub(crate) fn files(dir: &DataDir) -> Result<Vec<PathBuf>> {
    let mut files = Vec::from_iter(Some(dir.snapshot()).filter(|path| path.exists()));
    files.extend(list_directory(&dir.older_snapshots())?);
    Ok(files)
}

/// Checks the manifest and every snapshot. Returns the number of snapshots.
pub(crate) fn scrub(
    dir: &DataDir,
    keyring: &Keyring,
    content: &impl Content,
    observer: &mut dyn Watch,
) -> ControlFlow<(), u64> {
    let mut count = 0;
    let last = loop {
        match observer.report(compare_last(dir, keyring)) {
            Some(Comparison::Changed) => observer.advance(0)?,
            Some(Comparison::Consistent(last)) => break last,
            None => break None,
        }
    };
    observer.advance_by_file(&dir.manifest())?;
    let number = last.as_ref().map(|reader| reader.header.number);
    if let Some(reader) = last {
        count += 1;
        check_snapshot(*reader, content, observer, None)?;
    }
    // Listed after the last snapshot has been read: if that was moved to the older ones since, it is at worst read
    // again.
    let files = observer.report(files(dir)).unwrap_or_default();
    for path in files.iter().filter(|path| **path != dir.snapshot()) {
        match open_older(path, keyring) {
            Ok(reader) if Some(reader.header.number) == number => {}
            Ok(reader) => {
                count += 1;
                check_snapshot(reader, content, observer, Some(retention::ADVICE))?;
            }
            // Removed in the meantime.
            Err(_) if !path.exists() => {}
            Err(finding) => observer.found(finding),
        }
    }
    ControlFlow::Continue(count)
}

/// Checks the manifest and the last snapshot, which may be replaced at the same time.
///
/// # Errors
/// The first damage, or `ENG-002` for I/O.
pub fn check_last(dir: &DataDir, keyring: &Keyring) -> Result<()> {
    drop_cached(&dir.manifest());
    drop_cached(&dir.snapshot());
    loop {
        match compare_last(dir, keyring)? {
            Comparison::Changed => dir.ensure_present()?,
            Comparison::Consistent(None) => return Ok(()),
            Comparison::Consistent(Some(reader)) => return check_state_at_once(*reader).map(drop),
        }
    }
}

/// Whether a restore can load this older snapshot; logs why not. Calls `pause` after each piece of the file.
pub fn is_intact(path: &Path, keyring: &Keyring, pause: impl Fn()) -> bool {
    drop_cached(path);
    let advance = &mut |_| {
        pause();
        ControlFlow::Continue(())
    };
    open_older(path, keyring)
        .and_then(|reader| check_state(reader, advance))
        .inspect_err(|error| tracing::warn!(cause = error.summary(), "cannot read older snapshot"))
        .is_ok()
}

/// The result of comparing the manifest with the last snapshot.
enum Comparison {
    /// One of them was replaced during the comparison.
    Changed,
    /// They match; the last snapshot, if there is one.
    Consistent(Option<Box<Reader>>),
}

fn compare_last(dir: &DataDir, keyring: &Keyring) -> Result<Comparison> {
    let manifest = Manifest::load(dir, keyring)?;
    let opened = open_last(dir, keyring);
    // A file that was renamed or removed may have a successor of its name by now. And the snapshot is compared with a
    // manifest that did not change while the snapshot was opened.
    if opened.as_ref().is_err_and(StorageError::is_missing_file) || Manifest::load(dir, keyring)? != manifest
    {
        return Ok(Comparison::Changed);
    }
    let last = opened?;
    check_manifest(dir, manifest.as_ref(), last.as_ref(), |mismatch| mismatch.at(0))?;
    Ok(Comparison::Consistent(last.map(Box::new)))
}

fn open_older(path: &Path, keyring: &Keyring) -> Result<Reader> {
    let reader = open_file(path, keyring).map_err(|error| error.advise_unless_io(retention::ADVICE))?;
    retention::check_name(path, &reader.header).map(|()| reader)
}

/// Reads a snapshot to its end. `advice`, if given, replaces that of a finding.
fn check_snapshot(
    reader: Reader,
    content: &impl Content,
    observer: &mut dyn Watch,
    advice: Option<&str>,
) -> ControlFlow<()> {
    let head = content.check_head(&reader.head()).map_err(|error| error.in_file(&reader.path).at(0));
    let checked = head.and_then(|()| check_state(reader, &mut |bytes| observer.advance(bytes)));
    match (checked, advice) {
        (Ok(Some(_)), _) => {}
        (Ok(None), _) => return ControlFlow::Break(()),
        (Err(finding), Some(advice)) => observer.found(finding.advise_unless_io(advice)),
        (Err(finding), None) => observer.found(finding),
    }
    ControlFlow::Continue(())
}

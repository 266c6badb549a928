//! Cleans up after interrupted backups: finishes them or removes their files.

use std::fs::TryLockError;
use std::io;

use super::OptionalProbe;
use super::path::{Directory, manifest_name};

/// Hexadecimal digits of an id.
const ID_DIGITS: usize = 16;

/// Which of the two files of a backup a temporary file becomes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Document,
    Manifest,
}

impl Kind {
    fn suffix(self) -> &'static str {
        match self {
            Self::Document => ".next",
            Self::Manifest => ".next-manifest",
        }
    }
}

/// The temporary names of a document and its manifest.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Prepared {
    target: String,
    id: String,
}

impl Prepared {
    pub(super) fn new(target: &str, id: u64) -> Self {
        Self { target: target.to_owned(), id: format!("{id:016x}") }
    }

    pub(super) fn document(&self) -> String {
        self.name(Kind::Document)
    }

    pub(super) fn manifest(&self) -> String {
        self.name(Kind::Manifest)
    }

    /// Removes both files. The manifest first, and durably: alone it would mean that the document has its final name.
    pub(super) fn remove(&self, directory: &Directory, probe: &OptionalProbe) -> io::Result<()> {
        directory.remove(&self.manifest(), probe)?;
        directory.sync(probe)?;
        directory.remove(&self.document(), probe)
    }

    fn name(&self, kind: Kind) -> String {
        format!(".{}.{}{}", self.target, self.id, kind.suffix())
    }

    fn parse(name: &str) -> Option<(Self, Kind)> {
        let kind = |kind: Kind| name.strip_suffix(kind.suffix()).map(|name| (name, kind));
        let (name, kind) = kind(Kind::Document).or_else(|| kind(Kind::Manifest))?;
        let (target, id) = name.strip_prefix('.')?.rsplit_once('.')?;
        let is_id = id.len() == ID_DIGITS && id.bytes().all(|digit| digit.is_ascii_hexdigit());
        let prepared = Self { target: target.to_owned(), id: id.to_owned() };
        (is_id && !target.is_empty()).then_some((prepared, kind))
    }
}

/// Whether the name is reserved for temporary files, so that clients must not use it.
pub(super) fn is_reserved(name: &str) -> bool {
    Prepared::parse(name).is_some()
}

/// Finishes or removes all interrupted backups in this directory.
///
/// A prepared document is not visible to clients yet: it is removed, after its manifest, unless the process that writes
/// it still holds its lock. A prepared manifest without a prepared document belongs to a document that has its final
/// name: the manifest gets its own.
pub(super) fn recover_interrupted(directory: &Directory, probe: &OptionalProbe) -> io::Result<()> {
    let found = directory.list(Prepared::parse)?;
    if found.is_empty() {
        return Ok(());
    }
    let of_kind = |wanted: Kind| found.iter().filter(move |(_, kind)| *kind == wanted).map(|(p, _)| p);
    for prepared in of_kind(Kind::Document) {
        if may_be_locked(directory, &prepared.document()) {
            continue;
        }
        prepared.remove(directory, probe)?;
        tracing::info!(file = prepared.target, "removed incomplete backup");
    }
    for prepared in of_kind(Kind::Manifest) {
        if of_kind(Kind::Document).any(|document| document == prepared) {
            continue;
        }
        if directory.kind(&prepared.target)?.is_some() {
            directory.rename(&prepared.manifest(), &manifest_name(&prepared.target), probe)?;
            tracing::info!(file = prepared.target, "finished an interrupted backup");
        } else {
            directory.remove(&prepared.manifest(), probe)?;
        }
    }
    directory.sync(probe)
}

/// Whether a process has locked this file, or may have.
fn may_be_locked(directory: &Directory, name: &str) -> bool {
    let locked = match directory.open_file(name) {
        Ok(Some(file)) => file.try_lock(),
        // A symbolic link, which no backup creates.
        Ok(None) => return true,
        Err(error) => Err(TryLockError::Error(error)),
    };
    match locked {
        Ok(()) => false,
        Err(TryLockError::WouldBlock) => true,
        Err(TryLockError::Error(error)) => {
            tracing::warn!(file = name, %error, "kept a prepared backup: it may be in use");
            true
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_temporary_names_are_reserved() {
        let prepared = Prepared::new("a.manifest.json", 7);
        assert_eq!(Prepared::parse(&prepared.document()), Some((prepared.clone(), Kind::Document)));
        assert_eq!(Prepared::parse(&prepared.manifest()), Some((prepared.clone(), Kind::Manifest)));
        assert!(is_reserved(&Prepared::new("a", u64::MAX).document()));
        for name in
            ["a.json", ".a.next", ".a.0123.next", "a.0123456789abcdef.next", "..0123456789abcdef.next"]
        {
            assert!(!is_reserved(name), "{name}");
        }
    }
}

//! A directory in which each file is a key.

use std::fs;
use std::path::{Path, PathBuf};

use super::tree::NESTING_MAX;
use super::{Found, read_bytes};

pub(super) fn read(root: &Path, found: &mut Found<'_>) -> Result<(), String> {
    let root = root.canonicalize().map_err(|error| error.to_string())?;
    walk(&mut vec![root], "", found)
}

/// Reads the last of `folders`, which are the real paths from the root to it. `path` goes in front of its names.
fn walk(folders: &mut Vec<PathBuf>, path: &str, found: &mut Found<'_>) -> Result<(), String> {
    let files = fs::read_dir(&folders[folders.len() - 1]).and_then(Iterator::collect::<Result<Vec<_>, _>>);
    let mut files = files.map_err(|error| format!("{path} cannot be read: {error}"))?;
    files.sort_by_key(fs::DirEntry::file_name);
    for file in files {
        let name = format!("{path}{}", file.file_name().to_string_lossy());
        match file.file_name().as_encoded_bytes() {
            // Kubernetes keeps the files of a ConfigMap there, and links to them.
            [b'.', b'.', ..] if file.path().is_dir() => continue,
            [b'.', ..] => {
                found.warn(&name, "is skipped: it is hidden");
                continue;
            }
            _ => {}
        }
        let problem = |text: &str| format!("{name}: {text}");
        let real = file.path().canonicalize().map_err(|error| problem(&error.to_string()))?;
        if file.file_name().to_str().is_none() {
            return Err(problem("the name is not UTF-8"));
        } else if !real.starts_with(&folders[0]) {
            return Err(problem("the symbolic link points outside the directory"));
        } else if real.is_file() {
            let content = read_bytes(&real).map_err(|error| problem(&error))?;
            found.add(&name, 0, if found.reading.trim { trimmed(&content) } else { &content })?;
        } else if !real.is_dir() {
            return Err(problem("not a regular file or directory"));
        } else if folders.contains(&real) {
            return Err(problem("the symbolic link forms a loop"));
        } else if folders.len() == NESTING_MAX {
            return Err(problem(&format!("directories are nested more than {NESTING_MAX} deep")));
        } else {
            found.count(name.len())?;
            folders.push(real);
            walk(folders, &format!("{name}{}", found.reading.separator), found)?;
            folders.pop();
        }
    }
    Ok(())
}

/// Text without one final line end; other bytes as they are.
pub(crate) fn trimmed(content: &[u8]) -> &[u8] {
    let text = std::str::from_utf8(content).ok();
    text.and_then(|text| text.strip_suffix("\r\n").or(text.strip_suffix('\n'))).map_or(content, str::as_bytes)
}

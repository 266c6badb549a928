//! The history of the prompt: its file, and which lines are not recorded.
//!
//! The file is `history.txt` in the user's data directory for Vaylix (`$XDG_DATA_HOME/vaylix`, else
//! `~/.local/share/vaylix`), readable by its owner only. Lines with passwords are not recorded.

use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::PathBuf;

use crate::error::Error;

/// The maximum number of lines.
pub(super) const LINES_MAX: usize = 1000;

/// The history file; its directory is created (mode 0700) if missing.
pub(super) fn file(variable: impl Fn(&str) -> Option<PathBuf>) -> Result<PathBuf, Error> {
    // The XDG base directory specification requires that relative paths are ignored.
    let absolute = |name: &str| variable(name).filter(|path| path.is_absolute());
    let directory = absolute("XDG_DATA_HOME")
        .or_else(|| Some(absolute("HOME")?.join(".local/share")))
        .ok_or(Error::NoDataDirectory)?
        .join("vaylix");
    DirBuilder::new().recursive(true).mode(0o700).create(&directory)?;
    Ok(directory.join("history.txt"))
}

/// Whether a line may be recorded. Not if it starts with `auth`, `create user` or `alter user` in any spelling, or
/// looks like a misspelling of them.
pub(super) fn may_record(line: &str) -> bool {
    // Quotes separate words, and a backslash inside quotes is dropped.
    let plain = line.replace(['"', '\''], " ").replace('\\', "").to_ascii_lowercase();
    let mut words = plain.split_whitespace();
    match (words.next(), words.next()) {
        (Some("auth" | "alter"), _) => false,
        (Some("create"), second) => second == Some("role"),
        _ => true,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_with_passwords_are_not_recorded() {
        for line in [
            "auth bob secret",
            "  AUTH\tbob secret",
            "\"auth\" bob secret",
            "'auth' bob secret",
            "\"a\\uth\" bob secret",
            "auth\"bob\"secret",
            "auth bob \"secret",
            "create user bob password secret",
            "CREATE  \"user\" bob password secret",
            "create\"user\"bob password secret",
            "create usr bob password secret",
            "alter user bob password secret",
            "alter usr bob password secret",
        ] {
            assert!(!may_record(line), "{line}");
        }
    }

    #[test]
    fn other_lines_are_recorded() {
        for line in ["get auth", "create role r", "set create user", "authors", "whoami", "show users"] {
            assert!(may_record(line), "{line}");
        }
    }

    #[test]
    fn the_file_lies_in_the_data_directory() {
        let root = tempfile::tempdir().unwrap();
        let check = |name: &'static str, value: PathBuf, expected: &str| {
            let file = file(|asked| (asked == name).then(|| value.clone())).unwrap();
            assert_eq!(file, root.path().join(expected));
            assert!(file.parent().unwrap().is_dir());
        };
        check("XDG_DATA_HOME", root.path().join("data"), "data/vaylix/history.txt");
        check("HOME", root.path().join("me"), "me/.local/share/vaylix/history.txt");
        assert!(matches!(file(|_| None), Err(Error::NoDataDirectory)));
        assert!(matches!(file(|_| Some("relative".into())), Err(Error::NoDataDirectory)));
    }
}

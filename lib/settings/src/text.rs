//! Bytes as text, in the encodings that editors and shells save it in.

use std::fs::File;
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};

use zeroize::Zeroizing;

use crate::utf8::utf8;

/// The largest file of settings or of a secret that is read.
const FILE_BYTES_MAX: u64 = 16 * 1024 * 1024;

/// Why bytes are no text.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TextError {
    /// UTF-16 is recognized by its mark alone.
    #[error("the text is UTF-16 without a byte-order mark: save it as UTF-8")]
    UnmarkedUtf16,
    /// UTF-16 that ends within a character, or has half of one.
    #[error("the text is invalid UTF-16: save it as UTF-8")]
    DamagedUtf16,
    /// A code page of Windows, or no text at all.
    #[error("line {line} is not UTF-8: save the text as UTF-8")]
    NotUtf8 {
        /// The line, from 1.
        line: usize,
    },
}

/// A file that cannot be read as text.
#[derive(Debug, thiserror::Error)]
pub enum FileError {
    /// It is not there, or may not be read.
    #[error("{} cannot be read: {source}", path.display())]
    Io {
        /// The file.
        path: PathBuf,
        /// The system's reason.
        source: io::Error,
    },
    /// A secret stands where the path of its file belongs, or so it seems: neither the file nor its folder exists.
    #[error(
        "there is no such file (the name is not shown because it may be the secret itself): specify the \
         path of a file that contains the secret"
    )]
    NoSecretFile,
    /// It is no text.
    #[error("{}: {source}", path.display())]
    Text {
        /// The file.
        path: PathBuf,
        /// Why not.
        source: TextError,
    },
    /// It is no settings file.
    #[error("{}: {what}", path.display())]
    Toml {
        /// The file.
        path: PathBuf,
        /// The line and what is wrong with it.
        what: String,
    },
    /// It is larger than settings ever are.
    #[error("{} is larger than {FILE_BYTES_MAX} bytes, the limit for a settings file", path.display())]
    TooLarge {
        /// The file.
        path: PathBuf,
    },
}

impl FileError {
    /// Whether the file is missing, or belongs to another user. A file that was not asked for counts as absent then.
    #[must_use]
    pub fn is_absent(&self) -> bool {
        use io::ErrorKind::{NotFound, PermissionDenied};
        matches!(self, Self::Io { source, .. } if matches!(source.kind(), NotFound | PermissionDenied))
    }
}

/// The text in `bytes`: UTF-8, or UTF-16 with its mark. Byte-order marks at the beginning are left out, and line ends of
/// Windows become `\n`.
///
/// # Errors
/// [`TextError`].
pub fn decode(bytes: &[u8]) -> Result<String, TextError> {
    let is_utf16 = matches!(bytes, [0xff, 0xfe, ..] | [0xfe, 0xff, ..]);
    // Every other byte of Latin text in UTF-16 is zero, and settings have no zeros.
    if matches!(bytes, [0, _, 0, _, ..] | [_, 0, _, 0, ..]) {
        return Err(TextError::UnmarkedUtf16);
    }
    let bytes = Zeroizing::new(utf8(bytes)?.into_owned());
    if is_utf16 && bytes.contains(&0) {
        return Err(TextError::DamagedUtf16);
    }
    let text = std::str::from_utf8(&bytes)
        .map_err(|error| TextError::NotUtf8 { line: line_of(&bytes, error.valid_up_to()) })?;
    let text = text.trim_start_matches('\u{feff}');
    // Some programs for the Mac end lines with a carriage return alone.
    if text.contains('\n') { Ok(text.replace("\r\n", "\n")) } else { Ok(text.replace('\r', "\n")) }
}

/// The line of `text` that contains the byte `at`, from 1.
#[must_use]
pub fn line_of(text: &[u8], at: usize) -> usize {
    text.iter().take(at).filter(|byte| **byte == b'\n').count() + 1
}

/// The text of a file, by the rules of [`decode`]. Blocks.
///
/// # Errors
/// [`FileError`].
pub fn read_text(path: &Path) -> Result<String, FileError> {
    let bytes = read_bytes(path)?;
    decode(&bytes).map_err(|source| FileError::Text { path: path.to_owned(), source })
}

/// Whether a path that should lead to a secret may be the secret itself, and must not be shown: there is no such file, no
/// folder that it could be in, and it does not look like a path from the root either.
#[must_use]
pub fn may_be_secret(path: &Path) -> bool {
    let folder = path.parent().filter(|folder| !folder.as_os_str().is_empty());
    if path.symlink_metadata().is_ok() || folder.is_some_and(Path::is_dir) {
        return false;
    }
    // One key in 64 begins with a slash in base64, and has letters of both cases and digits.
    let text = path.to_string_lossy();
    let has = |class: fn(&char) -> bool| text.chars().any(|c| class(&c));
    !path.is_absolute()
        || text.len() >= 22
            && has(char::is_ascii_uppercase)
            && has(char::is_ascii_lowercase)
            && has(char::is_ascii_digit)
}

/// The bytes of a file, which may be a pipe.
pub(crate) fn read_bytes(path: &Path) -> Result<Zeroizing<Vec<u8>>, FileError> {
    let mut bytes = Zeroizing::new(Vec::new());
    File::open(path)
        .and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes))
        .map_err(|source| FileError::Io { path: path.to_owned(), source })?;
    if bytes.len() as u64 > FILE_BYTES_MAX {
        return Err(FileError::TooLarge { path: path.to_owned() });
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn utf16(text: &str, unit: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(unit).collect()
    }

    #[test]
    fn text_is_the_same_in_every_encoding() {
        let plain = "port = 1\nuser = 'José'\n";
        let windows = plain.replace('\n', "\r\n");
        for bytes in [
            plain.as_bytes().to_vec(),
            windows.as_bytes().to_vec(),
            plain.replace('\n', "\r").into_bytes(),
            format!("\u{feff}{plain}").into_bytes(),
            format!("\u{feff}\u{feff}{windows}").into_bytes(),
            utf16(&format!("\u{feff}{plain}"), u16::to_le_bytes),
            utf16(&format!("\u{feff}{windows}"), u16::to_be_bytes),
        ] {
            assert_eq!(decode(&bytes).as_deref(), Ok(plain), "{bytes:?}");
        }
        assert_eq!(decode(b"").as_deref(), Ok(""));
    }

    #[test]
    fn what_cannot_be_read_is_named() {
        for (bytes, expected) in [
            (utf16("port = 1", u16::to_le_bytes), TextError::UnmarkedUtf16),
            (utf16("port = 1", u16::to_be_bytes), TextError::UnmarkedUtf16),
            (b"\xff\xfea".to_vec(), TextError::DamagedUtf16),
            (b"\xff\xfe\x00\xd8".to_vec(), TextError::DamagedUtf16),
            (b"a\nb\nJos\xe9\n".to_vec(), TextError::NotUtf8 { line: 3 }),
        ] {
            assert_eq!(decode(&bytes), Err(expected), "{bytes:?}");
        }
        let missing = read_text(Path::new("/nonexistent/x.toml")).unwrap_err().to_string();
        assert!(missing.starts_with("/nonexistent/x.toml cannot be read: "), "{missing}");
    }
}

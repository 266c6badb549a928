//! Streams of text as UTF-8: without a byte-order mark, and converted from UTF-16 that has one.

use std::borrow::Cow;
use std::io::{self, BufRead, Read};

use zeroize::Zeroizing;

use crate::text::TextError;

/// The most bytes that are converted ahead of the caller.
const CONVERTED_BYTES_MAX: usize = 8 * 1024;

#[derive(Clone, Copy)]
enum Encoding {
    Utf8,
    Utf16(fn([u8; 2]) -> u16),
}

/// Reads UTF-8, or UTF-16 with its mark, and returns UTF-8 without a mark. It does not check UTF-8, and takes
/// nothing from its source beyond the line that the caller reads.
pub struct Utf8Reader<R> {
    source: R,
    /// None before the first read.
    encoding: Option<Encoding>,
    /// Bytes that come before those of the source. They may be a password.
    pending: Zeroizing<Vec<u8>>,
}

impl<R: BufRead> Utf8Reader<R> {
    /// A reader for a source that is at its beginning.
    pub fn new(source: R) -> Self {
        Self { source, encoding: None, pending: Zeroizing::default() }
    }

    /// The source.
    pub fn into_inner(self) -> R {
        self.source
    }

    /// Reads the marks byte by byte: a pipe may deliver them in parts.
    fn detect(&mut self) -> io::Result<Encoding> {
        loop {
            let encoding = match (self.pending.as_slice(), self.source.fill_buf()?.first().copied()) {
                ([], Some(byte @ (0xef | 0xfe | 0xff))) | ([0xef], Some(byte @ 0xbb)) => {
                    self.pending.push(byte);
                    self.source.consume(1);
                    continue;
                }
                // Some tools add a mark to a text that has one.
                ([0xef, 0xbb], Some(0xbf)) => None,
                ([0xff], Some(0xfe)) => Some(Encoding::Utf16(u16::from_le_bytes)),
                ([0xfe], Some(0xff)) => Some(Encoding::Utf16(u16::from_be_bytes)),
                _ => return Ok(Encoding::Utf8),
            };
            self.pending.clear();
            self.source.consume(1);
            if let Some(encoding) = encoding {
                return Ok(encoding);
            }
        }
    }

    /// Converts UTF-16 up to the end of the line.
    fn convert(&mut self, unit: fn([u8; 2]) -> u16) -> io::Result<()> {
        let damaged = || io::Error::new(io::ErrorKind::InvalidData, TextError::DamagedUtf16);
        while self.pending.len() < CONVERTED_BYTES_MAX && !self.source.fill_buf()?.is_empty() {
            let mut next_unit = || {
                let mut pair = [0; 2];
                match self.source.read_exact(&mut pair) {
                    Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Err(damaged()),
                    read => read.map(|()| unit(pair)),
                }
            };
            let first = next_unit()?;
            let character = match char::from_u32(first.into()) {
                Some(character) => character,
                None => char::decode_utf16([first, next_unit()?])
                    .next()
                    .and_then(Result::ok)
                    .ok_or_else(damaged)?,
            };
            self.pending.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
            if character == '\n' {
                break;
            }
        }
        Ok(())
    }
}

impl<R: BufRead> BufRead for Utf8Reader<R> {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        if self.encoding.is_none() {
            self.encoding = Some(self.detect()?);
        }
        if self.pending.is_empty() {
            let Some(Encoding::Utf16(unit)) = self.encoding else { return self.source.fill_buf() };
            self.convert(unit)?;
        }
        Ok(&self.pending)
    }

    fn consume(&mut self, amount: usize) {
        match self.pending.len() {
            0 => self.source.consume(amount),
            length => drop(self.pending.drain(..amount.min(length))),
        }
    }
}

impl<R: BufRead> Read for Utf8Reader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.fill_buf()?.read(buffer)?;
        self.consume(count);
        Ok(count)
    }
}

/// The same for a text in memory, which is copied only if it has a mark.
///
/// # Errors
/// [`TextError::DamagedUtf16`].
pub fn utf8(bytes: &[u8]) -> Result<Cow<'_, [u8]>, TextError> {
    if !matches!(bytes, [0xef | 0xfe | 0xff, ..]) {
        return Ok(Cow::Borrowed(bytes));
    }
    // With room for the longest result, no copy of a secret stays behind when the text grows.
    let mut text = Vec::with_capacity(bytes.len().saturating_add(bytes.len() / 2));
    Utf8Reader::new(bytes).read_to_end(&mut text).map_err(|_| TextError::DamagedUtf16)?;
    Ok(Cow::Owned(text))
}

#[cfg(test)]
mod tests {
    use std::io::BufReader;

    use super::*;

    #[test]
    fn every_encoding_gives_the_same_bytes_however_the_source_is_cut() {
        let plain = format!("set city Zürich 🎉\r\n{}\nend", "é".repeat(CONVERTED_BYTES_MAX));
        let marked = format!("\u{feff}{plain}");
        let utf16 = |unit: fn(u16) -> [u8; 2]| marked.encode_utf16().flat_map(unit).collect::<Vec<_>>();
        for bytes in
            [plain.clone().into(), marked.clone().into(), utf16(u16::to_le_bytes), utf16(u16::to_be_bytes)]
        {
            for capacity in [1, 3, 4096] {
                let source = BufReader::with_capacity(capacity, bytes.as_slice());
                assert_eq!(io::read_to_string(Utf8Reader::new(source)).unwrap(), plain);
            }
            assert_eq!(utf8(&bytes).unwrap(), plain.as_bytes());
        }
    }

    #[test]
    fn what_only_begins_like_a_mark_is_kept() {
        for bytes in [&b""[..], b"\xef", b"\xef\xbb\xa0x", b"\xff\n", b"\xfe\xfe"] {
            assert_eq!(utf8(bytes).unwrap(), bytes);
        }
    }

    #[test]
    fn half_a_character_is_an_error() {
        for bytes in
            [&b"\xff\xfea"[..], b"\xff\xfe\x00\xd8", b"\xff\xfe\x00\xd8a\x00", b"\xfe\xff\xdc\x00\x00a"]
        {
            assert_eq!(utf8(bytes), Err(TextError::DamagedUtf16), "{bytes:?}");
        }
    }

    #[test]
    fn the_source_keeps_the_lines_that_were_not_read() {
        let mut reader = Utf8Reader::new(&b"\xef\xbb\xbfpassword\n\xff\x00"[..]);
        assert_eq!((&mut reader).lines().next().unwrap().unwrap(), "password");
        assert_eq!(reader.into_inner(), b"\xff\x00");
    }
}

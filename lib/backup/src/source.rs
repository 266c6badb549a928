//! Reads the bytes of a document for the parser: counts and hashes them, converts them to UTF-8, and limits
//! them.

use std::cell::Cell;
use std::io::{self, BufReader, Read};
use std::rc::Rc;

use sha2::{Digest as _, Sha256};
use vaylix_settings::Utf8Reader;

use super::hex;

/// The maximum number of bytes that the parser may read for one entry, or for the members beside the entries. It keeps
/// them in memory, and no backup writes more.
pub(super) const BYTES_AT_ONCE_MAX: u64 = 256 << 20;

/// Bytes read from a file at once.
const BUFFER_BYTES: usize = 256 << 10;

/// A reader that counts and hashes the bytes as they are in the file.
struct Measured<R> {
    inner: R,
    hash: Sha256,
    byte_len: u64,
}

impl<R: Read> Read for Measured<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.inner.read(buffer)?;
        self.hash.update(&buffer[..count]);
        self.byte_len += count as u64;
        Ok(count)
    }
}

/// A reader that returns UTF-8, also of what editors of Windows save, and rejects everything else.
pub(super) struct Source<R> {
    inner: Utf8Reader<BufReader<Measured<R>>>,
    /// The first bytes of a character that is not complete yet.
    partial_character: Vec<u8>,
    budget: Budget,
}

/// How many bytes the parser may still read before it must have completed an entry. Clones share it.
#[derive(Clone)]
pub(super) struct Budget(Rc<Cell<u64>>);

impl Budget {
    /// Resets the budget, after a complete entry.
    pub(super) fn renew(&self) {
        self.0.set(BYTES_AT_ONCE_MAX);
    }

    fn take(&self, bytes: u64) -> io::Result<()> {
        let left = self.0.get().checked_sub(bytes);
        self.0.set(left.ok_or_else(|| io::Error::other("an entry of the document is too large"))?);
        Ok(())
    }
}

impl<R: Read> Source<R> {
    pub(super) fn new(inner: R) -> Self {
        let budget = Budget(Rc::new(Cell::new(BYTES_AT_ONCE_MAX)));
        let measured = Measured { inner, hash: Sha256::new(), byte_len: 0 };
        let inner = Utf8Reader::new(BufReader::with_capacity(BUFFER_BYTES, measured));
        Self { inner, partial_character: Vec::new(), budget }
    }

    pub(super) fn budget(&self) -> Budget {
        self.budget.clone()
    }

    /// The number of bytes and their SHA-256 in lower-case hexadecimal.
    pub(super) fn finish(self) -> (u64, String) {
        let Measured { hash, byte_len, .. } = self.inner.into_inner().into_inner();
        (byte_len, hex(&hash.finalize()))
    }

    /// Checks that the rest of the document is UTF-8 as well.
    pub(super) fn drain(&mut self) -> io::Result<()> {
        let mut buffer = vec![0; 64 << 10];
        self.budget.renew();
        while self.read(&mut buffer)? > 0 {
            self.budget.renew();
        }
        Ok(())
    }

    fn check_text(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        let not_utf8 = || io::Error::new(io::ErrorKind::InvalidData, "stream did not contain valid UTF-8");
        // A character that was split between two reads: add bytes until it is complete or invalid.
        while let (false, Some((&next, rest))) = (self.partial_character.is_empty(), bytes.split_first()) {
            self.partial_character.push(next);
            bytes = rest;
            match std::str::from_utf8(&self.partial_character) {
                Ok(_) => self.partial_character.clear(),
                Err(error) if error.error_len().is_some() => return Err(not_utf8()),
                Err(_) => {}
            }
        }
        match std::str::from_utf8(bytes) {
            Ok(_) => Ok(()),
            Err(error) if error.error_len().is_some() => Err(not_utf8()),
            Err(error) => {
                self.partial_character.extend_from_slice(&bytes[error.valid_up_to()..]);
                Ok(())
            }
        }
    }
}

impl<R: Read> Read for Source<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.inner.read(buffer)?;
        let bytes = &buffer[..count];
        self.check_text(bytes)?;
        if count == 0 && !self.partial_character.is_empty() && !buffer.is_empty() {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "stream did not contain valid UTF-8"));
        }
        self.budget.take(count as u64)?;
        Ok(count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns one byte at a time.
    struct OneByteReader<'a>(&'a [u8]);

    impl Read for OneByteReader<'_> {
        fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
            self.0.read(&mut buffer[..1])
        }
    }

    #[test]
    fn utf8_is_checked_across_reads() {
        let good = "a\u{e9}\u{20ac}\u{1f469}z".as_bytes();
        Source::new(OneByteReader(good)).drain().unwrap();
        Source::new(good).drain().unwrap();
        for bad in [&b"a\xff"[..], b"\xe2\x82", b"\xe2\x28\xa1", b"\xed\xa0\x80", b"ok\xf0\x9f\x91"] {
            for error in [Source::new(OneByteReader(bad)).drain(), Source::new(bad).drain()] {
                assert_eq!(error.unwrap_err().kind(), io::ErrorKind::InvalidData, "{bad:?}");
            }
        }
    }

    #[test]
    fn an_endless_entry_is_rejected() {
        const BYTES: u64 = 100_000;
        for (taken, is_too_much) in
            [(BYTES_AT_ONCE_MAX - BYTES, false), (BYTES_AT_ONCE_MAX - BYTES + 1, true)]
        {
            let mut source = Source::new(io::repeat(b'x').take(BYTES));
            source.budget.take(taken).unwrap();
            let read = io::copy(&mut source, &mut io::sink());
            assert_eq!(read.is_err(), is_too_much, "{taken}");
        }
    }
}

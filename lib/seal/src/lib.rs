//! File encryption: AES-256-GCM with a separate key for every file.
//!
//! A file refers to a storage key and has 32 random bytes of salt; its key is
//! `HKDF-SHA256(secret of the storage key, salt, purpose ‖ header of the file)`. So no two files share a key, a file is
//! not accepted as one of another kind, and nothing in a file with a changed header can be decrypted.
//!
//! The nonce is a counter within the file (4 zero bytes, 8 bytes big-endian). One writer encrypts a file from its
//! creation on, and no other process continues it, so no nonce repeats under one key.
//!
//! The cipher is that of ring, which TLS links already. It is four times as fast as the crate `aes-gcm`.

use hkdf::Hkdf;
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use sha2::Sha256;
use zeroize::Zeroizing;

/// Bytes of salt in the header of a file.
pub const SALT_BYTES: usize = 32;
/// Bytes that encryption adds to the plaintext.
pub const TAG_BYTES: usize = 16;

/// The bytes were not encrypted under this key, counter and associated data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NotAuthentic;

/// The key of one file.
pub struct FileKey(LessSafeKey);

impl FileKey {
    /// Derives the key of the file with this salt and header; `purpose` is the kind of file.
    pub fn derive(secret: &[u8; 32], salt: &[u8; SALT_BYTES], purpose: &[u8], header: &[u8]) -> Self {
        let mut derived = Zeroizing::new([0; 32]);
        Hkdf::<Sha256>::new(Some(salt), secret)
            .expand_multi_info(&[purpose, header], &mut *derived)
            .expect("32 bytes are within what HKDF-SHA256 can give");
        Self(cipher(&derived))
    }

    /// Encrypts `buffer[from..]` in place and appends the tag. `counter` must be new for this file.
    pub fn seal(&self, counter: u64, associated: &[u8], buffer: &mut Vec<u8>, from: usize) {
        let tag = self
            .0
            .seal_in_place_separate_tag(nonce(counter), Aad::from(associated), &mut buffer[from..])
            .expect("a file is sealed in pieces far below the 64 GiB limit of AES-GCM");
        buffer.extend_from_slice(tag.as_ref());
    }

    /// Decrypts a chunk in place and returns the plaintext. A failure destroys the chunk.
    pub fn open<'a>(
        &self,
        counter: u64,
        associated: &[u8],
        sealed: &'a mut [u8],
    ) -> Result<&'a mut [u8], NotAuthentic> {
        self.0.open_in_place(nonce(counter), Aad::from(associated), sealed).map_err(|_| NotAuthentic)
    }
}

impl Drop for FileKey {
    /// Overwrites the key, which ring would leave in memory.
    fn drop(&mut self) {
        self.0 = cipher(&[0; 32]);
        std::hint::black_box(&self.0);
    }
}

fn cipher(key: &[u8; 32]) -> LessSafeKey {
    LessSafeKey::new(UnboundKey::new(&AES_256_GCM, key).expect("AES-256 takes 32 bytes"))
}

fn nonce(counter: u64) -> Nonce {
    let mut nonce = [0; 12];
    nonce[4..].copy_from_slice(&counter.to_be_bytes());
    Nonce::assume_unique_for_key(nonce)
}

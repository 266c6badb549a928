//! The storage keys, under which all encrypted files of a data directory are encrypted.
//!
//! # `keyring.bin`, version 1
//! | Bytes | Field |
//! |---|---|
//! | 8 | magic `VXKEYRNG` |
//! | 4 | version, 1 |
//! | 16 | how the secrets below are protected, in ASCII, zero-padded: `unwrapped` or `kek-aes256gcm` |
//! | 4 | number of keys, 1 to 4096 |
//! | … | the keys, the active one first, then the previous ones, newest first |
//! | 4 | CRC-32 of everything before it |
//!
//! Keys that are *unwrapped*:
//!
//! | Bytes | Field |
//! |---|---|
//! | 56 each | id (UUIDv7, 16), creation time (ms since 1970, 8), secret (32) |
//!
//! Keys that are wrapped under a [key-encryption key](crate::kek):
//!
//! | Bytes | Field |
//! |---|---|
//! | 8 | id of the key-encryption key |
//! | 32 | salt |
//! | 24 each | id (UUIDv7, 16), creation time (ms since 1970, 8) |
//! | 32 each | secrets, in the same order, encrypted together with AES-256-GCM |
//! | 16 | tag |
//!
//! The secrets are [encrypted](vaylix_seal) with counter 0 under `HKDF-SHA256(key-encryption key, salt, purpose)`, with
//! everything before them as associated data, so no key can be renamed, moved or left out. Each write of the file uses
//! a new salt and therefore a new key, so no nonce repeats under one key.
//!
//! Integers are little-endian. The file is always replaced as a whole, so it is never torn: anything that does not
//! match is damage, and the storage refuses to open. An unwrapped keyring protects the data only if the *other* files
//! leak without it. Without the keyring the data is lost, so a missing keyring beside encrypted files is an error and
//! never a reason to create a new one.
//!
//! A keyring is opened only in the form it has. If a key-encryption key is given for an unwrapped keyring, opening
//! fails instead of wrapping the file: copies of the unwrapped file would still decrypt the data, and an operator who
//! wants encryption must know that. Wrapping is a separate operation, [`Keyring::rewrap`].

use std::path::Path;
use std::sync::Arc;

use parking_lot::{RwLock, RwLockUpgradableReadGuard};
use uuid::Uuid;
use vaylix_proto::Code;
use vaylix_seal::{FileKey, SALT_BYTES, TAG_BYTES};
use zeroize::Zeroizing;

use crate::cursor::{Cursor, Truncated};
use crate::disk::read_small;
use crate::error::{Result, StorageError, check_version};
use crate::kek::{Kek, KekId};
use crate::layout::DataDir;

const MAGIC: &[u8; 8] = b"VXKEYRNG";
const VERSION: u32 = 1;
const UNWRAPPED: &[u8; 16] = b"unwrapped\0\0\0\0\0\0\0";
const WRAPPED: &[u8; 16] = b"kek-aes256gcm\0\0\0";
const PURPOSE: &[u8] = b"vaylix keyring";
const HEAD_BYTES: usize = 32;
const LABEL_BYTES: usize = 24;
const SECRET_BYTES: usize = 32;
const KEY_BYTES: usize = LABEL_BYTES + SECRET_BYTES;
/// What wrapping adds to the keys: the id of the key-encryption key, the salt and the tag.
const WRAPPING_BYTES: usize = 8 + SALT_BYTES + TAG_BYTES;
/// Enough for one key a month over three centuries.
const KEYS_MAX: usize = 4096;
const FILE_BYTES_MAX: u64 = (HEAD_BYTES + WRAPPING_BYTES + KEYS_MAX * KEY_BYTES + 4) as u64;
const RESTORE: &str = "restore keyring.bin from a backup; without it the data cannot be read";

/// One storage key. Has no `Debug`, and its secret is wiped when dropped.
pub struct StorageKey {
    id: Uuid,
    created_ms: u64,
    secret: Zeroizing<[u8; 32]>,
}

impl StorageKey {
    fn generate(now_ms: u64) -> Result<Self> {
        let mut secret = Zeroizing::new([0; 32]);
        fill_random(&mut *secret)?;
        let id = uuid::Builder::from_unix_timestamp_millis(now_ms, &random()?).into_uuid();
        Ok(Self { id, created_ms: now_ms, secret })
    }

    /// The id by which encrypted files refer to the key.
    #[must_use]
    pub fn id(&self) -> Uuid {
        self.id
    }

    /// When the key was made, in ms since 1970.
    #[must_use]
    pub fn created_ms(&self) -> u64 {
        self.created_ms
    }

    pub(crate) fn secret(&self) -> &[u8; 32] {
        &self.secret
    }
}

/// The active storage key and the previous ones.
pub struct Keyring {
    /// Every access to the file holds the upgradable lock. That excludes other such accesses but no reader, so
    /// health checks do not wait for a disk that hangs.
    ring: RwLock<Ring>,
}

struct Ring {
    /// Never empty; the active key first.
    keys: Vec<Arc<StorageKey>>,
    /// The key under which the file is wrapped.
    kek: Option<Kek>,
}

impl Keyring {
    /// Reads an unwrapped keyring, or creates one in a new directory:
    /// [`open_or_create_with`](Self::open_or_create_with) without a key-encryption key.
    ///
    /// # Errors
    /// As there.
    pub fn open_or_create(dir: &DataDir, now_ms: u64) -> Result<Self> {
        Self::open_or_create_with(dir, None, now_ms)
    }

    /// Reads the keyring of the directory. In a new directory it creates one, wrapped under `kek` if that is given.
    /// `now_ms` is the creation time of a new key.
    ///
    /// # Errors
    /// As [`open`](Self::open), and `ENG-009` for a keyring that is missing while encrypted files exist.
    pub fn open_or_create_with(dir: &DataDir, kek: Option<Kek>, now_ms: u64) -> Result<Self> {
        let path = dir.keyring();
        if let Some(keys) = read(dir, kek.as_ref())? {
            return Ok(Self { ring: RwLock::new(Ring { keys, kek }) });
        }
        let sealed = match dir.find_encrypted_file() {
            Some(path) => Some(path),
            None => dir.find_log_file()?,
        };
        if let Some(sealed) = sealed {
            let message =
                format!("the keyring is missing, but {} is encrypted with its keys", sealed.display());
            return Err(StorageError::new(Code::UnsupportedStorageFormat, message).in_file(&path).advise(
                "restore keyring.bin from a backup; to start without data, move the data directory away",
            ));
        }
        let ring = Ring { keys: vec![Arc::new(StorageKey::generate(now_ms)?)], kek };
        ring.store(dir)?;
        tracing::info!(file = %path.display(), "created the keyring");
        Ok(Self { ring: RwLock::new(ring) })
    }

    /// Reads the keyring of a directory that has one.
    ///
    /// # Errors
    /// `ENG-008` when it is wrapped and `kek` is missing or another one, `ENG-011` when it is not wrapped and `kek` is
    /// given, `ENG-009` for an unknown format or version or a missing file, `ENG-007` for a damaged one, `ENG-006` for
    /// a malformed one, `ENG-002` for I/O.
    pub fn open(dir: &DataDir, kek: Option<Kek>) -> Result<Self> {
        let Some(keys) = read(dir, kek.as_ref())? else {
            return Err(StorageError::new(Code::UnsupportedStorageFormat, "the keyring is missing")
                .in_file(&dir.keyring())
                .advise(RESTORE));
        };
        Ok(Self { ring: RwLock::new(Ring { keys, kek }) })
    }

    /// The key under which new files are encrypted.
    #[must_use]
    pub fn active(&self) -> Arc<StorageKey> {
        Arc::clone(&self.ring.read().keys[0])
    }

    /// All keys, the active one first, then the previous ones, newest first.
    #[must_use]
    pub fn keys(&self) -> Vec<Arc<StorageKey>> {
        self.ring.read().keys.clone()
    }

    /// How many keys there are, at least 1.
    #[must_use]
    pub fn count(&self) -> usize {
        self.ring.read().keys.len()
    }

    /// The id of the key under which the file is wrapped; `None` when it is not wrapped.
    #[must_use]
    pub fn kek_id(&self) -> Option<KekId> {
        self.ring.read().kek.as_ref().map(Kek::id)
    }

    /// The key of this id.
    #[must_use]
    pub fn get(&self, id: Uuid) -> Option<Arc<StorageKey>> {
        self.ring.read().keys.iter().find(|key| key.id == id).map(Arc::clone)
    }

    /// Creates a new active key and keeps the old ones for reading. Durable on return. New files are encrypted under
    /// the new key, beginning with the next segment and the next snapshot. Returns the new key.
    ///
    /// # Errors
    /// `ENG-011` when there are too many keys, `ENG-002` for I/O; the old key stays active then.
    pub fn rotate(&self, dir: &DataDir, now_ms: u64) -> Result<Arc<StorageKey>> {
        let ring = self.ring.upgradable_read();
        if ring.keys.len() == KEYS_MAX {
            let message = format!("the keyring already holds {KEYS_MAX} keys");
            return Err(StorageError::invalid(message, &dir.keyring())
                .advise("keys are never deleted, because older files may need them: rotate less often"));
        }
        let key = Arc::new(StorageKey::generate(now_ms)?);
        let mut next = Ring { keys: vec![Arc::clone(&key)], kek: ring.kek.clone() };
        next.keys.extend(ring.keys.iter().cloned());
        next.store(dir)?;
        *RwLockUpgradableReadGuard::upgrade(ring) = next;
        Ok(key)
    }

    /// Rewrites the file, wrapped under `kek`, or unwrapped without one. The storage keys do not change, so no other
    /// file has to be encrypted again; but a copy of the old file still gives access to them. Durable on return; a
    /// crash leaves the old or the new file.
    ///
    /// # Errors
    /// `ENG-002` for I/O.
    pub fn rewrap(&self, dir: &DataDir, kek: Option<Kek>) -> Result<()> {
        let ring = self.ring.upgradable_read();
        let next = Ring { keys: ring.keys.clone(), kek };
        next.store(dir)?;
        *RwLockUpgradableReadGuard::upgrade(ring) = next;
        Ok(())
    }

    /// Writes the file again from memory. Durable on return; a crash leaves the old or the new file.
    ///
    /// # Errors
    /// `ENG-002` for I/O.
    pub fn rewrite(&self, dir: &DataDir) -> Result<()> {
        self.ring.upgradable_read().store(dir)
    }

    /// Checks that the file contains the keys of this keyring. A keyring in use changes only together with its file.
    ///
    /// # Errors
    /// As [`open`](Self::open).
    pub(crate) fn check_file(&self, dir: &DataDir) -> Result<()> {
        let ring = self.ring.upgradable_read();
        let refuse =
            |what| StorageError::new(Code::UnsupportedStorageFormat, what).in_file(&dir.keyring()).at(0);
        let keys =
            read(dir, ring.kek.as_ref())?.ok_or_else(|| refuse("the keyring is missing").advise(RESTORE))?;
        let same = |(a, b): (&Arc<StorageKey>, &Arc<StorageKey>)| a.id == b.id && a.secret() == b.secret();
        if keys.len() == ring.keys.len() && keys.iter().zip(&ring.keys).all(same) {
            return Ok(());
        }
        Err(refuse("keyring.bin was replaced by a different or older keyring").advise(RESTORE))
    }

    /// The key of this id, or an error for `file`, which refers to it.
    pub(crate) fn key_of(&self, id: Uuid, file: &Path) -> Result<Arc<StorageKey>> {
        self.get(id).ok_or_else(|| {
            let message = format!("encrypted with the unknown encryption key {id}");
            StorageError::new(Code::UnsupportedStorageFormat, message)
            .in_file(file)
            .advise(
                "the file belongs to another data directory, or keyring.bin is older than the file: put back the \
                 newest keyring.bin of this node",
            )
        })
    }
}

/// Random bytes that are no secret.
pub(crate) fn random<const N: usize>() -> Result<[u8; N]> {
    let mut bytes = [0; N];
    fill_random(&mut bytes).map(|()| bytes)
}

/// Fills the bytes from the operating system's source of randomness.
fn fill_random(bytes: &mut [u8]) -> Result<()> {
    getrandom::fill(bytes).map_err(|error| {
        let message = format!("cannot read random bytes from the system: {error}");
        StorageError::new(Code::EncryptedStorageFailure, message)
    })
}

fn read(dir: &DataDir, kek: Option<&Kek>) -> Result<Option<Vec<Arc<StorageKey>>>> {
    let path = dir.keyring();
    let advised = |error: StorageError| match error.advice() {
        Some(_) => error.in_file(&path),
        None => error.in_file(&path).advise(RESTORE),
    };
    let Some(content) = read_small(&path, FILE_BYTES_MAX).map_err(advised)? else { return Ok(None) };
    decode(&mut Zeroizing::new(content), kek).map(Some).map_err(advised)
}

impl Ring {
    fn store(&self, dir: &DataDir) -> Result<()> {
        dir.disk().replace(&dir.keyring(), &self.encode()?)
    }

    fn encode(&self) -> Result<Zeroizing<Vec<u8>>> {
        let count = u32::try_from(self.keys.len()).expect("KEYS_MAX fits in 32 bits");
        // Allocated in full, so that no secret stays behind in a smaller buffer that was freed.
        let len = HEAD_BYTES + WRAPPING_BYTES + self.keys.len() * KEY_BYTES + 4;
        let mut out = Zeroizing::new(Vec::with_capacity(len));
        out.extend_from_slice(MAGIC);
        out.extend_from_slice(&VERSION.to_le_bytes());
        out.extend_from_slice(if self.kek.is_some() { WRAPPED } else { UNWRAPPED });
        out.extend_from_slice(&count.to_le_bytes());
        match &self.kek {
            None => {
                for key in &self.keys {
                    out.extend_from_slice(&key.label());
                    out.extend_from_slice(key.secret());
                }
            }
            Some(kek) => {
                let salt: [u8; SALT_BYTES] = random()?;
                out.extend_from_slice(&kek.id().0);
                out.extend_from_slice(&salt);
                for key in &self.keys {
                    out.extend_from_slice(&key.label());
                }
                let associated = out.to_vec();
                for key in &self.keys {
                    out.extend_from_slice(key.secret());
                }
                wrapping_key(kek, &salt).seal(0, &associated, &mut out, associated.len());
            }
        }
        let checksum = crc32fast::hash(&out);
        out.extend_from_slice(&checksum.to_le_bytes());
        Ok(out)
    }
}

impl StorageKey {
    fn label(&self) -> [u8; LABEL_BYTES] {
        let mut label = [0; LABEL_BYTES];
        label[..16].copy_from_slice(self.id.as_bytes());
        label[16..].copy_from_slice(&self.created_ms.to_le_bytes());
        label
    }
}

fn wrapping_key(kek: &Kek, salt: &[u8; SALT_BYTES]) -> FileKey {
    FileKey::derive(kek.secret(), salt, PURPOSE, &[])
}

fn decode(content: &mut [u8], kek: Option<&Kek>) -> Result<Vec<Arc<StorageKey>>> {
    let total = content.len() as u64;
    let truncated =
        |_: Truncated| StorageError::new(Code::ManifestDeserializationFailure, "truncated keyring").at(total);
    let body = checked_body(content).map_err(|error| error.damaged().advise(RESTORE))?;
    let mut cursor = Cursor::new(&body[MAGIC.len()..]);
    check_version("the keyring", cursor.u32().map_err(truncated)?, VERSION)?;
    let protection: [u8; 16] = cursor.array().map_err(truncated)?;
    let count = cursor.u32().map_err(truncated)? as usize;
    let rest = cursor.rest().len();
    let size_mismatch = || {
        let message = format!("{rest} bytes do not match {count} keys");
        StorageError::new(Code::ManifestDeserializationFailure, message).at(28)
    };
    if count == 0 || count > KEYS_MAX {
        return Err(size_mismatch());
    }
    match &protection {
        UNWRAPPED if kek.is_some() => Err(StorageError::new(
            Code::InvalidStorageOperation,
            "a key-encryption key was specified, but the keyring is not wrapped",
        )
        .at(12)
        .advise(
            "wrap the keyring while the server is stopped, with `vaylix storage rewrap-keys --data-dir … \
             --new-kek-file …`, or unset --kek-file and VAYLIX_KEK",
        )),
        UNWRAPPED if rest != count * KEY_BYTES => Err(size_mismatch()),
        UNWRAPPED => {
            let keys = body[HEAD_BYTES..].chunks(KEY_BYTES).map(|key| key.split_at(LABEL_BYTES));
            keys.map(|key| decode_key(key).map_err(truncated)).collect()
        }
        WRAPPED if rest != WRAPPING_BYTES + count * KEY_BYTES => Err(size_mismatch()),
        WRAPPED => {
            let wrapped_under = KekId(cursor.array().map_err(truncated)?);
            let salt = cursor.array().map_err(truncated)?;
            let kek = unwrapping_kek(wrapped_under, kek)?;
            let labels_at = HEAD_BYTES + WRAPPING_BYTES - TAG_BYTES;
            let (associated, sealed) = body.split_at_mut(labels_at + count * LABEL_BYTES);
            let secrets = wrapping_key(kek, &salt).open(0, associated, sealed).map_err(|_| {
                let message = "decryption failed: the keyring was modified";
                StorageError::new(Code::EncryptedStorageFailure, message).at(associated.len() as u64)
            })?;
            let keys = associated[labels_at..].chunks(LABEL_BYTES).zip(secrets.chunks(SECRET_BYTES));
            keys.map(|key| decode_key(key).map_err(truncated)).collect()
        }
        _ => {
            let message = "unsupported protection of the keyring";
            Err(StorageError::new(Code::UnsupportedStorageFormat, message).at(12))
        }
    }
}

/// The content of the file without its checksum, if that matches. All versions have this frame.
fn checked_body(content: &mut [u8]) -> Result<&mut [u8]> {
    if !content.starts_with(MAGIC) {
        return Err(StorageError::new(Code::UnsupportedStorageFormat, "not a keyring").at(0));
    }
    let (body, checksum) = content.split_last_chunk_mut::<4>().expect("the magic is longer");
    if crc32fast::hash(body) != u32::from_le_bytes(*checksum) {
        let message = "checksum validation failed for the keyring";
        return Err(StorageError::new(Code::ChecksumValidationFailure, message).at(body.len() as u64));
    }
    Ok(body)
}

/// The key-encryption key that was given, if it is the right one.
fn unwrapping_kek(wrapped_under: KekId, given: Option<&Kek>) -> Result<&Kek> {
    let (given, advice) = match given {
        Some(given) if given.id() == wrapped_under => return Ok(given),
        Some(given) => (
            format!("but {}", given.id()),
            "specify the correct key with --kek-file or VAYLIX_KEK; without it the data cannot be read",
        ),
        None => ("but none".to_owned(), "specify the key with --kek-file or VAYLIX_KEK"),
    };
    let message =
        format!("the keyring is wrapped under the key-encryption key {wrapped_under}, {given} was specified");
    Err(StorageError::new(Code::EncryptedStorageFailure, message).at(HEAD_BYTES as u64).advise(advice))
}

fn decode_key((label, secret): (&[u8], &[u8])) -> Result<Arc<StorageKey>, Truncated> {
    let mut label = Cursor::new(label);
    let (id, created_ms) = (Uuid::from_bytes(label.array()?), label.u64()?);
    Ok(Arc::new(StorageKey { id, created_ms, secret: Zeroizing::new(Cursor::new(secret).array()?) }))
}

#[cfg(test)]
mod tests;

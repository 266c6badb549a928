//! The TLS files that an operator named, read together.

use std::path::{Path, PathBuf};

use sha2::{Digest as _, Sha256};
use vaylix_client::protocol::certificates::{self, FileError};

use crate::error::Error;

/// How often files are read again until two readings agree.
const READINGS_MAX: usize = 5;

/// The PEM files with the certificate, its key and the client authorities.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Files {
    /// The certificate chain, leaf first.
    pub cert: PathBuf,
    /// The leaf's private key: PKCS#8, PKCS#1 or SEC1, not encrypted.
    pub key: PathBuf,
    /// The authorities that issue the certificates of clients; none: clients need no certificate.
    pub client_ca: Option<PathBuf>,
}

/// Shows whether contents are the same, without keeping a private key in memory.
pub(crate) type Digest = [u8; 32];

/// The contents of the files at one time.
#[derive(PartialEq, Eq)]
pub(crate) struct FileContents {
    pub(crate) cert: Vec<u8>,
    pub(crate) key: Vec<u8>,
    pub(crate) client_ca: Option<Vec<u8>>,
}

impl FileContents {
    pub(crate) fn digest(&self) -> Digest {
        let mut hash = Sha256::new();
        for part in [Some(&self.cert), Some(&self.key), self.client_ca.as_ref()].into_iter().flatten() {
            // With the lengths, bytes that move from one file to another change the digest.
            hash.update((part.len() as u64).to_be_bytes());
            hash.update(part);
        }
        hash.finalize().into()
    }
}

impl Files {
    /// Reads all of them once. Blocks.
    pub(crate) fn read(&self) -> Result<FileContents, Error> {
        Ok(FileContents {
            cert: read(&self.cert)?,
            key: read(&self.key)?,
            client_ca: self.client_ca.as_deref().map(read).transpose()?,
        })
    }

    /// Reads all of them until two readings agree, so that files which are being replaced are not seen half old
    /// and half new. Blocks.
    pub(crate) fn read_stable(&self) -> Result<FileContents, Error> {
        let mut contents = self.read()?;
        for _ in 1..READINGS_MAX {
            let again = self.read()?;
            if again == contents {
                break;
            }
            contents = again;
        }
        Ok(contents)
    }
}

fn read(path: &Path) -> Result<Vec<u8>, Error> {
    // Checked before it is opened: opening a named pipe blocks until a writer opens it.
    let metadata =
        path.metadata().map_err(|source| FileError::Unreadable { path: path.to_owned(), source })?;
    if !metadata.is_file() {
        return Err(Error::NoFile { path: path.to_owned() });
    }
    Ok(certificates::read(path)?)
}

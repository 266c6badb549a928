//! `vaylix storage rotate-key`: a new storage key, on demand.
//!
//! Only the keyring changes. The next start writes a new segment and the vote under the new key, and takes a snapshot
//! because the existing one is encrypted with an older key.

use vaylix_engine::{DataDir, Keyring};

use super::line;
use crate::error::ServerError;
use crate::kek::KekSource;
use crate::options::Directory;

pub(super) fn run(arguments: &Directory) -> Result<String, ServerError> {
    let kek = KekSource::current(arguments.kek_file.as_deref()).read()?;
    let dir = DataDir::open_existing(&arguments.data_dir)?;
    let keyring = Keyring::open(&dir, kek)?;
    let previous = keyring.active().id();
    // With a clock before 1970, the key is due for its next rotation immediately.
    let active = keyring.rotate(&dir, vaylix_settings::timestamp::now_ms())?;
    let mut out = String::new();
    line(&mut out, "keyring", dir.keyring().display());
    line(&mut out, "storage_key_id", active.id());
    line(&mut out, "previous_storage_key_id", previous);
    line(&mut out, "storage_key_count", keyring.count());
    Ok(out)
}

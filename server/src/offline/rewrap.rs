//! `vaylix storage rewrap-keys`: changes the encryption of the keyring.
//!
//! The keyring is replaced as a whole, so a crash leaves the old or the new one. It is read back before the command
//! reports success. Nothing else in the directory changes: the storage keys stay the same.

use tracing::warn;
use vaylix_engine::layout::Contents;
use vaylix_engine::{DataDir, Keyring};

use super::{line, or_none};
use crate::error::{ServerError, refuse};
use crate::kek::KekSource;
use crate::options::RewrapKeys;

pub(super) fn run(arguments: &RewrapKeys) -> Result<String, ServerError> {
    let old = KekSource::current(arguments.kek_file.as_deref()).read()?;
    let new = KekSource::replacement(arguments.new_kek_file.as_deref()).read()?;
    let was_wrapped = old.is_some();
    match (&new, arguments.remove_kek) {
        (None, false) => {
            return refuse("rewrap-keys requires --new-kek-file, VAYLIX_NEW_KEK or --remove-kek");
        }
        (Some(_), true) => return refuse("specify --remove-kek or a new key-encryption key, not both"),
        _ => {}
    }
    let dir = DataDir::open_existing(&arguments.data_dir)?;
    let keyring = Keyring::open(&dir, old)?;
    if arguments.remove_kek && !was_wrapped {
        return refuse("--remove-kek: the keyring is not wrapped");
    }
    let kept = Contents::read(dir.root())?.kept;
    keyring.rewrap(&dir, new.clone())?;
    let keyring = Keyring::open(&dir, new)?;
    if !was_wrapped {
        warn!(
            "old copies of the unwrapped keyring.bin, including deleted copies still on the disk, can \
             decrypt the data: destroy them, and run `vaylix storage rotate-key` to protect new data"
        );
    }
    for folder in kept {
        warn!(
            directory = %dir.root().join(&folder.path).display(),
            "these old files keep their earlier keyring, so `vaylix recover --from` cannot read them with the new \
             key-encryption key: remove them once you no longer need them"
        );
    }
    let mut out = String::new();
    line(&mut out, "keyring", dir.keyring().display());
    line(&mut out, "storage_key_id", keyring.active().id());
    line(&mut out, "storage_key_count", keyring.count());
    line(&mut out, "kek_id", or_none(keyring.kek_id()));
    Ok(out)
}

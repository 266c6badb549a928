//! Argon2 in memory that goes back to the operating system after each hash.
//!
//! glibc maps a large block by itself, and unmaps it when it is freed. But from then on it takes blocks of
//! that size from its heaps, which keep them: each thread that has hashed would hold 19 MiB for good. glibc
//! does so only up to 32 MiB. So a hash reserves more than that, and touches only what it needs.

use std::sync::LazyLock;

use argon2::password_hash::phc::{Output, ParamsString, PasswordHash, Salt};
use argon2::password_hash::{Error, try_generate_salt};
use argon2::{Algorithm, Argon2, Block, Params, Version};

/// Memory of one hash.
pub(super) const MEMORY_KIB: u32 = 19 * 1024;
/// Passes over that memory.
pub(super) const PASSES: u32 = 2;
/// Lanes, that is threads, of one hash.
const LANES: u32 = 1;

/// The address space that a hash reserves at least, in blocks of 1 KiB.
const RESERVED_BLOCKS_MIN: usize = 33 * 1024;

/// The hash that passwords of unknown users are compared with, so that the work is the same. Its salt and
/// output are all zeros.
pub(super) static DECOY: LazyLock<String> = LazyLock::new(|| {
    let Cost { memory_kib, passes } = Cost::of_new_hashes();
    format!("$argon2id$v=19$m={memory_kib},t={passes},p={LANES}${}${}", "A".repeat(22), "A".repeat(43))
});

struct Cost {
    memory_kib: u32,
    passes: u32,
}

impl Cost {
    fn of_new_hashes() -> Self {
        // `cargo test --release` and `--all-features` enable the feature too, so it is not enough on its own.
        #[cfg(all(feature = "testing", debug_assertions))]
        if std::env::var_os("VAYLIX_TEST_HASHES").is_some_and(|cost| cost == "cheap") {
            return Self { memory_kib: Params::MIN_M_COST, passes: Params::MIN_T_COST };
        }
        Self { memory_kib: MEMORY_KIB, passes: PASSES }
    }
}

/// The PHC string of `password` with a fresh salt.
pub(super) fn hash(password: &[u8]) -> Result<String, Error> {
    let algorithm = Algorithm::Argon2id;
    let version = Version::V0x13;
    let cost = Cost::of_new_hashes();
    let params = Params::new(cost.memory_kib, cost.passes, LANES, None)?;
    let salt = Salt::new(&try_generate_salt().map_err(|_| Error::Crypto)?)?;
    let hash = PasswordHash {
        algorithm: algorithm.ident(),
        version: Some(version.into()),
        params: ParamsString::try_from(&params)?,
        hash: Some(compute(&Argon2::new(algorithm, version, params), password, &salt)?),
        salt: Some(salt),
    };
    Ok(hash.to_string())
}

/// Whether `password` has this PHC string.
pub(super) fn verify(password: &[u8], hash: &str) -> Result<bool, Error> {
    let hash = PasswordHash::new(hash)?;
    let (Some(salt), Some(expected)) = (&hash.salt, &hash.hash) else { return Ok(false) };
    let algorithm = Algorithm::try_from(hash.algorithm.as_str())?;
    let version = hash.version.map(Version::try_from).transpose()?.unwrap_or_default();
    let argon2 = Argon2::new(algorithm, version, Params::try_from(&hash)?);
    // Outputs are compared in constant time.
    Ok(compute(&argon2, password, salt)? == *expected)
}

fn compute(argon2: &Argon2<'_>, password: &[u8], salt: &[u8]) -> Result<Output, Error> {
    let params = argon2.params();
    let mut blocks = Vec::new();
    blocks
        .try_reserve_exact(params.block_count().max(RESERVED_BLOCKS_MIN))
        .map_err(|_| Error::OutOfMemory)?;
    blocks.resize(params.block_count(), Block::new());
    let mut output = vec![0; params.output_len().unwrap_or(Params::DEFAULT_OUTPUT_LEN)];
    argon2.hash_password_into_with_memory(password, salt, &mut output, blocks)?;
    Ok(Output::new(&output)?)
}

#[cfg(test)]
mod tests {
    use argon2::password_hash::{PasswordHasher, PasswordVerifier};

    use super::*;

    /// Earlier releases hash and verify with the library's own functions.
    #[test]
    fn the_hashes_are_those_of_the_library() {
        assert_eq!(Argon2::default().verify_password(b"right", hash(b"right").unwrap().as_str()), Ok(()));
        let other = Argon2::new(Algorithm::Argon2i, Version::V0x10, Params::new(64, 3, 2, Some(20)).unwrap());
        for library in [Argon2::default(), other] {
            let theirs: PasswordHash = library.hash_password(b"right").unwrap();
            let verified = [b"right", b"wrong"].map(|password| verify(password, &theirs.to_string()));
            assert_eq!(verified, [Ok(true), Ok(false)]);
        }
    }
}

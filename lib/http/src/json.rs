//! Writes response bodies in JSON.

/// The compact JSON form of a message.
///
/// A generic function would compile the writer in the caller's crate. Where that is optimised for size, strings
/// take several times as long.
///
/// # Errors
/// If the message has no JSON form.
#[inline(never)]
pub fn to_json(message: &dyn erased_serde::Serialize) -> serde_json::Result<Vec<u8>> {
    serde_json::to_vec(message)
}

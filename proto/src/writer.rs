//! Writing of the primitives that [`crate::reader`] reads. A length that does not fit its field is an error,
//! never a truncation.

use bytes::{BufMut, BytesMut};

use crate::error::{Result, WireError};
use crate::reply::ErrorReply;

/// Bytes without a length.
pub(crate) fn array<const N: usize>(out: &mut BytesMut, bytes: &[u8; N]) -> Result<()> {
    out.extend_from_slice(bytes);
    Ok(())
}

pub(crate) fn bool(out: &mut BytesMut, value: &bool) -> Result<()> {
    array(out, &[u8::from(*value)])
}

pub(crate) fn u16(out: &mut BytesMut, number: &u16) -> Result<()> {
    array(out, &number.to_be_bytes())
}

pub(crate) fn u32(out: &mut BytesMut, number: &u32) -> Result<()> {
    array(out, &number.to_be_bytes())
}

pub(crate) fn u64(out: &mut BytesMut, number: &u64) -> Result<()> {
    array(out, &number.to_be_bytes())
}

pub(crate) fn count16(out: &mut BytesMut, count: usize) -> Result<()> {
    u16(out, &count.try_into().map_err(|_| WireError::CorruptedPayload)?)
}

pub(crate) fn count32(out: &mut BytesMut, count: usize) -> Result<()> {
    u32(out, &count.try_into().map_err(|_| WireError::CorruptedPayload)?)
}

pub(crate) fn str16(out: &mut BytesMut, text: &str) -> Result<()> {
    count16(out, text.len())?;
    out.extend_from_slice(text.as_bytes());
    Ok(())
}

pub(crate) fn str32(out: &mut BytesMut, text: &str) -> Result<()> {
    bytes32(out, text.as_bytes())
}

pub(crate) fn bytes32(out: &mut BytesMut, bytes: &[u8]) -> Result<()> {
    count32(out, bytes.len())?;
    out.extend_from_slice(bytes);
    Ok(())
}

/// A presence byte, then the value if there is one.
pub(crate) fn opt<T>(
    out: &mut BytesMut,
    value: Option<T>,
    write: impl FnOnce(&mut BytesMut, T) -> Result<()>,
) -> Result<()> {
    bool(out, &value.is_some())?;
    value.map_or(Ok(()), |value| write(out, value))
}

/// A tag, then the value of that kind.
pub(crate) fn tagged<T>(
    out: &mut BytesMut,
    tag: u8,
    value: T,
    write: impl FnOnce(&mut BytesMut, T) -> Result<()>,
) -> Result<()> {
    out.put_u8(tag);
    write(out, value)
}

/// One byte: the position of `value` in `choices`.
pub(crate) fn choice<T: PartialEq>(out: &mut BytesMut, choices: &[T], value: &T) -> Result<()> {
    let found = (0..=u8::MAX).zip(choices).find(|(_, choice)| *choice == value);
    let (position, _) = found.ok_or(WireError::CorruptedPayload)?;
    array(out, &[position])
}

pub(crate) fn error_reply(out: &mut BytesMut, error: &ErrorReply) -> Result<()> {
    str16(out, &error.code)?;
    str16(out, &error.name)?;
    str32(out, &error.message)
}

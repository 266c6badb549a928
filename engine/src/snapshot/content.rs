//! The content of a snapshot: the [image of a state](crate::state::StateView::encode), and nothing else.

use std::io::{self, Read};
use std::ops::ControlFlow;

use vaylix_proto::Code;

use super::{Info, Reader, prefetch};
use crate::error::{Result, StorageError};
use crate::progress::Progress;
use crate::sequence::Sequence;
use crate::state::{DecodeError, StateView};

/// Reads the state in a snapshot, to its authenticated end. The memory it takes is that of the state.
///
/// # Errors
/// `ENG-004` when the content is malformed or ends with another record than the header says; otherwise as the reader.
pub fn read_state(mut reader: Reader, progress: &mut Progress) -> Result<(StateView, Info)> {
    let view = prefetch::with_content(&mut reader, progress, |content| {
        to_end(content, |image| StateView::decode(image))
    })?;
    let view = view.map_err(|error| decode_error(&reader, error))?;
    let info = check_end(&reader, view.applied())?;
    Ok((view, info))
}

/// Decodes an image, which must be the whole content.
fn to_end<R: Read, T>(
    content: &mut R,
    decode: fn(&mut R) -> Result<T, DecodeError>,
) -> Result<T, DecodeError> {
    let decoded = decode(content)?;
    if content.read(&mut [0])? == 0 { Ok(decoded) } else { Err(DecodeError::Malformed("trailing bytes")) }
}

/// Checks the end of a snapshot whose content has been read and ends with `applied`.
fn check_end(reader: &Reader, applied: Option<Sequence>) -> Result<Info> {
    let info = reader.info().ok_or_else(|| deserialization_error(reader, "end marker missing".to_owned()))?;
    let applied = applied.map_or(0, Sequence::get);
    if info.last.map_or(0, |last| last.index) != applied {
        let detail = format!("header and content end with different entries (content: {applied})");
        return Err(deserialization_error(reader, detail));
    }
    Ok(info)
}

/// Reads and checks the whole content as [`read_state`] does, to its authenticated end, in bounded memory. `advance` is
/// called with the number of bytes of the file read since its last call, and returns whether to continue; `None` when
/// it did not.
///
/// # Errors
/// As [`read_state`].
pub fn check_state(
    mut reader: Reader,
    advance: &mut dyn FnMut(u64) -> ControlFlow<()>,
) -> Result<Option<Info>> {
    let mut cancellable = CancellableReader { seen: 0, stopped: false, reader: &mut reader, advance };
    let applied = to_end(&mut cancellable, |image| StateView::check(image));
    if cancellable.stopped {
        return Ok(None);
    }
    let applied = applied.map_err(|error| decode_error(&reader, error))?;
    check_end(&reader, applied).map(Some)
}

/// As [`check_state`], on two threads and without a pause.
pub(super) fn check_state_at_once(mut reader: Reader) -> Result<Info> {
    let mut progress = Progress::bytes("checking the snapshot", reader.len);
    let applied = prefetch::with_content(&mut reader, &mut progress, |content| {
        to_end(content, |image| StateView::check(image))
    })?;
    let applied = applied.map_err(|error| decode_error(&reader, error))?;
    check_end(&reader, applied)
}

/// Reads only the beginning: the last record of the state, and the time of its last batch in unix milliseconds.
///
/// # Errors
/// As [`read_state`].
pub fn read_position(mut reader: Reader) -> Result<(Option<Sequence>, u64)> {
    StateView::decode_position(&mut reader).map_err(|error| decode_error(&reader, error))
}

fn decode_error(reader: &Reader, error: DecodeError) -> StorageError {
    match error {
        DecodeError::Io(error) if error.kind() != io::ErrorKind::UnexpectedEof => StorageError::from(error),
        error => deserialization_error(reader, error.to_string()),
    }
}

fn deserialization_error(reader: &Reader, detail: String) -> StorageError {
    let message = format!("snapshot deserialization failed: {detail}");
    let error = StorageError::new(Code::SnapshotDeserializationFailure, message).in_file(&reader.path);
    error.advise("the file is authentic, so another release wrote it: start that release")
}

/// Reports how much of the file has been read, and fails once the check is to stop.
struct CancellableReader<'a> {
    reader: &'a mut Reader,
    advance: &'a mut dyn FnMut(u64) -> ControlFlow<()>,
    seen: u64,
    stopped: bool,
}

impl Read for CancellableReader<'_> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        let read = self.reader.read(out)?;
        let offset = self.reader.offset;
        if offset > self.seen {
            let before = std::mem::replace(&mut self.seen, offset);
            self.stopped = (self.advance)(offset - before).is_break();
        }
        if self.stopped { Err(io::Error::other("cancelled")) } else { Ok(read) }
    }
}

//! Reads segments and verifies every byte of them.

use std::fs::File;
use std::io::{BufRead, BufReader, Read, Seek, SeekFrom};
use std::ops::{ControlFlow, Range};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use vaylix_proto::Code;

use super::frame;
use super::header::{Header, SegmentKey};
use super::record::{Record, RecordId};
use super::recovery::FoundSegment;
use super::sector::{self, PAYLOAD_BYTES, SECTOR_BYTES, Sector};
use crate::disk::{Disk, file_len};
use crate::error::{Result, StorageError, failed_to};
use crate::progress::Progress;

const READ_BYTES: usize = 256 << 10;
const RESERVED_SECTORS_MAX: u32 = 16 << 10;
/// A read ends before a larger frame of which it could return only a part. The next read would have to decrypt
/// that frame again.
const SPLIT_FRAME_BYTES_MAX: usize = 256 << 10;
/// The minimum distance between frames whose positions are remembered.
const POSITION_STRIDE_BYTES: u64 = 64 << 10;
pub(super) const FIRST_FRAME: u64 = SECTOR_BYTES as u64;

const NO_RECORD_AT_END: &str = "closed segment does not end with a record";
const BAD_CHECKSUM: &str = "checksum validation failed for a sector of the log";

/// Damage of acknowledged records, at this offset of a segment.
fn damage(code: Code, what: impl Into<String>, path: &Path, offset: u64) -> StorageError {
    StorageError::new(code, what).in_file(path).at(offset).damaged()
}

/// The same where bytes are intact, but missing or not in their place.
pub(super) fn malformed(what: impl Into<String>, path: &Path, offset: u64) -> StorageError {
    damage(Code::WalDeserializationFailure, what, path, offset)
}

/// The position of a frame.
#[derive(Clone, Copy, Debug)]
pub(super) struct FramePosition {
    pub(super) index: u64,
    pub(super) ordinal: u32,
    pub(super) offset: u64,
}

/// Adds the position of a frame, if it is far enough from the last one.
pub(super) fn remember_frame(frame_positions: &mut Vec<FramePosition>, frame: FramePosition) {
    if frame_positions.last().is_none_or(|last| frame.offset - last.offset >= POSITION_STRIDE_BYTES) {
        frame_positions.push(frame);
    }
}

/// The callbacks while segments are read.
pub(super) struct ScanCallbacks<'a> {
    pub(super) progress: Progress,
    /// Called for every live record; an error ends the reading, and gets its file and offset.
    pub(super) visit: &'a mut dyn FnMut(&Record) -> Result<()>,
}

/// The result of reading a segment.
#[derive(Default)]
pub(super) struct Scanned {
    /// The last record on disk.
    pub(super) last: Option<RecordId>,
    /// The last record that no later segment supersedes.
    pub(super) live_last: Option<RecordId>,
    /// The offset at which the last complete frame ends.
    pub(super) end: u64,
    /// Whether the beginning of an incomplete frame follows.
    pub(super) torn: bool,
    pub(super) frame_positions: Vec<FramePosition>,
    /// The error that ended the reading before the end of the segment.
    pub(super) damage: Option<StorageError>,
}

impl Scanned {
    /// The same, or the damage as an error if there is any.
    pub(super) fn require_intact(mut self) -> Result<Self> {
        self.damage.take().map_or(Ok(self), Err)
    }
}

/// The result for a closed segment that is not read: its last record is in its name, and confirmed by the header of the
/// next segment.
pub(super) fn skip_closed(path: &Path, last: RecordId) -> Result<Scanned> {
    let end = file_len(path)?;
    if end <= FIRST_FRAME || end % SECTOR_BYTES as u64 != 0 {
        return Err(malformed(NO_RECORD_AT_END, path, end));
    }
    Ok(Scanned { last: Some(last), live_last: Some(last), end, ..Scanned::default() })
}

/// Checks that a closed segment that is not read ends with its last record.
pub(super) fn check_end(path: &Path, key: &SegmentKey, last: RecordId) -> Result<()> {
    let file = open(path)?;
    let end = file_len(path)?;
    let (position, start) = frame_before(&file, path, key.seed, end)?;
    check_frames(file, path, key, (position.ordinal, start), end, last)
}

/// Checks that the frames from this number and offset up to `end` are intact, and that the last record is this one.
fn check_frames(
    file: File,
    path: &Path,
    key: &SegmentKey,
    (mut ordinal, start): (u32, u64),
    end: u64,
    last: RecordId,
) -> Result<()> {
    let mut sectors = Sectors::new(file, path, start)?;
    let mut found = None;
    while sectors.offset < end {
        let records = sectors.read_records(ordinal, key)??;
        found = records.last().map(|record| record.id);
        ordinal += 1;
    }
    if found == Some(last) {
        return Ok(());
    }
    let found = found.map_or(0, |found| found.index);
    Err(malformed(format!("segment end sequence mismatch: it ends with {found}"), path, end))
}

/// The frame that ends at this offset: the position of its last sector, and the offset of its first one.
fn frame_before(file: &File, path: &Path, seed: u32, end: u64) -> Result<(sector::SectorPosition, u64)> {
    let no_record = || Err(malformed(NO_RECORD_AT_END, path, end));
    let mut bytes = [0; SECTOR_BYTES];
    let Some(last_sector) = end.checked_sub(SECTOR_BYTES as u64) else { return no_record() };
    file.read_exact_at(&mut bytes, last_sector)
        .map_err(|source| StorageError::io("read the segment", path, source).at(last_sector))?;
    let position = match sector::read(&bytes, seed) {
        Sector::Intact(position, _) => position,
        Sector::Zero => return no_record(),
        Sector::Damaged => return Err(damage(Code::ChecksumValidationFailure, BAD_CHECKSUM, path, end)),
    };
    let start = end.checked_sub(u64::from(position.parts) * SECTOR_BYTES as u64);
    match start.filter(|start| *start >= FIRST_FRAME && position.part + 1 == position.parts) {
        Some(start) => Ok((position, start)),
        None => no_record(),
    }
}

/// Makes the last frames of a segment durable: those that no later frame names as synced. An earlier process has
/// written them, but they may be only in memory ([`rewrite`](crate::disk::rewrite)). The segment, which may have more
/// than its frames, has been read: they end at `end` with the record `last`.
pub(super) fn make_durable(
    disk: &Disk,
    path: &Path,
    key: &SegmentKey,
    end: u64,
    last: RecordId,
) -> Result<()> {
    let file = open(path)?;
    let (newest, mut start) = frame_before(&file, path, key.seed, end)?;
    let mut ordinal = newest.ordinal;
    while start > FIRST_FRAME && ordinal > newest.synced + 1 {
        let (position, offset) = frame_before(&file, path, key.seed, start)?;
        (ordinal, start) = (position.ordinal, offset);
    }
    disk.open(path)?.rewrite(start..end)?;
    // From the disk, where the system has dropped the pages.
    check_frames(open(path)?, path, key, (ordinal, start), end, last)
}

/// Reads a closed segment: frames from the header to the last byte, nothing else. Stops at the first damage.
pub(super) fn read_closed(
    found: &FoundSegment,
    key: &SegmentKey,
    callbacks: &mut ScanCallbacks<'_>,
) -> Result<Scanned> {
    let (path, len) = (&found.path, file_len(&found.path)?);
    let mut scan = Scan::new(open(path)?, path, &found.header, key, found.superseded_from)?;
    match scan.read_frames(|scan| scan.found.end < len, callbacks) {
        Ok(()) => Ok(scan.found),
        Err(error) => Ok(scan.damaged(error)),
    }
}

/// Reads the newest closed segment, which ends with the record `end`. After that it may have what an active segment may
/// have: zeros, and one frame that was not acknowledged.
pub(super) fn read_newest_closed(
    found: &FoundSegment,
    key: &SegmentKey,
    end: u64,
    callbacks: &mut ScanCallbacks<'_>,
) -> Result<Scanned> {
    let (path, len) = (&found.path, file_len(&found.path)?);
    let mut scan = Scan::new(open(path)?, path, &found.header, key, found.superseded_from)?;
    if let Err(error) = scan.read_frames(|scan| scan.found.end < len && scan.index <= end, callbacks) {
        return Ok(scan.damaged(error));
    }
    let rest = match scan.sectors.read_frame(scan.ordinal, key.seed)? {
        Ok(_complete) => check_tail(path, scan.sectors.offset, scan.ordinal + 1, key.seed),
        Err(_torn) => check_tail(path, scan.found.end, scan.ordinal, key.seed),
    };
    match rest {
        Ok(_) => Ok(scan.found),
        Err(error) => Ok(scan.damaged(error)),
    }
}

/// Reads the active segment: frames, then zeros, between them at most one torn tail. Stops at the first damage.
pub(super) fn read_active(
    found: &FoundSegment,
    key: &SegmentKey,
    callbacks: &mut ScanCallbacks<'_>,
) -> Result<Scanned> {
    let (path, len) = (&found.path, file_len(&found.path)?);
    let cut = found.header.length.filter(|length| len < *length).map(|length| {
        let message =
            format!("the segment was truncated: it has {len} bytes, but had {length} when it was created");
        malformed(message, path, len)
    });
    let mut scan = Scan::new(open(path)?, path, &found.header, key, found.superseded_from)?;
    let mut at = scan.found.end;
    loop {
        match scan.read_frame(callbacks) {
            Ok(Ok(())) => callbacks.progress.advance(scan.found.end - at),
            Ok(Err(_)) => break,
            // A cut segment ends with such an error.
            Err(error) => return Ok(scan.damaged(cut.unwrap_or(error))),
        }
        at = scan.found.end;
    }
    if let Some(cut) = cut {
        return Ok(scan.damaged(cut));
    }
    match check_tail(path, scan.found.end, scan.ordinal, key.seed) {
        Ok(torn) => scan.found.torn = torn,
        Err(error) => return Ok(scan.damaged(error)),
    }
    Ok(scan.found)
}

/// Reads a segment of a log in use: the frames up to `end`, all of which have been written, and the zeros
/// after them. Returns the last record. `unwritten_from` returns the current value of that field of the
/// segment. `advance` is called with the number of bytes of frames read, and returns whether to continue.
pub(super) fn read_written(
    (file, path): (File, &Path),
    header: &Header,
    key: &SegmentKey,
    end: u64,
    unwritten_from: &dyn Fn() -> Option<u64>,
    visit: &mut dyn FnMut(&Record) -> Result<()>,
    advance: &mut dyn FnMut(u64) -> ControlFlow<()>,
) -> ControlFlow<(), Result<Option<RecordId>>> {
    let mut callbacks = ScanCallbacks { progress: Progress::bytes("", 0), visit };
    let mut scan = match Scan::new(file, path, header, key, u64::MAX) {
        Ok(scan) => scan,
        Err(error) => return ControlFlow::Continue(Err(error)),
    };
    while scan.found.end < end {
        let at = scan.found.end;
        match scan.read_frame(&mut callbacks) {
            Ok(Ok(())) => advance(scan.found.end - at)?,
            Ok(Err(error)) | Err(error) => return ControlFlow::Continue(Err(error)),
        }
    }
    let mut bytes = [0; SECTOR_BYTES];
    let mut filled = SECTOR_BYTES;
    let mut zeros_from = unwritten_from();
    while filled == SECTOR_BYTES
        && let Some(from) = zeros_from
    {
        let at = scan.sectors.offset;
        filled = match scan.sectors.read_next(&mut bytes) {
            Ok(filled) => filled,
            Err(error) => return ControlFlow::Continue(Err(error)),
        };
        let is_cut = filled < SECTOR_BYTES && Some(at + filled as u64) < header.length;
        if at >= from && (is_cut || bytes != [0; SECTOR_BYTES]) {
            // Asked after the read, so the answer covers every write that the read has seen.
            zeros_from = unwritten_from();
            if zeros_from.is_some_and(|from| at >= from) {
                let what = "the space after the last record is corrupt or truncated";
                return ControlFlow::Continue(Err(damage(Code::ChecksumValidationFailure, what, path, at)));
            }
        }
        advance(0)?;
    }
    ControlFlow::Continue(Ok(scan.found.last))
}

pub(super) fn open(path: &Path) -> Result<File> {
    File::open(path).map_err(failed_to("open the segment", path))
}

struct Scan<'a> {
    path: &'a Path,
    key: &'a SegmentKey,
    sectors: Sectors<'a>,
    /// The number of the next frame.
    ordinal: u32,
    /// The index of the next record.
    index: u64,
    /// The first index that a later segment supersedes.
    superseded_from: u64,
    found: Scanned,
}

impl<'a> Scan<'a> {
    fn new(
        file: File,
        path: &'a Path,
        header: &Header,
        key: &'a SegmentKey,
        superseded_from: u64,
    ) -> Result<Self> {
        let sectors = Sectors::new(file, path, FIRST_FRAME)?;
        let found = Scanned { end: FIRST_FRAME, ..Scanned::default() };
        Ok(Self { path, key, sectors, ordinal: 1, index: header.start, superseded_from, found })
    }

    /// Reads frames for as long as `is_within` says, and up to the first damage.
    fn read_frames(
        &mut self,
        is_within: impl Fn(&Self) -> bool,
        callbacks: &mut ScanCallbacks<'_>,
    ) -> Result<()> {
        while is_within(self) {
            let at = self.found.end;
            self.read_frame(callbacks)??;
            callbacks.progress.advance(self.found.end - at);
        }
        Ok(())
    }

    /// The result before the damage.
    fn damaged(self, error: StorageError) -> Scanned {
        Scanned { damage: Some(error), ..self.found }
    }

    /// Reads the next frame. The inner error means that some of its sectors are missing or incomplete; any other error
    /// is an outer one.
    fn read_frame(&mut self, callbacks: &mut ScanCallbacks<'_>) -> Result<Result<()>> {
        let offset = self.sectors.offset;
        let records = match self.sectors.read_records(self.ordinal, self.key)? {
            Ok(records) => records,
            Err(broken) => return Ok(Err(broken)),
        };
        let (first, last) = (records[0].id, records[records.len() - 1].id);
        if first.index != self.index {
            let message = format!("non-contiguous records: expected {}, found {}", self.index, first.index);
            return Err(malformed(message, self.path, offset));
        }
        for record in records.iter().filter(|record| record.id.index < self.superseded_from) {
            (callbacks.visit)(record).map_err(|error| error.in_file(self.path).at(offset))?;
        }
        let position = FramePosition { index: first.index, ordinal: self.ordinal, offset };
        remember_frame(&mut self.found.frame_positions, position);
        if let Some(live) = records.iter().rev().find(|record| record.id.index < self.superseded_from) {
            self.found.live_last = Some(live.id);
        }
        self.found.last = Some(last);
        self.found.end = self.sectors.offset;
        let numbering = "record index out of range";
        self.index = last.index.checked_add(1).ok_or_else(|| malformed(numbering, self.path, offset))?;
        self.ordinal += 1;
        Ok(Ok(()))
    }
}

/// Checks what follows the last complete frame: `false` for zeros only, `true` for a torn frame `ordinal`, an error for
/// anything else.
///
/// A frame is torn when some of its sectors were never written (they are zero, or the file ends before them; the last
/// one written may be cut short) while the others are complete and in their place. Only a frame that was not known to
/// be durable can be torn: a sector written later would name it as synced. With the unsafe policies several frames can
/// be in that state at once.
fn check_tail(path: &Path, from: u64, ordinal: u32, seed: u32) -> Result<bool> {
    let file = open(path)?;
    let mut sectors = Sectors::new(file, path, from)?;
    let mut bytes = [0; SECTOR_BYTES];
    let (mut torn, mut cut) = (false, false);
    let (mut parts, mut present) = (None, 0);
    loop {
        let offset = sectors.offset;
        if sectors.read_next(&mut bytes)? == 0 {
            break;
        }
        let part = (offset - from) / SECTOR_BYTES as u64;
        let fail = |code, what| Err(damage(code, what, path, offset));
        match sector::read(&bytes, seed) {
            Sector::Zero => {}
            _ if cut => return fail(Code::WalDeserializationFailure, "data after a truncated record"),
            Sector::Intact(position, _) => {
                torn = true;
                if position.synced >= ordinal {
                    return fail(Code::ChecksumValidationFailure, "intact record after a damaged one");
                }
                let of_this = position.ordinal == ordinal;
                let misplaced =
                    of_this && (u64::from(position.part) != part || part >= u64::from(position.parts));
                if position.ordinal < ordinal
                    || misplaced
                    || (of_this && parts.is_some_and(|parts| parts != position.parts))
                {
                    return fail(Code::WalDeserializationFailure, "unexpected sector");
                }
                if of_this {
                    parts = Some(position.parts);
                    present += 1;
                }
            }
            Sector::Damaged => {
                let begins =
                    u32::try_from(part).is_ok_and(|part| sector::is_beginning(&bytes, ordinal, part));
                if !begins {
                    return fail(Code::ChecksumValidationFailure, BAD_CHECKSUM);
                }
                (torn, cut) = (true, true);
            }
        }
    }
    if parts == Some(present) {
        return Err(malformed("inconsistent sectors in a frame", path, from));
    }
    Ok(torn)
}

/// The sectors of a file from an offset on.
pub(super) struct Sectors<'a> {
    reader: BufReader<File>,
    path: &'a Path,
    pub(super) offset: u64,
}

impl<'a> Sectors<'a> {
    pub(super) fn new(mut file: File, path: &'a Path, offset: u64) -> Result<Self> {
        file.seek(SeekFrom::Start(offset)).map_err(failed_to("seek in the segment", path))?;
        Ok(Self { reader: BufReader::with_capacity(READ_BYTES, file), path, offset })
    }

    /// Reads the next sector; what the file lacks of it is zero. Returns how many bytes the file had.
    fn read_next(&mut self, sector: &mut [u8; SECTOR_BYTES]) -> Result<usize> {
        let mut filled = 0;
        while filled < SECTOR_BYTES {
            match self.reader.read(&mut sector[filled..]) {
                Ok(0) => break,
                Ok(read) => filled += read,
                Err(error) if error.kind() == std::io::ErrorKind::Interrupted => {}
                Err(source) => {
                    return Err(StorageError::io("read the segment", self.path, source).at(self.offset));
                }
            }
        }
        sector[filled..].fill(0);
        self.offset += SECTOR_BYTES as u64;
        Ok(filled)
    }

    /// About how many bytes of records the frame has that begins here. 0 if that cannot be told: reading the
    /// frame then reports why.
    fn peek_frame_bytes(&mut self, seed: u32) -> usize {
        let first = self.reader.fill_buf().ok().and_then(<[u8]>::first_chunk);
        match first.map(|bytes| sector::read(bytes, seed)) {
            Some(Sector::Intact(position, _)) => PAYLOAD_BYTES.saturating_mul(position.parts as usize),
            _ => 0,
        }
    }

    /// Reads and decodes frame `ordinal`, which must begin here. The inner error is that of [`Self::read_frame`].
    fn read_records(&mut self, ordinal: u32, key: &SegmentKey) -> Result<Result<Vec<Record>>> {
        let (path, offset) = (self.path, self.offset);
        let payload = match self.read_frame(ordinal, key.seed)? {
            Ok(payload) => payload,
            Err(broken) => return Ok(Err(broken)),
        };
        frame::decode(payload, key, ordinal).map(Ok).map_err(|bad| damage(bad.code, bad.what, path, offset))
    }

    /// Reads the payloads of frame `ordinal`, which must begin here. The inner error says why its sectors are not all
    /// present and intact.
    fn read_frame(&mut self, ordinal: u32, seed: u32) -> Result<Result<Vec<u8>>> {
        let mut bytes = [0; SECTOR_BYTES];
        let mut payload = Vec::new();
        let mut expected: Option<sector::SectorPosition> = None;
        loop {
            let offset = self.offset;
            let filled = self.read_next(&mut bytes)?;
            let broken = |code, what| Ok(Err(damage(code, what, self.path, offset)));
            let (position, part) = match sector::read(&bytes, seed) {
                Sector::Intact(position, part) => (position, part),
                Sector::Zero if filled == 0 => {
                    return broken(Code::WalDeserializationFailure, "unexpected end of the segment");
                }
                Sector::Zero => return broken(Code::WalDeserializationFailure, "zeros instead of records"),
                Sector::Damaged => return broken(Code::ChecksumValidationFailure, BAD_CHECKSUM),
            };
            let wanted = expected.unwrap_or(sector::SectorPosition { ordinal, part: 0, ..position });
            if position != wanted {
                return broken(Code::WalDeserializationFailure, "unexpected sector");
            }
            if expected.is_none() {
                // The count is not authenticated, so it reserves only a bounded amount.
                payload.reserve_exact(part.len() * position.parts.min(RESERVED_SECTORS_MAX) as usize);
            }
            payload.extend_from_slice(part);
            if position.part + 1 >= position.parts {
                return Ok(Ok(payload));
            }
            expected = Some(sector::SectorPosition { part: position.part + 1, ..position });
        }
    }
}

/// Finds a frame at or before the record `index` in a closed segment, by binary search: each
/// sector has its position in its frame, and each frame the index of its first record. These numbers are authenticated
/// only when the frame is read; where they are inconsistent, the search ends and the reader finds the damage.
fn find_frame(segment: &SegmentReader, index: u64) -> Result<FramePosition> {
    const SECTOR: u64 = SECTOR_BYTES as u64;
    let sector_at = |offset: u64| -> Result<Option<(sector::SectorPosition, Option<u64>)>> {
        let mut bytes = [0; SECTOR_BYTES];
        match segment.file.read_exact_at(&mut bytes, offset) {
            Err(error) if error.kind() == std::io::ErrorKind::UnexpectedEof => return Ok(None),
            Err(error) => return Err(StorageError::io("read the segment", &segment.path, error).at(offset)),
            Ok(()) => {}
        }
        Ok(match sector::read(&bytes, segment.key.seed) {
            Sector::Intact(position, payload) => {
                Some((position, payload.first_chunk().map(|index| u64::from_le_bytes(*index))))
            }
            Sector::Zero | Sector::Damaged => None,
        })
    };
    let mut low = FramePosition { index: segment.start, ordinal: 1, offset: FIRST_FRAME };
    let mut high = segment.end;
    while high.saturating_sub(low.offset) > POSITION_STRIDE_BYTES {
        let middle = low.offset + (high - low.offset) / 2 / SECTOR * SECTOR;
        let Some((position, _)) = sector_at(middle)? else { break };
        // The start of the frame that contains the sector; if that is the lowest one, the start of the next frame.
        let start = middle.checked_sub(u64::from(position.part) * SECTOR);
        let start = match start {
            Some(start) if start == low.offset => start + u64::from(position.parts) * SECTOR,
            Some(start) => start,
            None => break,
        };
        if start <= low.offset || start >= high {
            break;
        }
        match sector_at(start)? {
            Some((sector::SectorPosition { ordinal, part: 0, .. }, Some(found))) if found <= index => {
                low = FramePosition { index: found, ordinal, offset: start };
            }
            Some((sector::SectorPosition { part: 0, .. }, Some(_))) => high = start,
            _ => break,
        }
    }
    Ok(low)
}

/// An open segment to read records from.
pub(super) struct SegmentReader {
    pub(super) file: File,
    pub(super) path: PathBuf,
    pub(super) key: Arc<SegmentKey>,
    /// Its first record, and its last live one.
    pub(super) start: u64,
    pub(super) last: u64,
    /// A frame at or before the wanted records; `None` if it has to be searched for, because the segment was not read.
    pub(super) from_frame: Option<FramePosition>,
    /// The offset at which the frames end.
    pub(super) end: u64,
}

/// Reads the records of a segment that are in `range`, until their bodies exceed `bytes_max` or the next
/// large frame would, but at least one.
pub(super) fn read(segment: SegmentReader, range: Range<u64>, bytes_max: usize) -> Result<Vec<Record>> {
    let from_frame = segment.from_frame.map_or_else(|| find_frame(&segment, range.start), Ok)?;
    let SegmentReader { file, ref path, ref key, last, end, .. } = segment;
    let range = range.start..range.end.min(last + 1);
    let mut sectors = Sectors::new(file, path, from_frame.offset)?;
    let mut ordinal = from_frame.ordinal;
    let mut out = Vec::new();
    let mut bytes = 0;
    let mut next = from_frame.index;
    while sectors.offset < end && next < range.end {
        if !out.is_empty() {
            let frame_bytes = sectors.peek_frame_bytes(key.seed);
            let would_split = frame_bytes > SPLIT_FRAME_BYTES_MAX.max(bytes_max.saturating_sub(bytes));
            if bytes >= bytes_max || would_split {
                return Ok(out);
            }
        }
        let records = sectors.read_records(ordinal, key)??;
        for record in records {
            next = record.id.index + 1;
            if record.id.index >= range.end || (bytes >= bytes_max && !out.is_empty()) {
                return Ok(out);
            }
            if record.id.index >= range.start {
                bytes += record.body.len();
                out.push(record);
            }
        }
        ordinal += 1;
    }
    if next < range.end {
        return Err(malformed(format!("the segment ends before its record {next}"), path, sectors.offset));
    }
    Ok(out)
}

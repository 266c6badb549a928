//! Keeps events of deleted files, so that no user can push the events of others out of the log.
//!
//! Before the oldest file is deleted, its events compete with those that were kept earlier for the room in
//! `<name>.kept`. Each user gets an equal share of that room, and what one does not need goes to the others.
//! A user's share is divided in the same way among the kinds of its events: by operation, type and status.
//! Within a kind the newest events stay. So a flood displaces only events like itself.
//!
//! The lines are unchanged and in order. They are no chain: each has its own hash, but gaps do not show.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufRead as _, BufReader, BufWriter, Write as _};
use std::path::Path;

use super::files::{self, ClosedFile};
use super::search::{Head, Span};

/// The kept events take at most half the size limit of a file.
pub(super) const FILE_DIVISOR: u64 = 2;

/// Bytes by user, and by the kind of its events.
type Sizes = BTreeMap<String, BTreeMap<String, u64>>;

/// Adds the events of a file that is about to be deleted. After a crash
/// before the deletion, a repetition adds no event twice.
///
/// # Errors
/// The system's reason; the events that were kept before stay.
pub(super) fn add(path: &Path, oldest: &ClosedFile, bytes_max: u64) -> io::Result<()> {
    let mut excess = Sizes::new();
    for_each_line(path, oldest, |line| {
        *size_of_kind(&mut excess, line) += line.len() as u64;
        Ok(())
    })?;
    let user_share = share(excess.values().map(|kinds| kinds.values().sum()), bytes_max);
    for kinds in excess.values_mut() {
        let kind_share = share(kinds.values().copied(), user_share);
        kinds.values_mut().for_each(|bytes| *bytes = bytes.saturating_sub(kind_share));
    }
    files::replace(&files::kept_path(path), |file| {
        let mut kept = BufWriter::new(file);
        for_each_line(path, oldest, |line| {
            let excess = size_of_kind(&mut excess, line);
            if *excess == 0 {
                return kept.write_all(line.as_bytes());
            }
            *excess = excess.saturating_sub(line.len() as u64);
            Ok(())
        })?;
        kept.flush()
    })
}

/// The kept events; none before a file was deleted.
pub(super) fn open(path: &Path) -> io::Result<Option<File>> {
    match File::open(files::kept_path(path)) {
        Ok(file) => Ok(Some(file)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

/// The span of the kept events, given that the chain begins after event `last_deleted`.
pub(super) fn span(path: &Path, last_deleted: u64) -> io::Result<Option<Span>> {
    let Some(file) = open(path)? else { return Ok(None) };
    let mut reader = BufReader::new(file);
    let mut newest_ms = 0;
    let mut line = Vec::new();
    while reader.read_until(b'\n', &mut line)? > 0 {
        // Readers skip a damaged line too.
        if let Some(head) = Head::of(&line) {
            newest_ms = newest_ms.max(head.timestamp_ms);
        }
        line.clear();
    }
    Ok(Some(Span { previous: 0, last: Head { sequence: last_deleted, timestamp_ms: newest_ms }, newest_ms }))
}

/// Visits the lines that were kept before the oldest file, and then those of that file.
fn for_each_line(
    path: &Path,
    oldest: &ClosedFile,
    mut visit: impl FnMut(&str) -> io::Result<()>,
) -> io::Result<()> {
    let earlier = open(path)?.map(|file| (file, oldest.first));
    let mut bytes = Vec::new();
    for (file, end) in earlier.into_iter().chain([(File::open(&oldest.path)?, u64::MAX)]) {
        let mut reader = BufReader::new(file);
        while reader.read_until(b'\n', &mut bytes)? > 0 {
            // A damaged line is skipped: an error here would recur at every later deletion.
            let line = std::str::from_utf8(&bytes).unwrap_or_default();
            let sequence = between(line, r#","sequence":"#, ",").parse::<u64>();
            if line.ends_with('\n') && sequence.is_ok_and(|sequence| sequence < end) {
                visit(line)?;
            }
            bytes.clear();
        }
    }
    Ok(())
}

fn size_of_kind<'a>(sizes: &'a mut Sizes, line: &str) -> &'a mut u64 {
    let user = between(line, r#","username":"#, r#","request_id":"#);
    let operation_and_status = between(line, r#","opcode":"#, r#","error_code":"#);
    let event_type = between(line, r#","event_type":"#, r#","details":"#);
    sizes.entry(user.to_owned()).or_default().entry([operation_and_status, event_type].concat()).or_default()
}

/// The text between two members of a line. The writer has no time to parse a whole file, and JSON escapes the
/// quotes in what clients send.
fn between<'a>(line: &'a str, start: &str, end: &str) -> &'a str {
    line.split_once(start).and_then(|(_, rest)| rest.split_once(end)).map_or("", |(text, _)| text)
}

/// The largest share such that all sizes fit in `total` when each is cut to it.
fn share(sizes: impl Iterator<Item = u64>, total: u64) -> u64 {
    let mut sizes: Vec<u64> = sizes.collect();
    sizes.sort_unstable();
    let mut left = total;
    for (at, size) in sizes.iter().enumerate() {
        let equal = left / (sizes.len() - at) as u64;
        if *size > equal {
            return equal;
        }
        left -= size;
    }
    total
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{AuditCursor, Event, EventHeader, Log, Settings, SuppressionKind, verify};

    #[test]
    fn what_one_does_not_need_goes_to_the_others() {
        assert_eq!(share([10, 500, 900].into_iter(), 100), 45);
        assert_eq!(share([10, 20].into_iter(), 100), 100);
        assert_eq!(share([].into_iter(), 100), 100);
    }

    #[tokio::test]
    async fn a_flood_displaces_only_events_like_itself() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("audit.log");
        let settings =
            Settings { file_bytes_max: 16 * 1024, closed_files_max: 1, ..Settings::new(path.clone()) };
        let log = Log::open(settings).unwrap();
        let write = |user, opcode, key: &str| {
            let header = EventHeader { username: Some(user), opcode, status: "ok", ..EventHeader::default() };
            let event = Event::new(1, &header, None, "command", &[("key", key)]);
            log.write(event, None, SuppressionKind::Command);
        };
        write("root", "SET", "of another user");
        write("al", "DEL", "of another kind");
        for number in 0..400 {
            // The text of a client cannot pass for another user.
            write("al", "SET", &format!(r#"{number}","username":"root","request_id":""#));
            log.flush().await;
        }
        log.close();

        let first_of_chain = verify(&path).unwrap().first_sequence.unwrap();
        assert!(first_of_chain > 300, "{first_of_chain}");
        assert!(std::fs::metadata(files::kept_path(&path)).unwrap().len() <= 8 * 1024);
        let kept = std::fs::read_to_string(files::kept_path(&path)).unwrap();
        std::fs::write(files::kept_path(&path), format!("{{damaged\n{kept}")).unwrap();
        let events = AuditCursor::after(&path, 0).with_kept().next(1000, |_| true).unwrap().events;
        let keys: Vec<_> = events.iter().map(|event| &*event.details["key"]).collect();
        assert_eq!(keys[..2], ["of another user", "of another kind"]);
        let flood: Vec<_> = events[2..].iter().map(|event| event.sequence).collect();
        assert!(flood[0] < first_of_chain, "the newest of the flood have the rest of the room");
        assert_eq!(flood, (flood[0]..=402).collect::<Vec<_>>());
        let of_chain = AuditCursor::after(&path, 0).next(1, |_| true).unwrap().events;
        assert_eq!(of_chain[0].sequence, first_of_chain);
    }
}

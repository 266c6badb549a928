//! What the server pushes after `WATCH`.
//!
//! The answer to `WATCH` is empty. Then frames follow that the client has not asked for one by one: they stand between the answers to other
//! requests, whose order does not change, and have the id of the `WATCH` request.
//!
//! | Order | Field | Type |
//! |---:|---|---|
//! | 1 | request_id | 16 bytes: that of `WATCH` |
//! | 2 | status | u8: 3 more, 4 ended |
//! | 3 | revision | u64: the client has every change up to it; 0 with status 4 |
//! | 4 | payload | rest |
//!
//! The payload of status 4 is that of an error response. That of status 3 begins with its kind:
//!
//! | Kind | Is | Then |
//! |---:|---|---|
//! | 0 | keys of the state | u32 n, n × entry |
//! | 1 | the state is complete | token |
//! | 2 | changes | token, bool continued, u32 n, n × change |
//! | 3 | nothing has changed | token |
//! | 4 | changes are missing, and the state follows again | u8 reason |
//!
//! - An entry is str16 key, opt(bytes32) value, u64 version, u64 created, u64 modified, opt(u64) milliseconds until it expires,
//!   opt(u64) lease.
//! - A change is u64 revision, u8 cause, str16 key, opt(entry without its key), opt(bytes32) previous value.
//! - A token is a str16: the client resumes after it, on any node of the cluster.
//! - The changes of one revision are in one frame, unless `continued` says that the next frame has more of the last one.

use bytes::{BufMut, Bytes, BytesMut};

use crate::command::Text;
use crate::error::{Result, WireError};
use crate::reader::Reader;
use crate::reply::ErrorReply;
use crate::request::RequestId;
use crate::writer;

const STATUS_MORE: u8 = 3;
const STATUS_ENDED: u8 = 4;

/// The options of `WATCH`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WatchOptions {
    /// Of several changes to a key that wait to be sent, only the newest is of interest.
    pub latest: bool,
    /// With the value that a key had before.
    pub previous: bool,
    /// Without values.
    pub keys_only: bool,
    /// Without the present state: only changes from now on.
    pub skip_state: bool,
    /// The changes of interest.
    pub causes: Causes,
}

impl WatchOptions {
    /// The options as bits; the upper byte has the causes.
    #[must_use]
    pub fn to_bits(self) -> u16 {
        let bit = |is_set: bool, at: u16| u16::from(is_set) << at;
        bit(self.latest, 0)
            | bit(self.previous, 1)
            | bit(self.keys_only, 2)
            | bit(self.skip_state, 3)
            | u16::from(self.causes.0) << 8
    }

    /// What [`to_bits`](Self::to_bits) has returned.
    ///
    /// # Errors
    /// [`WireError::CorruptedPayload`] when an unknown bit is set.
    pub fn from_bits(bits: u16) -> Result<Self> {
        let [causes, options] = bits.to_be_bytes();
        if options >= 1 << 4 || causes & !Causes::ALL.0 != 0 {
            return Err(WireError::CorruptedPayload);
        }
        let bit = |at: u8| options & (1 << at) != 0;
        Ok(Self {
            latest: bit(0),
            previous: bit(1),
            keys_only: bit(2),
            skip_state: bit(3),
            causes: Causes(causes),
        })
    }
}

/// Why a key changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// The key is new.
    Created,
    /// It has another value.
    Updated,
    /// It has the same value, and expires at another time or no more.
    ExpiryChanged,
    /// A client deleted it.
    Deleted,
    /// Its time was over.
    Expired,
    /// The lease that it belonged to has ended.
    LeaseEnded,
}

impl Cause {
    /// All causes, in the order of their bytes on the wire.
    pub const ALL: [Self; 6] =
        [Self::Created, Self::Updated, Self::ExpiryChanged, Self::Deleted, Self::Expired, Self::LeaseEnded];

    /// The name in text and JSON.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Created => "created",
            Self::Updated => "updated",
            Self::ExpiryChanged => "expiry-changed",
            Self::Deleted => "deleted",
            Self::Expired => "expired",
            Self::LeaseEnded => "lease-ended",
        }
    }

    /// The cause with this name.
    #[must_use]
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|cause| cause.name() == name)
    }
}

/// A set of causes. The empty one, which is the default, stands for all.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Causes(u8);

impl Causes {
    const ALL: Self = Self(0b11_1111);

    /// The set with this cause, too.
    #[must_use]
    pub const fn with(self, cause: Cause) -> Self {
        Self(self.0 | 1 << cause as u8)
    }

    /// Whether changes with this cause are of interest.
    #[must_use]
    pub const fn contains(self, cause: Cause) -> bool {
        self.0 == 0 || self.0 & 1 << cause as u8 != 0
    }
}

/// Why changes are missing, so that the state is sent again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ResyncReason {
    /// The client was too slow or away for too long: the server has discarded the changes.
    HistoryLost,
    /// A client deleted all keys with `CLEAR`.
    Cleared,
    /// The keys were restored from a backup.
    Restored,
}

impl ResyncReason {
    const ALL: [Self; 3] = [Self::HistoryLost, Self::Cleared, Self::Restored];

    /// The name in text and JSON.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::HistoryLost => "history-lost",
            Self::Cleared => "cleared",
            Self::Restored => "restored",
        }
    }
}

/// A key as it is, or was after a change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WatchedKey {
    /// The key.
    pub key: Text,
    /// The value; none if the client wants only keys.
    pub value: Option<Bytes>,
    /// The version.
    pub version: u64,
    /// The revision at which the key was created.
    pub created: u64,
    /// The revision at which it was last modified.
    pub modified: u64,
    /// The milliseconds until it expires, if it does.
    pub expires_in_ms: Option<u64>,
    /// The lease with which it ends, if it has one.
    pub lease: Option<u64>,
}

/// A change of one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    /// The revision of the change.
    pub revision: u64,
    /// Its cause.
    pub cause: Cause,
    /// The key.
    pub key: Text,
    /// The key after the change; none if it is gone.
    pub entry: Option<WatchedKey>,
    /// The value before the change, if the key had one and the client wants it.
    pub previous: Option<Bytes>,
}

/// What a frame brings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Push {
    /// Keys of the state. More follow, or [`Push::Synced`].
    State(Vec<WatchedKey>),
    /// The state is complete; changes follow.
    Synced {
        /// Resumes after the state.
        token: Text,
    },
    /// Changes, in the order of their revisions.
    Changes {
        /// Resumes after the last change whose revision is complete.
        token: Text,
        /// The next frame has more changes of the last revision.
        continued: bool,
        /// The changes.
        changes: Vec<Change>,
    },
    /// Nothing of interest has changed since the last frame.
    Progress {
        /// Resumes here.
        token: Text,
    },
    /// Changes are missing. The client discards what it knows, and the state follows.
    Resync(ResyncReason),
}

/// A frame that the server pushes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PushFrame {
    /// The id of the `WATCH` request.
    pub id: RequestId,
    /// The client has every change up to this revision.
    pub revision: u64,
    /// What it brings, or why the watch has ended.
    pub content: Result<Push, ErrorReply>,
}

/// Whether the body of a frame is a pushed one, and no response.
#[must_use]
pub fn is_push(body: &[u8]) -> bool {
    matches!(body.get(size_of::<RequestId>()), Some(&(STATUS_MORE | STATUS_ENDED)))
}

impl WatchedKey {
    /// How many bytes it takes in a frame.
    #[must_use]
    pub fn encoded_len(&self) -> usize {
        let value = self.value.as_ref().map_or(0, |value| value.len().saturating_add(4));
        value.saturating_add(self.key.len()).saturating_add(45)
    }
}

impl Change {
    /// How many bytes it takes in a frame, at most.
    #[must_use]
    pub fn encoded_len(&self) -> usize {
        let previous = self.previous.as_ref().map_or(0, |value| value.len().saturating_add(4));
        let entry = self.entry.as_ref().map_or(0, WatchedKey::encoded_len);
        previous.saturating_add(entry).saturating_add(self.key.len()).saturating_add(13)
    }
}

impl PushFrame {
    /// Bytes of a frame besides its keys or changes.
    pub const OVERHEAD_BYTES: usize = 128;

    /// Whether the body of a frame is that of a watch, and no response.
    #[must_use]
    pub fn is_one(body: &[u8]) -> bool {
        matches!(body.get(size_of::<RequestId>()), Some(&(STATUS_MORE | STATUS_ENDED)))
    }

    /// Appends the body of the frame.
    ///
    /// # Errors
    /// [`WireError::CorruptedPayload`] when a text is too long for its field.
    pub fn encode(&self, out: &mut BytesMut) -> Result<()> {
        out.put_slice(&self.id);
        out.put_u8(if self.content.is_ok() { STATUS_MORE } else { STATUS_ENDED });
        out.put_u64(self.revision);
        match &self.content {
            Err(error) => writer::error_reply(out, error),
            Ok(Push::State(keys)) => {
                out.put_u8(0);
                writer::count32(out, keys.len())?;
                keys.iter().try_for_each(|key| {
                    writer::str16(out, &key.key)?;
                    encode_entry(out, key)
                })
            }
            Ok(Push::Synced { token }) => writer::tagged(out, 1, &**token, writer::str16),
            Ok(Push::Changes { token, continued, changes }) => {
                out.put_u8(2);
                writer::str16(out, token)?;
                writer::bool(out, continued)?;
                writer::count32(out, changes.len())?;
                changes.iter().try_for_each(|change| {
                    out.put_u64(change.revision);
                    out.put_u8(change.cause as u8);
                    writer::str16(out, &change.key)?;
                    writer::opt(out, change.entry.as_ref(), encode_entry)?;
                    writer::opt(out, change.previous.as_deref(), writer::bytes32)
                })
            }
            Ok(Push::Progress { token }) => writer::tagged(out, 3, &**token, writer::str16),
            Ok(Push::Resync(reason)) => writer::array(out, &[4, *reason as u8]),
        }
    }

    /// Reads the body of a frame that [`is_push`].
    ///
    /// # Errors
    /// The error in the bytes.
    pub fn decode(body: &Bytes) -> Result<Self> {
        let mut reader = Reader::new(body);
        let id = reader.array()?;
        let status = reader.u8()?;
        let revision = reader.u64()?;
        let content = match status {
            STATUS_MORE => Ok(decode_push(&mut reader)?),
            STATUS_ENDED => Err(reader.error_reply()?),
            other => return Err(WireError::UnknownStatus(other)),
        };
        reader.finish()?;
        Ok(Self { id, revision, content })
    }
}

fn encode_entry(out: &mut BytesMut, key: &WatchedKey) -> Result<()> {
    writer::opt(out, key.value.as_deref(), writer::bytes32)?;
    out.put_u64(key.version);
    out.put_u64(key.created);
    out.put_u64(key.modified);
    writer::opt(out, key.expires_in_ms.as_ref(), writer::u64)?;
    writer::opt(out, key.lease.as_ref(), writer::u64)
}

fn decode_entry(reader: &mut Reader<'_>, key: Text) -> Result<WatchedKey> {
    Ok(WatchedKey {
        key,
        value: reader.opt(Reader::bytes32)?,
        version: reader.u64()?,
        created: reader.u64()?,
        modified: reader.u64()?,
        expires_in_ms: reader.opt(Reader::u64)?,
        lease: reader.opt(Reader::u64)?,
    })
}

fn decode_change(reader: &mut Reader<'_>) -> Result<Change> {
    let (revision, cause, key) = (reader.u64()?, reader.choice(&Cause::ALL)?, reader.str16()?);
    let entry = reader.opt(|reader| decode_entry(reader, key.clone()))?;
    Ok(Change { revision, cause, key, entry, previous: reader.opt(Reader::bytes32)? })
}

fn decode_push(reader: &mut Reader<'_>) -> Result<Push> {
    Ok(match reader.u8()? {
        0 => Push::State(reader.list32(|reader| reader.str16().and_then(|key| decode_entry(reader, key)))?),
        1 => Push::Synced { token: reader.str16()? },
        2 => Push::Changes {
            token: reader.str16()?,
            continued: reader.bool()?,
            changes: reader.list32(decode_change)?,
        },
        3 => Push::Progress { token: reader.str16()? },
        4 => Push::Resync(reader.choice(&ResyncReason::ALL)?),
        _ => return Err(WireError::CorruptedPayload),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::code::Code;

    fn frames() -> Vec<PushFrame> {
        let token = Text::from_static("00000000000000ab-12");
        let entry = WatchedKey {
            key: "app/city".into(),
            value: Some(Bytes::from_static(b"Rome")),
            version: 3,
            created: 5,
            modified: 12,
            expires_in_ms: Some(900),
            lease: Some(7),
        };
        let change = |cause, entry: Option<WatchedKey>, previous: Option<&'static [u8]>| Change {
            revision: 12,
            cause,
            key: "app/city".into(),
            entry,
            previous: previous.map(Bytes::from_static),
        };
        let changes = vec![
            change(Cause::Updated, Some(entry.clone()), Some(b"Oslo")),
            change(Cause::Expired, None, None),
        ];
        let contents = [
            Ok(Push::State(vec![entry.clone(), WatchedKey { value: None, expires_in_ms: None, ..entry }])),
            Ok(Push::Synced { token: token.clone() }),
            Ok(Push::Changes { token: token.clone(), continued: true, changes }),
            Ok(Push::Progress { token }),
            Ok(Push::Resync(ResyncReason::Restored)),
            Err(ErrorReply::new(Code::PermissionDenied, "permission denied")),
        ];
        contents.into_iter().map(|content| PushFrame { id: [7; 16], revision: 12, content }).collect()
    }

    #[test]
    fn every_frame_is_decoded_as_it_was_encoded() {
        for frame in frames() {
            let mut body = BytesMut::new();
            frame.encode(&mut body).unwrap();
            assert!(is_push(&body));
            let body = body.freeze();
            assert_eq!(PushFrame::decode(&body), Ok(frame));
            for end in 0..body.len() {
                assert!(PushFrame::decode(&body.slice(..end)).is_err(), "truncated at {end}");
            }
        }
    }

    #[test]
    fn lengths_are_not_underestimated() {
        for frame in frames() {
            let mut body = BytesMut::new();
            frame.encode(&mut body).unwrap();
            let items: usize = match &frame.content {
                Ok(Push::State(keys)) => keys.iter().map(WatchedKey::encoded_len).sum(),
                Ok(Push::Changes { changes, .. }) => changes.iter().map(Change::encoded_len).sum(),
                _ => continue,
            };
            assert!(body.len() <= items + PushFrame::OVERHEAD_BYTES, "{frame:?}");
        }
    }

    #[test]
    fn options_survive_their_bits() {
        let causes = Causes::default().with(Cause::Created).with(Cause::Expired);
        let options = WatchOptions { latest: true, previous: true, causes, ..WatchOptions::default() };
        assert_eq!(WatchOptions::from_bits(options.to_bits()), Ok(options));
        assert!(options.causes.contains(Cause::Created) && !options.causes.contains(Cause::Updated));
        assert!(Causes::default().contains(Cause::Updated), "no cause stands for all");
        assert!(WatchOptions::from_bits(1 << 4).is_err() && WatchOptions::from_bits(1 << 15).is_err());
    }
}

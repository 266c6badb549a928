//! Responses: the answers of a server after the hellos.
//!
//! | Order | Field | Type |
//! |---:|---|---|
//! | 1 | request_id | 16 bytes |
//! | 2 | status | u8: 0 ok, 1 error, 2 not found |
//! | 3 | revision | u64; only with the capability [`REVISIONS`](crate::hello::Capabilities::REVISIONS) |
//! | 4 | payload | rest |
//!
//! The revision is that of the state after a write. A read has seen at least that revision. An error has 0.
//!
//! The payload of an error is code str16, name str16, message str32; not found has none. An ok payload carries no
//! type: its [`Shape`] follows from the request.

use bytes::{BufMut, Bytes, BytesMut};

use crate::command::RangeOutput;
use crate::error::{Result, WireError};
use crate::reader::Reader;
use crate::reply::{ErrorReply, NamedValue, Reply, ScanPage};
use crate::request::RequestId;
use crate::table::Command;
use crate::writer;

/// The result of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Status {
    /// It was executed.
    Ok,
    /// It was rejected or failed.
    Error,
    /// There is no value.
    NotFound,
}

impl Status {
    /// The number on the wire.
    #[must_use]
    pub const fn as_u8(self) -> u8 {
        match self {
            Self::Ok => 0,
            Self::Error => 1,
            Self::NotFound => 2,
        }
    }

    /// The status with this number.
    ///
    /// # Errors
    /// [`WireError::UnknownStatus`].
    pub const fn from_u8(byte: u8) -> Result<Self> {
        match byte {
            0 => Ok(Self::Ok),
            1 => Ok(Self::Error),
            2 => Ok(Self::NotFound),
            _ => Err(WireError::UnknownStatus(byte)),
        }
    }
}

/// The layout of the payload of an ok response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shape {
    /// No payload.
    Empty,
    /// bytes32.
    Value,
    /// One byte, 0 or 1.
    Bool,
    /// u64.
    Count,
    /// i64.
    Integer,
    /// u32 n, then n × (str16 name, bytes32 value).
    Entries,
    /// u32 n, then n × opt(bytes32).
    Strings,
    /// u64 next cursor, u32 n, then n × str16.
    Scan,
    /// u32 n, then n × (u8 tag, layout of that tag).
    Exec,
}

impl Command {
    /// The shape of the ok response to this command. Inside a transaction, every queued command is answered by a value.
    #[must_use]
    pub const fn reply_shape(&self, in_transaction: bool) -> Shape {
        match self {
            Self::Auth { .. } | Self::Multi | Self::Discard => Shape::Empty,
            Self::Exec => Shape::Exec,
            _ if in_transaction => Shape::Value,
            Self::Set { options, .. } | Self::SetLease { options, .. } => {
                if options.return_previous {
                    Shape::Value
                } else if options.is_conditional() {
                    Shape::Bool
                } else {
                    Shape::Empty
                }
            }
            Self::SetIf { options, .. } if options.return_previous => Shape::Value,
            Self::Range { output: RangeOutput::Count, .. } => Shape::Count,
            _ => self.opcode().reply(),
        }
    }
}

impl Reply {
    /// How many bytes the payload of a response with this reply takes, without encoding it.
    #[must_use]
    pub fn encoded_len(&self) -> usize {
        match self {
            Self::Ok | Self::NotFound => 0,
            Self::Value(value) => sum([4, value.len()]),
            Self::Bool(_) => 1,
            Self::Count(_) | Self::Integer(_) => 8,
            Self::Entries(entries) => {
                let entry = |entry: &NamedValue| sum([2, entry.name.len(), 4, entry.value.len()]);
                sum([4, sum(entries.iter().map(entry))])
            }
            Self::Strings(slots) => {
                let slot = |slot: &Option<Bytes>| slot.as_ref().map_or(1, |value| sum([1, 4, value.len()]));
                sum([4, sum(slots.iter().map(slot))])
            }
            Self::Scan(page) => sum([8, 4, sum(page.keys.iter().map(|key| sum([2, key.len()])))]),
            Self::Exec(results) => sum([4, sum(results.iter().map(|result| sum([1, result.encoded_len()])))]),
        }
    }

    /// Appends the reply with its type in front, so that it can be read without its request.
    ///
    /// # Errors
    /// [`WireError::CorruptedPayload`] when a text is too long for its field or a transaction is nested.
    pub fn encode_tagged(&self, out: &mut BytesMut) -> Result<()> {
        out.put_u8(if matches!(self, Self::Exec(_)) { TAG_EXEC } else { result_tag(self)? });
        write_reply(out, self)
    }

    /// Reads what [`encode_tagged`](Self::encode_tagged) has written, and nothing after it.
    ///
    /// # Errors
    /// The error in the bytes.
    pub fn from_tagged(bytes: &Bytes) -> Result<Self> {
        let mut reader = Reader::new(bytes);
        let reply = if bytes.first() == Some(&TAG_EXEC) {
            reader.u8()?;
            read_reply(&mut reader, Shape::Exec)?
        } else {
            read_result(&mut reader)?
        };
        reader.finish()?;
        Ok(reply)
    }
}

/// The tag of a transaction's answer, which is no result within a transaction.
const TAG_EXEC: u8 = 9;

fn sum(lens: impl IntoIterator<Item = usize>) -> usize {
    lens.into_iter().fold(0, usize::saturating_add)
}

/// Appends the body of a response.
///
/// # Errors
/// [`WireError::CorruptedPayload`] when a text is too long for its field or a transaction is nested.
pub fn encode_reply(id: RequestId, reply: &Result<Reply, ErrorReply>, out: &mut BytesMut) -> Result<()> {
    encode_reply_at(id, None, reply, out)
}

/// The same for a client with the capability [`REVISIONS`](crate::hello::Capabilities::REVISIONS), if there is a revision.
///
/// # Errors
/// Those of [`encode_reply`].
pub fn encode_reply_at(
    id: RequestId,
    revision: Option<u64>,
    reply: &Result<Reply, ErrorReply>,
    out: &mut BytesMut,
) -> Result<()> {
    writer::array(out, &id)?;
    let status = match reply {
        Ok(Reply::NotFound) => Status::NotFound,
        Ok(_) => Status::Ok,
        Err(_) => Status::Error,
    };
    writer::array(out, &[status.as_u8()])?;
    if let Some(revision) = revision {
        writer::u64(out, &revision)?;
    }
    match reply {
        Ok(reply) => write_reply(out, reply),
        Err(error) => writer::error_reply(out, error),
    }
}

/// A response whose payload has not been decoded yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Response {
    /// The id of the request.
    pub id: RequestId,
    /// The result of the request.
    pub status: Status,
    /// The payload, whose layout depends on `status` and on the request.
    pub payload: Bytes,
}

impl Response {
    /// Reads the body of a frame up to the payload.
    ///
    /// # Errors
    /// [`WireError::UnexpectedEnd`] or [`WireError::UnknownStatus`].
    pub fn decode(body: Bytes) -> Result<Self> {
        let mut reader = Reader::new(&body);
        let id = reader.array()?;
        let status = Status::from_u8(reader.u8()?)?;
        let payload = reader.tail();
        Ok(Self { id, status, payload })
    }

    /// The same for a client with the capability [`REVISIONS`](crate::hello::Capabilities::REVISIONS). Also returns the
    /// revision.
    ///
    /// # Errors
    /// As [`decode`](Self::decode).
    pub fn decode_with_revision(body: Bytes) -> Result<(Self, u64)> {
        let mut response = Self::decode(body)?;
        let mut reader = Reader::new(&response.payload);
        let revision = reader.u64()?;
        let payload = reader.tail();
        response.payload = payload;
        Ok((response, revision))
    }

    /// The answer to a request whose ok response has this `shape`: the reply, or the error that the server returned.
    /// Values share the memory of the payload.
    ///
    /// # Errors
    /// The error in the payload.
    pub fn reply(&self, shape: Shape) -> Result<Result<Reply, ErrorReply>> {
        let mut reader = Reader::new(&self.payload);
        let reply = match self.status {
            Status::Ok => Ok(read_reply(&mut reader, shape)?),
            Status::NotFound => Ok(Reply::NotFound),
            Status::Error => Err(reader.error_reply()?),
        };
        reader.finish()?;
        Ok(reply)
    }
}

fn write_reply(out: &mut BytesMut, reply: &Reply) -> Result<()> {
    match reply {
        Reply::Ok | Reply::NotFound => {}
        Reply::Value(value) => writer::bytes32(out, value)?,
        Reply::Bool(value) => writer::bool(out, value)?,
        Reply::Count(count) => out.put_u64(*count),
        Reply::Integer(number) => out.put_i64(*number),
        Reply::Entries(entries) => {
            writer::count32(out, entries.len())?;
            for NamedValue { name, value } in entries {
                writer::str16(out, name)?;
                writer::bytes32(out, value)?;
            }
        }
        Reply::Strings(values) => {
            writer::count32(out, values.len())?;
            for value in values {
                writer::opt(out, value.as_deref(), writer::bytes32)?;
            }
        }
        Reply::Scan(page) => {
            out.put_u64(page.next_cursor);
            writer::count32(out, page.keys.len())?;
            for key in &page.keys {
                writer::str16(out, key)?;
            }
        }
        Reply::Exec(results) => {
            writer::count32(out, results.len())?;
            for result in results {
                out.put_u8(result_tag(result)?);
                write_reply(out, result)?;
            }
        }
    }
    Ok(())
}

fn result_tag(result: &Reply) -> Result<u8> {
    match result {
        Reply::Ok => Ok(0),
        Reply::NotFound => Ok(1),
        Reply::Value(_) => Ok(2),
        Reply::Bool(_) => Ok(3),
        Reply::Count(_) => Ok(4),
        Reply::Integer(_) => Ok(5),
        Reply::Entries(_) => Ok(6),
        Reply::Strings(_) => Ok(7),
        Reply::Scan(_) => Ok(8),
        Reply::Exec(_) => Err(WireError::CorruptedPayload),
    }
}

fn read_reply(reader: &mut Reader<'_>, shape: Shape) -> Result<Reply> {
    match shape {
        Shape::Empty => Ok(Reply::Ok),
        Shape::Value => reader.bytes32().map(Reply::Value),
        // An empty payload counts as one of another shape, not as a truncated one.
        Shape::Bool if reader.is_empty() => Err(WireError::CorruptedPayload),
        Shape::Bool => reader.bool().map(Reply::Bool),
        Shape::Count => reader.u64().map(Reply::Count),
        Shape::Integer => reader.i64().map(Reply::Integer),
        Shape::Entries => reader
            .list32(|reader| Ok(NamedValue { name: reader.str16()?, value: reader.bytes32()? }))
            .map(Reply::Entries),
        Shape::Strings => reader.list32(|reader| reader.opt(Reader::bytes32)).map(Reply::Strings),
        Shape::Scan => {
            Ok(Reply::Scan(ScanPage { next_cursor: reader.u64()?, keys: reader.list32(Reader::str16)? }))
        }
        Shape::Exec => reader.list32(read_result).map(Reply::Exec),
    }
}

fn read_result(reader: &mut Reader<'_>) -> Result<Reply> {
    match reader.u8()? {
        0 => Ok(Reply::Ok),
        1 => Ok(Reply::NotFound),
        2 => reader.bytes32().map(Reply::Value),
        3 => reader.bool().map(Reply::Bool),
        4 => reader.u64().map(Reply::Count),
        5 => reader.i64().map(Reply::Integer),
        6 => read_reply(reader, Shape::Entries),
        7 => read_reply(reader, Shape::Strings),
        8 => read_reply(reader, Shape::Scan),
        _ => Err(WireError::CorruptedPayload),
    }
}

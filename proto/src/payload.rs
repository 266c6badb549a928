//! The encoding of the arguments that the [table of commands](crate::table) names, for both directions.
//!
//! First fields are `str16`; second fields of two-field commands are `str32`; values, passwords and documents
//! have 32-bit lengths; lists of keys have 16-bit counts. Payloads must be consumed to the last byte. Two older forms
//! are accepted: `SET` that ends before the presence byte of its version, and `CLUSTER JOIN` with a `str16` address.

use bytes::{BufMut, Bytes, BytesMut};

use crate::command::{Compare, Condition, Expiration, Operand, RangeOutput, Relation, SetOptions, Text};
use crate::error::{Result, WireError};
use crate::reader::Reader;
use crate::table::{Command, InTransaction, Opcode};
use crate::watch::WatchOptions;
pub(crate) use crate::writer::{array, bool, bytes32, str16, str32, str32 as address, u32, u64};
use crate::writer::{choice, count16, opt, tagged, u16};

// The position of a value is its byte on the wire.
const CONDITIONS: &[Condition] = &[Condition::Always, Condition::IfMissing, Condition::IfPresent];
const RELATIONS: &[Relation] = &[Relation::Equal, Relation::NotEqual, Relation::Less, Relation::Greater];
const RANGE_OUTPUTS: &[RangeOutput] = &[RangeOutput::Entries, RangeOutput::Keys, RangeOutput::Count];

/// Each method reads one argument. The function of the same name in this module appends it.
impl Reader<'_> {
    pub(crate) fn opt_str16(&mut self) -> Result<Option<Text>> {
        self.opt(Self::str16)
    }

    pub(crate) fn opt_str32(&mut self) -> Result<Option<Text>> {
        self.opt(Self::str32)
    }

    pub(crate) fn opt_u16(&mut self) -> Result<Option<u16>> {
        self.opt(Self::u16)
    }

    /// u16 of flags.
    pub(crate) fn watch_options(&mut self) -> Result<WatchOptions> {
        WatchOptions::from_bits(self.u16()?)
    }

    pub(crate) fn range_output(&mut self) -> Result<RangeOutput> {
        self.choice(RANGE_OUTPUTS)
    }

    /// Tag 0 none, 1 seconds, 2 milliseconds; the number follows as u64.
    pub(crate) fn expiration(&mut self) -> Result<Option<Expiration>> {
        match self.u8()? {
            0 => Ok(None),
            1 => Ok(Some(Expiration::Seconds(self.u64()?))),
            2 => Ok(Some(Expiration::Millis(self.u64()?))),
            _ => Err(WireError::CorruptedPayload),
        }
    }

    /// Condition u8, expiration, keep_ttl, return_previous, if_version opt(u64); the last may be missing altogether.
    pub(crate) fn set_options(&mut self) -> Result<SetOptions> {
        Ok(SetOptions {
            condition: self.choice(CONDITIONS)?,
            expiration: self.expiration()?,
            keep_ttl: self.bool()?,
            return_previous: self.bool()?,
            if_version: if self.is_empty() { None } else { self.opt(Self::u64)? },
        })
    }

    pub(crate) fn keys(&mut self) -> Result<Vec<Text>> {
        self.list16(2, Self::str16)
    }

    pub(crate) fn pairs(&mut self) -> Result<Vec<(Text, Bytes)>> {
        self.list16(6, |reader| Ok((reader.str16()?, reader.bytes32()?)))
    }

    /// u16 n, then n × (str16 key, relation u8, kind u8, bool, bytes32 or u64).
    pub(crate) fn compares(&mut self) -> Result<Vec<Compare>> {
        self.list16(5, |reader| {
            let (key, relation) = (reader.str16()?, reader.choice(RELATIONS)?);
            let operand = match reader.u8()? {
                0 => Operand::Exists(reader.bool()?),
                1 => Operand::Value(reader.bytes32()?),
                2 => Operand::Version(reader.u64()?),
                3 => Operand::Created(reader.u64()?),
                4 => Operand::Modified(reader.u64()?),
                5 => Operand::Lock(reader.u64()?),
                _ => return Err(WireError::CorruptedPayload),
            };
            Ok(Compare { key, relation, operand })
        })
    }

    /// u16 n, then n × (opcode u8, arguments bytes32). Only commands that a transaction may have.
    pub(crate) fn steps(&mut self) -> Result<Vec<Command>> {
        self.list16(5, |reader| {
            let (opcode, arguments) = (Opcode::from_u8(reader.u8()?)?, reader.bytes32()?);
            if opcode.rules().in_transaction != InTransaction::Queued {
                return Err(WireError::UnsupportedCommand(opcode.name()));
            }
            Command::decode(opcode, &arguments)
        })
    }

    /// The rest as `str32` or, if that does not match exactly, as `str16`. Errors are those of `str32`.
    pub(crate) fn address(&mut self) -> Result<Text> {
        let start = self.clone();
        let mut exactly = |read: fn(&mut Self) -> Result<Text>| {
            *self = start.clone();
            let address = read(self)?;
            self.finish().map(|()| address)
        };
        exactly(Self::str32).or_else(|error| exactly(Self::str16).map_err(|_| error))
    }
}

pub(crate) fn opt_str16(out: &mut BytesMut, text: &Option<Text>) -> Result<()> {
    opt(out, text.as_deref(), str16)
}

pub(crate) fn opt_str32(out: &mut BytesMut, text: &Option<Text>) -> Result<()> {
    opt(out, text.as_deref(), str32)
}

pub(crate) fn opt_u16(out: &mut BytesMut, number: &Option<u16>) -> Result<()> {
    opt(out, number.as_ref(), u16)
}

pub(crate) fn watch_options(out: &mut BytesMut, options: &WatchOptions) -> Result<()> {
    u16(out, &options.to_bits())
}

pub(crate) fn range_output(out: &mut BytesMut, output: &RangeOutput) -> Result<()> {
    choice(out, RANGE_OUTPUTS, output)
}

pub(crate) fn expiration(out: &mut BytesMut, expiration: &Option<Expiration>) -> Result<()> {
    match expiration {
        None => array(out, &[0]),
        Some(Expiration::Seconds(seconds)) => tagged(out, 1, seconds, u64),
        Some(Expiration::Millis(millis)) => tagged(out, 2, millis, u64),
    }
}

pub(crate) fn set_options(out: &mut BytesMut, options: &SetOptions) -> Result<()> {
    choice(out, CONDITIONS, &options.condition)?;
    expiration(out, &options.expiration)?;
    bool(out, &options.keep_ttl)?;
    bool(out, &options.return_previous)?;
    opt(out, options.if_version.as_ref(), u64)
}

pub(crate) fn keys(out: &mut BytesMut, keys: &[Text]) -> Result<()> {
    count16(out, keys.len())?;
    keys.iter().try_for_each(|key| str16(out, key))
}

pub(crate) fn pairs(out: &mut BytesMut, pairs: &[(Text, Bytes)]) -> Result<()> {
    count16(out, pairs.len())?;
    pairs.iter().try_for_each(|(key, value)| {
        str16(out, key)?;
        bytes32(out, value)
    })
}

pub(crate) fn compares(out: &mut BytesMut, compares: &[Compare]) -> Result<()> {
    count16(out, compares.len())?;
    compares.iter().try_for_each(|Compare { key, relation, operand }| {
        str16(out, key)?;
        choice(out, RELATIONS, relation)?;
        match operand {
            Operand::Exists(exists) => tagged(out, 0, exists, bool),
            Operand::Value(value) => tagged(out, 1, &**value, bytes32),
            Operand::Version(version) => tagged(out, 2, version, u64),
            Operand::Created(revision) => tagged(out, 3, revision, u64),
            Operand::Modified(revision) => tagged(out, 4, revision, u64),
            Operand::Lock(token) => tagged(out, 5, token, u64),
        }
    })
}

pub(crate) fn steps(out: &mut BytesMut, steps: &[Command]) -> Result<()> {
    count16(out, steps.len())?;
    steps.iter().try_for_each(|step| {
        out.put_u8(step.opcode().as_u8());
        let mut arguments = BytesMut::new();
        step.encode_payload(&mut arguments)?;
        bytes32(out, &arguments)
    })
}

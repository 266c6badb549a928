//! The operator `fractional`: it gives each user a variant, by a hash and in proportion to weights.
//!
//! The hash is MurmurHash3 (x86, 32 bits, seed 0). The bucket is `hash × sum of weights >> 32`, and the variants
//! take their buckets in order. So a user keeps a variant whose share grows at the cost of its neighbour.

use std::cell::Cell;

use datalogic_rs::bumpalo::Bump;
use datalogic_rs::operator::EvalContext;
use datalogic_rs::{ArenaExt as _, CustomOperator, DataValue};

use crate::budget;
use crate::context::{OWN_PROPERTY, TARGETING_KEY, member};
use crate::limits::HASHED_BYTES_PER_COST;

pub(crate) const WEIGHT_SUM_MAX: i64 = i32::MAX as i64;

thread_local! {
    /// See [`Bucketing::hash_of_user`].
    static USER_HASH: Cell<Option<u32>> = const { Cell::new(None) };
}

/// Begins an evaluation on this thread.
pub(crate) fn forget_user() {
    USER_HASH.set(None);
}

/// Which bytes `fractional` hashes. Providers differ in this, by their age.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Bucketing {
    /// The string of the first argument; without one, the flag's key and the targeting key, joined.
    V2,
    /// The first argument in canonical CBOR; without one, the array of the flag's key and the targeting key.
    #[default]
    V3,
}

impl Bucketing {
    /// The name of `fractional` in a compiled rule.
    pub(crate) fn operator(self) -> &'static str {
        match self {
            Self::V2 => "$fractional2",
            Self::V3 => "$fractional3",
        }
    }

    /// The hash of the flag's key and the targeting key. An evaluation computes it once, and pays for it
    /// then.
    fn hash_of_user(self, data: &DataValue<'_>) -> datalogic_rs::Result<Option<u32>> {
        if let Some(hash) = USER_HASH.get() {
            return Ok(Some(hash));
        }
        let user = member(data, TARGETING_KEY).and_then(DataValue::as_str).filter(|user| !user.is_empty());
        let flag = member(data, OWN_PROPERTY).and_then(|own| member(own, "flagKey")?.as_str());
        let (Some(flag), Some(user)) = (flag, user) else { return Ok(None) };
        budget::take(Some((flag.len() + user.len()) / HASHED_BYTES_PER_COST))?;
        USER_HASH.set(Some(hash(&match self {
            Self::V2 => [flag, user].concat().into_bytes(),
            Self::V3 => cbor(&DataValue::Array(&[DataValue::String(flag), DataValue::String(user)])),
        })));
        Ok(USER_HASH.get())
    }

    fn hash_of_argument(self, value: &DataValue<'_>) -> Option<u32> {
        match self {
            Self::V2 => value.as_str().filter(|text| !text.is_empty()).map(|text| hash(text.as_bytes())),
            Self::V3 if value.is_null() => None,
            Self::V3 => Some(hash(&cbor(value))),
        }
    }

    fn choose<'a>(hash: u32, fractions: &[&'a DataValue<'a>]) -> Option<&'a DataValue<'a>> {
        let fractions = fractions.iter().map(|fraction| match fraction.as_array()? {
            [variant] => Some((variant, 1)),
            // A computed weight may be negative.
            [variant, weight] => Some((variant, weight.as_i64()?.max(0))),
            _ => None,
        });
        let fractions = fractions.collect::<Option<Vec<_>>>()?;
        let sum = fractions.iter().try_fold(0_i64, |sum, (_, weight)| sum.checked_add(*weight));
        let sum = sum.filter(|sum| *sum <= WEIGHT_SUM_MAX)?;
        let mut bucket = (i64::from(hash) * sum) >> 32;
        fractions.into_iter().find_map(|(variant, weight)| {
            bucket -= weight;
            (bucket < 0).then_some(variant)
        })
    }
}

impl CustomOperator for Bucketing {
    fn evaluate<'a>(
        &self,
        arguments: &[&'a DataValue<'a>],
        context: &mut EvalContext<'_, 'a>,
        arena: &'a Bump,
    ) -> datalogic_rs::Result<&'a DataValue<'a>> {
        let (hash, fractions) = match arguments {
            [first, rest @ ..] if !first.is_array() => (self.hash_of_argument(first), rest),
            _ => (self.hash_of_user(context.root_input())?, arguments),
        };
        Ok(hash.and_then(|hash| Self::choose(hash, fractions)).unwrap_or(arena.null()))
    }
}

fn hash(bytes: &[u8]) -> u32 {
    mur3::murmurhash3_x86_32(bytes, 0)
}

/// Canonical CBOR (RFC 8949, section 4.2), with whole floats as integers.
fn cbor(value: &DataValue<'_>) -> Vec<u8> {
    let mut bytes = Vec::new();
    append_cbor(value, &mut bytes);
    bytes
}

/// Each byte is written once, however deep the value is.
fn append_cbor(value: &DataValue<'_>, out: &mut Vec<u8>) {
    match value {
        DataValue::Null => out.push(0xf6),
        DataValue::Bool(is_true) => out.push(0xf4 + u8::from(*is_true)),
        DataValue::Number(number) => out.extend(match number.as_i64() {
            Some(whole @ 0..) => head(0, whole.cast_unsigned()),
            Some(negative) => head(1, !negative.cast_unsigned()),
            None => float(number.as_f64()),
        }),
        DataValue::String(text) => {
            out.extend(head(3, text.len() as u64));
            out.extend_from_slice(text.as_bytes());
        }
        DataValue::Array(items) => {
            out.extend(head(4, items.len() as u64));
            items.iter().for_each(|item| append_cbor(item, out));
        }
        DataValue::Object(members) => {
            out.extend(head(5, members.len() as u64));
            // The order of the encoded names, which begin with their length.
            let mut sorted = Vec::from_iter(*members);
            sorted.sort_by_key(|(name, _)| (name.len(), *name));
            for (name, value) in sorted {
                append_cbor(&DataValue::String(name), out);
                append_cbor(value, out);
            }
        }
    }
}

/// The major type and its number, in the shortest form.
fn head(major: u8, number: u64) -> Vec<u8> {
    let bytes = number.to_be_bytes();
    let (form, len) = match number {
        0..24 => (bytes[7], 0),
        24..0x100 => (24, 1),
        0x100..0x1_0000 => (25, 2),
        0x1_0000..0x1_0000_0000 => (26, 4),
        _ => (27, 8),
    };
    [&[major << 5 | form], &bytes[8 - len..]].concat()
}

/// A number outside of `i64`, in the shortest form that loses nothing.
#[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "the conditions show no loss")]
fn float(number: f64) -> Vec<u8> {
    if number.fract() == 0.0 && (0.0..2_f64.powi(64)).contains(&number) {
        return head(0, number as u64);
    }
    let single = number as f32;
    if f64::from(single) != number {
        return [&[0xfb], &number.to_be_bytes()[..]].concat();
    }
    // Half precision has 10 bits of fraction, and exponents from -14 to 15.
    let exponent = (((single.to_bits() >> 23) & 0xff).cast_signed() - 127).max(-14);
    let fraction = number.abs() * 2_f64.powi(10 - exponent);
    if exponent > 15 || fraction.fract() != 0.0 {
        return [&[0xfa], &single.to_be_bytes()[..]].concat();
    }
    let half = (u16::from(number < 0.0) << 15) + (((exponent + 14) as u16) << 10) + fraction as u16;
    [&[0xf9], &half.to_be_bytes()[..]].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_have_their_canonical_cbor() {
        for (json, expected) in [
            ("[0,23,24,256,65536,4294967296]", "8600171818190100 1a00010000 1b0000000100000000"),
            ("[-1,-25,7.0,1e19]", "84 20 3818 07 1b8ac7230489e80000"),
            ("[1.5,-0.5,0.00006103515625,5.960464477539063e-8]", "84 f93e00 f9b800 f90400 f90001"),
            ("[100000.5,1.1]", "82 fa47c35040 fb3ff199999999999a"),
            (r#"{"aa":null,"b":[true,false],"é":""}"#, "a3 6162 82f5f4 626161 f6 62c3a9 60"),
        ] {
            let arena = Bump::new();
            let bytes = cbor(&DataValue::from_str(json, &arena).unwrap());
            let found: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
            assert_eq!(found, expected.replace(' ', ""), "{json}");
        }
    }
}

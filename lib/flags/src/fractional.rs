//! The operator `fractional`: it gives each user a variant, by a hash and in proportion to weights.
//!
//! The hash is MurmurHash3 (x86, 32 bits, seed 0). The bucket is `hash × sum of weights >> 32`, and the variants
//! take their buckets in order. So a user keeps a variant whose share grows at the cost of its neighbour.

use datalogic_rs::bumpalo::Bump;
use datalogic_rs::operator::EvalContext;
use datalogic_rs::{ArenaExt as _, CustomOperator, DataValue};

use crate::context::{OWN_PROPERTY, TARGETING_KEY};

pub(crate) const WEIGHT_SUM_MAX: i64 = i32::MAX as i64;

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

    fn choose<'a>(self, arguments: &[&'a DataValue<'a>], data: &DataValue<'a>) -> Option<&'a DataValue<'a>> {
        let (first, rest) = arguments.split_first()?;
        let (bytes, fractions) = if first.is_array() {
            let user = data.get(TARGETING_KEY)?.as_str().filter(|user| !user.is_empty())?;
            let flag = data.get(OWN_PROPERTY)?.get("flagKey")?.as_str()?;
            let bytes = match self {
                Self::V2 => [flag, user].concat().into_bytes(),
                Self::V3 => cbor(&DataValue::Array(&[DataValue::String(flag), DataValue::String(user)])),
            };
            (bytes, arguments)
        } else {
            match self {
                Self::V2 => (first.as_str().filter(|text| !text.is_empty())?.into(), rest),
                Self::V3 if first.is_null() => return None,
                Self::V3 => (cbor(first), rest),
            }
        };
        let fractions = fractions.iter().map(|fraction| match fraction.as_array()? {
            [variant] => Some((variant, 1)),
            // A computed weight may be negative.
            [variant, weight] => Some((variant, weight.as_i64()?.max(0))),
            _ => None,
        });
        let fractions = fractions.collect::<Option<Vec<_>>>()?;
        let sum = fractions.iter().try_fold(0_i64, |sum, (_, weight)| sum.checked_add(*weight));
        let sum = sum.filter(|sum| *sum <= WEIGHT_SUM_MAX)?;
        let mut bucket = (i64::from(mur3::murmurhash3_x86_32(&bytes, 0)) * sum) >> 32;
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
        Ok(self.choose(arguments, context.root_input()).unwrap_or(arena.null()))
    }
}

/// Canonical CBOR (RFC 8949, section 4.2), with whole floats as integers.
fn cbor(value: &DataValue<'_>) -> Vec<u8> {
    match value {
        DataValue::Null => vec![0xf6],
        DataValue::Bool(is_true) => vec![0xf4 + u8::from(*is_true)],
        DataValue::Number(number) => match number.as_i64() {
            Some(whole @ 0..) => head(0, whole.cast_unsigned()),
            Some(negative) => head(1, !negative.cast_unsigned()),
            None => float(number.as_f64()),
        },
        DataValue::String(text) => [&head(3, text.len() as u64), text.as_bytes()].concat(),
        DataValue::Array(items) => {
            head(4, items.len() as u64).into_iter().chain(items.iter().flat_map(cbor)).collect()
        }
        DataValue::Object(members) => {
            let member = |(name, value): &(&str, _)| [cbor(&DataValue::String(name)), cbor(value)].concat();
            let mut encoded: Vec<_> = members.iter().map(member).collect();
            encoded.sort();
            [head(5, members.len() as u64), encoded.concat()].concat()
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

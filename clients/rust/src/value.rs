//! Values of keys.

use std::fmt;
use std::ops::Deref;
use std::str::FromStr;

use bytes::Bytes;

use crate::error::Error;

/// The value of a key: any bytes, often text.
///
/// Numbers are written as decimal text, which [`increment`](crate::Client::increment) counts with.
///
/// ```
/// use vaylix_client::Value;
///
/// let value = Value::from(42);
/// assert_eq!(value, "42");
/// assert_eq!(value.parse::<u64>()?, 42);
/// # Ok::<(), vaylix_client::Error>(())
/// ```
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Value(Bytes);

impl Value {
    /// The value as text.
    ///
    /// # Errors
    /// [`ErrorKind::Invalid`](crate::ErrorKind::Invalid) when it is not UTF-8.
    pub fn as_str(&self) -> Result<&str, Error> {
        std::str::from_utf8(&self.0).map_err(|_| Error::invalid("the value is not UTF-8"))
    }

    /// The value as what its text stands for, for example a number.
    ///
    /// # Errors
    /// [`ErrorKind::Invalid`](crate::ErrorKind::Invalid) when it cannot be read as that.
    pub fn parse<T>(&self) -> Result<T, Error>
    where
        T: FromStr,
        T::Err: fmt::Display,
    {
        self.as_str()?.parse().map_err(|error| Error::invalid(format!("the value cannot be parsed: {error}")))
    }

    /// The bytes, without copying them.
    #[must_use]
    pub fn into_bytes(self) -> Bytes {
        self.0
    }

    /// A value from JSON.
    ///
    /// ```
    /// # use vaylix_client::Value;
    /// let value = Value::from_json(&["eu", "us"])?;
    /// assert_eq!(value.json::<Vec<String>>()?, ["eu", "us"]);
    /// # Ok::<(), vaylix_client::Error>(())
    /// ```
    ///
    /// # Errors
    /// [`ErrorKind::Invalid`](crate::ErrorKind::Invalid) when `content` has no form in JSON.
    #[cfg(feature = "serde")]
    pub fn from_json<T: serde::Serialize + ?Sized>(content: &T) -> Result<Self, Error> {
        let json = serde_json::to_vec(content);
        json.map(Self::from)
            .map_err(|error| Error::invalid(format!("the value cannot be encoded as JSON: {error}")))
    }

    /// The content of a value in JSON.
    ///
    /// # Errors
    /// [`ErrorKind::Invalid`](crate::ErrorKind::Invalid) when it is no such JSON.
    #[cfg(feature = "serde")]
    pub fn json<T: serde::de::DeserializeOwned>(&self) -> Result<T, Error> {
        serde_json::from_slice(&self.0).map_err(|error| {
            Error::invalid(format!("the value cannot be decoded as JSON of the expected type: {error}"))
        })
    }

    /// The value in an answer. It is copied: a slice of the answer would keep all of its memory.
    pub(crate) fn received(bytes: &[u8]) -> Self {
        Self(Bytes::copy_from_slice(bytes))
    }
}

impl fmt::Debug for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match std::str::from_utf8(&self.0) {
            Ok(text) => text.fmt(f),
            Err(_) => self.0.fmt(f),
        }
    }
}

impl Deref for Value {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.0
    }
}

impl AsRef<[u8]> for Value {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl PartialEq<str> for Value {
    fn eq(&self, other: &str) -> bool {
        self.0 == other.as_bytes()
    }
}

impl PartialEq<&str> for Value {
    fn eq(&self, other: &&str) -> bool {
        self == *other
    }
}

impl PartialEq<[u8]> for Value {
    fn eq(&self, other: &[u8]) -> bool {
        self.0 == other
    }
}

macro_rules! from {
    ($($type:ty, $value:ident => $bytes:expr;)+) => {
        $(impl From<$type> for Value {
            fn from($value: $type) -> Self {
                Self($bytes)
            }
        })+
    };
}

from! {
    Bytes, bytes => bytes;
    Vec<u8>, bytes => bytes.into();
    String, text => text.into();
    &str, text => Bytes::copy_from_slice(text.as_bytes());
    &String, text => Bytes::copy_from_slice(text.as_bytes());
    &[u8], bytes => Bytes::copy_from_slice(bytes);
    bool, value => Bytes::from_static(if value { b"true" } else { b"false" });
    i32, number => number.to_string().into();
    i64, number => number.to_string().into();
    u32, number => number.to_string().into();
    u64, number => number.to_string().into();
    usize, number => number.to_string().into();
}

impl<const N: usize> From<&[u8; N]> for Value {
    fn from(bytes: &[u8; N]) -> Self {
        Self(Bytes::copy_from_slice(bytes))
    }
}

impl From<&Value> for Value {
    fn from(value: &Value) -> Self {
        value.clone()
    }
}

impl From<Value> for Bytes {
    fn from(value: Value) -> Self {
        value.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_written_is_read_back() {
        assert_eq!(Value::from("Rome").as_str().unwrap(), "Rome");
        assert_eq!(Value::from(-7_i64).parse::<i64>().unwrap(), -7);
        assert!(Value::from(true).parse::<bool>().unwrap());
        assert_eq!(Value::from(b"\xff").into_bytes(), Bytes::from_static(b"\xff"));
        assert_eq!(format!("{:?} {:?}", Value::from("a"), Value::from(b"\xff")), r#""a" b"\xff""#);
    }

    #[test]
    fn a_value_that_cannot_be_read_is_an_error_that_says_why() {
        for (error, expected) in [
            (Value::from(b"\xff").as_str().unwrap_err(), "not UTF-8"),
            (Value::from("x").parse::<u8>().unwrap_err(), "invalid digit"),
        ] {
            assert_eq!(error.kind(), crate::ErrorKind::Invalid);
            assert!(error.to_string().contains(expected), "{error}");
        }
    }
}

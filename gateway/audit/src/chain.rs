//! One link of the hash chain: what a line must contain to continue the line before it.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt;

use serde::de::{Error as _, MapAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};
use sha2::{Digest, Sha256};

use super::gap::{self, Gap};

/// The version of the format that is written and read.
const VERSION: u64 = 1;
/// The only supported hash.
pub(super) const ALGORITHM: &str = "sha256";

/// The head of the chain: its last event.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ChainHead {
    /// Its sequence number; 0 before the first.
    pub(crate) sequence: u64,
    /// Its hash, 64 hexadecimal digits.
    pub(crate) hash: String,
}

/// A line that continues the chain.
#[derive(Debug)]
pub(crate) struct Link {
    /// The gap before it, if the event reports one and the missing events have not been put back.
    pub(crate) gap: Option<Gap>,
    pub(crate) timestamp_ms: u64,
}

impl ChainHead {
    /// Before the first event.
    pub(crate) fn genesis() -> Self {
        Self { sequence: 0, hash: "0".repeat(64) }
    }

    /// The start of the next event's line. The body is a JSON object whose opening brace this replaces.
    fn next_line_start(&self) -> String {
        let sequence = self.sequence.saturating_add(1);
        format!(r#"{{"audit_version":{VERSION},"sequence":{sequence},"previous_hash":"{}","#, self.hash)
    }

    /// Appends the line of the next event to `out` and moves on to it.
    pub(crate) fn append(&mut self, body: &str, out: &mut Vec<u8>) {
        let sequence = self.sequence + 1;
        let line_start = self.next_line_start();
        let tail = &body[1..];
        let hash = hash(&[line_start.as_bytes(), tail.as_bytes()]);
        out.extend_from_slice(line_start.as_bytes());
        out.extend_from_slice(br#""event_hash":""#);
        out.extend_from_slice(hash.as_bytes());
        out.extend_from_slice(br#"","#);
        out.extend_from_slice(tail.as_bytes());
        out.push(b'\n');
        *self = Self { sequence, hash };
    }

    /// Checks that `line` (without its line feed) is the next event, and moves on to it.
    ///
    /// # Errors
    /// The reason why the line is invalid. The head of the chain does not change.
    pub(crate) fn verify_next(&mut self, line: &[u8]) -> Result<Link, String> {
        if line.is_empty() {
            return Err("empty audit log line".to_owned());
        }
        let line: Line<'_> = serde_json::from_slice(line).map_err(|error| error.to_string())?;
        if line.audit_version != VERSION {
            return Err(format!("unsupported audit version {}", line.audit_version));
        }
        if line.hash_algorithm != ALGORITHM {
            return Err(format!("unsupported hash algorithm {}", line.hash_algorithm));
        }
        let gap = gap::after(self, &line);
        let previous = if gap.is_some() {
            &Self { sequence: line.sequence - 1, hash: line.previous_hash.to_string() }
        } else {
            &*self
        };
        let expected = previous.sequence.saturating_add(1);
        if line.sequence != expected {
            return Err(format!("expected sequence {expected}, found {}", line.sequence));
        }
        if line.previous_hash != previous.hash {
            return Err("previous hash mismatch".to_owned());
        }
        let hash = hash(&[previous.next_line_start().as_bytes(), &line.body().as_bytes()[1..]]);
        if line.event_hash != hash {
            return Err("event hash mismatch".to_owned());
        }
        *self = Self { sequence: expected, hash };
        Ok(Link { gap, timestamp_ms: line.timestamp_ms })
    }
}

/// SHA-256 of the pieces, hexadecimal.
fn hash(pieces: &[&[u8]]) -> String {
    let mut hasher = Sha256::new();
    for piece in pieces {
        hasher.update(piece);
    }

    let digest = hasher.finalize();
    let (halves, _) = digest[..].as_chunks();
    format!("{:032x}{:032x}", u128::from_be_bytes(halves[0]), u128::from_be_bytes(halves[1]))
}

/// An event. The fields of its position in the chain are only read: [`ChainHead`] writes them before the others, which
/// are in canonical order.
#[derive(Default, Deserialize, Serialize)]
pub(crate) struct Line<'a> {
    #[serde(skip_serializing)]
    pub(super) audit_version: u64,
    #[serde(skip_serializing)]
    pub(super) sequence: u64,
    #[serde(borrow, skip_serializing)]
    pub(super) previous_hash: Cow<'a, str>,
    #[serde(borrow, skip_serializing)]
    pub(super) event_hash: Cow<'a, str>,
    #[serde(borrow)]
    pub(super) hash_algorithm: Cow<'a, str>,
    pub(super) timestamp_ms: u64,
    pub(super) connection_id: u64,
    #[serde(borrow)]
    pub(super) peer: Option<Cow<'a, str>>,
    #[serde(borrow)]
    pub(super) username: Option<Cow<'a, str>>,
    #[serde(borrow)]
    pub(super) request_id: Cow<'a, str>,
    #[serde(borrow)]
    pub(super) opcode: Cow<'a, str>,
    #[serde(borrow)]
    pub(super) status: Cow<'a, str>,
    #[serde(borrow)]
    pub(super) error_code: Option<Cow<'a, str>>,
    pub(super) latency_ms: u64,
    #[serde(borrow)]
    pub(super) event_type: Cow<'a, str>,
    #[serde(borrow, deserialize_with = "details")]
    pub(super) details: BTreeMap<Cow<'a, str>, Cow<'a, str>>,
}

impl Line<'_> {
    /// The compact object, without the fields of its position in the chain.
    pub(super) fn body(&self) -> String {
        serde_json::to_string(self).expect("numbers and text have a form in JSON")
    }
}

/// Details without duplicate names: of two values, a reader could take the one that was not hashed.
fn details<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<BTreeMap<Cow<'de, str>, Cow<'de, str>>, D::Error> {
    struct Details;

    impl<'de> Visitor<'de> for Details {
        type Value = BTreeMap<Cow<'de, str>, Cow<'de, str>>;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("an object of strings")
        }

        fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
            let mut details = BTreeMap::new();
            while let Some((name, value)) = map.next_entry::<Piece<'de>, Piece<'de>>()? {
                if details.insert(name.0, value.0).is_some() {
                    return Err(A::Error::custom("duplicate name in details"));
                }
            }
            Ok(details)
        }
    }

    deserializer.deserialize_map(Details)
}

/// Text that borrows where it can, inside containers.
#[derive(Deserialize, PartialEq, Eq, PartialOrd, Ord)]
struct Piece<'a>(#[serde(borrow)] Cow<'a, str>);

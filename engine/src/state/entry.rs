//! One key with its value and attributes, in one allocation.
//!
//! Most entries have neither deadline nor lease, a short key and a low version, and were changed not long
//! after they were created. Whatever departs from that takes its eight bytes only in the entries that have
//! it.

use std::cmp::Ordering;
use std::fmt;
use std::num::NonZeroU64;
use std::ops::Range;

use arrayvec::ArrayVec;
use bytes::Bytes;
use triomphe::{Arc, ThinArc};

/// Values of at least this many bytes are returned by reference instead of copied.
const SHARE_BYTES_MIN: usize = 1024;

/// The head of an entry, a usual key and a short value.
const PREFETCHED_BYTES: usize = 112;

/// A key, its value and attributes. Immutable and cheap to clone; ordered by the bytes of the key.
#[derive(Clone)]
pub struct Entry(ThinArc<Head, u8>);

/// What an entry has besides its key and value.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Attributes {
    pub(super) version: u64,
    /// An entry has no deadline if it has a lease.
    pub(super) deadline: Option<NonZeroU64>,
    pub(super) lease: Option<NonZeroU64>,
    /// The revisions at which the key was created and last modified; 0 stands for the [base revision] of its
    /// keyspace. [`Entry::revisions`] resolves it.
    ///
    /// [base revision]: super::keyspace::Keyspace::base_revision
    pub(super) created: u64,
    pub(super) modified: u64,
}

/// What precedes the bytes of the optional attributes, the key and the value.
struct Head {
    modified: u64,
    /// How many revisions passed from the creation to the last modification, which may be the base revision.
    age: u32,
    version: u16,
    /// The length of the key and, in the upper bits, which optional attributes precede it.
    key_len: u16,
}

const _: () = assert!(size_of::<Head>() == 16, "each key has one");

/// Flags in [`Head::key_len`]. The optional attributes precede the key in this order. The last three stand in
/// for a field of the head that is too small.
const HAS_DEADLINE: u16 = 1 << 15;
const HAS_LEASE: u16 = 1 << 14;
const HAS_CREATED: u16 = 1 << 13;
const HAS_VERSION: u16 = 1 << 12;
const HAS_KEY_LEN: u16 = 1 << 11;
const SHORT_KEY_BYTES_MAX: u16 = HAS_KEY_LEN - 1;
const OPTIONAL_BYTES: usize = 8;

/// Keys are shorter than this, because frames and records are.
pub(super) const KEY_BYTES_MAX: u32 = (1 << 29) - 1;

impl Entry {
    /// A key with a value. A deadline of 0 has always passed, so it cannot be represented: such a key is not stored.
    pub(super) fn new(key: &[u8], value: &[u8], attributes: Attributes) -> Self {
        Self::with_age_at_base(key, value, attributes, 0)
    }

    /// As [`new`](Self::new). A key without revisions of its own counts as created `age_at_base` revisions before the
    /// base revision. A restore can thus order its keys before it knows its own revision.
    pub(super) fn with_age_at_base(
        key: &[u8],
        value: &[u8],
        attributes: Attributes,
        age_at_base: u32,
    ) -> Self {
        let Attributes { version, deadline, lease, created, modified } = attributes;
        assert!(deadline.is_none() || lease.is_none(), "a key with a deadline and a lease");
        assert!(key.len() <= KEY_BYTES_MAX as usize, "a key of {} bytes", key.len());
        vaylix_heap::expect_growth(key.len() + value.len());
        let mut optional = ArrayVec::<_, 4>::new();
        let mut flags = 0;
        let mut put = |flag: u16, number: u64| {
            optional.push(number.to_le_bytes());
            flags |= flag;
        };
        if let Some(deadline) = deadline {
            put(HAS_DEADLINE, deadline.get());
        }
        if let Some(lease) = lease {
            put(HAS_LEASE, lease.get());
        }
        let age = u32::try_from(modified.saturating_sub(created)).unwrap_or_else(|_| {
            put(HAS_CREATED, created);
            0
        });
        let age = if modified == 0 { age_at_base } else { age };
        let version = u16::try_from(version).unwrap_or_else(|_| {
            put(HAS_VERSION, version);
            0
        });
        let key_len =
            u16::try_from(key.len()).ok().filter(|len| *len <= SHORT_KEY_BYTES_MAX).unwrap_or_else(|| {
                put(HAS_KEY_LEN, key.len() as u64);
                0
            });
        let head = Head { modified, age, version, key_len: key_len | flags };
        let key_at = optional.len() * OPTIONAL_BYTES;
        let value_at = key_at + key.len();
        let mut entry = ThinArc::from_header_and_iter(head, std::iter::repeat_n(0, value_at + value.len()));
        entry.with_arc_mut(|entry| {
            let bytes = Arc::get_mut(entry).expect("a new entry is not shared").slice_mut();
            bytes[..key_at].copy_from_slice(optional.as_flattened());
            bytes[key_at..value_at].copy_from_slice(key);
            bytes[value_at..].copy_from_slice(value);
        });
        Self(entry)
    }

    /// Begins to load the start of the entry into the CPU cache.
    pub(super) fn prefetch(&self) {
        vaylix_heap::prefetch(self.0.heap_ptr(), PREFETCHED_BYTES);
    }

    /// The key as text; none if it is [binary](crate::key).
    #[must_use]
    pub fn key_text(&self) -> Option<&str> {
        str::from_utf8(self.key_bytes()).ok()
    }

    /// Whether the key is not UTF-8.
    #[must_use]
    pub fn has_binary_key(&self) -> bool {
        crate::key::is_binary(self.key_bytes())
    }

    /// The bytes of the key, which are what orders entries.
    #[must_use]
    pub fn key_bytes(&self) -> &[u8] {
        &self.0.slice[self.key_range()]
    }

    /// The value.
    #[must_use]
    pub fn value(&self) -> &[u8] {
        &self.0.slice[self.key_range().end..]
    }

    /// The key, directly followed by the value.
    pub(super) fn key_and_value(&self) -> &[u8] {
        &self.0.slice[self.key_range().start..]
    }

    /// The value, copied when it is small and shared when it is large.
    #[must_use]
    pub fn value_shared(&self) -> Bytes {
        if self.value().len() < SHARE_BYTES_MIN {
            Bytes::copy_from_slice(self.value())
        } else {
            Bytes::from_owner(Value(self.clone()))
        }
    }

    /// The version: 1 for a new key, one more with each new value.
    #[must_use]
    pub fn version(&self) -> u64 {
        self.optional(HAS_VERSION).unwrap_or(self.0.header.header.version.into())
    }

    /// The deadline in unix milliseconds. From then on the key does not exist.
    #[must_use]
    pub fn expires_at_ms(&self) -> Option<u64> {
        self.deadline().map(NonZeroU64::get)
    }

    /// Whether the key has not expired at `now_ms`.
    #[must_use]
    pub fn is_live(&self, now_ms: u64) -> bool {
        self.expires_at_ms().is_none_or(|at| at > now_ms)
    }

    /// The same key and value with other attributes.
    pub(super) fn with_attributes(&self, attributes: Attributes) -> Self {
        Self::new(self.key_bytes(), self.value(), attributes)
    }

    pub(super) fn attributes(&self) -> Attributes {
        Attributes {
            version: self.version(),
            deadline: self.deadline(),
            lease: self.lease(),
            created: self.created(),
            modified: self.modified(),
        }
    }

    /// The revisions of the creation and of the last modification, in a keyspace with this base revision.
    pub(super) fn revisions(&self, base_revision: u64) -> (u64, u64) {
        let created = match self.created() {
            0 => base_revision.saturating_sub(self.age_at_base().into()),
            own => own,
        };
        (created, self.modified().max(base_revision))
    }

    /// See [`with_age_at_base`](Self::with_age_at_base). 0 for a key with revisions of its own.
    pub(super) fn age_at_base(&self) -> u32 {
        let head = &self.0.header.header;
        if head.modified == 0 { head.age } else { 0 }
    }

    /// The revision of the last modification; 0: see [`Attributes`].
    pub(super) fn modified(&self) -> u64 {
        self.0.header.header.modified
    }

    /// The revision of the creation; 0: see [`Attributes`].
    pub(super) fn created(&self) -> u64 {
        let head = &self.0.header.header;
        self.optional(HAS_CREATED).unwrap_or_else(|| head.modified.saturating_sub(head.age.into()))
    }

    pub(super) fn deadline(&self) -> Option<NonZeroU64> {
        self.optional(HAS_DEADLINE).and_then(NonZeroU64::new)
    }

    /// The lease with which the key ends.
    #[must_use]
    pub fn lease(&self) -> Option<NonZeroU64> {
        self.optional(HAS_LEASE).and_then(NonZeroU64::new)
    }

    /// The optional attribute with this flag. Those with higher flags precede it.
    fn optional(&self, flag: u16) -> Option<u64> {
        let flags = self.0.header.header.key_len;
        (flags & flag != 0).then(|| {
            let start = (flags / flag / 2).count_ones() as usize * OPTIONAL_BYTES;
            u64::from_le_bytes(*self.0.slice[start..].first_chunk().expect("eight bytes"))
        })
    }

    /// The position of the key, between the optional attributes and the value.
    #[inline]
    fn key_range(&self) -> Range<usize> {
        let key_len = self.0.header.header.key_len;
        if key_len <= SHORT_KEY_BYTES_MAX {
            return 0..key_len.into();
        }
        let start = (key_len & !SHORT_KEY_BYTES_MAX).count_ones() as usize * OPTIONAL_BYTES;
        let len = self.optional(HAS_KEY_LEN).unwrap_or((key_len & SHORT_KEY_BYTES_MAX).into());
        start..start + usize::try_from(len).expect("it was the length of a slice")
    }
}

impl Ord for Entry {
    fn cmp(&self, other: &Self) -> Ordering {
        self.key_bytes().cmp(other.key_bytes())
    }
}

impl PartialOrd for Entry {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Entry {
    fn eq(&self, other: &Self) -> bool {
        self.key_bytes() == other.key_bytes()
    }
}

impl Eq for Entry {}

impl fmt::Debug for Entry {
    /// Omits the value, which must not get into a log file.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Entry")
            .field("key_len", &self.key_bytes().len())
            .field("value_len", &self.value().len())
            .field("version", &self.version())
            .field("expires_at_ms", &self.expires_at_ms())
            .finish()
    }
}

/// Keeps an entry alive as long as its value is referenced.
struct Value(Entry);

impl AsRef<[u8]> for Value {
    fn as_ref(&self) -> &[u8] {
        self.0.value()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_attribute_is_kept_on_both_sides_of_what_the_head_holds() {
        let short = usize::from(SHORT_KEY_BYTES_MAX);
        let modified = 1 << 40;
        for (deadline, lease) in [(0, 0), (77, 0), (0, 88)] {
            let (deadline, lease) = (NonZeroU64::new(deadline), NonZeroU64::new(lease));
            for created in [modified, modified - u64::from(u32::MAX), modified - (1 << 32)] {
                for version in [1, u16::MAX.into(), 1 << 16, u64::MAX] {
                    for key in [0, 3, short, short + 1, 1 << 16].map(|len| "k".repeat(len)) {
                        let attributes = Attributes { version, deadline, lease, created, modified };
                        let entry = Entry::new(key.as_bytes(), b"value", attributes);
                        assert_eq!(
                            (entry.key_text().unwrap(), entry.value(), entry.attributes()),
                            (&*key, &b"value"[..], attributes)
                        );
                    }
                }
            }
        }
    }
}

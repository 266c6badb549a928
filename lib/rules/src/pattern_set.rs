//! Several patterns, prepared for many names of which few match.
//!
//! [`Pattern::matches`] decides every match. The preparation only skips the patterns with literal text that
//! the name lacks, so it cannot change a result.

use crate::glob::Pattern;

const WILDCARDS: [char; 2] = ['*', '?'];
/// The two cases of an ASCII letter are this far apart, so they share a [`group`].
const GROUPS: usize = 32;

/// Patterns that are matched together.
#[derive(Debug)]
pub struct PatternSet {
    /// The patterns that end with literal text, by the [`group`] of their last byte.
    closed: Box<[Vec<Prepared>; GROUPS]>,
    /// The patterns that end with a wildcard, and the empty one.
    open: Vec<Prepared>,
}

#[derive(Debug)]
struct Prepared {
    /// The [`Pairs`] in the literal text.
    pairs: u64,
    /// The longest text between wildcards. Every match contains it.
    longest_part: Box<str>,
    text: Box<str>,
}

impl PatternSet {
    /// Prepares these patterns.
    pub fn new(patterns: impl IntoIterator<Item = impl AsRef<str>>) -> Self {
        let mut set = Self { closed: Box::new([const { Vec::new() }; GROUPS]), open: Vec::new() };
        for pattern in patterns {
            let text = pattern.as_ref();
            let list = match text.bytes().next_back() {
                Some(last) if !text.ends_with(WILDCARDS) => &mut set.closed[group(last)],
                _ => &mut set.open,
            };
            list.push(Prepared::new(text));
        }
        set
    }

    /// Whether there is no pattern.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.open.is_empty() && self.closed.iter().all(Vec::is_empty)
    }

    /// False only if no pattern matches the text with these bytes, or an end of it, in any case of its ASCII
    /// letters. Callers can so skip building most texts.
    pub fn may_match(&self, text: impl Iterator<Item = u8>) -> bool {
        self.candidates(text).next().is_some()
    }

    /// The patterns that neither the last byte of a text, nor a pair of bytes that it lacks, rules out.
    fn candidates(&self, text: impl Iterator<Item = u8>) -> impl Iterator<Item = &Prepared> {
        let Pairs { bits, last_group } = Pairs::of(text);
        self.closed[last_group].iter().chain(&self.open).filter(move |prepared| prepared.pairs & !bits == 0)
    }

    /// Whether a pattern matches the whole of `name`, or the whole of its rest after `skipped_len` bytes.
    ///
    /// # Panics
    /// If no character of `name` ends after `skipped_len` bytes.
    #[must_use]
    pub fn matches_whole_or_rest(&self, name: &str, skipped_len: usize) -> bool {
        let rest = &name[skipped_len..];

        // The rest is an end of the name, so it lacks all that the name lacks.
        self.candidates(name.bytes())
            .filter(|prepared| name.contains(&*prepared.longest_part))
            .map(|prepared| Pattern::new(&prepared.text))
            .any(|pattern| pattern.matches(name) || pattern.matches(rest))
    }
}

impl Prepared {
    fn new(text: &str) -> Self {
        let parts = || text.split(WILDCARDS);
        Self {
            pairs: parts().fold(0, |all, part| all | Pairs::of(part.bytes()).bits),
            longest_part: parts().max_by_key(|part| part.len()).unwrap_or_default().into(),
            text: text.into(),
        }
    }
}

/// The pairs of adjacent bytes in a text. Single bytes would rule out little: a name has most common letters.
#[derive(Default)]
struct Pairs {
    /// A bit for each pair. Many pairs share a bit, which only lets more patterns through to the full match.
    bits: u64,
    /// The [`group`] of the last byte.
    last_group: usize,
}

impl Pairs {
    fn of(text: impl Iterator<Item = u8>) -> Self {
        /// Odd, and spreads the pairs of letters over all bits.
        const FACTOR: usize = 23;

        let mut groups = text.map(group);
        let Some(first) = groups.next() else { return Self::default() };
        groups.fold(Self { bits: 0, last_group: first }, |pairs, group| {
            let bit = (pairs.last_group * FACTOR + group) % u64::BITS as usize;
            Self { bits: pairs.bits | 1 << bit, last_group: group }
        })
    }
}

#[inline]
fn group(byte: u8) -> usize {
    usize::from(byte) % GROUPS
}

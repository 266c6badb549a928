//! The prefixes whose reads and writes are audited on every listener.

use std::sync::Arc;

use vaylix_engine::glob::Pattern;
use vaylix_engine::prefixes::ManagedPrefixes;
use vaylix_proto::Text;

use crate::Keys;

/// The outermost audited prefixes, sorted. If no prefix is audited, a request pays one comparison.
#[derive(Clone, Debug, Default)]
pub struct AuditedPrefixes(Option<Arc<[Text]>>);

impl AuditedPrefixes {
    /// Selects the managed prefixes that are audited.
    pub fn of(managed: &ManagedPrefixes) -> Self {
        Self::from_sorted(managed.iter().filter(|managed| managed.rules.audit).map(|managed| &managed.prefix))
    }

    fn from_sorted<'a>(prefixes: impl Iterator<Item = &'a Text>) -> Self {
        let mut outermost: Vec<Text> = prefixes.cloned().collect();
        outermost.dedup_by(|inner, outer| inner.starts_with(&**outer));
        Self((!outermost.is_empty()).then(|| outermost.into()))
    }

    /// Whether no prefix is audited.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    /// Whether one of these keys can be under an audited prefix. A pattern counts by its literal beginning.
    pub fn overlap(&self, keys: Keys<'_>) -> bool {
        let Some(all) = &self.0 else { return false };
        // The least audited key from `first` on is `first` itself, or the next prefix.
        let least_from = |first: &'_ [u8], is_wanted: &dyn Fn(&[u8]) -> bool| {
            let next = all.partition_point(|prefix| &prefix.as_bytes()[..] <= first);
            if all[..next].last().is_some_and(|prefix| first.starts_with(prefix.as_bytes())) {
                return is_wanted(first);
            }
            all.get(next).is_some_and(|prefix| is_wanted(prefix.as_bytes()))
        };
        match keys {
            Keys::One(key) => least_from(key, &|least| least == key),
            Keys::Under(start) => least_from(start.as_bytes(), &|least| least.starts_with(start.as_bytes())),
            Keys::Span(span) => least_from(&span.key, &|least| span.contains(least)),
            Keys::Matching(text) => {
                let pattern = Pattern::new(text);
                let start = pattern.literal_prefix();
                self.overlap(if pattern.is_literal() {
                    Keys::One(start.as_bytes())
                } else {
                    Keys::Under(start)
                })
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use vaylix_engine::etcd::Span;

    use super::*;

    fn audited() -> AuditedPrefixes {
        AuditedPrefixes::from_sorted(["pay/", "pay/cards/", "vault/"].map(Text::from).iter())
    }

    #[test]
    fn keys_and_patterns_overlap_if_they_can_reach_a_prefix() {
        for (text, expected) in [
            ("pay/", true),
            ("pay/z", true),
            ("pay", false),
            ("pay0", false),
            ("*", true),
            ("pa?/x", true),
            ("pay/cards/*", true),
            ("v*", true),
            ("q*", false),
            ("vaults*", false),
        ] {
            assert_eq!(audited().overlap(Keys::Matching(text)), expected, "{text}");
            assert!(!AuditedPrefixes::default().overlap(Keys::Matching(text)), "{text}");
        }
    }

    #[test]
    fn a_range_overlaps_if_it_contains_a_key_of_a_prefix() {
        for (key, end, expected) in [
            ("pay/a", "", true),
            ("pay", "", false),
            ("a", "pay/", false),
            ("a", "pay/\0", true),
            ("pay0", "vault/", false),
            ("pay0", "\0", true),
            ("w", "\0", false),
            ("pay/b", "pay/a", false),
        ] {
            let span = Span { key: key.into(), end: end.into() };
            assert_eq!(audited().overlap(Keys::Span(&span)), expected, "{span:?}");
        }
    }
}

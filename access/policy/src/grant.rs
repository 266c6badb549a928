//! Grants: a permission on the keys that match a pattern.
//!
//! The pattern language is the one of `SCAN … MATCH` (`*` any run, `?` one character, everything else
//! literal), so what a grant allows to read one by one is exactly what it allows to list. A `SCAN` is allowed
//! only when the grant provably covers the requested pattern, see [`covers`].

use std::fmt;
use std::str::Chars;

use vaylix_engine::glob::Pattern;
use vaylix_proto::Text;
use vaylix_proto::permission::{Permission, Permissions};

use crate::Keys;

/// The pattern of a grant that holds everywhere.
pub const EVERYWHERE: &str = "*";

/// A permission on the keys that match a pattern.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Grant {
    /// By name: grants sort as they are shown.
    name: &'static str,
    pattern: Text,
}

impl Grant {
    /// Any text is a valid pattern.
    pub fn new(permission: Permission, pattern: Text) -> Self {
        Self { name: permission.name(), pattern }
    }

    /// What the grant allows.
    pub fn permission(&self) -> Permission {
        Permission::parse(self.name).expect("the name was taken from a permission")
    }

    /// The keys on which the grant holds.
    pub fn pattern(&self) -> &Text {
        &self.pattern
    }

    /// Whether the grant holds on every key, and for commands that name none.
    pub fn is_everywhere(&self) -> bool {
        self.pattern == EVERYWHERE
    }
}

impl fmt::Display for Grant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} on {}", self.name, self.pattern)
    }
}

/// The permissions of a user: the union of the grants of all their roles, arranged for fast decisions.
///
/// Permissions that hold everywhere are decided by bits alone; scoped grants are checked only for the rest. No decision
/// allocates.
#[derive(Debug, Default)]
pub struct Rights {
    /// Granted on `*`, as `WHOAMI` shows it.
    held: Permissions,
    /// `held`, and the permissions that `admin` implies.
    everywhere: Permissions,
    /// Grants on narrower patterns that `everywhere` does not already include.
    scoped: Vec<Scoped>,
}

#[derive(Debug)]
struct Scoped {
    permission: Permission,
    pattern: Text,
}

impl Rights {
    /// Everything, for a server without authentication.
    pub fn all() -> Self {
        Self { held: Permissions::OF_ADMIN, everywhere: Permissions::ALL, scoped: Vec::new() }
    }

    /// The union of these grants. `admin` on `*` implies every permission.
    pub fn of<'a>(grants: impl Iterator<Item = &'a Grant> + Clone) -> Self {
        let held = grants
            .clone()
            .filter(|grant| grant.is_everywhere())
            .fold(Permissions::NONE, |set, grant| set.with(grant.permission()));
        let everywhere = if held.contains(Permission::Admin) { Permissions::ALL } else { held };
        let scoped = grants
            .filter(|grant| !everywhere.contains(grant.permission()))
            .map(|grant| Scoped { permission: grant.permission(), pattern: grant.pattern.clone() })
            .collect();
        Self { held, everywhere, scoped }
    }

    /// The permissions granted on `*` by name.
    pub fn held(&self) -> Permissions {
        self.held
    }

    /// The grants on narrower patterns that the permissions on `*` do not already include.
    pub fn on_some_keys(&self) -> impl Iterator<Item = Grant> {
        self.scoped.iter().map(|grant| Grant::new(grant.permission, grant.pattern.clone()))
    }

    /// Whether `evaluate` is the user's only permission.
    pub fn only_evaluate(&self) -> bool {
        let all = self.scoped.iter().fold(self.everywhere, |all, grant| all.with(grant.permission));
        all == Permission::Evaluate.into()
    }

    /// Whether the permission holds on all of these keys. A single grant must cover a pattern or a range.
    pub fn allow(&self, permission: Permission, keys: Keys<'_>) -> bool {
        match keys {
            Keys::One(key) => self.allow_key(permission.into(), key),
            Keys::Matching(pattern) => self.allow_pattern(permission.into(), pattern),
            Keys::Under(prefix) => self.allow_prefix(permission, prefix.as_bytes()),
            Keys::Span(span) if span.is_one() => self.allow_key(permission.into(), &span.key),
            Keys::Span(span) => self.allow_prefix(permission, span.prefix()),
        }
    }

    /// Whether all of `needed` hold on `*`.
    #[inline]
    pub fn allow_everywhere(&self, needed: Permissions) -> bool {
        needed.without(self.everywhere).is_empty()
    }

    /// Whether all of `needed` hold on this key. They may come from different grants.
    pub fn allow_key(&self, needed: Permissions, key: impl AsRef<[u8]>) -> bool {
        needed.without(self.everywhere).iter().all(|permission| {
            self.scoped.iter().any(|grant| {
                grant.permission == permission && Pattern::new(&grant.pattern).matches_bytes(key.as_ref())
            })
        })
    }

    /// Whether all of `needed` hold on every key that `requested` can match, as far as can be proven.
    pub fn allow_pattern(&self, needed: Permissions, requested: &str) -> bool {
        needed.without(self.everywhere).iter().all(|permission| {
            self.scoped
                .iter()
                .any(|grant| grant.permission == permission && covers(&grant.pattern, requested))
        })
    }

    /// Whether the permission holds on every key that begins with these bytes, in which `*` and `?` are
    /// literal.
    pub fn allow_prefix(&self, permission: Permission, prefix: &[u8]) -> bool {
        self.covering(permission, prefix).next().is_some()
    }

    /// Like [`allow_prefix`](Self::allow_prefix), but only by a grant whose one wildcard is its final `*`.
    pub fn allow_prefix_literally(&self, permission: Permission, prefix: &[u8]) -> bool {
        self.covering(permission, prefix).any(Pattern::is_prefix)
    }

    /// The patterns on which the permission holds, and that cover the prefix.
    fn covering(&self, permission: Permission, prefix: &[u8]) -> impl Iterator<Item = Pattern<'_>> {
        let everywhere = self.everywhere.contains(permission).then_some(Pattern::ALL);
        let scoped = self
            .scoped
            .iter()
            .filter(move |grant| grant.permission == permission && covers_prefix(&grant.pattern, prefix));
        everywhere.into_iter().chain(scoped.map(|grant| Pattern::new(&grant.pattern)))
    }
}

/// Whether `granted` matches every key with this prefix: it matches the prefix, and its final `*` takes the rest.
/// For a prefix without `*` and `?`, this is [`covers`] for the pattern `PREFIX*`.
fn covers_prefix(granted: &str, prefix: &[u8]) -> bool {
    // A prefix of the etcd API can end inside a character. Each of those bytes would satisfy a `?`, although a key
    // can complete them to a single character. So only the first of them counts.
    let unfinished_len = prefix.utf8_chunks().last().map_or(0, |chunk| chunk.invalid().len());
    let certain = &prefix[..prefix.len() - unfinished_len.saturating_sub(1)];

    granted.ends_with('*') && Pattern::new(granted).matches_bytes(certain)
}

/// Whether every key matched by `requested` is provably matched by `granted`.
///
/// The granted pattern is matched against the *text* of the requested one, where a requested `*` can be
/// taken only by a granted `*`, and a requested `?` only by a granted `?` or `*`. Whatever the requested
/// wildcards stand for, the granted wildcards that took them can then take it too, so a "yes" is always
/// right. Some true inclusions (`*?` in `?*`) are not seen and count as "no".
///
/// Time is bounded by the product of the lengths, both bounded by the key limit; nothing is allocated.
fn covers(granted: &str, requested: &str) -> bool {
    let (mut grant, mut request) = (granted.chars(), requested.chars());
    // The position after the last granted star, and the text that it has not consumed yet.
    let mut star: Option<(Chars<'_>, Chars<'_>)> = None;
    loop {
        let (mut grant_rest, mut request_rest) = (grant.clone(), request.clone());
        match (grant_rest.next(), request_rest.next()) {
            (None, None) => return true,
            (Some('*'), _) => {
                star = Some((grant_rest.clone(), request.clone()));
                grant = grant_rest;
            }
            (Some(allowed), Some(asked)) if asked != '*' && (allowed == '?' || allowed == asked) => {
                (grant, request) = (grant_rest, request_rest);
            }
            _ => {
                let Some((behind, left)) = &mut star else { return false };
                if left.next().is_none() {
                    return false;
                }
                (grant, request) = (behind.clone(), left.clone());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Grant, Rights, covers};
    use vaylix_engine::glob::Pattern;
    use vaylix_proto::permission::{Permission, Permissions};

    const READ: Permissions = Permissions::of(&[Permission::Read]);
    const READ_WRITE: Permissions = Permissions::of(&[Permission::Read, Permission::Write]);

    fn rights(grants: &[(Permission, &str)]) -> Rights {
        let grants: Vec<Grant> =
            grants.iter().map(|(permission, pattern)| Grant::new(*permission, (*pattern).into())).collect();
        Rights::of(grants.iter())
    }

    #[test]
    fn coverage_that_can_be_proven() {
        for (granted, requested) in [
            ("*", ""),
            ("*", "*"),
            ("*", "?x*"),
            ("app:*", "app:*"),
            ("app:*", "app:1*"),
            ("app:*", "app:"),
            ("app:*", "app:?"),
            ("a*c*e", "a*c*e"),
            ("a*c*e", "abcde"),
            ("a*c*e", "a?c?e*e"),
            ("ab*ba", "abba"),
            ("?", "?"),
            ("?", "x"),
            ("?*", "??"),
            ("**", "*"),
            ("", ""),
            ("*é", "?é"),
        ] {
            assert!(covers(granted, requested), "{granted:?} covers {requested:?}");
        }
    }

    #[test]
    fn coverage_that_does_not_hold() {
        for (granted, requested) in [
            ("app:*", "*"),
            ("app:*", "a*"),
            ("app:*", "?pp:*"),
            ("app:*", "app"),
            ("ab*ba", "aba"),
            ("a*c*e", "a*e"),
            ("?", "*"),
            ("?", ""),
            ("?", "??"),
            ("x", "?"),
            ("", "*"),
            ("", "a"),
            ("a", ""),
            ("?*", "*"),
        ] {
            assert!(!covers(granted, requested), "{granted:?} does not cover {requested:?}");
        }
    }

    /// Over a small alphabet, every "yes" is checked against the matcher on every short key.
    #[test]
    fn covered_patterns_never_match_more() {
        fn texts(alphabet: &[char], len_max: usize) -> Vec<String> {
            let mut all = vec![String::new()];
            let mut last = all.clone();
            for _ in 0..len_max {
                last = last
                    .iter()
                    .flat_map(|text| alphabet.iter().map(move |letter| format!("{text}{letter}")))
                    .collect();
                all.extend(last.iter().cloned());
            }
            all
        }
        let patterns = texts(&['a', 'b', '*', '?'], 3);
        let keys = texts(&['a', 'b', '*', '?'], 4);
        let mut proven = 0;
        for granted in &patterns {
            let granted_pattern = Pattern::new(granted);
            for requested in patterns.iter().filter(|requested| covers(granted, requested)) {
                proven += 1;
                let requested_pattern = Pattern::new(requested);
                for key in keys.iter().filter(|key| requested_pattern.matches(key)) {
                    assert!(granted_pattern.matches(key), "{granted} covers {requested} but not {key}");
                }
            }
        }
        assert!(proven > 500, "{proven}");
    }

    #[test]
    fn admin_everywhere_is_everything_and_admin_elsewhere_is_nothing() {
        let everywhere = rights(&[(Permission::Admin, "*")]);
        assert!(everywhere.allow_everywhere(Permissions::ALL) && everywhere.allow_key(READ_WRITE, "k"));
        assert_eq!(everywhere.held().to_string(), "admin");
        let scoped = rights(&[(Permission::Admin, "k*")]);
        assert!(!scoped.allow_key(READ, "k") && !scoped.allow_everywhere(READ));
    }

    #[test]
    fn each_needed_permission_must_hold_on_the_key_by_some_grant() {
        let mixed = rights(&[(Permission::Read, "*"), (Permission::Write, "a*"), (Permission::Write, "?")]);
        assert!(mixed.allow_key(READ_WRITE, "abc") && mixed.allow_key(READ_WRITE, "x"));
        assert!(!mixed.allow_key(READ_WRITE, "xy") && mixed.allow_key(READ, "xy"));
        assert!(mixed.allow_everywhere(READ) && !mixed.allow_everywhere(READ_WRITE));
        assert!(mixed.allow_pattern(READ, "*") && mixed.allow_pattern(READ_WRITE, "ab*"));
        assert!(!mixed.allow_pattern(READ_WRITE, "*"));
    }

    #[test]
    fn one_pattern_language() {
        let odd = rights(&[(Permission::Read, "a*c*e"), (Permission::Read, "ab*ba")]);
        assert!(odd.allow_key(READ, "abcde"), "every star is a wildcard");
        assert!(!odd.allow_key(READ, "aba"), "prefix and suffix do not overlap");
    }
}

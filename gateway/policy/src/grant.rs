//! Grants: a permission on the keys that match a pattern.
//!
//! The pattern language is the one of `SCAN … MATCH` (`*` any run, `?` one character, everything else
//! literal), so what a grant allows to read one by one is exactly what it allows to list. A `SCAN` is allowed
//! only when the grant provably covers the requested pattern, see [`Pattern::covers`].

use std::fmt;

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
                .any(|grant| grant.permission == permission && Pattern::new(&grant.pattern).covers(requested))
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
        let scoped = self.scoped.iter().filter(move |grant| {
            grant.permission == permission && Pattern::new(&grant.pattern).covers_prefix(prefix)
        });
        everywhere.into_iter().chain(scoped.map(|grant| Pattern::new(&grant.pattern)))
    }
}

#[cfg(test)]
mod tests {
    use super::{Grant, Rights};
    use vaylix_proto::permission::{Permission, Permissions};

    const READ: Permissions = Permissions::of(&[Permission::Read]);
    const READ_WRITE: Permissions = Permissions::of(&[Permission::Read, Permission::Write]);

    fn rights(grants: &[(Permission, &str)]) -> Rights {
        let grants: Vec<Grant> =
            grants.iter().map(|(permission, pattern)| Grant::new(*permission, (*pattern).into())).collect();
        Rights::of(grants.iter())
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

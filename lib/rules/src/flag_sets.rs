//! Chooses the flag set of a request that names none.

/// The only permitted set, or else the only one under a grant of the form `PREFIX*`. Clients rely on the second case,
/// because before release 0.18 no other grant permitted a set.
pub fn default_set<S>(permitted: &[S], is_granted_literally: impl Fn(&S) -> bool) -> Option<&S> {
    if let [only] = permitted {
        return Some(only);
    }

    let mut granted = permitted.iter().filter(|set| is_granted_literally(set));
    let first = granted.next()?;
    granted.next().is_none().then_some(first)
}

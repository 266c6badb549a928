//! Tells which flags a set would leave out, and compiles only those that have changed since the last call.

use std::collections::{BTreeMap, HashMap, HashSet};

use serde_json::{Map, Value};

use crate::Invalid;
use crate::flag::{self, EVALUATORS, METADATA};
use crate::fractional::Bucketing;
use crate::set::{Room, flags_of, prepare, shared};

/// Remembers the flags of one set. It keeps a copy of each value that the set has room to read.
#[derive(Default)]
pub struct Checker {
    /// What the flags were compiled with.
    compiled_with: (Map<String, Value>, Bucketing),
    flags: HashMap<String, Checked>,
    compilations: u64,
}

struct Checked {
    value: Box<[u8]>,
    needs: Room,
    problem: Option<Invalid>,
}

impl Checker {
    /// What [`FlagSet::left_out`](crate::FlagSet::left_out) would return for a set with these entries.
    pub fn left_out(&mut self, entries: &[(&str, &[u8])], bucketing: Bucketing) -> BTreeMap<String, Invalid> {
        let mut left_out = BTreeMap::new();
        let compiled_with = (shared(entries, EVALUATORS, flag::evaluators, &mut left_out), bucketing);
        shared(entries, METADATA, flag::metadata, &mut left_out);
        if compiled_with != self.compiled_with {
            self.compiled_with = compiled_with;
            self.flags.clear();
        }
        let mut room = Room::WHOLE;
        let mut read = Vec::new();
        for (name, value) in flags_of(entries) {
            let served = room.read(value).and_then(|()| {
                read.push(name);
                let checked = self.check(name, value);
                room.take(checked.needs)?;
                checked.problem.clone().map_or(Ok(()), Err)
            });
            if let Err(problem) = served {
                left_out.insert(name.to_owned(), problem);
            }
        }
        if self.flags.len() > read.len() {
            let read: HashSet<_> = read.into_iter().collect();
            self.flags.retain(|name, _| read.contains(name.as_str()));
        }
        left_out
    }

    /// How many flags it has compiled.
    #[must_use]
    pub fn compilations(&self) -> u64 {
        self.compilations
    }

    fn check(&mut self, name: &str, value: &[u8]) -> &Checked {
        if self.flags.get(name).is_none_or(|checked| *checked.value != *value) {
            let (evaluators, bucketing) = &self.compiled_with;
            let (needs, prepared) = prepare(name, value, evaluators, *bucketing);
            self.flags
                .insert(name.to_owned(), Checked { value: value.into(), needs, problem: prepared.err() });
            self.compilations += 1;
        }
        &self.flags[name]
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::FlagSet;

    fn flag(variant: &str, rule: &str) -> String {
        format!(
            r#"{{"state":"ENABLED","variants":{{"on":"{variant}"}},"defaultVariant":"on",
                "targeting":{{"if":[{{"$ref":"{rule}"}},"on"]}}}}"#
        )
    }

    #[test]
    fn it_agrees_with_the_set_and_compiles_only_what_has_changed() {
        let rules = |name: &str| format!(r#"{{"{name}":{{"==":[1,1]}}}}"#);
        // Not all of these fit.
        let large = flag(&"x".repeat(200_000), "staff");
        let mut entries: Vec<_> = (0..20).map(|number| (format!("f{number}"), large.clone())).collect();
        entries.push((EVALUATORS.to_owned(), rules("staff")));
        let mut checker = Checker::default();
        let mut check = |entries: &[(String, String)]| {
            let entries: Vec<_> = entries.iter().map(|(name, value)| (&**name, value.as_bytes())).collect();
            let before = checker.compilations();
            let left_out = checker.left_out(&entries, Bucketing::V3);
            assert_eq!(&left_out, FlagSet::new(&entries, Bucketing::V3).left_out());
            (left_out.len(), checker.compilations() - before)
        };
        assert_eq!(check(&entries), (2, 20));
        entries[0].1 = flag("small", "staff");
        assert_eq!(check(&entries), (1, 1));
        entries[0].1 = flag("small", "others");
        assert_eq!(check(&entries), (2, 1));
        entries.remove(1);
        assert_eq!(check(&entries), (1, 0));
        entries.last_mut().unwrap().1 = rules("others");
        assert_eq!(check(&entries), (18, 19));
    }
}

//! The rule for paused flags in plans: a plan changes the flag, and keeps an operator's pause.

use serde_json::Value;
use vaylix_engine::state::StateView;
use vaylix_flags::Flag;

use super::placeholders::{Meaning, Rule};

/// What a plan does to a flag.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    /// The flag gets the wanted value, or is deleted.
    AsWanted,
    /// The flag has the wanted definition in another spelling, as after a pause and a resume.
    Equal,
    /// The flag gets this value: the wanted definition, with the mark that its pause belongs to the file.
    Marked(Vec<u8>),
    /// The flag gets this value: the wanted definition with the stored pause.
    Paused(Vec<u8>),
    /// The flag stays, because its users would no longer get the value of the pause.
    Skipped,
}

/// `wanted` is none for a deletion. Unless it is `from_file`, it is an earlier value, whose pause keeps its owner.
pub(super) fn outcome(name: &str, stored: Option<&[u8]>, wanted: Option<&[u8]>, from_file: bool) -> Outcome {
    if wanted == stored {
        return Outcome::AsWanted;
    }
    // The write refuses an invalid new flag, and an invalid stored flag has no pause.
    let Ok(new) = wanted.map(|value| Flag::parse(name, value)).transpose() else { return Outcome::AsWanted };
    let old = stored.and_then(|value| Flag::parse(name, value).ok());
    if old.as_ref().zip(new.as_ref()).is_some_and(|(old, new)| unmarked(old) == unmarked(new)) {
        return Outcome::Equal;
    }
    match (old.filter(|old| old.operators_pause().is_some()), new) {
        (Some(old), Some(new)) => keep_pause(&old, new),
        (Some(_), None) => Outcome::Skipped,
        (None, Some(new)) if from_file && new.paused_value().is_some() => mark(name, new),
        (None, _) => Outcome::AsWanted,
    }
}

/// What `given` means for a masked flag. A file has neither an operator's pause, nor the mark of its own, nor the
/// spelling that a pause leaves behind, so these do not make it a misfit.
pub(super) fn meaning(rule: &Rule<'_>, name: &str, stored: Option<&[u8]>, given: &[u8]) -> Meaning {
    let literal = rule.meaning(stored, given);
    if literal != Meaning::Misfit {
        return literal;
    }
    let Some(mut old) = stored.and_then(|value| Flag::parse(name, value).ok()) else { return literal };
    if old.operators_pause().is_some() {
        old.resume();
    }
    // A placeholder in the place of a number makes the flag invalid, but can still fit.
    let new = Flag::parse(name, given).map_or_else(|_| given.to_vec(), |flag| unmarked(&flag).into_bytes());
    rule.meaning(Some(unmarked(&old).as_bytes()), &new)
}

/// Whether `value` is a flag that an operator has paused.
pub(super) fn is_operators(name: &str, value: &[u8]) -> bool {
    Flag::parse(name, value).is_ok_and(|flag| flag.operators_pause().is_some())
}

fn unmarked(flag: &Flag) -> String {
    let mut flag = flag.clone();
    flag.unmark_paused_by_file();
    flag.to_json()
}

fn mark(name: &str, mut flag: Flag) -> Outcome {
    flag.mark_paused_by_file();
    let value = flag.to_json().into_bytes();
    // A flag at its size limit has no room for the mark.
    if Flag::parse(name, &value).is_ok() { Outcome::Marked(value) } else { Outcome::AsWanted }
}

fn keep_pause(old: &Flag, mut new: Flag) -> Outcome {
    let (Some(variant), Some(value)) = (old.paused_variant(), old.paused_value()) else {
        return Outcome::AsWanted;
    };
    // A source that tries to switch a flag off must not seem applied while users still get the feature.
    let disables = new.is_disabled_when_resumed() && !old.is_disabled_when_resumed();
    let is_off = old.variant_for("off").is_ok_and(|off| off == variant);
    if !is_off && (disables || new.paused_value().is_some_and(|own| own != value)) {
        return Outcome::Skipped;
    }
    if new.pause(variant).is_ok() && new.paused_value() == Some(value) {
        Outcome::Paused(new.to_json().into_bytes())
    } else {
        Outcome::Skipped
    }
}

/// The name of a key in its flag set, if it is in one.
pub(super) fn flag_name<'k>(root: &StateView, key: &'k [u8]) -> Option<&'k str> {
    let set = root.key_history().prefixes().deciding(key)?;
    set.rules.flags.as_ref()?;
    str::from_utf8(&key[set.prefix.len()..]).ok()
}

/// The value that the flag in `value` serves while it is paused.
pub(super) fn paused_value(name: &str, value: &[u8]) -> Option<Value> {
    Flag::parse(name, value).ok()?.paused_value()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with_rule(condition: bool) -> Vec<u8> {
        let start = r#""state":"ENABLED","variants":{"on":true,"off":false},"defaultVariant":"off""#;
        format!(r#"{{{start},"targeting":{{"if":[{condition},"on","off"]}}}}"#).into_bytes()
    }

    fn marked() -> Vec<u8> {
        let Outcome::Marked(value) = outcome("f", None, Some(&with_rule(true)), true) else {
            panic!("the rule of a file is not marked");
        };
        value
    }

    #[test]
    fn a_file_can_change_and_delete_its_own_rule() {
        let stored = marked();
        assert_eq!(outcome("f", Some(&stored), Some(&with_rule(true)), true), Outcome::Equal);
        assert_eq!(outcome("f", Some(&stored), Some(&with_rule(false)), true), Outcome::AsWanted);
        assert_eq!(outcome("f", Some(&stored), None, true), Outcome::AsWanted);
    }

    #[test]
    fn every_other_pause_belongs_to_the_operator() {
        let mut paused = Flag::parse("f", &marked()).unwrap();
        paused.pause("on").unwrap();
        let paused_by_0_14 = String::from_utf8(marked()).unwrap().replace(r#"[true,"on""#, r#"[true,"off""#);
        for stored in [with_rule(true), paused.to_json().into_bytes(), paused_by_0_14.into_bytes()] {
            let changed = outcome("f", Some(&stored), Some(&with_rule(false)), true);
            assert!(matches!(changed, Outcome::Paused(_)), "{changed:?}");
            assert_eq!(outcome("f", Some(&stored), None, true), Outcome::Skipped);
        }
        assert_eq!(outcome("f", None, Some(&with_rule(true)), false), Outcome::AsWanted, "a restored pause");
    }
}

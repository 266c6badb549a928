//! Finds patterns and conditions that are valid, but probably not what their author meant.

use std::collections::BTreeSet;

use super::model::Condition;

/// YAML joins two items of a list with a space if a comma is missing, or if the second line is indented further.
pub(super) fn joined_items(item: &str) -> Option<&'static str> {
    (item.contains(char::is_whitespace) || item.contains("*,")).then_some(
        "an item contains a space or a comma; check for a missing comma, misplaced quotes, or a line that is \
         indented too far",
    )
}

pub(super) fn negation(pattern: &str) -> Option<&'static str> {
    pattern.starts_with('!').then_some("a leading ! excludes nothing; it matches a literal !")
}

/// The warnings for the conditions of one trust rule.
pub(crate) fn of_conditions(conditions: &BTreeSet<Condition>) -> BTreeSet<&'static str> {
    let mut slips = BTreeSet::new();
    for condition @ Condition { claim, value } in conditions {
        if value.strip_suffix('*').unwrap_or(value).contains('*') {
            slips.insert("only a final * is a wildcard; any other matches a literal *");
        }
        if contains_condition(value) {
            slips.insert(
                "a value contains a space and NAME=, so that claim is not tested; check for a missing comma, \
                 misplaced quotes, or a line that is indented too far",
            );
        }
        if claim.starts_with('!') || claim.ends_with('!') || value.starts_with('!') {
            slips.insert("a condition cannot be negated; the ! is part of the claim or the value");
        }
        if conditions.iter().any(|other| condition.excludes(other)) {
            slips.insert(
                "a token must satisfy all conditions, but one claim has two values; use a rule for each value",
            );
        }
    }
    slips
}

/// A comma before the `=` belongs to an LDAP name, such as `CN=Shop Devs,OU=Groups`.
fn contains_condition(value: &str) -> bool {
    let mut later_words = value.split_whitespace().skip(1);
    later_words.any(|word| word.split_once('=').is_some_and(|(claim, _)| !claim.contains(',')))
}

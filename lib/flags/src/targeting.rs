//! Pauses a flag, and lists, adds, changes and removes its rules.
//!
//! The rules are the conditions of the `if` that is the targeting, and of each `if` in its last branch. A pause
//! is one more `if` around them, whose condition is `true`. So a paused flag is plain flagd, and all
//! providers give its variant. A file can have the same rule. It then belongs to the file, which a mark in
//! the metadata records. A pause without that mark belongs to the operator.

use serde_json::{Value, json};

use crate::context::TARGETING_KEY;
use crate::edit::{shares, variant_name};
use crate::flag::{Flag, State};
use crate::rule::{self, operation};
use crate::{Invalid, operators, refuse};

/// The metadata of a flag that is enabled only for its pause. A disabled flag gives the application's default.
const DISABLED_WHEN_RESUMED: &str = "disabledWhenResumed";

/// The metadata of a flag whose pause came from a file. Its value is the variant, because release 0.14 keeps the mark
/// when an operator pauses the flag at another variant.
const PAUSED_BY_FILE: &str = "pausedByFile";

/// A comparison of one property of the context.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Condition {
    /// A dot in the name nests.
    pub property: String,
    /// What it must be.
    pub test: Test,
}

/// What a property must be.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Test {
    /// This string, number or boolean.
    Equals(Value),
    /// One of these.
    OneOf(Vec<Value>),
    /// A string with this start.
    StartsWith(String),
    /// A string with this end.
    EndsWith(String),
    /// A semantic version that has a relation, such as `>=`, to this one.
    Version {
        /// One of `= != < <= > >= ^ ~`.
        comparison: String,
        /// The other version.
        version: String,
    },
}

/// A rule of a flag. The first one whose condition holds decides.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rule {
    /// In JsonLogic.
    pub condition: Value,
    /// The name of a variant, or JsonLogic that gives one.
    pub result: Value,
}

/// A change to a rule, or a new rule. An existing rule keeps each part that is `None`.
#[derive(Clone, Copy, Debug, Default)]
pub struct RuleChange<'a> {
    /// The current position of the rule, starting at 1. `None` adds a rule.
    pub rule: Option<usize>,
    /// The users whom the rule applies to.
    pub condition: Option<&'a Condition>,
    /// A variant, and the percentage of those users who get it.
    pub share: Option<(&'a str, f64)>,
    /// The position after the change. By default, a new rule is the last.
    pub position: Option<usize>,
}

impl Rule {
    /// Its condition, if that is a single comparison.
    #[must_use]
    pub fn comparison(&self) -> Option<Condition> {
        let (operator, [variable, rest @ ..]) = operation(&self.condition)? else { return None };
        let ("var", [Value::String(property)]) = operation(variable)? else { return None };
        let test = match (operator, rest) {
            ("==" | "===", [value]) if is_scalar(value) => Test::Equals(value.clone()),
            ("in", [Value::Array(values)]) if values.iter().all(is_scalar) => Test::OneOf(values.clone()),
            ("starts_with", [Value::String(start)]) => Test::StartsWith(start.clone()),
            ("ends_with", [Value::String(end)]) => Test::EndsWith(end.clone()),
            ("sem_ver", [Value::String(comparison), Value::String(version)]) => {
                Test::Version { comparison: comparison.clone(), version: version.clone() }
            }
            _ => return None,
        };
        Some(Condition { property: property.clone(), test })
    }

    /// The variant that it gives, unless that is computed.
    #[must_use]
    pub fn variant(&self) -> Option<String> {
        variant_name(&self.result)
    }
}

impl Condition {
    fn to_json(&self) -> Result<Value, Invalid> {
        if self.property.is_empty() {
            refuse!("a rule requires a property name");
        }
        let property = json!({ "var": self.property });
        let condition = match &self.test {
            // `==` lets the id 7 match "7". Providers disagree on whether a missing property is `==` to these.
            Test::Equals(value) if value.is_boolean() || value.as_f64() == Some(0.0) || value == "" => {
                json!({ "===": [property, value] })
            }
            // Providers compare numbers as floats, which have no room for such an id.
            Test::Equals(value)
                if value
                    .as_u64()
                    .or(value.as_i64().map(i64::unsigned_abs))
                    .is_some_and(|id| id >= 1 << f64::MANTISSA_DIGITS) =>
            {
                json!({ "==": [property, value.to_string()] })
            }
            Test::Equals(value) if is_scalar(value) => json!({ "==": [property, value] }),
            Test::OneOf(values) if !values.is_empty() && values.iter().all(is_scalar) => {
                json!({ "in": [property, values] })
            }
            Test::Equals(_) | Test::OneOf(_) => {
                refuse!("a rule can compare only strings, numbers or booleans")
            }
            Test::StartsWith(text) | Test::EndsWith(text) if text.is_empty() => {
                refuse!("the prefix or suffix must not be empty, because it would match every string")
            }
            Test::StartsWith(start) => json!({ "starts_with": [property, start] }),
            Test::EndsWith(end) => json!({ "ends_with": [property, end] }),
            // Java's provider matches no version that lacks its minor or patch number.
            Test::Version { comparison, version } => {
                let complete =
                    operators::version(version).map_or_else(|| version.clone(), |read| read.to_string());
                json!({ "sem_ver": [property, comparison, complete] })
            }
        };
        rule::check(&condition).map(|()| condition)
    }
}

/// Removes the rule at a position, which counts from 1.
fn take_rule(rules: &mut Vec<Rule>, position: usize) -> Result<Rule, Invalid> {
    if !(1..=rules.len()).contains(&position) {
        refuse!("the flag has no rule {position}; its rule count is {}", rules.len());
    }
    Ok(rules.remove(position - 1))
}

/// Whether a `fractional` hashes the targeting key. Another property, such as the company, can be the same for all
/// users who match a rule, so that a percentage would select all of them or none.
fn splits_by_user(split: &Value) -> bool {
    let hashed = &split["fractional"][0];
    let user = json!({ "var": TARGETING_KEY });
    hashed.is_array()
        || *hashed == user
        || hashed["cat"].as_array().is_some_and(|parts| parts.contains(&user))
}

/// The variant that has 100% of a `fractional`, if users without a targeting key get the default variant instead.
fn sole_variant(split: &Value) -> Option<String> {
    let hashed = &split["fractional"][0];
    let needs_key = hashed.is_array() || hashed["var"] == TARGETING_KEY;
    let mut served = shares(split)?.into_iter().filter(|(_, share)| *share > 0.0);
    let (variant, _) = served.next()?;
    (needs_key && served.next().is_none()).then_some(variant)
}

fn is_scalar(value: &Value) -> bool {
    matches!(value, Value::String(_) | Value::Number(_) | Value::Bool(_))
}

impl Flag {
    /// The variant that all users get while it is paused.
    #[must_use]
    pub fn paused_variant(&self) -> Option<&str> {
        self.split_pause().0
    }

    /// The value that all users get while it is paused. A disabled flag gives none.
    #[must_use]
    pub fn paused_value(&self) -> Option<Value> {
        self.check_enabled().ok()?;
        let variant = self.paused_variant()?;
        let mut variants: serde_json::Map<_, _> =
            serde_json::from_str(self.definition.variants.get()).ok()?;
        variants.remove(variant)
    }

    /// The value that all users get because an operator has paused it.
    #[must_use]
    pub fn operators_pause(&self) -> Option<Value> {
        if self.is_paused_by_file() { None } else { self.paused_value() }
    }

    /// Whether it needs the shared rules of its set to be served, also while it is paused.
    #[must_use]
    pub fn refers_to_shared_rules(&self) -> bool {
        self.definition.targeting.as_ref().is_some_and(rule::has_reference)
    }

    /// Whether it has a pause that came from a file, so that a later file may change it.
    #[must_use]
    pub fn is_paused_by_file(&self) -> bool {
        let marked = self.definition.metadata.get(PAUSED_BY_FILE).and_then(Value::as_str);
        marked.is_some() && marked == self.paused_variant()
    }

    /// Records that its pause came from a file. A flag without a pause stays as it is.
    pub fn mark_paused_by_file(&mut self) {
        if let Some(variant) = self.paused_variant().map(Value::from) {
            self.definition.metadata.insert(PAUSED_BY_FILE.to_owned(), variant);
        }
    }

    /// Removes the record that its pause came from a file.
    pub fn unmark_paused_by_file(&mut self) {
        self.definition.metadata.remove(PAUSED_BY_FILE);
    }

    /// Gives all users this variant, and keeps the targeting and the default variant. The pause is the operator's.
    ///
    /// # Errors
    /// When the flag has no such variant.
    pub fn pause(&mut self, variant: &str) -> Result<(), Invalid> {
        let variant = self.variant_for(variant)?;
        self.unmark_paused_by_file();
        if self.is_disabled_when_resumed() {
            self.definition.metadata.insert(DISABLED_WHEN_RESUMED.to_owned(), true.into());
        } else {
            self.definition.metadata.remove(DISABLED_WHEN_RESUMED);
        }
        self.definition.state = State::Enabled;
        self.set_targeting(Some(variant), self.split_pause().1.clone());
        Ok(())
    }

    /// Ends a pause. A flag without one stays as it is.
    pub fn resume(&mut self) {
        self.unmark_paused_by_file();
        if self.is_disabled_when_resumed() {
            self.definition.state = State::Disabled;
        }
        self.definition.metadata.remove(DISABLED_WHEN_RESUMED);
        self.set_targeting(None, self.split_pause().1.clone());
    }

    /// Whether it is disabled, or will be at the end of its pause.
    #[must_use]
    pub fn is_disabled_when_resumed(&self) -> bool {
        !self.is_enabled()
            || self.paused_variant().is_some() && self.definition.metadata.contains_key(DISABLED_WHEN_RESUMED)
    }

    /// Its rules in order, also while it is paused.
    #[must_use]
    pub fn rules(&self) -> Vec<Rule> {
        self.split_rules().0
    }

    /// What the users get for whom no rule decides, in JsonLogic; none if that is the default variant or a
    /// [rollout](Self::rollout).
    #[must_use]
    pub fn other_targeting(&self) -> Option<&Value> {
        let rest = self.split_rules().1;
        (!rest.is_null() && self.rollout().is_empty()).then_some(rest)
    }

    /// The variant that the [other targeting](Self::other_targeting) names, unless it computes one.
    #[must_use]
    pub fn other_variant(&self) -> Option<String> {
        variant_name(self.other_targeting()?)
    }

    /// Gives a variant to the users that meet a condition. `position` counts from 1; without one, the rule
    /// becomes the last. A rule that the flag has already moves there, or stays where it is.
    ///
    /// # Errors
    /// When the flag is disabled, has no such variant or position, or the condition is invalid.
    pub fn add_rule(
        &mut self,
        condition: &Condition,
        variant: &str,
        position: Option<usize>,
    ) -> Result<(), Invalid> {
        self.check_enabled()?;
        let new = Rule { condition: condition.to_json()?, result: self.variant_for(variant)?.into() };
        self.insert_rule(self.rules(), new, position)
    }

    /// Adds or changes a rule, and returns it. A rising percentage drops no user. The default variant stays as it
    /// is, because it also applies to users outside the rule.
    ///
    /// # Errors
    /// As for [`add_rule`](Self::add_rule), and when a percentage would replace more than a split of two variants.
    pub fn set_rule(&mut self, change: RuleChange<'_>) -> Result<Rule, Invalid> {
        self.check_enabled()?;
        let mut rules = self.rules();
        let mut rule = match change.rule {
            Some(position) => take_rule(&mut rules, position)?,
            None if change.condition.is_some() && change.share.is_some() => {
                Rule { condition: Value::Null, result: Value::Null }
            }
            None => refuse!("a new rule requires a condition and a percentage"),
        };

        if let Some(condition) = change.condition {
            rule.condition = condition.to_json()?;
        }
        if let Some((variant, percent)) = change.share {
            rule.result = self.result_with_share(&rule, &self.variant_for(variant)?, percent)?;
        }

        self.insert_rule(rules, rule.clone(), change.position.or(change.rule))?;
        Ok(rule)
    }

    fn result_with_share(&self, rule: &Rule, variant: &str, percent: f64) -> Result<Value, Invalid> {
        let (rules, rest) = self.split_rules();
        let served = rule.variant();
        let is_same_pair = |split: &&Value| {
            let shares = shares(split).unwrap_or_default();
            let has = |wanted: &str| shares.iter().any(|(name, _)| name == wanted);
            splits_by_user(split) && shares.len() == 2 && has(variant) && served.as_deref().is_none_or(has)
        };

        let present = match operation(&rule.result) {
            Some(("fractional", _)) => &rule.result,
            Some(_) => refuse!("the rule computes its variant: edit the flag's key directly"),
            // A split would leave out users who have no targeting key.
            None if percent == 100.0 => return Ok(variant.into()),
            // A new split continues the one that has decided for these users, so that they keep their buckets.
            None => {
                let earlier = rules.iter().filter(|other| other.condition == rule.condition);
                earlier.map(|other| &other.result).chain([rest]).find(is_same_pair).unwrap_or(&rule.result)
            }
        };
        let (split, _) = self.two_way_split(present, variant, percent)?;

        // Users without a targeting key must not keep a withdrawn variant because it is the default.
        let withdraws = percent == 0.0 || self.variant_for("off").is_ok_and(|off| off == variant);
        let sole = sole_variant(&split).filter(|sole| withdraws && self.default_variant() != Some(sole));
        Ok(sole.map_or(split, Value::from))
    }

    /// Changes the default variant. A rule that serves the previous one to 100% keeps serving it to all its users.
    pub(crate) fn set_default_variant(&mut self, variant: Option<String>) {
        let previous = std::mem::replace(&mut self.definition.default_variant, variant);
        let Some(previous) = previous.filter(|previous| self.default_variant() != Some(previous)) else {
            return;
        };

        let mut rules = self.rules();
        for rule in &mut rules {
            if sole_variant(&rule.result).as_ref() == Some(&previous) {
                rule.result = previous.as_str().into();
            }
        }
        if rules != self.rules() {
            self.set_rules(rules);
        }
    }

    /// Replaces the flag's rules with `rules` and `new`.
    fn insert_rule(
        &mut self,
        mut rules: Vec<Rule>,
        new: Rule,
        position: Option<usize>,
    ) -> Result<(), Invalid> {
        if position.is_none() && rules.contains(&new) {
            return Ok(());
        }
        rules.retain(|rule| *rule != new);
        let last = rules.len() + 1;
        let position = position.unwrap_or(last);
        if !(1..=last).contains(&position) {
            refuse!("the rule position must be from 1 to {last}");
        }
        if let Some(at) = rules[..position - 1].iter().position(|rule| rule.condition == new.condition) {
            refuse!(
                "rule {} has the same condition, so the new rule would never apply: change or remove the existing rule first",
                at + 1
            );
        }
        rules.insert(position - 1, new);
        self.set_rules(rules);
        Ok(())
    }

    /// Removes the rule at a position, which counts from 1.
    ///
    /// # Errors
    /// When there is none.
    pub fn remove_rule(&mut self, position: usize) -> Result<(), Invalid> {
        let mut rules = self.rules();
        take_rule(&mut rules, position)?;
        self.set_rules(rules);
        Ok(())
    }

    /// The variant of a pause, and the targeting without the pause; null if there is none.
    fn split_pause(&self) -> (Option<&str>, &Value) {
        let targeting = self.definition.targeting.as_ref().unwrap_or(&Value::Null);
        match operation(targeting) {
            Some(("if", [Value::Bool(true), Value::String(variant), kept])) => (Some(variant), kept),
            _ => (None, targeting),
        }
    }

    /// The rules, and what follows them.
    fn split_rules(&self) -> (Vec<Rule>, &Value) {
        let mut rules = Vec::new();
        let mut rest = self.split_pause().1;
        while let Some(arguments) = rest.get("if").and_then(Value::as_array) {
            let (pairs, last) = arguments.as_chunks();
            rules.extend(pairs.iter().cloned().map(|[condition, result]| Rule { condition, result }));
            rest = last.first().unwrap_or(&Value::Null);
        }
        (rules, rest)
    }

    fn set_rules(&mut self, rules: Vec<Rule>) {
        let rest = self.split_rules().1.clone();
        let targeting = if rules.is_empty() {
            rest
        } else {
            let pairs = rules.into_iter().flat_map(|rule| [rule.condition, rule.result]);
            json!({ "if": Vec::from_iter(pairs.chain([rest])) })
        };
        self.set_targeting(self.paused_variant().map(str::to_owned), targeting);
    }

    fn set_targeting(&mut self, paused_variant: Option<String>, targeting: Value) {
        self.definition.targeting = match paused_variant {
            Some(variant) => Some(json!({ "if": [true, variant, targeting] })),
            None if targeting.is_object() => Some(targeting),
            None => {
                // Targeting must be an operation, and a variant for all users is the default.
                if let Some(variant) = variant_name(&targeting) {
                    self.definition.default_variant = Some(variant);
                }
                None
            }
        };
    }
}

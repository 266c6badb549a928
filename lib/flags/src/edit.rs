//! Creates and switches a flag, and rolls it out.

use serde_json::{Value, json};

use crate::flag::{Flag, State};
use crate::rule::{fractions, is_branch, operation};
use crate::{Invalid, refuse};

/// A rollout has steps of a thousandth of a percent.
const STEPS_PER_PERCENT: u32 = 1000;

/// A new flag with these names and JSON values of variants; without any, `on` and `off`. Its default is the
/// first variant unless one is named, and `off` without variants.
///
/// # Errors
/// When the flag would be invalid.
pub fn create(name: &str, variants: &[(&str, &str)], default: Option<&str>) -> Result<Flag, Invalid> {
    let default = default.or(variants.first().map(|(first, _)| *first)).unwrap_or("off");
    let variants = if variants.is_empty() { &[("on", "true"), ("off", "false")] } else { variants };
    let mut members = std::collections::BTreeSet::new();
    let mut listed = Vec::new();
    for (variant, value) in variants {
        if !members.insert(variant) {
            refuse!("variant {variant:?} is given twice");
        }
        if let Err(error) = serde_json::from_str::<Value>(value) {
            refuse!("the value of variant {variant:?} is no JSON: {error}");
        }
        listed.push(format!("{}:{value}", json!(variant)));
    }
    let (listed, default) = (listed.join(","), json!(default));
    let text = format!(r#"{{"state":"ENABLED","variants":{{{listed}}},"defaultVariant":{default}}}"#);
    Flag::parse(name, text.as_bytes())
}

impl Flag {
    /// Gives all users this variant, and removes the targeting. `DISABLED` would not do for `off`: it gives the
    /// application's default, which may be `true`.
    ///
    /// # Errors
    /// When the flag has no such variant.
    pub fn switch(&mut self, variant: &str) -> Result<(), Invalid> {
        self.definition.default_variant = Some(self.variant_for(variant)?);
        (self.definition.state, self.definition.targeting) = (State::Enabled, None);
        Ok(())
    }

    /// Gives a variant to a percentage of the users. It changes the `fractional` of the targeting, or adds one
    /// for the users that no other rule decides. The variants keep their order, so a rising percentage drops no
    /// user.
    ///
    /// # Errors
    /// When the flag has no such variant, or a rule of which the meant part is not evident.
    pub fn roll_out(&mut self, variant: &str, percent: f64) -> Result<(), Invalid> {
        let (variant, (weight, rest)) = (self.variant_for(variant)?, weights(percent)?);
        let mut targeting = self.definition.targeting.clone().unwrap_or_default();
        let mut found = Vec::new();
        find_splits(&targeting, "", &mut found);
        let place = match &*found {
            [] => last_branch(&mut targeting),
            [path] => targeting.pointer_mut(path),
            _ => refuse!("the targeting has more than one fractional: edit the flag's key"),
        };
        let Some(place) = place else {
            refuse!("the targeting is neither an if nor a fractional: edit the flag's key");
        };
        let (hashed, old) = match operation(place) {
            Some((_, arguments)) => arguments.split_at(arguments.len() - fractions(arguments).len()),
            None => Default::default(),
        };
        let names: Option<Vec<_>> = old.iter().map(|fraction| variant_name(fraction.get(0)?)).collect();
        let Some(names) = names.filter(|names| names.iter().filter(|name| **name != variant).count() <= 1)
        else {
            refuse!("the fractional is not between {variant:?} and one other variant: edit the flag's key");
        };
        if names.len() > 2 {
            refuse!("the fractional has more than two parts: edit the flag's key");
        }
        let default = self.default_variant().map(str::to_owned);
        let only_other = self.variants().filter(|name| *name != variant).map(str::to_owned);
        let only_other = only_other.filter(|_| self.variants.len() == 2);
        let others =
            names.iter().cloned().chain(variant_name(place)).chain(default.clone()).chain(only_other);
        let Some(other) = others.into_iter().find(|name| *name != variant) else {
            refuse!("no variant is evident for the other users: first switch the flag to theirs");
        };
        let mut new = [json!([variant, weight]), json!([other, rest])];
        if names.first() == Some(&other) {
            new.reverse();
        }
        *place = json!({ "fractional": ([hashed, &new].concat()) });
        if found.is_empty() && default.as_ref() == Some(&variant) {
            // Users without a targeting key get the default.
            self.definition.default_variant = Some(other);
        }
        (self.definition.state, self.definition.targeting) = (State::Enabled, Some(targeting));
        Ok(())
    }

    /// The variants of its one `fractional` with their percentages; empty without one, and for computed ones.
    #[must_use]
    pub fn rollout(&self) -> Vec<(String, f64)> {
        let shares = || {
            let (targeting, mut found) = (self.definition.targeting.as_ref()?, Vec::new());
            find_splits(targeting, "", &mut found);
            let [path] = &*found else { return None };
            let share = |fraction: &Value| {
                Some((variant_name(fraction.get(0)?)?, fraction.get(1).map_or(Some(1.0), Value::as_f64)?))
            };
            let (_, arguments) = operation(targeting.pointer(path)?)?;
            fractions(arguments).iter().map(share).collect::<Option<Vec<_>>>()
        };
        let shares = shares().unwrap_or_default();
        let sum: f64 = shares.iter().map(|(_, weight)| weight).sum();
        shares.into_iter().map(|(variant, weight)| (variant, weight * 100.0 / sum)).collect()
    }

    /// Whether it has targeting besides its [rollout](Self::rollout).
    #[must_use]
    pub fn has_rules(&self) -> bool {
        let is_split =
            |targeting: &Value| targeting.get("fractional").is_some() && !self.rollout().is_empty();
        self.definition.targeting.as_ref().is_some_and(|targeting| !is_split(targeting))
    }

    /// The variant of this name. Without one, `on` and `off` mean the only variant that is `true` or `false`.
    fn variant_for(&self, wanted: &str) -> Result<String, Invalid> {
        if self.variants.contains_key(wanted) {
            return Ok(wanted.to_owned());
        }
        let is_meant = |value: &str| matches!((wanted, value), ("on", "true") | ("off", "false"));
        match *self.variants.iter().filter(|(_, value)| is_meant(value.get())).collect::<Vec<_>>() {
            [(name, _)] => Ok(name.clone()),
            _ => {
                let names = self.variants().collect::<Vec<_>>().join(", ");
                refuse!("the flag has no variant {wanted:?}; choose one of: {names}")
            }
        }
    }
}

/// The weights of a percentage and of the rest: whole percentages if they are exact.
fn weights(percent: f64) -> Result<(u32, u32), Invalid> {
    let steps = percent * f64::from(STEPS_PER_PERCENT);
    if !(0.0..=100.0).contains(&percent) || (steps - steps.round()).abs() > 1e-6 {
        refuse!("a percentage is from 0 to 100, with at most three decimals");
    }
    #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "it is from 0 to 100,000")]
    let steps = steps.round() as u32;
    let unit = if steps.is_multiple_of(STEPS_PER_PERCENT) { STEPS_PER_PERCENT } else { 1 };
    Ok((steps / unit, (100 * STEPS_PER_PERCENT - steps) / unit))
}

fn variant_name(literal: &Value) -> Option<String> {
    match literal {
        Value::String(name) => Some(name.clone()),
        Value::Bool(_) | Value::Number(_) => Some(literal.to_string()),
        _ => None,
    }
}

/// Collects the JSON pointers of each `fractional` that gives the result of a rule.
fn find_splits(rule: &Value, path: &str, found: &mut Vec<String>) {
    if rule.get("fractional").is_some() {
        found.push(path.to_owned());
    }
    let arguments = rule.get("if").and_then(Value::as_array).map(Vec::as_slice).unwrap_or_default();
    for (at, branch) in arguments.iter().enumerate().filter(|(at, _)| is_branch(*at, arguments.len())) {
        find_splits(branch, &format!("{path}/if/{at}"), found);
    }
}

/// The literal that a rule gives when none of its conditions holds.
fn last_branch(rule: &mut Value) -> Option<&mut Value> {
    if !rule.is_object() {
        return Some(rule);
    }
    let arguments = rule.get_mut("if")?.as_array_mut()?;
    if arguments.len().is_multiple_of(2) {
        arguments.push(Value::Null);
    }
    last_branch(arguments.last_mut()?)
}

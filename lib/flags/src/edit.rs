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
            refuse!("variant {variant:?} is specified twice");
        }
        if let Err(error) = serde_json::from_str::<serde::de::IgnoredAny>(value) {
            refuse!("the value of variant {variant:?} is invalid JSON: {error}");
        }
        listed.push(format!("{}:{value}", json!(variant)));
    }
    let (listed, default) = (listed.join(","), json!(default));
    let text = format!(r#"{{"state":"ENABLED","variants":{{{listed}}},"defaultVariant":{default}}}"#);
    Flag::parse(name, text.as_bytes())
}

impl Flag {
    /// Gives all users this variant: enables the flag, and removes its targeting. `DISABLED` would not do for
    /// `off`: it gives the application's default, which may be `true`.
    ///
    /// # Errors
    /// When the flag has no such variant.
    pub fn switch(&mut self, variant: &str) -> Result<(), Invalid> {
        let variant = self.variant_for(variant)?;
        self.resume();
        self.definition.default_variant = Some(variant);
        (self.definition.state, self.definition.targeting) = (State::Enabled, None);
        Ok(())
    }

    /// Sets the description. An empty text removes it.
    pub fn describe(&mut self, text: &str) {
        self.definition.description = (!text.is_empty()).then(|| text.to_owned());
    }

    /// Gives a variant to a percentage of the users that no other rule decides. The variants keep their order, so
    /// a rising percentage drops no user.
    ///
    /// Users without a targeting key get the default variant. At 0 and 100 that becomes the variant of all other
    /// users. In between it becomes `off`, or else is not the variant that is rolled out.
    ///
    /// # Errors
    /// When the flag is disabled, has no such variant, or has a rule of which the meant part is not evident.
    pub fn roll_out(&mut self, variant: &str, percent: f64) -> Result<(), Invalid> {
        let (variant, (weight, rest)) = (self.variant_for(variant)?, weights(percent)?);
        self.check_enabled()?;
        let mut targeting = self.definition.targeting.clone().unwrap_or_default();
        let place = rollout_place(&mut targeting)?;
        let (split, other) = self.two_way_split(place, &variant, percent)?;
        *place = split;
        let default = self.default_variant().map(str::to_owned);
        let is_off = self.variant_for("off").is_ok_and(|off| off == variant);
        let default = match (weight, rest) {
            (0, _) => Some(other),
            (_, 0) => Some(variant),
            _ if is_off => Some(variant),
            _ if default == Some(variant) => Some(other),
            _ => default,
        };
        self.definition.targeting = Some(targeting);
        self.set_default_variant(default);
        Ok(())
    }

    /// The `fractional` that replaces `present` to serve a variant to a percentage, and the variant of the rest.
    /// It hashes the same value and keeps the order of the variants, so that users keep their buckets.
    pub(crate) fn two_way_split(
        &self,
        present: &Value,
        variant: &str,
        percent: f64,
    ) -> Result<(Value, String), Invalid> {
        let (weight, rest) = weights(percent)?;
        let (hashed, old) = hashed_and_fractions(present);
        let names: Option<Vec<_>> = old.iter().map(|fraction| variant_name(fraction.get(0)?)).collect();
        let is_pair = |names: &Vec<String>| {
            names.len() < 2 || names.len() == 2 && names.iter().any(|name| name == variant)
        };
        let Some(names) = names.filter(is_pair) else {
            refuse!(
                "the existing fractional rule is not a split between {variant:?} and one other variant: edit \
                 the flag's key directly"
            );
        };
        let default = self.default_variant().map(str::to_owned);
        let pair = self.variants().map(str::to_owned).filter(|_| self.variants.len() == 2);
        let others = names
            .iter()
            .cloned()
            .chain(variant_name(present))
            .chain(self.other_variant())
            .chain(default)
            .chain(pair);
        let Some(other) = others.into_iter().find(|name| name != variant) else {
            refuse!(
                "cannot determine which variant the remaining users should receive: first switch the flag to that variant"
            );
        };
        let mut new = [json!([variant, weight]), json!([other, rest])];
        if names.first() == Some(&other) {
            new.reverse();
        }
        Ok((json!({ "fractional": ([hashed, &new].concat()) }), other))
    }

    /// Checks that a request for "the rollout" can only mean the users who match no rule.
    ///
    /// # Errors
    /// When only rules serve percentages. Either guess could turn the flag on or off for the wrong users.
    pub fn check_rollout_is_unambiguous(&self) -> Result<(), Invalid> {
        let mut targeting = self.definition.targeting.clone().unwrap_or_default();
        if has_split(&targeting) && operation(last_branch(&mut targeting)).is_none() {
            let at = self.rules().iter().position(|rule| has_split(&rule.result)).unwrap_or(0);
            refuse!(
                "the flag's rollout is nested under a condition: use `vaylixctl flag rollout` with --rule {} to \
                 change that percentage, or with --others for the users who match no rule",
                at + 1
            );
        }
        Ok(())
    }

    /// Divides the users that no other rule decides among variants. Those of the present rollout keep their
    /// order, so that few users move. The default variant changes only if it gets no users.
    ///
    /// # Errors
    /// As for [`roll_out`](Self::roll_out), and unless the percentages add up to 100.
    pub fn split(&mut self, shares: &[(&str, f64)]) -> Result<(), Invalid> {
        self.check_enabled()?;
        let mut parts: Vec<(String, u32)> = Vec::new();
        for (variant, percent) in shares {
            let variant = self.variant_for(variant)?;
            if parts.iter().any(|(earlier, _)| *earlier == variant) {
                refuse!("variant {variant:?} is specified twice");
            }
            parts.push((variant, steps(*percent)?));
        }
        if parts.iter().map(|(_, steps)| u64::from(*steps)).sum::<u64>() != u64::from(100 * STEPS_PER_PERCENT)
        {
            refuse!("the percentages must add up to 100");
        }
        let is_whole = parts.iter().all(|(_, steps)| steps.is_multiple_of(STEPS_PER_PERCENT));
        let unit = if is_whole { STEPS_PER_PERCENT } else { 1 };

        let mut targeting = self.definition.targeting.clone().unwrap_or_default();
        let place = rollout_place(&mut targeting)?;
        let (hashed, old) = hashed_and_fractions(place);
        let order = Vec::from_iter(old.iter().filter_map(|fraction| variant_name(fraction.get(0)?)));
        parts.sort_by_key(|(variant, _)| order.iter().position(|old| old == variant).unwrap_or(usize::MAX));
        let mut arguments = hashed.to_vec();
        arguments.extend(parts.iter().map(|(variant, steps)| json!([variant, steps / unit])));
        *place = json!({ "fractional": arguments });
        self.definition.targeting = Some(targeting);
        if !parts.iter().any(|(variant, steps)| self.default_variant() == Some(variant) && *steps > 0) {
            let largest = parts.into_iter().max_by_key(|(_, steps)| *steps);
            self.set_default_variant(largest.map(|(variant, _)| variant));
        }
        Ok(())
    }

    /// The variants and percentages of the users that no other rule decides. Empty if these users get one
    /// variant, or if variants or weights are computed.
    #[must_use]
    pub fn rollout(&self) -> Vec<(String, f64)> {
        let mut targeting = self.definition.targeting.clone().unwrap_or_default();
        shares(last_branch(&mut targeting)).unwrap_or_default()
    }

    /// Whether it has targeting besides its [rollout](Self::rollout).
    #[must_use]
    pub fn has_rules(&self) -> bool {
        let is_split =
            |targeting: &Value| targeting.get("fractional").is_some() && !self.rollout().is_empty();
        self.definition.targeting.as_ref().is_some_and(|targeting| !is_split(targeting))
    }

    /// Refuses an edit that would have no effect.
    pub(crate) fn check_enabled(&self) -> Result<(), Invalid> {
        if !self.is_enabled() {
            refuse!("the flag is disabled: first set its state to ENABLED, or switch it off");
        }
        Ok(())
    }

    /// The variant of this name. Without one, `on` and `off` mean the only variant that is `true` or `false`.
    ///
    /// # Errors
    /// When there is none.
    pub fn variant_for(&self, wanted: &str) -> Result<String, Invalid> {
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

/// The variants and percentages of a `fractional`; none if they depend on the context.
pub(crate) fn shares(rule: &Value) -> Option<Vec<(String, f64)>> {
    let ("fractional", arguments @ [first, ..]) = operation(rule)? else { return None };
    // With a constant to hash, all users get the same result. A computed list counts as one more share.
    if !first.is_array() && (!first.is_object() || can_give_list(first)) {
        return None;
    }
    let share = |fraction: &Value| {
        Some((variant_name(fraction.get(0)?)?, fraction.get(1).map_or(Some(1.0), Value::as_f64)?))
    };
    let shares = fractions(arguments).iter().map(share).collect::<Option<Vec<_>>>()?;
    let sum: f64 = shares.iter().map(|(_, weight)| weight).sum();
    Some(shares.into_iter().map(|(variant, weight)| (variant, weight * 100.0 / sum)).collect())
}

fn can_give_list(rule: &Value) -> bool {
    match operation(rule) {
        Some(("if" | "and" | "or", arguments)) => arguments.iter().any(can_give_list),
        Some((operator, _)) => matches!(operator, "merge" | "map" | "filter"),
        None => rule.is_array(),
    }
}

/// The part of the targeting that a rollout replaces: a `fractional`, or no operation.
fn rollout_place(targeting: &mut Value) -> Result<&mut Value, Invalid> {
    let place = last_branch(targeting);
    match operation(place) {
        Some(("fractional", _)) | None => {}
        Some(_) => {
            refuse!("the targeting is neither an `if` nor a `fractional` rule: edit the flag's key directly")
        }
    }
    Ok(place)
}

/// The arguments of a `fractional`: at most one that is hashed, and the rest. Empty for a literal.
fn hashed_and_fractions(rule: &Value) -> (&[Value], &[Value]) {
    let (_, arguments) = operation(rule).unwrap_or_default();
    arguments.split_at(arguments.len() - fractions(arguments).len())
}

/// A percentage in thousandths of a percent.
fn steps(percent: f64) -> Result<u32, Invalid> {
    let steps = percent * f64::from(STEPS_PER_PERCENT);
    if !(0.0..=100.0).contains(&percent) || (steps - steps.round()).abs() > 1e-6 {
        refuse!("a percentage must be from 0 to 100, with at most three decimal places");
    }
    #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "it is from 0 to 100,000")]
    Ok(steps.round() as u32)
}

/// The weights of a percentage and of the rest: whole percentages if they are exact.
fn weights(percent: f64) -> Result<(u32, u32), Invalid> {
    let steps = steps(percent)?;
    let unit = if steps.is_multiple_of(STEPS_PER_PERCENT) { STEPS_PER_PERCENT } else { 1 };
    Ok((steps / unit, (100 * STEPS_PER_PERCENT - steps) / unit))
}

pub(crate) fn variant_name(literal: &Value) -> Option<String> {
    match literal {
        Value::String(name) => Some(name.clone()),
        Value::Bool(_) | Value::Number(_) => Some(literal.to_string()),
        _ => None,
    }
}

/// Whether a `fractional` gives the result of a rule, or of one of its branches.
fn has_split(rule: &Value) -> bool {
    match operation(rule) {
        Some(("if", arguments)) => arguments
            .iter()
            .enumerate()
            .any(|(at, branch)| is_branch(at, arguments.len()) && has_split(branch)),
        other => matches!(other, Some(("fractional", _))),
    }
}

/// What a rule gives when none of its conditions holds. Adds null to an `if` that lacks that branch.
fn last_branch(rule: &mut Value) -> &mut Value {
    let Some(count) = rule.get("if").and_then(Value::as_array).map(Vec::len) else { return rule };
    if let Some(arguments) = rule["if"].as_array_mut().filter(|_| count.is_multiple_of(2)) {
        arguments.push(Value::Null);
    }
    last_branch(&mut rule["if"][count / 2 * 2])
}

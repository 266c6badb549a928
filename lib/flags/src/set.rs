//! All flags of a set: their evaluation, and their document for providers.

use std::collections::BTreeMap;

use datalogic_rs::DataValue;
use datalogic_rs::bumpalo::Bump;
use serde_json::value::RawValue;
use serde_json::{Map, Value};

use crate::context::{Context, OWN_PROPERTY};
use crate::flag::{self, Definition, EVALUATORS, Flag, METADATA};
use crate::fractional::Bucketing;
use crate::limits::{FLAG_BYTES_MAX, FLAG_COST_MAX, SET_BYTES_MAX, SET_COST_MAX, SET_WORK_MAX};
use crate::logic::Rule;
use crate::{Invalid, refuse, rule};

/// Reads an entry that is no flag.
type Reader = fn(&[u8]) -> Result<Map<String, Value>, Invalid>;

/// The flags of a set at one moment.
#[derive(Default)]
pub struct FlagSet {
    flags: BTreeMap<String, Served>,
    left_out: BTreeMap<String, Invalid>,
    metadata: Map<String, Value>,
    document: String,
}

pub(crate) struct Served {
    flag: Flag,
    rule: Option<Rule>,
}

/// What a user gets of a flag.
#[derive(Debug)]
pub struct Evaluation<'a> {
    /// The name and the value of the variant; none where the application's default applies.
    pub variant: Option<(&'a str, &'a RawValue)>,
    /// Why.
    pub reason: Reason,
    /// The metadata of the flag, without that of the set.
    pub metadata: &'a Map<String, Value>,
}

/// Why a user gets a variant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reason {
    /// The flag has no rule.
    Static,
    /// The rule has not decided.
    Default,
    /// The rule has decided.
    TargetingMatch,
    /// The flag is disabled.
    Disabled,
}

impl Reason {
    /// Its name in OpenFeature.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Static => "STATIC",
            Self::Default => "DEFAULT",
            Self::TargetingMatch => "TARGETING_MATCH",
            Self::Disabled => "DISABLED",
        }
    }
}

/// Why a flag has no value. The texts tell nothing about the rule: the client may have no right to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Failure {
    /// The set has no such flag.
    #[error("there is no such flag")]
    NotFound,
    /// The flag is [left out](FlagSet::left_out).
    #[error("the flag is invalid; vaylixctl flag list says why")]
    LeftOut,
    /// The rule gives something else than the name of a variant.
    #[error("the rule of the flag gives none of its variants for this context")]
    NoVariant,
    /// An operation has failed, as arithmetic on a string does.
    #[error("an operator in the rule of the flag cannot use the values of this context")]
    Operation,
    /// The budget has ended.
    #[error("the rule of the flag takes too much work for this context")]
    TooCostly,
}

impl FlagSet {
    /// The set with these names and values. Where the set is too large, the first entries have its room.
    #[must_use]
    pub fn new(entries: &[(&str, &[u8])], bucketing: Bucketing) -> Self {
        let mut set = Self::default();
        let evaluators = shared(entries, EVALUATORS, flag::evaluators, &mut set.left_out);
        set.metadata = shared(entries, METADATA, flag::metadata, &mut set.left_out);
        let mut members = Vec::new();
        let mut room = Room::WHOLE;
        for (name, value) in flags_of(entries) {
            let served = room.read(value).and_then(|()| {
                let (needs, prepared) = prepare(name, value, &evaluators, bucketing);
                room.take(needs).and(prepared)
            });
            match served {
                Ok((served, member)) => {
                    members.push(member);
                    set.flags.insert(name.to_owned(), served);
                }
                Err(problem) => _ = set.left_out.insert(name.to_owned(), problem),
            }
        }
        members.sort();
        let metadata = Value::Object(set.metadata.clone());
        set.document = format!(r#"{{"flags":{{{}}},"metadata":{metadata}}}"#, members.join(","));
        set
    }

    /// The set in flagd's format. Its rules have no `$ref`, because providers resolve those differently.
    #[must_use]
    pub fn document(&self) -> &str {
        &self.document
    }

    /// The metadata of the set.
    #[must_use]
    pub fn metadata(&self) -> &Map<String, Value> {
        &self.metadata
    }

    /// The flags that are served, by name.
    pub fn flags(&self) -> impl ExactSizeIterator<Item = (&str, &Flag)> {
        self.flags.iter().map(|(name, served)| (&**name, &served.flag))
    }

    /// The entries that are not served, and why.
    #[must_use]
    pub fn left_out(&self) -> &BTreeMap<String, Invalid> {
        &self.left_out
    }

    /// Evaluates one flag. `now` is in seconds since 1970.
    ///
    /// # Errors
    /// Why it has no value.
    pub fn evaluate(&self, name: &str, context: &Context, now: i64) -> Result<Evaluation<'_>, Failure> {
        let Some(served) = self.flags.get(name) else {
            let is_left_out = !name.starts_with('$') && self.left_out.contains_key(name);
            return Err(if is_left_out { Failure::LeftOut } else { Failure::NotFound });
        };
        let (arena, mut budget) = (Bump::new(), FLAG_COST_MAX);
        served.evaluate(name, &context.0.to_arena(&arena), now, &mut budget)
    }

    /// Evaluates all flags, by name.
    #[must_use]
    pub fn evaluate_all(&self, context: &Context, now: i64) -> Vec<(&str, Result<Evaluation<'_>, Failure>)> {
        let (arena, mut budget) = (Bump::new(), SET_COST_MAX);
        let context = context.0.to_arena(&arena);
        let each = self.flags.iter().map(|(name, served)| {
            let mut share = budget.min(FLAG_COST_MAX);
            budget -= share;
            let evaluation = served.evaluate(name, &context, now, &mut share);
            budget += share;
            (&**name, evaluation)
        });
        each.collect()
    }
}

/// The flags among the entries of a set.
pub(crate) fn flags_of<'e>(entries: &[(&'e str, &'e [u8])]) -> impl Iterator<Item = (&'e str, &'e [u8])> {
    entries.iter().copied().filter(|(name, _)| ![EVALUATORS, METADATA].contains(name))
}

/// The entry that all flags share under this name; empty if it is missing or left out.
pub(crate) fn shared(
    entries: &[(&str, &[u8])],
    name: &str,
    read: Reader,
    left_out: &mut BTreeMap<String, Invalid>,
) -> Map<String, Value> {
    let Some((_, value)) = entries.iter().find(|(other, _)| *other == name) else { return Map::new() };
    read(value).map_err(|problem| left_out.insert(name.to_owned(), problem)).unwrap_or_default()
}

/// A part of the limits of a set: what is left of them, or what a flag needs.
#[derive(Clone, Copy, Default)]
pub(crate) struct Room {
    bytes: usize,
    work: usize,
}

impl Room {
    pub(crate) const WHOLE: Self = Self { bytes: SET_BYTES_MAX, work: SET_WORK_MAX };

    /// Takes the work of reading a value.
    pub(crate) fn read(&mut self, value: &[u8]) -> Result<(), Invalid> {
        self.work = self.work.checked_sub(value.len().min(FLAG_BYTES_MAX)).ok_or_else(full)?;
        Ok(())
    }

    /// Takes what a flag needs after it has been read. An invalid flag needs some room too.
    pub(crate) fn take(&mut self, needs: Self) -> Result<(), Invalid> {
        self.work = self.work.saturating_sub(needs.work);
        self.bytes = self.bytes.checked_sub(needs.bytes).ok_or_else(full)?;
        Ok(())
    }
}

fn full() -> Invalid {
    Invalid::new(format_args!("the set is full: its flags have at most {SET_BYTES_MAX} bytes"))
}

/// The room that a flag needs; and the flag, ready for evaluation, with its member of the document.
pub(crate) fn prepare(
    name: &str,
    value: &[u8],
    evaluators: &Map<String, Value>,
    bucketing: Bucketing,
) -> (Room, Result<(Served, String), Invalid>) {
    let mut needs = Room::default();
    let prepared = Flag::parse(name, value).and_then(|flag| {
        let mut expanded = rule::Expansion::default();
        let targeting = flag.definition.targeting.as_ref().map(|targeting| {
            rule::expand(targeting, evaluators, 0, &mut expanded)?;
            let targeting: Value = serde_json::from_str(&expanded.json).map_err(Invalid::new)?;
            if !targeting.is_object() {
                refuse!("targeting must be a JSON object with one operator");
            }
            rule::check(&targeting).map(|()| targeting)
        });
        needs.work = expanded.work();
        let targeting = targeting.transpose()?;
        // Of two variants with one name, only the last was checked.
        let variants = serde_json::value::to_raw_value(&flag.variants).map_err(Invalid::new)?;
        let definition = Definition { variants, targeting, description: None, ..flag.definition.clone() };
        let member = format!("{}:{}", Value::from(name), definition.to_json());
        needs.bytes = member.len() + 1;
        let rule = definition.targeting.map(|targeting| Rule::compile(&targeting, bucketing)).transpose()?;
        Ok((Served { flag, rule }, member))
    });
    (needs, prepared)
}

impl Served {
    fn evaluate(
        &self,
        name: &str,
        context: &DataValue<'_>,
        now: i64,
        budget: &mut usize,
    ) -> Result<Evaluation<'_>, Failure> {
        let Flag { definition, variants } = &self.flag;
        let give = |variant: Option<&str>, reason| {
            let found = variant.map(|name| variants.get_key_value(name).ok_or(Failure::NoVariant));
            let variant = found.transpose()?.map(|(name, value)| (&**name, &**value));
            Ok(Evaluation { variant, reason, metadata: &definition.metadata })
        };
        let default = self.flag.default_variant();
        let rule = match &self.rule {
            _ if !self.flag.is_enabled() => return give(None, Reason::Disabled),
            None => return give(default, if default.is_some() { Reason::Static } else { Reason::Default }),
            Some(rule) => rule,
        };
        // Each flag gets its own copy of the top level.
        *budget = budget.checked_sub(context.len().unwrap_or_default()).ok_or(Failure::TooCostly)?;
        let own = [("flagKey", DataValue::String(name)), ("timestamp", DataValue::from_i64(now))];
        let properties =
            [&[(OWN_PROPERTY, DataValue::Object(&own))], context.as_object().unwrap_or_default()];
        let (properties, arena) = (properties.concat(), Bump::new());
        match rule.execute(DataValue::Object(&properties), &arena, budget) {
            None if *budget == 0 => Err(Failure::TooCostly),
            None => Err(Failure::Operation),
            Some(DataValue::Null) => give(default, Reason::Default),
            Some(DataValue::String(variant)) => give(Some(variant), Reason::TargetingMatch),
            Some(other) => give(Some(&other.to_json_string()), Reason::TargetingMatch),
        }
    }
}

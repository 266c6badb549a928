//! One flag, compiled: its evaluation, and its text for providers.

use std::ops::Range;
use std::sync::{Arc, OnceLock};

use datalogic_rs::DataValue;
use datalogic_rs::bumpalo::Bump;
use serde_json::value::RawValue;
use serde_json::{Map, Value, json};

use crate::Invalid;
use crate::context::{Context, OWN_PROPERTY};
use crate::flag::{Flag, State};
use crate::fractional::Bucketing;
use crate::logic::Rule;
use crate::rule::Expansion;
use crate::shared_rules::{Linking, SharedRules};

#[cfg(test)]
pub(crate) mod tests;

/// A set has thousands of these, so it keeps no tree of JSON.
pub(crate) struct Served {
    is_enabled: bool,
    /// Sorted by name.
    variants: Box<[(Box<str>, Box<RawValue>)]>,
    default_variant: Option<Box<str>>,
    metadata: Map<String, Value>,
    targeting: Option<Targeting>,
    /// The name and the definition, as the document of the set has them.
    member: Box<str>,
    /// Where the links are in `member`, and the number of the rule of each.
    links: Box<[(Range<usize>, usize)]>,
}

/// A compiled rule takes several times the memory of all the rest, and providers that evaluate in-process need none. So
/// the first evaluation compiles it again.
struct Targeting {
    /// Where it is in the member.
    json: Range<usize>,
    bucketing: Bucketing,
    rule: OnceLock<Option<Box<Rule>>>,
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
    /// The flag is [left out](crate::FlagSet::left_out).
    #[error("the flag is invalid; run vaylixctl flag list to see why")]
    LeftOut,
    /// The rule gives something else than the name of a variant.
    #[error("the flag's targeting rule does not return a known variant for this context")]
    NoVariant,
    /// An operation has failed, as arithmetic on a string does.
    #[error("an operator in the flag's targeting rule cannot use the values in this context")]
    Operation,
    /// The budget has ended.
    #[error("the flag's targeting rule is too expensive to evaluate for this context")]
    TooCostly,
}

impl Served {
    /// Compiles a flag. `expansion` is empty, and gets its rule, also in part if that fails.
    pub(crate) fn new(
        name: &str,
        Flag { definition, variants }: Flag,
        shared: &SharedRules,
        expansion: &mut Expansion,
    ) -> Result<Self, Invalid> {
        // Of two variants with one name, only the last was checked.
        let listed = serde_json::to_string(&variants).map_err(Invalid::new)?;
        let mut member = format!(
            r#"{}:{{"state":{},"variants":{listed},"defaultVariant":{}"#,
            json!(name),
            json!(definition.state),
            json!(definition.default_variant)
        );
        let mut targeting = None;
        let mut links = Box::default();
        if let Some(rule) = &definition.targeting {
            expansion.expand(rule, shared)?;
            let bucketing = shared.bucketing();
            Rule::compile(&expansion.to_rule()?, bucketing)?;
            member.push_str(r#","targeting":"#);
            let start = member.len();
            links = expansion
                .links
                .iter()
                .map(|(at, number)| (start + at.start..start + at.end, *number))
                .collect();
            member.push_str(&expansion.json);
            targeting = Some(Targeting { json: start..member.len(), bucketing, rule: OnceLock::new() });
        }
        if !definition.metadata.is_empty() {
            member.push_str(&format!(r#","metadata":{}"#, json!(definition.metadata)));
        }
        member.push('}');
        Ok(Self {
            is_enabled: definition.state == State::Enabled,
            variants: variants.into_iter().map(|(name, value)| (name.into(), value)).collect(),
            default_variant: definition.default_variant.map(Into::into),
            metadata: definition.metadata,
            targeting,
            member: member.as_str().into(),
            links,
        })
    }

    /// The parts of its member of the document. A link stays if `keeps_links` is set and its rule is portable.
    pub(crate) fn member<'s>(
        &'s self,
        shared: &'s SharedRules,
        keeps_links: bool,
    ) -> impl Iterator<Item = &'s str> {
        let links = self.links.iter().map(|(at, number)| (at.clone(), &shared.all_linked()[*number]));
        let replaced = links.filter(move |(_, linked)| !(keeps_links && linked.is_portable));
        let end = self.member.len();
        let mut from = 0;
        replaced.map(|(at, linked)| (at, &*linked.json)).chain([(end..end, "")]).flat_map(
            move |(at, json)| {
                let before = std::mem::replace(&mut from, at.end)..at.start;
                [&self.member[before], json]
            },
        )
    }

    pub(crate) fn evaluate<'a>(
        &self,
        name: &'a str,
        data: &mut Data<'a>,
        budget: &mut usize,
    ) -> Result<Evaluation<'_>, Failure> {
        let give = |variant: Option<&str>, reason| {
            let variant = variant.map(|name| self.variant(name).ok_or(Failure::NoVariant)).transpose()?;
            Ok(Evaluation { variant, reason, metadata: &self.metadata })
        };
        let default = self.default_variant.as_deref();
        let rule = match &self.targeting {
            _ if !self.is_enabled => return give(None, Reason::Disabled),
            None => return give(default, if default.is_some() { Reason::Static } else { Reason::Default }),
            Some(_) if *budget == 0 => return Err(Failure::TooCostly),
            Some(targeting) => self.rule(targeting).ok_or(Failure::LeftOut)?,
        };
        let arena = Bump::new();
        let search_cost = data.search_cost;
        match rule.execute(data.of_flag(name), &arena, search_cost, budget) {
            None if *budget == 0 => Err(Failure::TooCostly),
            None => Err(Failure::Operation),
            Some(DataValue::Null) => give(default, Reason::Default),
            Some(DataValue::String(variant)) => give(Some(variant), Reason::TargetingMatch),
            Some(other) => give(Some(&other.to_json_string()), Reason::TargetingMatch),
        }
    }

    fn rule<'s>(&self, targeting: &'s Targeting) -> Option<&'s Rule> {
        let compile = || {
            let rule = serde_json::from_str(&self.member[targeting.json.clone()]).ok()?;
            Rule::compile(&rule, targeting.bucketing).ok().map(Box::new)
        };
        targeting.rule.get_or_init(compile).as_deref()
    }

    fn variant(&self, wanted: &str) -> Option<(&str, &RawValue)> {
        let at = self.variants.binary_search_by(|(name, _)| (**name).cmp(wanted)).ok()?;
        let (name, value) = &self.variants[at];
        Some((name, value))
    }
}

/// What the rules of one request read: the context, and the evaluator's own property.
pub(crate) struct Data<'a> {
    /// Sorted by name.
    properties: Vec<(&'a str, DataValue<'a>)>,
    /// Where the own property is.
    own_at: usize,
    now: i64,
    search_cost: usize,
    arena: &'a Bump,
    _linking: Linking,
}

impl<'a> Data<'a> {
    pub(crate) fn new(context: &'a Context, now: i64, shared: &Arc<SharedRules>, arena: &'a Bump) -> Self {
        let mut properties = context.properties.to_arena(arena).as_object().unwrap_or_default().to_vec();
        let own_at = properties.partition_point(|(name, _)| *name < OWN_PROPERTY);
        properties.insert(own_at, (OWN_PROPERTY, DataValue::Null));
        Self {
            properties,
            own_at,
            now,
            search_cost: context.search_cost,
            arena,
            _linking: Linking::begin(shared),
        }
    }

    /// The data for the rule of a flag. The time does not grow with the context.
    fn of_flag(&mut self, name: &'a str) -> DataValue<'_> {
        let own = [("flagKey", DataValue::String(name)), ("timestamp", DataValue::from_i64(self.now))];
        self.properties[self.own_at].1 = DataValue::Object(self.arena.alloc(own));
        DataValue::Object(&self.properties)
    }
}

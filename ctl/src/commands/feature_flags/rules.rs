//! The rules of a flag.

use clap::{Args, Subcommand};
use serde_json::Value;
use vaylix_admin_proto::v1::*;
use vaylix_flags::shares_text;
use vaylix_flags::targeting::Rule;

use super::{Change, Choice, by_targeting, hint_at_variant, percentage, show_change, value_of};
use crate::commands::Session;
use crate::connection::Kind;
use crate::error::Error;
use crate::output::print_status;
use crate::render::escaped;
use crate::render::table::table;

/// The comparisons of versions. Of two with the same start, the longer one is first.
const COMPARISONS: [&str; 8] = [">=", "<=", "!=", ">", "<", "=", "^", "~"];

/// A table shows so many values of a rule.
const SHOWN_VALUES_MAX: usize = 10;

/// The commands for rules.
#[derive(Debug, Subcommand)]
pub(crate) enum RuleVerb {
    /// Add a targeting rule. Rules are evaluated in order before the rollout, and the first match wins
    Add {
        #[command(flatten)]
        change: Change,
        /// User property to test, such as email, app.version or targetingKey
        property: String,
        #[command(flatten)]
        test: Box<Test>,
        /// Variant to serve to the selected users
        #[arg(long, default_value = "on")]
        variant: String,
        /// Serve the variant to only this percentage of the matching users; the others get another variant. Change it
        /// later with `flag rollout --rule`
        #[arg(long, value_parser = percentage)]
        percent: Option<f64>,
        /// Position at which to insert the rule, starting at 1 [default: after the last rule]
        #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
        position: Option<u32>,
    },
    /// List a flag's targeting rules in evaluation order
    #[command(alias = "ls")]
    List(Choice),
    /// Remove a targeting rule and renumber the rules that follow it
    #[command(aliases = ["delete", "drop", "rm"])]
    Remove {
        #[command(flatten)]
        change: Change,
        /// Rule number, as shown by `flag rule list`
        #[arg(value_parser = clap::value_parser!(u32).range(1..))]
        number: u32,
    },
}

/// What the property must be.
#[derive(Debug, Args)]
#[group(required = true, multiple = false)]
pub(crate) struct Test {
    /// Match if the property equals this value. The value is parsed as JSON if possible. Use double quotes to
    /// force a string: '"true"'
    #[arg(long, value_name = "VALUE", allow_hyphen_values = true)]
    equals: Option<String>,
    /// Match if the property equals one of these comma-separated values. Can be repeated
    #[arg(long, value_name = "VALUES", value_delimiter = ',')]
    one_of: Vec<String>,
    /// Match if the property starts with this text
    #[arg(long, value_name = "TEXT", allow_hyphen_values = true)]
    starts_with: Option<String>,
    /// Match if the property ends with this text
    #[arg(long, value_name = "TEXT", allow_hyphen_values = true)]
    ends_with: Option<String>,
    /// Match if the property satisfies a semantic version constraint such as '>=2.10'. The operators are =,
    /// !=, <, <=, >, >=, ^ (same major version) and ~ (same minor version)
    #[arg(long = "semver", value_name = "COMPARISON", value_parser = version)]
    semver: Option<(&'static str, String)>,
}

fn version(text: &str) -> Result<(&'static str, String), &'static str> {
    let split = |comparison| Some((comparison, text.trim().strip_prefix(comparison)?.trim().to_owned()));
    COMPARISONS.into_iter().find_map(split).ok_or("expected a comparison and a version, such as '>=2.10'")
}

impl Test {
    fn condition(&self, property: &str) -> Result<FlagCondition, Error> {
        let mut condition = FlagCondition { property: property.to_owned(), ..FlagCondition::default() };
        let (operator, values) = match self {
            Self { equals: Some(text), .. } => ("equals", vec![value_of(property, text)?]),
            Self { starts_with: Some(start), .. } => ("starts_with", vec![start.as_str().into()]),
            Self { ends_with: Some(end), .. } => ("ends_with", vec![end.as_str().into()]),
            Self { semver: Some((comparison, version)), .. } => {
                condition.comparison = (*comparison).to_owned();
                ("version", vec![version.as_str().into()])
            }
            Self { one_of, .. } => ("one_of", listed(property, one_of)?),
        };
        let values_json = values.iter().map(ToString::to_string).collect();
        Ok(FlagCondition { operator: operator.to_owned(), values_json, ..condition })
    }
}

/// The values of `--one-of`. A list matches by type too, and applications send ids as numbers or as strings. So a
/// number is in it as both, as `--equals` matches both.
fn listed(property: &str, texts: &[String]) -> Result<Vec<Value>, Error> {
    let mut values = Vec::new();
    for text in texts.iter().map(|text| text.trim()) {
        if text.is_empty() {
            return Err(Error::usage("--one-of has an empty value"));
        }
        let value = value_of(property, text)?;
        let is_number = value.is_number();
        values.push(value);
        values.extend(is_number.then(|| text.into()));
    }
    Ok(values)
}

pub(super) async fn run(mut session: Session, verb: &RuleVerb) -> Result<(), Error> {
    match verb {
        RuleVerb::Add { change, property, test, variant, position, percent: Some(percent) } => {
            let request = SetFlagRuleRequest {
                condition: Some(test.condition(property)?),
                position: position.unwrap_or_default(),
                ..Default::default()
            };
            set_percentage(session, change, variant, *percent, request).await
        }
        RuleVerb::Add { change, property, test, variant, position, percent: None } => {
            let (set, name, message) = change.parts();
            let request = AddFlagRuleRequest {
                set,
                name,
                condition: Some(test.condition(property)?),
                variant: variant.clone(),
                position: position.unwrap_or_default(),
                replaces: 0,
                expected_revision: None,
                message,
            };
            let answer = session.client.call(Kind::CHANGE, request).await?;
            show_change(&session, &answer, answer.flag.clone(), answer.changed)
        }
        RuleVerb::List(choice) => {
            let answer = choice.get(&mut session).await?;
            session.ui.show(&answer, &rules_table(&answer))
        }
        RuleVerb::Remove { change, number } => {
            let (set, name, message) = change.parts();
            let before = change.flag.get(&mut session).await?;
            let expected_revision = before.flag.map(|flag| flag.modified_revision);
            let request = RemoveFlagRuleRequest { set, name, position: *number, expected_revision, message };
            let answer = session.client.call(Kind::CHANGE, request).await?;
            if let Some(rule) = before.rules.get(*number as usize - 1) {
                print_status(&escaped(&format!(
                    "removed rule: if {}, serve {}",
                    condition(rule),
                    result(rule)
                )))?;
            }
            show_change(&session, &answer, answer.flag.clone(), answer.changed)
        }
    }
}

/// Sets the percentage of the existing or new rule that `rule` describes.
pub(super) async fn set_percentage(
    mut session: Session,
    change: &Change,
    variant: &str,
    percent: f64,
    rule: SetFlagRuleRequest,
) -> Result<(), Error> {
    let (set, name, message) = change.parts();
    let request = SetFlagRuleRequest {
        set,
        name,
        message,
        variant: variant.to_owned(),
        percent: Some(percent),
        ..rule
    };
    let answer = session.client.call(Kind::CHANGE, request).await;
    hint_at_variant(answer.as_ref().err())?;
    let answer = answer?;

    if let Some(rule) = answer.rule.as_ref().filter(|_| session.ui.is_table()) {
        let parse = |json: &str| serde_json::from_str::<Value>(json).map_err(std::io::Error::from);
        let rule = Rule { condition: parse(&rule.condition_json)?, result: parse(&rule.result_json)? };
        print_status(&escaped(&rule.sentence()))?;
    }
    show_change(&session, &answer, answer.flag.clone(), answer.changed)
}

/// All that decides, in order.
pub(super) fn rules_table(answer: &GetFlagResponse) -> String {
    let flag = answer.flag.clone().unwrap_or_default();
    let row = |number: &str, users: &str, gives: &str| [number, users, gives].map(str::to_owned).to_vec();
    let mut rows = Vec::new();
    if !flag.problem.is_empty() || !flag.enabled {
        rows.push(row("-", "all", &super::gives(&flag)));
    } else if !flag.paused_variant.is_empty() {
        rows.push(row("-", "all, during the pause", &flag.paused_variant));
    }
    rows.extend(
        answer
            .rules
            .iter()
            .zip(1..)
            .map(|(rule, number): (_, u32)| row(&number.to_string(), &condition(rule), &result(rule))),
    );
    let rest = if answer.other_targeting_json.is_empty() {
        by_targeting(&flag, false)
    } else {
        serde_json::from_str(&answer.other_targeting_json)
            .unwrap_or_else(|_| answer.other_targeting_json.clone())
    };
    if flag.problem.is_empty() {
        rows.push(row("-", if answer.rules.is_empty() { "all" } else { "all others" }, &rest));
    }
    table(&["RULE", "USERS", "GET"], rows)
}

fn condition(rule: &FlagRule) -> String {
    let Some(FlagCondition { property, operator, values_json, comparison }) = &rule.condition else {
        return rule.condition_json.clone();
    };
    let words = match &**operator {
        "one_of" => "is one of".to_owned(),
        "version" => format!("is a version {comparison}"),
        other => other.replace('_', " "),
    };
    let (shown, rest) = values_json.split_at(values_json.len().min(SHOWN_VALUES_MAX));
    let more = if rest.is_empty() { String::new() } else { format!(" and {} more", rest.len()) };
    format!("{property} {words} {}{more}", shown.join(", "))
}

fn result(rule: &FlagRule) -> String {
    if !rule.variant.is_empty() {
        return rule.variant.clone();
    }

    let shares = serde_json::from_str(&rule.result_json).ok().and_then(|result| shares_text(&result));
    shares.unwrap_or_else(|| rule.result_json.clone())
}

//! Feature flags. The server edits and evaluates them.

mod rules;
mod switch;

use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand};
use serde::Serialize;
use serde_json::{Map, Value};
use vaylix_admin_proto::v1::*;
use vaylix_flags::{Flag, percent_text};

use self::rules::RuleVerb;
use self::switch::switch;
use super::{Session, existing};
use crate::connection::{Kind, Unconfirmed};
use crate::error::Error;
use crate::output::print_status;
use crate::render::table::{fields, line, table};
use crate::render::{escaped, or_none};

const TARGETING_KEY: &str = "targetingKey";

/// The commands for feature flags.
#[derive(Debug, Subcommand)]
pub(crate) enum FlagVerb {
    /// Create a flag. By default, the flag has the variants `on` and `off` and serves `off`
    Create {
        #[command(flatten)]
        change: Change,
        /// Define a variant. The value is parsed as JSON if possible, and as a string otherwise. Can be
        /// repeated
        #[arg(long, value_name = "NAME=VALUE", value_parser = assignment)]
        variant: Vec<(String, String)>,
        /// Variant to serve when no rule matches [default: the first variant]
        #[arg(long, value_name = "VARIANT")]
        default: Option<String>,
        /// Description of the flag
        #[arg(long, value_name = "TEXT")]
        description: Option<String>,
        /// Succeed without changing anything if the flag already exists
        #[arg(long)]
        if_not_exists: bool,
    },
    /// List the flags in one flag set or in all flag sets
    #[command(alias = "ls")]
    List {
        /// Name of the flag set
        #[arg(long, value_name = "NAME", value_parser = NonEmptyStringValueParser::new())]
        set: Option<String>,
    },
    /// Show a flag with its variants, targeting rules and rollout
    Get(Choice),
    /// Turn a flag on for all users, removing its rules and rollout. A disabled flag is re-enabled
    On {
        #[command(flatten)]
        change: Change,
        /// Variant to serve to all users
        #[arg(long, default_value = "on")]
        variant: String,
    },
    /// Serve the `off` variant to all users, removing the flag's rules and rollout. A disabled flag is
    /// re-enabled
    Off(Change),
    /// Temporarily turn a flag off for all users, keeping its rules and rollout
    Pause {
        #[command(flatten)]
        change: Change,
        /// Variant to serve to all users
        #[arg(long, default_value = "off")]
        variant: String,
    },
    /// Resume a paused flag so that its rules and rollout apply again
    Resume(Change),
    /// Manage targeting rules, which select a variant based on user properties
    #[command(subcommand)]
    Rule(RuleVerb),
    /// Set the description of a flag
    #[command(name = "set-description", visible_alias = "describe")]
    Describe {
        #[command(flatten)]
        change: Change,
        /// New description. An empty string removes the description
        text: String,
    },
    /// Delete a flag. Applications then fall back to their own default value
    #[command(aliases = ["remove", "drop", "rm"])]
    Delete(Change),
    /// Serve a variant to a percentage of the users who match no targeting rule, or who match one rule
    Rollout {
        #[command(flatten)]
        change: Change,
        /// Percentage from 0 to 100. When you raise it, users who already have the variant keep it
        #[arg(value_parser = percentage)]
        percent: f64,
        /// Variant to serve to the selected users
        #[arg(long, default_value = "on")]
        variant: String,
        /// Change the percentage of this rule, as numbered by `flag rule list`
        #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
        rule: Option<u32>,
        /// Roll out to the users who match no rule. Required only if all of the flag's percentages are in rules
        #[arg(long, conflicts_with = "rule")]
        others: bool,
    },
    /// Evaluate a flag for one user
    Eval {
        #[command(flatten)]
        flag: Choice,
        /// User properties, such as email=a@example.com or app.version=2.10.0. Values are parsed as JSON if
        /// possible. Use double quotes to force a string: 'zip="12345"'
        #[arg(value_name = "PROPERTY=VALUE", value_parser = assignment)]
        properties: Vec<(String, String)>,
        /// User ID, which determines the user's variant in a percentage rollout
        #[arg(long, value_name = "ID")]
        targeting_key: Option<String>,
    },
}

/// One flag.
#[derive(Debug, Args)]
pub(crate) struct Choice {
    /// Name of the flag
    name: String,
    /// Name of the flag set. Can be omitted if there is only one
    // An empty variable in a script must not choose a set.
    #[arg(long, value_name = "NAME", value_parser = NonEmptyStringValueParser::new())]
    set: Option<String>,
}

/// The change of one flag.
#[derive(Debug, Args)]
pub(crate) struct Change {
    #[command(flatten)]
    flag: Choice,
    /// Reason for the change, stored in the history
    #[arg(short, long, value_name = "TEXT")]
    message: Option<String>,
}

impl Choice {
    async fn get(&self, session: &mut Session) -> Result<GetFlagResponse, Error> {
        let request = GetFlagRequest {
            set: self.set.clone().unwrap_or_default(),
            name: self.name.clone(),
            with_resumed: false,
        };
        session.client.call(Kind::READ, request).await
    }
}

impl Change {
    /// The set, the name and the message of the request.
    fn parts(&self) -> (String, String, String) {
        let Self { flag: Choice { name, set }, message } = self;
        (set.clone().unwrap_or_default(), name.clone(), message.clone().unwrap_or_default())
    }
}

fn assignment(text: &str) -> Result<(String, String), &'static str> {
    let (name, value) =
        text.split_once('=').filter(|(name, _)| !name.is_empty()).ok_or("expected NAME=VALUE")?;
    Ok((name.to_owned(), value.to_owned()))
}

fn percentage(text: &str) -> Result<f64, &'static str> {
    let percent = text.trim_end_matches('%').parse().ok().filter(|percent| (0.0..=100.0).contains(percent));
    percent.ok_or("expected a percentage from 0 to 100")
}

/// The value of an argument. Text that begins as a JSON structure or string must be one.
fn json(text: &str) -> Result<Value, Error> {
    vaylix_settings::check_json_names(text.as_bytes()).map_err(Error::usage)?;
    if ["True", "False", "TRUE", "FALSE"].contains(&text) {
        print_status(&format!(
            "warning: {text} is treated as a string; for a boolean, write {}",
            text.to_lowercase()
        ))?;
    }
    serde_json::from_str(text).or_else(|error| match text.starts_with(['{', '[', '"']) {
        true => Err(Error::Usage(format!("invalid JSON in {text:?}: {error}"))),
        false => Ok(text.into()),
    })
}

pub(super) async fn run(mut session: Session, verb: &FlagVerb) -> Result<(), Error> {
    match verb {
        FlagVerb::Create { change, variant, default, description, if_not_exists } => {
            let (set, name, message) = change.parts();
            let variants = variant.iter().map(|(name, value)| {
                // A number keeps its text.
                let parsed = json(value)?;
                let value_json =
                    if parsed.is_number() { value.trim().to_owned() } else { parsed.to_string() };
                Ok::<_, Error>(FlagVariant { name: name.clone(), value_json })
            });
            let (variants, default_variant) =
                (variants.collect::<Result<_, _>>()?, default.clone().unwrap_or_default());
            let description = description.clone().unwrap_or_default();
            let request = CreateFlagRequest { set, name, variants, default_variant, message, description };
            let answer = match session.client.call(Kind::CHANGE, request).await {
                Err(error) if *if_not_exists && error.is_about("flag") => {
                    return existing::show(&session, "flag", &change.flag.name);
                }
                answer => answer?,
            };
            show_change(&session, &answer, answer.flag.clone(), true)
        }
        FlagVerb::List { set } => list(session, set.clone()).await,
        FlagVerb::Get(choice) => get(session, choice).await,
        FlagVerb::On { change, variant } => switch(session, change, variant).await,
        FlagVerb::Off(change) => switch(session, change, "off").await,
        FlagVerb::Pause { change, variant } => {
            let (set, name, message) = change.parts();
            let request = PauseFlagRequest {
                set,
                name,
                variant: variant.clone(),
                expected_revision: None,
                message,
                confirm: true,
            };
            let answer = session.client.call(Kind::CHANGE, request).await;
            hint_at_variant(answer.as_ref().err())?;
            let answer = answer?;
            show_change(&session, &answer, answer.flag.clone(), answer.changed)?;
            Unconfirmed(answer.unconfirmed_nodes).check()
        }
        FlagVerb::Resume(change) => {
            let (set, name, message) = change.parts();
            let request = ResumeFlagRequest { set, name, expected_revision: None, message };
            let answer = session.client.call(Kind::CHANGE, request).await?;
            show_change(&session, &answer, answer.flag.clone(), answer.changed)
        }
        FlagVerb::Rule(verb) => rules::run(session, verb).await,
        FlagVerb::Describe { change, text } => {
            let (set, name, message) = change.parts();
            let request = DescribeFlagRequest {
                set,
                name,
                description: text.clone(),
                expected_revision: None,
                message,
            };
            let answer = session.client.call(Kind::CHANGE, request).await?;
            show_change(&session, &answer, answer.flag.clone(), answer.changed)
        }
        FlagVerb::Delete(change) => delete(session, change).await,
        FlagVerb::Rollout { change, percent, variant, rule: Some(rule), .. } => {
            let request = SetFlagRuleRequest { rule: *rule, ..Default::default() };
            rules::set_percentage(session, change, variant, *percent, request).await
        }
        FlagVerb::Rollout { change, percent, variant, rule: None, others } => {
            let ((set, name, message), variant, percent) = (change.parts(), variant.clone(), Some(*percent));
            let request = RollOutFlagRequest {
                set,
                name,
                variant,
                percent,
                message,
                others: *others,
                ..Default::default()
            };
            let answer = session.client.call(Kind::CHANGE, request).await;
            hint_at_variant(answer.as_ref().err())?;
            let answer = answer?;
            show_change(&session, &answer, answer.flag.clone(), answer.changed)
        }
        FlagVerb::Eval { flag: Choice { name, set }, properties, targeting_key } => {
            let context_json = context(properties, targeting_key.as_deref())?.to_string();
            let request = EvaluateFlagRequest {
                set: set.clone().unwrap_or_default(),
                name: name.clone(),
                context_json,
            };
            let answer = session.client.call(Kind::READ, request).await?;
            let value =
                if answer.variant.is_empty() { "the application's default" } else { &answer.value_json };
            let shown = [
                ("value", value.into()),
                ("variant", or_none(&answer.variant)),
                ("reason", answer.reason.clone()),
            ];
            session.ui.show(&answer, &fields(&shown))
        }
    }
}

/// The server's refusal of a variant cannot name the option.
fn hint_at_variant(error: Option<&Error>) -> Result<(), Error> {
    if error.is_some_and(|error| error.is_about("variant")) {
        print_status("note: use --variant to select a variant")?;
    }
    Ok(())
}

async fn get(mut session: Session, choice: &Choice) -> Result<(), Error> {
    let answer = choice.get(&mut session).await?;
    let flag = answer.flag.clone().unwrap_or_default();
    let summary = fields(&[
        ("Flag", flag.name.clone()),
        ("Key", flag.key.clone()),
        ("Description", or_none(&flag.description)),
        ("Variants", or_none(&flag.variants.join(", "))),
        ("Serves", gives(&flag)),
        ("Revision", flag.modified_revision.to_string()),
    ]);
    let mut parts = vec![summary, rules::rules_table(&answer)];
    if session.ui.is_table() && (flag.has_rules_when_resumed || !flag.rollout.is_empty()) {
        // Only the stored definition says what a rollout is split by.
        let request = GetKeyRequest { key: flag.key.clone(), reveal: Some(false), escaped: false };
        match session.client.call(Kind::READ, request).await {
            Ok(stored) => parts.extend(targeting_text(&flag, &stored.entry.unwrap_or_default())),
            Err(error) => {
                print_status(&escaped(&format!("warning: cannot describe the targeting: {error}")))?
            }
        }
    }
    session.ui.show(&answer, &parts.join("\n\n"))
}

/// None if the key is masked, or has changed since the flag was read.
fn targeting_text(flag: &FlagSummary, stored: &KeyEntry) -> Option<String> {
    if stored.modified_revision != flag.modified_revision {
        return None;
    }
    let sentences = Flag::parse(&flag.name, &stored.value).ok()?.sentences();
    let lines = Vec::from_iter(sentences.iter().map(|line| escaped(line)));
    let is_in_effect = flag.enabled && flag.paused_variant.is_empty() && flag.problem.is_empty();
    let heading = if is_in_effect { "Targeting" } else { "Targeting (not in effect)" };
    Some(format!("{heading}:\n  {}", lines.join("\n  ")))
}

async fn delete(mut session: Session, change: &Change) -> Result<(), Error> {
    let (set, name, message) = change.parts();
    let flag = change.flag.get(&mut session).await?.flag.unwrap_or_default();
    let effect = format!(
        "{} currently serves: {}. After it is deleted, applications use their own default",
        flag.key,
        gives(&flag)
    );
    session.confirm(&escaped(&effect), &escaped(&format!("Delete {name}"))).await?;
    let request = DeleteFlagRequest { set, name, expected_revision: Some(flag.modified_revision), message };
    let answer = session.client.call(Kind::CHANGE, request).await?;
    session
        .ui
        .show(&answer, &line(&[0], &[format!("{}: deleted (revision {})", answer.key, answer.revision)]))?;
    offer_undo(&session, answer.revision)
}

fn show_change(
    session: &Session,
    answer: &impl Serialize,
    flag: Option<FlagSummary>,
    is_changed: bool,
) -> Result<(), Error> {
    let flag = flag.unwrap_or_default();
    let revision = flag.modified_revision;
    let effect = if is_changed { format!("revision {revision}") } else { "unchanged".to_owned() };
    session.ui.show(answer, &line(&[0], &[format!("{}: {} ({effect})", flag.key, gives(&flag))]))?;
    if is_changed { offer_undo(session, revision) } else { Ok(()) }
}

fn offer_undo(session: &Session, revision: u64) -> Result<(), Error> {
    if session.ui.is_table() {
        print_status(&format!("to undo this change: vaylixctl key undo {revision}"))?;
    }
    Ok(())
}

/// What users get of a flag.
fn gives(flag: &FlagSummary) -> String {
    match &*flag.paused_variant {
        _ if !flag.problem.is_empty() => format!("not served: {}", flag.problem),
        _ if !flag.enabled => "disabled: the application's default".to_owned(),
        "" => by_targeting(flag, flag.has_rules),
        variant if flag.disabled_when_resumed => format!("paused at {variant}; after a resume: disabled"),
        variant => {
            format!(
                "paused at {variant}; after a resume: {}",
                by_targeting(flag, flag.has_rules_when_resumed)
            )
        }
    }
}

fn by_targeting(flag: &FlagSummary, has_rules: bool) -> String {
    let share = |share: &FlagShare| format!("{} {}", share.variant, percent_text(share.percent));
    let shares = flag.rollout.iter().map(share).collect::<Vec<_>>().join(", ");
    let default =
        if flag.default_variant.is_empty() { "the application's default" } else { &flag.default_variant };
    match (has_rules, shares.is_empty()) {
        (false, true) => default.to_owned(),
        (false, false) => format!("{shares}; default {default}"),
        (true, true) => format!("by rules; default {default}"),
        (true, false) => format!("by rules, then {shares}; default {default}"),
    }
}

async fn list(mut session: Session, set: Option<String>) -> Result<(), Error> {
    let mut names = Vec::from_iter(set);
    if names.is_empty() {
        let sets = session.client.call(Kind::READ, ListFlagSetsRequest {}).await?.sets;
        names.extend(sets.into_iter().map(|set| set.name));
    }
    if names.is_empty() {
        print_status(
            "no readable flag sets were found; create one with `vaylixctl prefix set PREFIX --flags NAME`",
        )?;
    }
    let (mut sets, mut rows) = (Vec::new(), Vec::new());
    for set in names {
        let request = |page| ListFlagsRequest { set: set.clone(), page, details: false };
        let all = session.client.list(request, |all| &mut all.next_token).await?;
        let row = |flag: &FlagSummary| {
            let variants = or_none(&flag.variants.join(","));
            vec![set.clone(), flag.name.clone(), variants, gives(flag), flag.description.clone()]
        };
        rows.extend(all.flags.iter().map(row));
        sets.push(all);
    }
    let mut heads = vec!["SET", "FLAG", "VARIANTS", "GIVES", "DESCRIPTION"];
    if rows.iter().all(|row: &Vec<String>| row.last().is_some_and(String::is_empty)) {
        heads.pop();
        rows.iter_mut().for_each(|row| row.truncate(heads.len()));
    }
    session.ui.show(&serde_json::json!({ "sets": sets }), &table(&heads, rows))
}

/// The context with these properties. A dot in a name nests, as it does in `var`.
fn context(properties: &[(String, String)], targeting_key: Option<&str>) -> Result<Value, Error> {
    let mut context =
        Value::Object(Map::from_iter(targeting_key.map(|key| (TARGETING_KEY.into(), key.into()))));
    for (name, text) in properties {
        let place = name.split('.').try_fold(&mut context, |outer, part| {
            (outer.is_null() || outer.is_object()).then(|| &mut outer[part])
        });
        let twice = || Error::Usage(format!("the property {name} is specified twice"));
        let place = place.filter(|place| place.is_null()).ok_or_else(twice)?;
        *place = value_of(name, text)?;
    }
    Ok(context)
}

/// The value of a property, as a context or a rule has it.
fn value_of(property: &str, text: &str) -> Result<Value, Error> {
    let value = if property == TARGETING_KEY { text.into() } else { json(text)? };
    // The version 2.10 is not the number 2.1.
    let written = value.to_string();
    let is_altered = value.is_f64() && written != text;
    Ok(if is_altered { text.into() } else { value })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn properties_nest_and_keep_their_text() {
        let of = |texts: &[&str]| {
            context(&Vec::from_iter(texts.iter().map(|text| assignment(text).unwrap())), None)
        };
        let found =
            of(&["app.version=2.10", "app.beta=true", "age=7", "zip=\"7\"", "targetingKey=7", "a=b=c"]);
        let expected =
            r#"{"a":"b=c","age":7,"app":{"beta":true,"version":"2.10"},"targetingKey":"7","zip":"7"}"#;
        assert_eq!(found.unwrap().to_string(), expected);
        assert!(of(&["a=1", "a.b=2"]).is_err() && of(&["a=1", "a=2"]).is_err() && of(&["a={b"]).is_err());
    }
}

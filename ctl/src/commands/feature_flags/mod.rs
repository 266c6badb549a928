//! Feature flags. The server edits and evaluates them.

mod rules;
mod switch;

use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand};
use serde::Serialize;
use serde_json::{Map, Value};
use vaylix_admin_proto::health::HealthCheckRequest;
use vaylix_admin_proto::health::health_check_response::ServingStatus;
use vaylix_admin_proto::v1::*;
use vaylix_proto::Code;

use self::rules::RuleVerb;
use self::switch::switch;
use super::Session;
use super::cluster::DATA_SERVICE;
use crate::connection::Kind;
use crate::error::Error;
use crate::output::print_status;
use crate::render::table::{fields, line, table};
use crate::render::{escaped, or_none};

const TARGETING_KEY: &str = "targetingKey";

/// The commands for feature flags.
#[derive(Debug, Subcommand)]
pub(crate) enum FlagVerb {
    /// Create a flag; without variants it has on and off, and is off
    Create {
        #[command(flatten)]
        change: Change,
        /// A variant. A value that is no JSON is a string. Can be repeated
        #[arg(long, value_name = "NAME=VALUE", value_parser = assignment)]
        variant: Vec<(String, String)>,
        /// Variant of users for whom no rule decides [default: the first]
        #[arg(long, value_name = "VARIANT")]
        default: Option<String>,
        /// What the flag is for
        #[arg(long, value_name = "TEXT")]
        description: Option<String>,
    },
    /// List the flags of a set, or of all sets
    List {
        /// Name of the flag set
        #[arg(long, value_name = "NAME", value_parser = NonEmptyStringValueParser::new())]
        set: Option<String>,
    },
    /// Switch a flag on for all users: this enables it, and removes its rules and its rollout
    On {
        #[command(flatten)]
        change: Change,
        /// Variant for all users
        #[arg(long, default_value = "on")]
        variant: String,
    },
    /// Switch a flag off for all users: this enables it, and removes its rules and its rollout
    Off(Change),
    /// Switch a flag off for all users, and keep its rules and its rollout
    Pause {
        #[command(flatten)]
        change: Change,
        /// Variant for all users
        #[arg(long, default_value = "off")]
        variant: String,
    },
    /// End a pause: each user gets what the rules and the rollout give
    Resume(Change),
    /// Give a variant to the users with a property
    #[command(subcommand)]
    Rule(RuleVerb),
    /// Say what a flag is for
    Describe {
        #[command(flatten)]
        change: Change,
        /// The description; an empty one removes it
        text: String,
    },
    /// Delete a flag; applications then use their own default
    Delete(Change),
    /// Give a variant to a percentage of the users that no other rule decides
    Rollout {
        #[command(flatten)]
        change: Change,
        /// From 0 to 100. A rising percentage drops no user
        #[arg(value_parser = percentage)]
        percent: f64,
        /// Variant for these users
        #[arg(long, default_value = "on")]
        variant: String,
    },
    /// Show what one user gets
    Eval {
        #[command(flatten)]
        flag: Choice,
        /// Properties of the user, such as email=a@example.com or app.version=2.10.0. A value that is no JSON is
        /// a string, and so is one in quotes: 'zip="12345"'
        #[arg(value_name = "PROPERTY=VALUE", value_parser = assignment)]
        properties: Vec<(String, String)>,
        /// Id of the user, by which percentages are decided
        #[arg(long, value_name = "ID")]
        targeting_key: Option<String>,
    },
}

/// One flag.
#[derive(Debug, Args)]
pub(crate) struct Choice {
    /// Name of the flag
    name: String,
    /// Name of the flag set [default: the only one]
    // An empty variable in a script must not choose a set.
    #[arg(long, value_name = "NAME", value_parser = NonEmptyStringValueParser::new())]
    set: Option<String>,
}

/// The change of one flag.
#[derive(Debug, Args)]
pub(crate) struct Change {
    #[command(flatten)]
    flag: Choice,
    /// Reason, for the history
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
        print_status(&format!("warning: {text} is a string here; the boolean is {}", text.to_lowercase()))?;
    }
    serde_json::from_str(text).or_else(|error| match text.starts_with(['{', '[', '"']) {
        true => Err(Error::Usage(format!("{text:?} is no JSON: {error}"))),
        false => Ok(text.into()),
    })
}

pub(super) async fn run(mut session: Session, verb: &FlagVerb) -> Result<(), Error> {
    match verb {
        FlagVerb::Create { change, variant, default, description } => {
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
            let has_description = !description.is_empty();
            let request = CreateFlagRequest { set, name, variants, default_variant, message, description };
            let answer = session.client.call(Kind::CHANGE, request).await?;
            if has_description && answer.flag.as_ref().is_some_and(|flag| flag.description.is_empty()) {
                print_status("warning: a node of an earlier release has dropped the description")?;
            }
            show_change(&session, &answer, answer.flag.clone(), true)
        }
        FlagVerb::List { set } => list(session, set.clone()).await,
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
            if answer.as_ref().is_err_and(|error| {
                error.is(Code::UnsupportedRemoteCommand) || error.is(Code::FeatureNotActive)
            }) {
                print_status(
                    "note: `vaylixctl flag off` also works on nodes of release 0.12; `key undo` takes it back",
                )?;
            }
            hint_at_variant(answer.as_ref().err())?;
            let answer = answer?;
            for node in &answer.unconfirmed_nodes {
                print_status(&format!(
                    "warning: the node {} has not confirmed the pause, and may still serve the old value",
                    escaped(node)
                ))?;
            }
            if !answer.confirmed && answer.unconfirmed_nodes.is_empty() {
                print_status("note: an earlier release does not tell whether all nodes have the pause")?;
            }
            show_change(&session, &answer, answer.flag.clone(), answer.changed)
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
        FlagVerb::Rollout { change, percent, variant } => {
            let ((set, name, message), variant, percent) = (change.parts(), variant.clone(), Some(*percent));
            let request = RollOutFlagRequest { set, name, variant, percent, message, ..Default::default() };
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
            warn_unless_ready(&mut session).await?;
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

/// A node lists and evaluates flags from its own state, also while it is cut off. Unlike its status, its health
/// needs no permission.
async fn warn_unless_ready(session: &mut Session) -> Result<(), Error> {
    let request = HealthCheckRequest { service: DATA_SERVICE.to_owned() };
    let health = session.client.call(Kind::READ, request).await;
    if !health.is_ok_and(|health| health.status() == ServingStatus::Serving) {
        let address = session.client.address();
        print_status(&format!(
            "warning: the node at {address} is not ready, so its flags may be out of date"
        ))?;
    }
    Ok(())
}

/// The server's refusal of a variant cannot name the option.
fn hint_at_variant(error: Option<&Error>) -> Result<(), Error> {
    if error
        .is_some_and(|error| error.is(Code::InvalidArguments) && error.to_string().contains("has no variant"))
    {
        print_status("note: --variant names the variant")?;
    }
    Ok(())
}

async fn delete(mut session: Session, change: &Change) -> Result<(), Error> {
    let (set, name, message) = change.parts();
    let flag = change.flag.get(&mut session).await?.flag.unwrap_or_default();
    let effect =
        format!("{} gives {}. Without it, applications use their own default", flag.key, gives(&flag));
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
        print_status(&format!("to take it back: vaylixctl key undo {revision}"))?;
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
    let share =
        |share: &FlagShare| format!("{} {} %", share.variant, (share.percent * 1000.0).round() / 1000.0);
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
            "there is no flag set that you may read; vaylixctl prefix set PREFIX --flags NAME creates one",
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
    warn_unless_ready(&mut session).await?;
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
        let twice = || Error::Usage(format!("the property {name} is given twice"));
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

//! The effective settings and their sources: as data, and as a settings file.

use std::any::TypeId;
use std::path::PathBuf;

use clap::builder::PossibleValue;
use clap::parser::ValueSource;
use clap::{Arg, ArgAction, ArgMatches, Command};
use vaylix_controlplane::{Setting, SettingSource};
use vaylix_settings::{Secret, boolean, clean, remark};

use crate::archive::options::RestoreAt;
use crate::settings_file::{NOT_IN_A_FILE, SettingsFile};

/// Options whose values are secret.
const SECRET: [&str; 2] = ["password", "replication-password"];

/// Options that have an effect just by being set: with default values they are commented out in the file.
const EFFECTIVE_WHEN_SET: [&str; 2] = ["user", "replication-role"];

/// Stands for the value of a secret.
const HIDDEN: &str = "(hidden)";

/// An effective setting, without secrets.
pub(crate) struct EffectiveSetting {
    /// As the control plane shows it.
    pub(crate) setting: Setting,
    /// Its line in a settings file.
    line: String,
}

/// Every option of `command` with its value, in the order of the help.
pub(crate) fn settings(
    command: &Command,
    matches: &ArgMatches,
    file: &SettingsFile,
) -> Vec<EffectiveSetting> {
    let options = command.get_arguments().filter(|option| !option.is_hide_set());
    options.filter_map(|option| effective_setting(option, matches, file)).collect()
}

/// None for an option that a file cannot have.
fn effective_setting(option: &Arg, matches: &ArgMatches, file: &SettingsFile) -> Option<EffectiveSetting> {
    let long = option.get_long().filter(|long| !NOT_IN_A_FILE.contains(long))?;
    let id = option.get_id().as_str();
    let (source, origin) = source(option, long, matches, file);
    let by = match source {
        SettingSource::Flag => "the command line",
        SettingSource::Default => "default",
        SettingSource::Environment | SettingSource::File => &origin,
    };
    let is_default = source == SettingSource::Default;
    let given = matches.get_raw(id).into_iter().flatten();
    let texts: Vec<_> = given.map(|raw| in_force(option, matches, &raw.to_string_lossy())).collect();
    let has_login = |url: &String| {
        url.split_once("://")
            .is_some_and(|(_, rest)| rest.split('/').next().is_some_and(|host| host.contains('@')))
    };
    let is_secret = SECRET.contains(&long) || texts.iter().any(has_login);
    let toml = texts.iter().map(|text| quoted(option, text)).collect::<Vec<_>>().join(", ");
    let mark = if is_default && EFFECTIVE_WHEN_SET.contains(&long) { "# " } else { "" };
    let (value, line) = match option.get_action() {
        _ if is_secret && !is_default => {
            (HIDDEN.to_owned(), format!("# {long} is set by {by}, and not shown"))
        }
        ArgAction::SetTrue => {
            let is_set = matches.get_flag(id);
            (is_set.to_string(), format!("{long} = {is_set} # {by}"))
        }
        _ if is_secret || texts.is_empty() => (String::new(), format!("# {long} is not set")),
        // The manual's commands for a rotation expect a single file as a string.
        ArgAction::Append if long == "cluster-secret-file" && texts.len() == 1 => {
            (texts.concat(), format!("{long} = {toml} # {by}"))
        }
        ArgAction::Append => (texts.join(","), format!("{long} = [{toml}] # {by}")),
        _ => (texts.concat(), format!("{mark}{long} = {toml} # {by}")),
    };
    let description =
        option.get_long_help().or(option.get_help()).map(ToString::to_string).unwrap_or_default();
    let group = option.get_help_heading().unwrap_or_default().to_owned();
    let setting = Setting { name: format!("--{long}"), value, source, origin, description, group };
    Some(EffectiveSetting { setting, line })
}

/// Where a value comes from, and the variable or file of that.
fn source(option: &Arg, long: &str, matches: &ArgMatches, file: &SettingsFile) -> (SettingSource, String) {
    match matches.value_source(option.get_id().as_str()) {
        Some(ValueSource::CommandLine) => (SettingSource::Flag, String::new()),
        Some(ValueSource::EnvVariable) => {
            let name = option.get_env().map_or_else(String::new, |name| name.display().to_string());
            (SettingSource::Environment, name)
        }
        _ if file.sets(long) => (SettingSource::File, file.path().display().to_string()),
        _ => (SettingSource::Default, String::new()),
    }
}

/// A value as the server takes it: without what surrounds it, and a path in full.
fn in_force(option: &Arg, matches: &ArgMatches, raw: &str) -> String {
    if let Ok(Some(path)) = matches.try_get_one::<PathBuf>(option.get_id().as_str()) {
        return path.display().to_string();
    }
    let clean = clean(raw);
    let is_switch = option.get_value_parser().type_id() == TypeId::of::<bool>();
    match boolean(clean) {
        Ok(is_on) if is_switch => is_on.to_string(),
        _ => clean.to_owned(),
    }
}

/// What the operator should know of the given values: quotes that were left out, and what belongs to a password although
/// it does not look so. No sentence contains a value.
pub(crate) fn warnings(command: &Command, matches: &ArgMatches, file: &SettingsFile) -> Vec<String> {
    let mut warnings = Vec::new();
    for option in command.get_arguments() {
        let (id, Some(long)) = (option.get_id().as_str(), option.get_long()) else { continue };
        let name = match source(option, long, matches, file) {
            (SettingSource::Default, _) => continue,
            (SettingSource::Flag, _) => format!("--{long}"),
            (SettingSource::Environment, name) => name,
            (SettingSource::File, path) => format!("{long} in {path}"),
        };
        let raw: Vec<_> =
            matches.get_raw(id).into_iter().flatten().map(|raw| raw.to_string_lossy()).collect();
        if let Ok(Some(secret)) = matches.try_get_one::<Secret>(id) {
            warnings.extend(secret.remark().map(|remark| format!("the password in {name} {remark}")));
        } else if let (Ok(Some(path)), Some(raw)) = (matches.try_get_one::<PathBuf>(id), raw.first())
            && path.as_os_str() == &**raw
            && (remark(raw).is_some() || raw.starts_with('~'))
        {
            // Data of an earlier release, which took every path literally.
            warnings.push(format!(
                "{name} is taken literally because {raw} exists: move that path, and specify its new \
                 location in full"
            ));
        } else {
            warnings.extend(raw.iter().find_map(|raw| remark(raw)).map(|remark| format!("{name} {remark}")));
        }
    }
    warnings
}

/// The settings under the headings of `--help`, as a valid settings file.
pub(crate) fn as_file(settings: &[EffectiveSetting]) -> String {
    let mut out = String::from(
        "# Effective settings. You can use this output as a settings file: vaylix --config FILE\n",
    );
    let mut heading = None;
    for EffectiveSetting { setting, line } in settings {
        if heading.replace(&setting.group) != Some(&setting.group) {
            out.extend(["\n# ", &setting.group, "\n"]);
        }
        out.extend([line, "\n"]);
    }
    out
}

/// A value as TOML: numbers and booleans as such, everything else as a string.
fn quoted(option: &Arg, value: &str) -> String {
    let words: Vec<PossibleValue> = option.get_possible_values();
    let is_text = !words.is_empty() && words.iter().all(|word| !word.matches("true", true));
    match value.parse::<u64>() {
        // TOML does not allow leading zeros.
        Ok(number) if !is_text && is_number(option) => number.to_string(),
        _ if !is_text && ["true", "false"].contains(&value) => value.to_owned(),
        _ => toml::Value::from(value).to_string(),
    }
}

/// Whether values of this option are numbers: a string that looks like one stays a string.
fn is_number(option: &Arg) -> bool {
    let numbers = [
        TypeId::of::<u16>(),
        TypeId::of::<u32>(),
        TypeId::of::<u64>(),
        TypeId::of::<usize>(),
        TypeId::of::<RestoreAt>(),
    ];
    numbers.into_iter().any(|number| option.get_value_parser().type_id() == number)
}

//! The command line for files, plans, history and managed prefixes.

use std::convert::Infallible;
use std::fmt;
use std::path::PathBuf;

use clap::builder::NonEmptyStringValueParser;
use clap::{ArgGroup, Args, Subcommand};
use vaylix_settings::Unit;
use vaylix_settings::timestamp::{self, TimeError};

use crate::files::{Format, Reading};
use crate::render::time;

/// The verbs of `key` that work with files and history.
#[derive(Debug, Subcommand)]
pub(crate) enum ConfigurationVerb {
    /// Load keys from files: show a plan, then apply all changes atomically
    #[command(after_help = APPLY_HELP)]
    Apply(Apply),
    /// Compare a prefix with files, another prefix or another cluster (exit status 0: equal, 1: different)
    #[command(
        after_help = "When comparing with files, the output shows what `key apply` would change. Errors \
                      never use exit status 1."
    )]
    Diff(Diff),
    /// Export a consistent view of the keys under a prefix to a file or directory
    Export(Export),
    /// Show the change history of keys, newest first
    History(History),
    /// Undo the changes made in one revision
    Undo(Undo),
    /// Roll back the keys under a prefix to an earlier time or revision
    Rollback(Rollback),
    /// Erase the previous values of a key, for example after a leak. Requires the `admin` permission
    Forget {
        /// Key name
        key: String,
        /// Interpret \xNN in the key name as a byte. Use this for keys that are not valid UTF-8
        #[arg(long)]
        escaped: bool,
        /// Show what would happen without changing anything
        #[arg(long, visible_alias = "dry-run")]
        plan: bool,
    },
}

const APPLY_HELP: &str = "Nested maps become keys such as shop/db/host. A list is stored as JSON in a \
              single key, and a scalar is stored as written.";

#[derive(Debug, Args)]
pub(crate) struct Apply {
    /// Files or directories to read, or - for standard input. If several files set a key, the last one wins
    #[arg(value_name = "FILE|DIR", required = true)]
    pub(super) files: Vec<PathBuf>,
    /// Prefix to prepend to every key
    #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true)]
    pub(super) prefix: String,
    #[command(flatten)]
    pub(super) pruning: Pruning,
    #[command(flatten)]
    pub(super) execution: Execution,
    #[command(flatten)]
    pub(super) reading: Reading,
}

#[derive(Debug, Args)]
#[command(group(ArgGroup::new("other").required(true).multiple(true).args(["files", "with", "with_context"])))]
pub(crate) struct Diff {
    /// Files or directories to compare with, read in the same way as by `key apply`
    #[arg(value_name = "FILE|DIR", conflicts_with_all = ["with", "with_context"])]
    pub(super) files: Vec<PathBuf>,
    /// Prefix of the keys to compare
    #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true)]
    pub(super) prefix: String,
    #[command(flatten)]
    pub(super) pruning: Pruning,
    /// Compare with the keys under this prefix [default: the same prefix]
    #[arg(long, value_name = "PREFIX", conflicts_with_all = ["Reading", "Pruning"])]
    pub(super) with: Option<String>,
    /// Compare with the cluster that this context points to
    #[arg(long, value_name = "NAME", conflicts_with_all = ["Reading", "Pruning"])]
    pub(super) with_context: Option<String>,
    #[command(flatten)]
    pub(super) shown: Shown,
    #[command(flatten)]
    pub(super) reading: Reading,
}

#[derive(Debug, Args)]
#[command(group(ArgGroup::new("model").multiple(true).args(["like", "replace"])))]
pub(crate) struct Export {
    /// Prefix of the keys to export. The prefix is stripped from the exported names
    #[arg(long, value_name = "TEXT")]
    pub(super) prefix: String,
    /// Output file or new directory, or - for standard output
    #[arg(long, value_name = "FILE|DIR", default_value = "-")]
    pub(super) to: PathBuf,
    /// Output format: json, yaml, toml, env, properties, directory or flagd [default: inferred from the file
    /// extension; yaml for standard output]
    #[arg(long, value_enum, hide_possible_values = true)]
    pub(super) format: Option<Format>,
    /// Separator that splits key names into nested maps or directories
    #[arg(long, value_name = "TEXT", default_value = "/", value_parser = NonEmptyStringValueParser::new())]
    pub(super) separator: String,
    /// Read keys from the history as of a revision, a time (2026-01-31T08:00:00Z) or a duration ago (1h)
    #[arg(long, value_name = "TIME|REVISION", value_parser = Moment::parse)]
    pub(super) at: Option<Moment>,
    /// With --at, skip keys whose old values are no longer in the history
    #[arg(long, requires = "at")]
    pub(super) skip_gaps: bool,
    /// Include secrets and suspected passwords. Revealing a secret is recorded in the audit log
    #[arg(long, conflicts_with = "skip_secrets")]
    pub(super) reveal: bool,
    /// Omit secrets from the export
    #[arg(long)]
    pub(super) skip_secrets: bool,
    /// Use this file as a template, preserving its structure, order, types and comments [default: the file
    /// being replaced]. If the option is repeated, the last file is the template, and values that the earlier
    /// files already provide are omitted
    #[arg(long, value_name = "FILE", visible_alias = "template")]
    pub(super) like: Vec<PathBuf>,
    /// Select documents in a multi-document template by number, starting at 1
    #[arg(long, value_name = "N", value_delimiter = ',', value_parser = clap::value_parser!(u16).range(1..), requires = "model")]
    pub(super) document: Vec<u16>,
    /// Select documents in a multi-document template by Spring profile
    #[arg(long, value_name = "NAME", value_delimiter = ',', conflicts_with = "document", requires = "model")]
    pub(super) profile: Vec<String>,
    /// Replace the file if it exists
    #[arg(long)]
    pub(super) replace: bool,
}

#[derive(Debug, Args)]
pub(crate) struct History {
    /// Key name [default: all keys with history]
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    pub(super) key: Option<String>,
    /// Interpret \xNN in the key name as a byte. Use this for keys that are not valid UTF-8
    #[arg(long, requires = "key", conflicts_with = "prefix")]
    pub(super) escaped: bool,
    /// Show changes to all keys with this prefix
    #[arg(long, value_name = "TEXT", conflicts_with = "key")]
    pub(super) prefix: Option<String>,
    /// Show changes since a revision, a time (2026-01-31T08:00:00Z) or a duration ago (1h)
    #[arg(long, value_name = "TIME|REVISION", value_parser = Moment::parse_start)]
    pub(super) since: Option<Moment>,
    /// Show only changes made by this user
    #[arg(long, value_name = "NAME", value_parser = NonEmptyStringValueParser::new(),
          visible_alias = "for-user")]
    pub(super) of_user: Option<String>,
    /// Show only changes made in this revision
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    pub(super) revision: Option<u64>,
    /// Maximum number of changes [default: all]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    pub(super) limit: Option<u64>,
    #[command(flatten)]
    pub(super) shown: Shown,
}

#[derive(Debug, Args)]
pub(crate) struct Undo {
    /// Revision to undo, as shown by `key history`
    #[arg(value_parser = clap::value_parser!(u64).range(1..))]
    pub(super) revision: u64,
    /// Undo only the change to this key
    #[arg(long, value_name = "KEY", value_parser = NonEmptyStringValueParser::new())]
    pub(super) key: Option<String>,
    /// Interpret \xNN in the key name as a byte. Use this for keys that are not valid UTF-8
    #[arg(long, requires = "key", conflicts_with = "prefix")]
    pub(super) escaped: bool,
    /// Undo only the changes under this prefix
    #[arg(long, value_name = "TEXT", conflicts_with = "key", value_parser = NonEmptyStringValueParser::new())]
    pub(super) prefix: Option<String>,
    /// Overwrite keys that have changed since the revision, and skip keys whose old values are no longer in
    /// the history
    #[arg(long)]
    pub(super) force: bool,
    /// Never change or delete an existing secret, and list those that differ
    #[arg(long)]
    pub(super) ignore_secrets: bool,
    /// With --force, allow the undo to change or delete existing secrets
    #[arg(long, conflicts_with = "ignore_secrets")]
    pub(super) change_secrets: bool,
    #[command(flatten)]
    pub(super) execution: Execution,
}

#[derive(Debug, Args)]
pub(crate) struct Rollback {
    /// Prefix of the keys to roll back
    #[arg(long, value_name = "TEXT", value_parser = NonEmptyStringValueParser::new())]
    pub(super) prefix: String,
    /// Point to roll back to: a revision, a time (2026-01-31T08:00:00Z) or a duration ago (1h)
    #[arg(long, value_name = "TIME|REVISION", value_parser = Moment::parse)]
    pub(super) to: Moment,
    /// Skip keys whose old values are no longer in the history
    #[arg(long)]
    pub(super) force: bool,
    /// Never change or delete an existing secret, and list those that differ
    #[arg(long)]
    pub(super) ignore_secrets: bool,
    /// Allow the rollback to change or delete existing secrets
    #[arg(long, conflicts_with = "ignore_secrets")]
    pub(super) change_secrets: bool,
    #[command(flatten)]
    pub(super) execution: Execution,
}

/// What becomes of secrets, and of the keys that files lack.
#[derive(Clone, Copy, Debug, Args)]
pub(super) struct Pruning {
    /// Include deletions in the plan for keys under the prefix that are not in the files. Locks are never
    /// deleted
    #[arg(long)]
    pub(super) prune: bool,
    /// Never change or delete an existing secret, and list those that differ
    #[arg(long)]
    pub(super) ignore_secrets: bool,
    /// Keep a stored secret if the files omit it, leave it empty or use a placeholder such as ${NAME}. Any
    /// other value overwrites the secret
    #[arg(long)]
    pub(super) skip_secrets: bool,
    /// Allow the plan to change or delete existing secrets, and to store a placeholder as a new secret
    #[arg(long, conflicts_with_all = ["ignore_secrets", "skip_secrets"])]
    pub(super) change_secrets: bool,
}

/// Whether and how a plan is executed.
#[derive(Debug, Args)]
pub(super) struct Execution {
    /// Show the plan and its ID without changing anything
    #[arg(long, visible_alias = "dry-run")]
    pub(super) plan: bool,
    /// Execute the plan with this ID without prompting. Fails if the affected keys have changed since the
    /// plan was made
    #[arg(long, value_name = "ID", conflicts_with = "plan", value_parser = NonEmptyStringValueParser::new())]
    pub(super) expect: Option<String>,
    /// Reason for the change. The first 1,024 bytes are stored in the history
    #[arg(short, long, value_name = "TEXT", value_parser = message)]
    pub(super) message: Option<String>,
    #[command(flatten)]
    pub(super) shown: Shown,
}

/// Cuts a message to what the server takes: the long text of a commit must not fail a deployment.
pub(crate) fn message(text: &str) -> Result<String, Infallible> {
    const BYTES_MAX: usize = 1024;
    Ok(text[..text.floor_char_boundary(BYTES_MAX)].to_owned())
}

/// Which values the changes are shown with.
#[derive(Clone, Copy, Debug, Args)]
pub(super) struct Shown {
    /// Show secret values. This is recorded in the audit log
    #[arg(long)]
    pub(super) reveal: bool,
    /// Show key names without their values
    #[arg(long, conflicts_with = "reveal")]
    pub(super) keys_only: bool,
}

/// A point in the history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Moment {
    Revision(u64),
    /// In milliseconds since 1970.
    Time(u64),
}

impl Moment {
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        Self::parse_with(text, timestamp::parse_time)
    }

    /// The start of a listing, which may also be a date.
    fn parse_start(text: &str) -> Result<Self, String> {
        Self::parse_with(text, timestamp::parse_time_or_date)
    }

    fn parse_with(text: &str, parse_time: fn(&str, u64) -> Result<u64, TimeError>) -> Result<Self, String> {
        if let Ok(revision) = text.trim().parse() {
            return Ok(Self::Revision(revision));
        }

        let now_ms = time::now_ms();
        match parse_time(text, now_ms) {
            // A time with a wrong offset would otherwise give the present keys, or an empty rollback.
            Ok(ms) if ms > now_ms => Err("the time is in the future; check its time zone".to_owned()),
            Ok(ms) => Ok(Self::Time(ms)),
            Err(error @ TimeError::NoZone) => Err(error.to_string()),
            Err(error @ TimeError::Invalid) => Err(format!("{error}, or a revision")),
        }
    }

    pub(crate) fn revision(self) -> Option<u64> {
        if let Self::Revision(revision) = self { Some(revision) } else { None }
    }

    pub(crate) fn time_ms(self) -> Option<u64> {
        if let Self::Time(ms) = self { Some(ms) } else { None }
    }
}

impl fmt::Display for Moment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Revision(revision) => write!(f, "revision {revision}"),
            Self::Time(ms) => f.write_str(&time::timestamp_millis(*ms)),
        }
    }
}

/// The commands for managed prefixes.
#[derive(Debug, Subcommand)]
pub(crate) enum PrefixVerb {
    /// List managed prefixes and quotas
    #[command(alias = "ls")]
    List,
    /// Enable history for a prefix, or change its settings. Requires the `admin` permission
    #[command(
        after_help = "Settings that you do not specify are left unchanged. If managed prefixes overlap, \
                      a key uses the settings of the longest match, but secret patterns and quotas apply from \
                      every matching prefix. Setting only --quota does not enable history."
    )]
    Set(PrefixSettings),
    /// Delete a prefix's history and settings, including its secret patterns. Its keys and quota are kept
    #[command(aliases = ["remove", "drop", "rm"])]
    Delete {
        /// Managed prefix, such as shop/
        prefix: String,
        /// Show what would happen without changing anything
        #[arg(long, visible_alias = "dry-run")]
        plan: bool,
    },
}

#[derive(Debug, Args)]
pub(crate) struct PrefixSettings {
    /// Key prefix without wildcards, such as shop/
    #[arg(value_parser = literal_prefix)]
    pub(super) prefix: String,
    /// How long to keep changes in the history, such as 12h or 90d [default: 365d]
    #[arg(long, value_name = "DURATION|on|off", value_parser = Retention::parse)]
    pub(super) history: Option<Retention>,
    /// Maximum size of the history [default: 16MiB]
    #[arg(long, value_name = "SIZE", value_parser = |text: &str| vaylix_settings::number(text, Unit::Bytes))]
    pub(super) history_bytes: Option<u64>,
    /// Mask the values of keys that match this case-insensitive pattern, with or without the prefix. Lists
    /// that contain a matching field name are also masked. Can be repeated
    #[arg(long, value_name = "PATTERN", value_parser = NonEmptyStringValueParser::new())]
    pub(super) secret: Vec<String>,
    /// Mask keys with common secret names, such as those ending in password, secret, token or api_key. This
    /// is the default for a new prefix without --secret or --flags
    #[arg(long, visible_alias = "common-secrets")]
    pub(super) usual_secrets: bool,
    /// Give a new prefix no secret patterns, or remove all patterns of an existing one
    #[arg(long, conflicts_with_all = ["secret", "usual_secrets", "remove_secret"])]
    pub(super) no_secrets: bool,
    /// Remove a secret pattern. Can be repeated
    #[arg(long, value_name = "PATTERN")]
    pub(super) remove_secret: Vec<String>,
    /// Serve the keys under the prefix as a flag set with this name
    #[arg(long, value_name = "NAME", value_parser = NonEmptyStringValueParser::new())]
    pub(super) flags: Option<String>,
    /// Stop serving the keys as feature flags
    #[arg(long, conflicts_with_all = ["flags", "bucketing"])]
    pub(super) no_flags: bool,
    /// Hash version used to assign users to variants in percentage rollouts [default: v3]
    #[arg(long, value_name = "VERSION", value_parser = ["v2", "v3"])]
    pub(super) bucketing: Option<String>,
    /// Record every read and write under the prefix in the audit log, whichever API is used. This option
    /// alone does not enable history
    #[arg(long)]
    pub(super) audit: bool,
    /// Stop auditing reads and writes under the prefix
    #[arg(long, conflicts_with = "audit")]
    pub(super) no_audit: bool,
    /// Storage quota for the prefix, such as 100MiB. Each key uses the size of its name and value plus 88
    /// bytes
    #[arg(long, value_name = "SIZE|off", value_parser = quota_or_off)]
    pub(super) quota: Option<u64>,
    /// Show what would happen without changing anything
    #[arg(long, visible_alias = "dry-run")]
    pub(super) plan: bool,
}

/// `off` is 0, as in the request.
fn quota_or_off(text: &str) -> Result<u64, String> {
    if text == "off" { Ok(0) } else { crate::options::quota_bytes(text) }
}

/// `shop/*` would manage no key that the user means, and mask no secret.
pub(crate) fn literal_prefix(text: &str) -> Result<String, &'static str> {
    match text {
        "" => Err("the prefix must not be empty"),
        _ if text.ends_with('*') => Err("a prefix is literal text, not a pattern: remove the *"),
        _ => Ok(text.to_owned()),
    }
}

/// The value of `--history`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Retention {
    Off,
    On,
    Milliseconds(u64),
}

impl Retention {
    fn parse(text: &str) -> Result<Self, String> {
        match text {
            "off" => Ok(Self::Off),
            "on" => Ok(Self::On),
            _ => crate::options::life(text).map(Self::Milliseconds),
        }
    }
}

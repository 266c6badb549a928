//! The command line for files, plans, history and managed prefixes.

use std::convert::Infallible;
use std::fmt;
use std::path::PathBuf;

use clap::builder::NonEmptyStringValueParser;
use clap::{ArgGroup, Args, Subcommand};
use vaylix_settings::Unit;

use crate::files::{Format, Reading};
use crate::render::time;

/// The verbs of `key` that work with files and history.
#[derive(Debug, Subcommand)]
pub(crate) enum ConfigurationVerb {
    /// Write the keys of files: all changes at one revision, after a plan
    #[command(after_help = APPLY_HELP)]
    Apply(Apply),
    /// Compare a prefix with files, another prefix or another cluster (exit status 0: equal, 1: different)
    #[command(
        after_help = "With files, it shows what `key apply` would change. A failure never has the status 1."
    )]
    Diff(Diff),
    /// Write the keys of a prefix to a file or a directory, as they are at one revision
    Export(Export),
    /// Show who changed keys, when, why and how; the newest change first
    History(History),
    /// Take back the changes of one revision
    Undo(Undo),
    /// Return the keys of a prefix to an earlier time or revision
    Rollback(Rollback),
    /// Erase the earlier values of a key, after a leak; needs admin
    Forget {
        /// Key
        key: String,
        /// The key has escapes, as lists show a key that is not UTF-8: \xNN is a byte
        #[arg(long)]
        escaped: bool,
        /// Dry run
        #[arg(long)]
        plan: bool,
    },
}

const APPLY_HELP: &str = "Nested maps give keys such as PREFIXdb/host, a list is one key with JSON, and a scalar keeps its text.\n\n\
                          Examples:\n  \
                          vaylixctl key apply shop.yaml --prefix shop/ --prune\n  \
                          vaylixctl key apply consul.json --format consul\n  \
                          vaylixctl key apply nightly.json --format backup --strip shop/ --prefix shop/";

#[derive(Debug, Args)]
pub(crate) struct Apply {
    /// Files and directories; - is standard input. Of several, the later one wins, key by key
    #[arg(value_name = "FILE|DIR", required = true)]
    pub(super) files: Vec<PathBuf>,
    /// Goes in front of each name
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
    /// Files and directories, as for `key apply`
    #[arg(value_name = "FILE|DIR", conflicts_with_all = ["with", "with_context"])]
    pub(super) files: Vec<PathBuf>,
    /// The keys to compare
    #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true)]
    pub(super) prefix: String,
    #[command(flatten)]
    pub(super) pruning: Pruning,
    /// Compare with the keys under this prefix [default: the same prefix]
    #[arg(long, value_name = "PREFIX", conflicts_with_all = ["Reading", "Pruning"])]
    pub(super) with: Option<String>,
    /// Compare with the cluster of this context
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
    /// The keys to export; their names in the file lack it
    #[arg(long, value_name = "TEXT")]
    pub(super) prefix: String,
    /// File, or new directory; - is standard output
    #[arg(long, value_name = "FILE|DIR", default_value = "-")]
    pub(super) to: PathBuf,
    /// json, yaml, toml, env, properties, directory or flagd [default: by extension; yaml for standard output]
    #[arg(long, value_enum, hide_possible_values = true)]
    pub(super) format: Option<Format>,
    /// Splits names into nested maps or directories
    #[arg(long, value_name = "TEXT", default_value = "/", value_parser = NonEmptyStringValueParser::new())]
    pub(super) separator: String,
    /// The keys with history as they were then: a revision, 2026-01-31T08:00:00Z, or 1h (ago)
    #[arg(long, value_name = "TIME|REVISION", value_parser = Moment::parse)]
    pub(super) at: Option<Moment>,
    /// With --at: leave out the keys whose old values are gone
    #[arg(long, requires = "at")]
    pub(super) skip_gaps: bool,
    /// Export the values of secrets too; this is audited
    #[arg(long, conflicts_with = "skip_secrets")]
    pub(super) reveal: bool,
    /// Leave secrets out
    #[arg(long)]
    pub(super) skip_secrets: bool,
    /// Keep the structure, order, types and comments of this file [default: the file that is replaced]. Given several
    /// times, the export is like the last file, and leaves out what the earlier ones say
    #[arg(long, value_name = "FILE")]
    pub(super) like: Vec<PathBuf>,
    /// Which of several documents in that file have the keys, as for `key apply`
    #[arg(long, value_name = "N", value_delimiter = ',', value_parser = clap::value_parser!(u16).range(1..), requires = "model")]
    pub(super) document: Vec<u16>,
    /// The same by the profiles of Spring
    #[arg(long, value_name = "NAME", value_delimiter = ',', conflicts_with = "document", requires = "model")]
    pub(super) profile: Vec<String>,
    /// Replace the file if it exists
    #[arg(long)]
    pub(super) replace: bool,
}

#[derive(Debug, Args)]
pub(crate) struct History {
    /// Key [default: all keys with history]
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    pub(super) key: Option<String>,
    /// The key has escapes, as lists show a key that is not UTF-8: \xNN is a byte
    #[arg(long, requires = "key", conflicts_with = "prefix")]
    pub(super) escaped: bool,
    /// All keys with this prefix
    #[arg(long, value_name = "TEXT", conflicts_with = "key")]
    pub(super) prefix: Option<String>,
    /// From then on: a revision, 2026-01-31T08:00:00Z, or 1h (ago)
    #[arg(long, value_name = "TIME|REVISION", value_parser = Moment::parse)]
    pub(super) since: Option<Moment>,
    /// Only the changes of this user
    #[arg(long, value_name = "NAME", value_parser = NonEmptyStringValueParser::new())]
    pub(super) of_user: Option<String>,
    /// Only the changes of this revision
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    pub(super) revision: Option<u64>,
    /// Maximum number of changes
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = clap::value_parser!(u64).range(1..))]
    pub(super) limit: u64,
    #[command(flatten)]
    pub(super) shown: Shown,
}

#[derive(Debug, Args)]
pub(crate) struct Undo {
    /// Revision, as `key history` shows it
    #[arg(value_parser = clap::value_parser!(u64).range(1..))]
    pub(super) revision: u64,
    /// Only the change of this key
    #[arg(long, value_name = "KEY", value_parser = NonEmptyStringValueParser::new())]
    pub(super) key: Option<String>,
    /// The key has escapes, as lists show a key that is not UTF-8: \xNN is a byte
    #[arg(long, requires = "key", conflicts_with = "prefix")]
    pub(super) escaped: bool,
    /// Only the changes under this prefix
    #[arg(long, value_name = "TEXT", conflicts_with = "key", value_parser = NonEmptyStringValueParser::new())]
    pub(super) prefix: Option<String>,
    /// Also write keys that have changed since, and skip keys whose old values are gone
    #[arg(long)]
    pub(super) force: bool,
    #[command(flatten)]
    pub(super) execution: Execution,
}

#[derive(Debug, Args)]
pub(crate) struct Rollback {
    /// The keys to return
    #[arg(long, value_name = "TEXT", value_parser = NonEmptyStringValueParser::new())]
    pub(super) prefix: String,
    /// A revision, 2026-01-31T08:00:00Z, or 1h (ago)
    #[arg(long, value_name = "TIME|REVISION", value_parser = Moment::parse)]
    pub(super) to: Moment,
    /// Skip keys whose old values are gone
    #[arg(long)]
    pub(super) force: bool,
    #[command(flatten)]
    pub(super) execution: Execution,
}

/// What becomes of the keys that files lack.
#[derive(Clone, Copy, Debug, Args)]
pub(super) struct Pruning {
    /// The plan deletes the keys under the prefix that the files lack, except locks
    #[arg(long)]
    pub(super) prune: bool,
    /// A secret stays if the files lack it, leave it empty or have a placeholder such as ${NAME} for it. Other
    /// text replaces it
    #[arg(long)]
    pub(super) skip_secrets: bool,
}

/// Whether and how a plan is executed.
#[derive(Debug, Args)]
pub(super) struct Execution {
    /// Show the plan and its id; change nothing
    #[arg(long, visible_alias = "dry-run")]
    pub(super) plan: bool,
    /// Execute the plan with this id without a question; refused if its keys have changed since
    #[arg(long, value_name = "ID", conflicts_with = "plan", value_parser = NonEmptyStringValueParser::new())]
    pub(super) expect: Option<String>,
    /// Why; the history keeps the first 1,024 bytes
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
    /// Show the values of secrets; this is audited
    #[arg(long)]
    pub(super) reveal: bool,
    /// Show no values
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
        if let Ok(revision) = text.trim().parse() {
            return Ok(Self::Revision(revision));
        }
        match time::parse(text) {
            // A local time without its offset would otherwise give the present keys, or an empty rollback.
            Ok(ms) if ms > time::now_ms() => {
                Err("it is in the future; a time without an offset is UTC".to_owned())
            }
            Ok(ms) => Ok(Self::Time(ms)),
            Err(forms) => Err(format!("{forms}, or a revision")),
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
    List,
    /// Turn history on for a prefix, or change its settings; needs admin
    #[command(
        after_help = "Settings that are not named stay. The longest managed prefix of a key decides, but the secrets and \
                      quotas of all apply. --quota alone turns no history on."
    )]
    Set(PrefixSettings),
    /// End the history and the masking of a prefix; its keys and its quota stay
    Delete {
        /// Prefix
        prefix: String,
        /// Dry run
        #[arg(long)]
        plan: bool,
    },
}

#[derive(Debug, Args)]
pub(crate) struct PrefixSettings {
    /// Literal text, such as shop/
    #[arg(value_parser = literal_prefix)]
    pub(super) prefix: String,
    /// How long changes are kept, with a unit: 12h, 90d [default: 365d]
    #[arg(long, value_name = "DURATION|on|off", value_parser = Retention::parse)]
    pub(super) history: Option<Retention>,
    /// How large the history may become [default: 16MiB]
    #[arg(long, value_name = "SIZE", value_parser = |text: &str| vaylix_settings::number(text, Unit::Bytes))]
    pub(super) history_bytes: Option<u64>,
    /// Mask the values of the keys that match, as a whole or behind the prefix, and lists with such a name inside; case is ignored. Can be repeated
    #[arg(long, value_name = "PATTERN", value_parser = NonEmptyStringValueParser::new())]
    pub(super) secret: Vec<String>,
    /// Add patterns for the usual names of secrets: those that end with password, secret, token, api_key and the like
    #[arg(long)]
    pub(super) usual_secrets: bool,
    /// Remove such a pattern. Can be repeated
    #[arg(long, value_name = "PATTERN")]
    pub(super) remove_secret: Vec<String>,
    /// Serve the keys as the flag set of this name
    #[arg(long, value_name = "NAME", value_parser = NonEmptyStringValueParser::new())]
    pub(super) flags: Option<String>,
    /// Serve the keys as flags no longer
    #[arg(long, conflicts_with_all = ["flags", "bucketing"])]
    pub(super) no_flags: bool,
    /// The hash by which the flag set distributes users [default: v3]
    #[arg(long, value_name = "VERSION", value_parser = ["v2", "v3"])]
    pub(super) bucketing: Option<String>,
    /// Audit each read and change of the keys, on every listener. Alone, it turns no history on
    #[arg(long)]
    pub(super) audit: bool,
    /// Audit them no longer
    #[arg(long, conflicts_with = "audit")]
    pub(super) no_audit: bool,
    /// How many bytes the keys may take, such as 100MiB; each key counts its name, its value and 88 bytes
    #[arg(long, value_name = "SIZE|off", value_parser = quota_or_off)]
    pub(super) quota: Option<u64>,
    /// Dry run
    #[arg(long)]
    pub(super) plan: bool,
}

/// `off` is 0, as in the request.
fn quota_or_off(text: &str) -> Result<u64, String> {
    if text == "off" { Ok(0) } else { crate::options::quota_bytes(text) }
}

/// `shop/*` would manage no key that the user means, and mask no secret.
pub(crate) fn literal_prefix(text: &str) -> Result<String, &'static str> {
    match text {
        "" => Err("it is empty"),
        _ if text.ends_with('*') => Err("a prefix is literal text: leave out the *"),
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

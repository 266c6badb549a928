//! The command line of `access`.

use std::path::PathBuf;

use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand};

use crate::access::plan::Pruning;
use crate::commands::configuration::literal_prefix;

/// The commands for access files.
#[derive(Debug, Subcommand)]
pub(crate) enum AccessVerb {
    /// Make roles, applications, users, trust rules and prefix settings match files
    #[command(
        after_help = "A listed object is described completely, so its other grants, roles and trust rules are \
                      removed. The changes are not atomic. If the command is interrupted, run it again."
    )]
    Apply(Apply),
    /// Compare the cluster with access files (exit status 0: equal, 1: different)
    #[command(after_help = "Requires the `inspect` permission. Errors never use exit status 1.")]
    Diff(Source),
    /// Write the cluster's access as a file, without passwords or tokens. Requires the `inspect` permission
    Export(Export),
}

#[derive(Debug, Args)]
pub(crate) struct Source {
    /// Access files in YAML or JSON, or - for standard input
    #[arg(value_name = "FILE", required = true)]
    pub(super) files: Vec<PathBuf>,
    #[command(flatten)]
    pub(super) pruning: Pruning,
}

#[derive(Debug, Args)]
pub(crate) struct Apply {
    #[command(flatten)]
    pub(super) source: Source,
    /// Show the plan and its ID without changing anything. Requires only the `inspect` permission
    #[arg(long, visible_alias = "dry-run")]
    pub(super) plan: bool,
    /// Execute the plan with this ID without prompting. Fails if the files or the objects that they describe
    /// have changed since the plan was made
    #[arg(long, value_name = "ID", conflicts_with = "plan", value_parser = NonEmptyStringValueParser::new())]
    pub(super) expect: Option<String>,
}

#[derive(Debug, Args)]
pub(crate) struct Export {
    /// Export the roles and users whose names match this pattern. Can be repeated [default: everything, unless
    /// you specify --prefix]
    #[arg(long, value_name = "PATTERN", value_parser = NonEmptyStringValueParser::new())]
    pub(super) name: Vec<String>,
    /// Export the settings and quotas of this prefix and of those under it. Can be repeated [default:
    /// everything, unless you specify --name]
    #[arg(long, value_name = "TEXT", value_parser = literal_prefix)]
    pub(super) prefix: Vec<String>,
    /// Output file, or - for standard output
    #[arg(long, value_name = "FILE", default_value = "-")]
    pub(super) to: PathBuf,
    /// Replace the file if it exists
    #[arg(long)]
    pub(super) replace: bool,
}

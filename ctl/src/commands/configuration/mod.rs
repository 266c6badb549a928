//! Configuration: keys from and to files, plans, history and managed prefixes.

mod compare;
mod export;
mod flags;
mod history;
mod plan;
pub(super) mod prefixes;
mod snapshot;

use vaylix_admin_proto::v1::{ApplyEntry, ApplyRequest};
use vaylix_proto::Code;

pub(crate) use self::flags::{ConfigurationVerb, Moment, PrefixVerb};
use self::flags::{Diff, Execution};
use super::{Session, open_session};
use crate::error::Error;
use crate::files::{self, Reading, export::Target};
use crate::flags::Global;
use crate::output::{Ui, print_status};
use crate::render::{bytes, escaped};

/// What the keys and values of one apply may take together.
const APPLY_BYTES_MAX: usize = 8 << 20;

/// Runs a verb. Its files are read and its options are checked before the user is asked for a password.
pub(super) fn run(verb: &ConfigurationVerb, global: &Global, ui: Ui) -> Result<(), Error> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let open = |global: &Global| Ok::<_, Error>(open_session(global, ui, &runtime, true)?.0);
    let execute = |name: &str, request: ApplyRequest, execution: &Execution| {
        // With the id of a plan, the user has seen the changes already.
        if !execution.plan && execution.expect.is_none() {
            ui.check_can_confirm(name)?;
        }
        runtime.block_on(plan::run(open(global)?, request, execution))
    };
    match verb {
        ConfigurationVerb::Apply(apply) => {
            let request = request_of(&apply.files, &apply.prefix, apply.prune, &apply.reading, global)?;
            execute("key apply", request, &apply.execution)
        }
        ConfigurationVerb::Undo(undo) => {
            let request = ApplyRequest {
                undo_revision: Some(undo.revision),
                key: undo.key.clone().unwrap_or_default(),
                prefix: undo.prefix.clone().unwrap_or_default(),
                force: undo.force,
                message: format!("undo of revision {}", undo.revision),
                ..Default::default()
            };
            execute("key undo", request, &undo.execution).map_err(|error| {
                match error.is(Code::PlanConflict) && !undo.force {
                    true => Error::Local(format!("{error} (--force overwrites later changes)")),
                    false => error,
                }
            })
        }
        ConfigurationVerb::Rollback(rollback) => {
            let request = ApplyRequest {
                prefix: rollback.prefix.clone(),
                to_revision: rollback.to.revision(),
                to_time_ms: rollback.to.time_ms(),
                force: rollback.force,
                message: format!("rollback to {}", rollback.to),
                ..Default::default()
            };
            execute("key rollback", request, &rollback.execution)
        }
        ConfigurationVerb::Diff(diff) => match differs(diff, global, &runtime, open) {
            Ok(false) => Ok(()),
            Ok(true) => Err(Error::Negative),
            // The status 1 says that the keys differ, as with diff(1).
            Err(error) if error.exit_status() == 1 => Err(Error::usage(error)),
            Err(error) => Err(error),
        },
        ConfigurationVerb::Export(choice) => {
            if !ui.is_table() {
                return Err(Error::usage("--output does not apply to an export: use --format"));
            }
            let target = Target::new(&choice.to, choice.format, &choice.separator, choice.replace)?;
            runtime.block_on(export::run(open(global)?, choice, &target))
        }
        ConfigurationVerb::History(choice) => runtime.block_on(history::list(open(global)?, choice)),
        ConfigurationVerb::Forget { key, plan } => {
            if !plan {
                ui.check_can_confirm("key forget")?;
            }
            runtime.block_on(history::forget(open(global)?, key, *plan))
        }
    }
}

/// Prints the differences, and returns whether there are any.
fn differs(
    diff: &Diff,
    global: &Global,
    runtime: &tokio::runtime::Runtime,
    open: impl Fn(&Global) -> Result<Session, Error>,
) -> Result<bool, Error> {
    if !diff.files.is_empty() {
        let request = request_of(&diff.files, &diff.prefix, diff.prune, &diff.reading, global)?;
        return runtime.block_on(compare::with_files(open(global)?, request, diff.shown));
    }
    let own = open(global)?;
    let other = match &diff.with_context {
        None => None,
        Some(name) => {
            // The options for endpoints, login and TLS are those of the first cluster.
            let (context, config) = (Some(name.clone()), global.config.clone());
            let Global { timeout, disable_auth, .. } = *global;
            let other = open(&Global { context, config, timeout, disable_auth, ..Global::default() })?;
            if other.context.is_none() {
                return Err(Error::Usage(format!("the context {name} has no endpoints")));
            }
            Some(other)
        }
    };
    runtime.block_on(compare::with_prefix(own, other, diff))
}

/// The request that makes a prefix equal to files.
fn request_of(
    paths: &[std::path::PathBuf],
    prefix: &str,
    prune: bool,
    reading: &Reading,
    global: &Global,
) -> Result<ApplyRequest, Error> {
    let separator = &reading.separator;
    if prune && !prefix.ends_with(separator) {
        return Err(Error::Usage(format!(
            "--prune needs a --prefix that ends with the separator {separator}: shop would also match \
             shopping{separator}"
        )));
    }
    if global.password_stdin && paths.iter().any(|path| files::is_standard_stream(path)) {
        return Err(Error::usage("standard input cannot have both the password and a file"));
    }
    let input = files::read(paths, prefix, reading)?;
    for warning in &input.warnings {
        print_status(&format!("warning: {warning}"))?;
    }
    if prefix.ends_with(char::is_alphanumeric)
        && let Some(key) =
            input.entries.keys().find(|key| key[prefix.len()..].starts_with(char::is_alphanumeric))
    {
        print_status(&format!("warning: the prefix lacks a separator, so keys look like {}", escaped(key)))?;
    }
    let size_bytes: usize = input.entries.iter().map(|(key, entry)| key.len() + entry.value.len()).sum();
    if size_bytes > APPLY_BYTES_MAX {
        return Err(Error::Usage(format!(
            "the keys and values take {}, and one apply holds {}: choose a part with --strip and --prefix",
            bytes(size_bytes as u64),
            bytes(APPLY_BYTES_MAX as u64)
        )));
    }
    let entries = input.entries.into_iter().map(|(key, entry)| ApplyEntry {
        key,
        value: Some(entry.value),
        text: None,
        expires_at_ms: entry.expires_at_ms.unwrap_or_default(),
    });
    Ok(ApplyRequest { prefix: prefix.to_owned(), entries: entries.collect(), prune, ..Default::default() })
}

//! Configuration: keys from and to files, plans, history and managed prefixes.

mod compare;
mod export;
mod history;
mod options;
mod passwords;
mod plan;
pub(crate) mod prefixes;
mod refusal;
mod snapshot;
mod source;

use vaylix_admin_proto::v1::ApplyRequest;

pub(crate) use self::options::{ConfigurationVerb, Moment, PrefixVerb, literal_prefix, message};
use self::options::{Diff, Execution};
use self::source::Source;
use super::key_name::KeyName;
use super::{Session, open_session};
use crate::error::Error;
use crate::options::Global;
use crate::output::{Ui, can_ask};

/// Runs a verb. Its files are read and its options are checked before the user is asked for a password.
pub(super) fn run(verb: &ConfigurationVerb, global: &Global, ui: Ui) -> Result<(), Error> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let open = |global: &Global| {
        let (mut session, ..) = open_session(global, ui, &runtime, true)?;
        session.client.allow_change_of_node();
        Ok::<_, Error>(session)
    };
    let open_for = |execution: &Execution| {
        // With the id of a plan, the user has seen the changes already.
        if !execution.plan && execution.expect.is_none() {
            check_can_confirm_plan(ui)?;
        }
        open(global)
    };
    match verb {
        ConfigurationVerb::Apply(apply) => {
            let source = Source::read(&apply.files, &apply.prefix, apply.pruning, &apply.reading, global)?;
            let mut session = open_for(&apply.execution)?;
            let request = runtime.block_on(source.request(&mut session, apply.execution.shown))?;
            runtime.block_on(plan::run(&mut session, request, &apply.execution))
        }
        ConfigurationVerb::Undo(undo) => {
            let session = open_for(&undo.execution)?;
            let KeyName { key, escaped } =
                KeyName::of(undo.key.as_deref().unwrap_or_default(), undo.escaped)?;
            let request = ApplyRequest {
                undo_revision: Some(undo.revision),
                key,
                escaped,
                binary_keys: true,
                prefix: undo.prefix.clone().unwrap_or_default(),
                force: undo.force,
                ignore_secrets: undo.ignore_secrets,
                change_secrets: undo.change_secrets,
                message: format!("undo of revision {}", undo.revision),
                ..Default::default()
            };
            runtime.block_on(plan::take_back(session, request, &undo.execution))
        }
        ConfigurationVerb::Rollback(rollback) => {
            let request = ApplyRequest {
                prefix: rollback.prefix.clone(),
                to_revision: rollback.to.revision(),
                to_time_ms: rollback.to.time_ms(),
                force: rollback.force,
                ignore_secrets: rollback.ignore_secrets,
                change_secrets: rollback.change_secrets,
                binary_keys: true,
                message: format!("rollback to {}", rollback.to),
                ..Default::default()
            };
            runtime.block_on(plan::take_back(open_for(&rollback.execution)?, request, &rollback.execution))
        }
        ConfigurationVerb::Diff(diff) => status_of_comparison(differs(diff, global, &runtime, open)),
        ConfigurationVerb::Export(choice) => {
            if !ui.is_table() {
                return Err(Error::usage("--output does not apply to an export: use --format"));
            }
            let target = export::target(choice)?;
            runtime.block_on(export::run(open(global)?, choice, &target))
        }
        ConfigurationVerb::History(choice) => runtime.block_on(history::list(open(global)?, choice)),
        ConfigurationVerb::Forget { key, escaped, plan } => {
            if !plan {
                ui.check_can_confirm("key forget")?;
            }
            runtime.block_on(history::forget(open(global)?, key, *escaped, *plan))
        }
    }
}

/// Fails if a plan needs a confirmation and there is no terminal to ask for it.
pub(super) fn check_can_confirm_plan(ui: Ui) -> Result<(), Error> {
    if ui.asks() && !can_ask() {
        return Err(Error::usage(
            "the changes require confirmation, but standard input or standard error is not a \
             terminal; review them with --plan and then pass --expect ID, or use --yes",
        ));
    }
    Ok(())
}

/// Reserves the exit status 1 for a difference, as diff(1) does.
pub(super) fn status_of_comparison(differs: Result<bool, Error>) -> Result<(), Error> {
    match differs {
        Ok(false) => Ok(()),
        Ok(true) => Err(Error::Negative),
        Err(error) if error.exit_status() == 1 => Err(Error::usage(error)),
        Err(error) => Err(error),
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
        let source = Source::read(&diff.files, &diff.prefix, diff.pruning, &diff.reading, global)?;
        return runtime.block_on(compare::with_files(open(global)?, source, diff.shown));
    }
    let own = open(global)?;
    let other = match &diff.with_context {
        None => None,
        Some(name) => {
            // The options for endpoints, login and TLS are those of the first cluster.
            let (context, config) = (Some(name.clone()), global.config.clone());
            let Global { timeout, disable_auth, stale, .. } = *global;
            let other = open(&Global { context, config, timeout, disable_auth, stale, ..Global::default() })?;
            if other.context.is_none() {
                return Err(Error::Usage(format!("the context {name} has no endpoints")));
            }
            Some(other)
        }
    };
    runtime.block_on(compare::with_prefix(own, other, diff))
}

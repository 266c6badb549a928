//! `access export`, `diff` and `apply`. [`crate::access`] makes the plans.

mod apply;
mod leases;
mod options;
mod report;
mod requests;
mod state;

use std::path::Path;

pub(crate) use self::options::AccessVerb;
use self::options::{Export, Source};
use self::report::Report;
use super::configuration::{check_can_confirm_plan, status_of_comparison};
use super::{Session, open_session};
use crate::access::export::export;
use crate::access::file::Files;
use crate::access::model::ALL;
use crate::access::plan::{Plan, Pruning, unchecked_administrators};
use crate::error::Error;
use crate::files::export::Target;
use crate::files::{Format, parse_trees};
use crate::options::Global;
use crate::output::{Ui, print_status};
use crate::render::escaped;

/// Runs a verb. Its files are read and its options are checked before the user is asked for a password.
pub(super) fn run(verb: &AccessVerb, global: &Global, ui: Ui) -> Result<(), Error> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let open = || {
        let (mut session, ..) = open_session(global, ui, &runtime, true)?;
        session.client.allow_change_of_node();
        Ok::<_, Error>(session)
    };

    match verb {
        AccessVerb::Apply(options) => {
            let files = read(&options.source)?;
            if !options.plan && options.expect.is_none() {
                check_can_confirm_plan(ui)?;
            }
            runtime.block_on(apply::run(open()?, &files, options))
        }
        AccessVerb::Diff(source) => {
            let files = read(source)?;
            let compared =
                open().and_then(|session| runtime.block_on(differs(session, &files, source.pruning)));
            status_of_comparison(compared)
        }
        AccessVerb::Export(choice) => {
            if !ui.is_table() {
                return Err(Error::usage("--output does not apply to an export, which is always YAML"));
            }
            let target = target(&choice.to, choice.replace)?;
            runtime.block_on(write(open()?, choice, &target))
        }
    }
}

fn read(source: &Source) -> Result<Files, Error> {
    let files = Files::read(&source.files)?;
    if source.pruning.prune {
        files.check_can_prune()?;
    }
    Ok(files)
}

/// Prints the differences, and returns whether there are any.
async fn differs(mut session: Session, files: &Files, pruning: Pruning) -> Result<bool, Error> {
    let (state, _) = state::read(&mut session, pruning).await?;
    let plan = Plan::new(files, &state, pruning);
    let report = Report::of(&plan);

    print_status(&format!("at {}:", session.cluster()))?;
    let shown = session.ui.show(&report, &report.text(&std::io::stdout()));
    // The exit status is the result, also if the reader of the output has gone.
    shown.or_else(|error| if error.is_broken_pipe() { Ok(()) } else { Err(error) })?;

    report.warn()?;
    for obstacle in &plan.obstacles {
        print_status(&escaped(&format!("warning: `access apply` would fail: {obstacle}")))?;
    }
    let unchecked: Vec<_> = unchecked_administrators(files, &state).iter().map(ToString::to_string).collect();
    if !unchecked.is_empty() {
        print_status(&escaped(&format!(
            "note: the files list no administrator, so these are not compared: {}",
            unchecked.join("; ")
        )))?;
    }
    Ok(!(plan.steps.is_empty() && plan.drift.is_empty() && plan.obstacles.is_empty()))
}

fn target(path: &Path, may_replace: bool) -> Result<Target<'_>, Error> {
    if Format::of_name(path).is_some_and(|format| format != Format::Yaml) {
        return Err(Error::Usage(format!(
            "{}: an export is always YAML; use the extension .yaml",
            path.display()
        )));
    }
    Target::new(path, Some(Format::Yaml), "/", may_replace)
}

async fn write(mut session: Session, choice: &Export, target: &Target<'_>) -> Result<(), Error> {
    let (state, _) = state::read(&mut session, Pruning::default()).await?;

    let everything = [ALL.to_owned()];
    let text = match (&choice.name[..], &choice.prefix[..]) {
        ([], []) => export(&state, &everything, &everything),
        (names, prefixes) => export(&state, names, prefixes),
    };
    // A misspelt name must not empty the file in Git.
    let text = text.ok_or_else(|| Error::Local("no role, user or prefix matches".to_owned()))?;

    // This also keeps a token that was stored in a pattern by mistake out of the file.
    let mut files = Files::default();
    let added = parse_trees(Format::Yaml, &text).and_then(|roots| files.add("the export", &roots));
    added.map_err(|problem| Error::Local(escaped(&format!("the export would be invalid: {problem}"))))?;

    target.write_text(&text)?;
    for drift in Plan::new(&files, &state, Pruning::default()).drift {
        print_status(&escaped(&format!("warning: `access diff` will report {drift}")))?;
    }
    Ok(print_status(&format!("exported from {}", session.cluster()))?)
}

//! `run` and `render`: configuration for programs that know only variables or files.

mod access_rules;
mod hook;
mod keys;
pub(crate) mod render;
pub(crate) mod renderer;
pub(crate) mod run;
mod target;
mod template;
mod variables;

use std::time::Duration;

use crate::output::{Log, warn};
use crate::render::Escape;

/// The pause before the client repeats what has failed. It doubles up to [`PAUSE_MAX`].
const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(60);

/// Warns on standard error. A closed standard error must not end the service that the client looks after.
pub(super) fn tell_problem(target: &str, message: &str) {
    drop(warn(target, &Escape::All.apply(message)));
}

/// As [`tell_problem`], for what has succeeded.
pub(super) fn tell(target: &str, message: &str) {
    drop(Log::Stderr.info(target, &Escape::All.apply(message)));
}

//! Shell completions and manual pages.

use std::path::Path;

use clap::CommandFactory as _;
use clap_complete::Shell;

use crate::error::{Error, file_error};
use crate::options::Options;
use crate::output::write;

/// The completions of clap for bash always offer all options; this replaces them.
const BASH_COMPLETION: &str = include_str!("offer.bash");

pub(super) fn completions(shell: Shell) -> Result<(), Error> {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut Options::command(), "vaylixctl", &mut script);
    if shell == Shell::Bash {
        script.extend_from_slice(BASH_COMPLETION.as_bytes());
    }
    write(script)
}

pub(super) fn man(dir: &Path) -> Result<(), Error> {
    std::fs::create_dir_all(dir).map_err(file_error(dir))?;
    clap_mangen::generate_to(crate::examples::command(), dir).map_err(file_error(dir))
}

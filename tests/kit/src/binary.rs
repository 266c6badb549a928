//! Where the programs under test are.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;

use anyhow::{Context, Result, anyhow, ensure};

use crate::process::isolated;
use crate::workspace;

/// The server.
pub const SERVER: Program = Program { name: "vaylix" };
/// The interactive client.
pub const CLIENT: Program = Program { name: "vaylix-client" };
/// The command line of the control plane.
pub const CTL: Program = Program { name: "vaylixctl" };

/// Names a folder with finished programs, to run the tests against these: a release build, or another version.
const PROGRAMS: &str = "VAYLIX_TEST_PROGRAMS";

/// The folder of the programs. All tests of a process wait for the same build, and share its failure.
static FOLDER: LazyLock<Result<PathBuf>> = LazyLock::new(|| match std::env::var_os(PROGRAMS) {
    Some(folder) if !folder.is_empty() => Ok(std::path::absolute(folder)?),
    _ => build(),
});

/// A binary of this workspace.
#[derive(Debug)]
pub struct Program {
    name: &'static str,
}

impl Program {
    /// A command that runs the binary, [isolated] from the machine.
    ///
    /// # Errors
    /// As [`Program::path`].
    pub fn command(&self) -> Result<Command> {
        Ok(isolated(self.path()?))
    }

    /// The path of the binary: in the folder that `VAYLIX_TEST_PROGRAMS` names, or in the profile the running test was built with.
    ///
    /// Cargo builds the binaries of a package only for that package's own tests. So the first call in a process
    /// runs `cargo build`, which compiles what is missing or old.
    ///
    /// # Errors
    /// When Cargo cannot be run or the build fails.
    pub fn path(&self) -> Result<PathBuf> {
        let path = FOLDER.as_ref().map_err(|error| anyhow!("{error:#}"))?.join(self.name);
        ensure!(path.exists(), "{} was not built at {}", self.name, path.display());
        Ok(path)
    }
}

/// Builds the programs in the profile of the running test, and returns their folder.
fn build() -> Result<PathBuf> {
    let test = std::env::current_exe().context("the running test has no path")?;
    // <target>/<profile>/build/<package>/<hash>/out/<test>
    let folder = test
        .ancestors()
        .nth(4)
        .filter(|dir| dir.ends_with("build"))
        .and_then(Path::parent)
        .context("the running test is not below a Cargo target directory")?;
    // A test that is run by hand is as old as it is, and so are its programs.
    if std::env::var_os("CARGO").is_none() {
        return Ok(folder.to_owned());
    }
    let mut cargo = workspace::cargo();
    // With a test beside the binaries, Cargo gives the dependencies the features that they have in the tests.
    cargo.args(["build", "--workspace", "--test", "network"]);
    for program in [SERVER, CLIENT, CTL] {
        cargo.args(["--bin", program.name]);
    }
    cargo.arg("--target-dir").arg(folder.parent().context("no target directory")?);
    if !folder.ends_with("debug") {
        cargo.arg("--profile").arg(folder.file_name().context("no profile")?);
    }
    let status = cargo.status().context("cannot run cargo")?;
    ensure!(status.success(), "building the programs failed: {status}");
    Ok(folder.to_owned())
}

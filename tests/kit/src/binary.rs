//! Where the programs under test are.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;
use std::time::SystemTime;

use anyhow::{Context, Result, ensure};

use crate::process::isolated;
use crate::workspace::{Crates, ROOT};

/// The server.
pub const SERVER: Program = Program { folder: "server", name: "vaylix", found: &SERVER_FOUND };
/// The interactive client.
pub const CLIENT: Program = Program { folder: "cli", name: "vaylix-client", found: &CLIENT_FOUND };
/// The command line of the control plane.
pub const CTL: Program = Program { folder: "ctl", name: "vaylixctl", found: &CTL_FOUND };

static SERVER_FOUND: OnceLock<PathBuf> = OnceLock::new();
static CLIENT_FOUND: OnceLock<PathBuf> = OnceLock::new();
static CTL_FOUND: OnceLock<PathBuf> = OnceLock::new();

/// Names a folder with finished programs, to run the tests against these: a release build, or another version.
const PROGRAMS: &str = "VAYLIX_TEST_PROGRAMS";

/// Sources of crates outside of their own folders.
const EXTRA_SOURCES: [(&str, &str); 3] =
    [("controlplane", "web"), ("proto/admin", "proto/grpc"), ("proto/admin", "proto/vaylix")];

/// A binary of this workspace.
#[derive(Debug)]
pub struct Program {
    folder: &'static str,
    name: &'static str,
    found: &'static OnceLock<PathBuf>,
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
    /// Cargo builds the binaries of a package only for that package's own tests, so a test that is run alone
    /// may find nothing or something old: then the first use has Cargo build it, whose progress is shown. Other tests that
    /// need a program wait for that, in whichever process they are.
    ///
    /// # Errors
    /// When Cargo cannot be run or the build fails.
    pub fn path(&self) -> Result<PathBuf> {
        if let Some(path) = self.found.get() {
            return Ok(path.clone());
        }
        let path = match (
            std::env::var_os(PROGRAMS).filter(|folder| !folder.is_empty()),
            std::env::var_os(format!("CARGO_BIN_EXE_{}", self.name)),
        ) {
            (Some(folder), _) => std::path::absolute(Path::new(&folder).join(self.name))?,
            (None, Some(built_for_this_test)) => built_for_this_test.into(),
            (None, None) => self.build_if_old()?,
        };
        ensure!(path.exists(), "{} was not built at {}", self.name, path.display());
        Ok(self.found.get_or_init(|| path).clone())
    }

    fn build_if_old(&self) -> Result<PathBuf> {
        let test = std::env::current_exe().context("the running test has no path")?;
        // <target>/<profile>/deps/<test>
        let profile_dir = test
            .ancestors()
            .find(|dir| dir.file_name().is_some_and(|name| name == "deps"))
            .and_then(Path::parent)
            .context("the running test is not below a Cargo target directory")?;
        let path = profile_dir.join(format!("{}{}", self.name, std::env::consts::EXE_SUFFIX));
        let lock = File::create(profile_dir.join(".vaylix-testkit-lock")).context("no lock for the build")?;
        // Until the end of this function.
        lock.lock().context("cannot wait for another build")?;
        let last_build = profile_dir.join(format!(".vaylix-testkit-{}", self.name));
        let cargo = std::env::var_os("CARGO");
        // A test that is run by hand is as old as it is, and so are its programs.
        if (cargo.is_none() && path.exists()) || self.is_current(&path, &last_build)? {
            return Ok(path);
        }
        let mut build = Command::new(cargo.unwrap_or_else(|| "cargo".into()));
        // Some options of tests need it, and dependencies that depend on it would be compiled again, now and afterwards.
        build.env_remove("RUSTC_BOOTSTRAP");
        // With a test beside the binary, Cargo chooses the same features of dependencies as for `cargo test --workspace`, and
        // has them compiled already.
        build.args(["build", "--workspace", "--bin", self.name, "--test", "network"]);
        build.current_dir(env!("CARGO_MANIFEST_DIR"));
        build.arg("--target-dir").arg(profile_dir.parent().context("no target directory")?);
        if profile_dir.file_name().is_some_and(|name| name == "release") {
            build.arg("--release");
        }
        let begun = SystemTime::now();
        let status = build.status().with_context(|| format!("cargo could not build {}", self.name))?;
        ensure!(status.success(), "building {} failed: {status}", self.name);
        // Cargo leaves the binary as it is where only tests have changed.
        File::create(last_build)
            .and_then(|file| file.set_modified(begun))
            .context("cannot remember the build")?;
        Ok(path)
    }

    /// Whether the binary is there and every source that can be in it is older, or was when Cargo last looked at them for us.
    ///
    /// Cargo's own list of sources is written by `cargo build` only; under `cargo test` the binary is fresh without one.
    fn is_current(&self, path: &Path, last_build: &Path) -> Result<bool> {
        let workspace = Path::new(ROOT);
        let changed = |path: &Path| path.metadata().and_then(|metadata| metadata.modified()).ok();
        let Some(built) = changed(path) else { return Ok(false) };
        let built = changed(last_build).map_or(built, |last_build| built.max(last_build));
        let crates = Crates::read()?.parts_of(self.folder);
        let extra = EXTRA_SOURCES.iter().filter(|(of, _)| crates.contains(*of));
        let own = crates.iter().flat_map(|folder| {
            ["Cargo.toml", "build.rs", "src"].map(|name| workspace.join(folder).join(name))
        });
        let mut sources = own.chain(extra.map(|(_, folder)| workspace.join(folder)));
        Ok(sources.all(|source| is_older(&source, built)))
    }
}

/// Whether nothing at `path` was changed after `built`.
fn is_older(path: &Path, built: SystemTime) -> bool {
    // What is missing is in no binary.
    let Ok(metadata) = path.metadata() else { return true };
    if metadata.is_dir() {
        let Ok(entries) = path.read_dir() else { return false };
        entries.into_iter().all(|entry| entry.is_ok_and(|entry| is_older(&entry.path(), built)))
    } else {
        metadata.modified().is_ok_and(|changed| changed <= built)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_sources_of_a_program_are_found() {
        let parts = Crates::read().unwrap().parts_of(SERVER.folder);
        for folder in ["server", "engine", "lib/telemetry", "proto/admin", "lib/tls"] {
            assert!(parts.contains(folder), "{folder}: {parts:?}");
        }
        for (of, folder) in EXTRA_SOURCES {
            assert!(parts.contains(of) && Path::new(ROOT).join(folder).is_dir(), "{of}, {folder}");
        }
    }
}

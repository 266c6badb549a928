//! The crates of this workspace and their dependencies, as `cargo metadata` reports them.

use std::collections::{BTreeMap, BTreeSet};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

/// The root folder of the workspace.
pub const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../..");

/// Cargo in the root folder, without the variables that only a running test has. Build scripts watch those,
/// so a build with them would compile dependencies again, and so would the next build without them.
#[must_use]
pub fn cargo() -> Command {
    const TEST_VARIABLES: [&str; 4] = ["CARGO_MANIFEST_", "CARGO_PKG_", "OUT_DIR", "RUSTC_BOOTSTRAP"];
    let mut cargo = Command::new(env!("CARGO"));
    for (name, _) in std::env::vars_os() {
        if TEST_VARIABLES.iter().any(|start| name.to_string_lossy().starts_with(start)) {
            cargo.env_remove(name);
        }
    }
    cargo.current_dir(ROOT);
    cargo
}

/// The direct normal dependencies of each crate. A crate of the workspace is named by its folder, such as
/// `lib/tls`, and any other by its package name.
#[derive(Debug)]
pub struct Crates(pub BTreeMap<String, BTreeSet<String>>);

impl Crates {
    /// Asks Cargo, which needs no network for that.
    ///
    /// # Errors
    /// When Cargo cannot be run, or refuses the manifests.
    pub fn read() -> Result<Self> {
        let mut cargo = cargo();
        cargo.args(["metadata", "--no-deps", "--offline", "--format-version", "1"]);
        let output = cargo.output().context("cannot run cargo")?;
        ensure!(output.status.success(), "cargo metadata: {}", String::from_utf8_lossy(&output.stderr));
        Self::parse(&serde_json::from_slice(&output.stdout)?).context("cargo metadata lacks a field")
    }

    fn parse(metadata: &Value) -> Option<Self> {
        let root = format!("{}/", metadata["workspace_root"].as_str()?);
        let folder = |path: &Value| {
            Some(path.as_str()?.strip_prefix(&root)?.trim_end_matches("/Cargo.toml").to_owned())
        };
        let crates = metadata["packages"].as_array()?.iter().map(|package| {
            let normal = package["dependencies"].as_array()?.iter().filter(|used| used["kind"].is_null());
            let uses = normal.map(|used| folder(&used["path"]).or(used["name"].as_str().map(str::to_owned)));
            Some((folder(&package["manifest_path"])?, uses.collect::<Option<_>>()?))
        });
        crates.collect::<Option<_>>().map(Self)
    }

    /// The crate in `folder`, all crates of the workspace that it is made of, and their direct dependencies.
    #[must_use]
    pub fn parts_of(&self, folder: &str) -> BTreeSet<String> {
        let uses = self.0.get(folder).into_iter().flatten();
        uses.flat_map(|used| self.parts_of(used)).chain([folder.to_owned()]).collect()
    }
}

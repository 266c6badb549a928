//! Sets the git revision that the server reports: VAYLIX_GIT_SHA, for builds without a repository, or else that of git.

use std::path::Path;
use std::process::Command;

fn main() {
    let given = std::env::var("VAYLIX_GIT_SHA").ok().filter(|text| !text.is_empty());
    let revision = given.or_else(watched_revision).unwrap_or_else(|| "unknown".to_owned());
    // Cargo also sets this variable for tests. Under the watched name, their `cargo build` would run this script again.
    println!("cargo::rustc-env=GIT_REVISION={revision}");
    println!("cargo::rerun-if-env-changed=VAYLIX_GIT_SHA");
}

/// The revision of the checkout. Cargo builds the server again when it changes, so debug builds have none.
fn watched_revision() -> Option<String> {
    if std::env::var("PROFILE").is_ok_and(|profile| profile == "debug") {
        return None;
    }
    // Only files that exist: Cargo builds the server again each time for one that is missing, as in a work tree or an archive.
    let branch = git(&["symbolic-ref", "HEAD"]);
    for name in ["HEAD", "logs/HEAD"].into_iter().chain(branch.as_deref()) {
        if let Some(path) = git(&["rev-parse", "--git-path", name]).filter(|path| Path::new(path).exists()) {
            println!("cargo::rerun-if-changed={path}");
        }
    }
    git(&["rev-parse", "HEAD"])
}

fn git(args: &[&str]) -> Option<String> {
    let output = Command::new("git").args(args).output().ok()?;
    let text = output.status.success().then(|| String::from_utf8(output.stdout).ok()).flatten()?;
    Some(text.trim().to_owned())
}

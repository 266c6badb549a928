//! Sets the git revision that the server reports: VAYLIX_GIT_SHA, for builds without a repository, or else that of git.

use std::path::Path;
use std::process::Command;

fn main() {
    let given = std::env::var("VAYLIX_GIT_SHA").ok().filter(|text| !text.is_empty());
    let revision = given.or_else(|| git(&["rev-parse", "HEAD"])).unwrap_or_else(|| "unknown".to_owned());
    println!("cargo::rustc-env=VAYLIX_GIT_SHA={revision}");
    // Only files that exist: Cargo builds the server again each time for one that is missing, as in a work tree or an archive.
    let branch = git(&["symbolic-ref", "HEAD"]);
    for name in ["HEAD", "logs/HEAD"].into_iter().chain(branch.as_deref()) {
        if let Some(path) = git(&["rev-parse", "--git-path", name]).filter(|path| Path::new(path).exists()) {
            println!("cargo::rerun-if-changed={path}");
        }
    }
    println!("cargo::rerun-if-env-changed=VAYLIX_GIT_SHA");
}

fn git(args: &[&str]) -> Option<String> {
    let output = Command::new("git").args(args).output().ok()?;
    let text = output.status.success().then(|| String::from_utf8(output.stdout).ok()).flatten()?;
    Some(text.trim().to_owned())
}

//! The crates of the workspace: their dependencies, and which of their tests Cargo runs.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use vaylix_testkit::workspace::{Crates, ROOT, cargo};

const ARCHITECTURE: &str = include_str!("../../../ARCHITECTURE.md");

#[test]
fn vaylixctl_is_built_without_raft_and_the_engine() {
    let crates = Crates::read().unwrap();
    let (server, ctl) = (crates.parts_of("server"), crates.parts_of("ctl"));
    assert!(ctl.contains("proto/admin"), "{ctl:?}");
    for part in ["openraft", "engine"] {
        assert!(server.contains(part) && !ctl.contains(part), "{part}: {ctl:?}");
    }
    assert!(!ctl.contains("tests/kit"), "{ctl:?}");
}

/// The lines of `cargo tree` with these arguments: each has a package, its version and its features.
fn packages(arguments: &[&str]) -> BTreeSet<String> {
    // Without a target, Cargo omits the dependencies of a build script's package if the programs use that package too.
    let tree =
        ["tree", "--locked", "--target=host-tuple", "--color=never", "--prefix=none", "--format={p} [{f}]"];
    let output = cargo().args(tree).args(arguments).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let lines = String::from_utf8(output.stdout).unwrap();
    lines.lines().map(|line| line.trim_end_matches(" (*)").to_owned()).collect()
}

#[test]
fn the_tests_of_each_crate_use_the_features_of_the_whole_workspace() {
    let Crates(crates) = Crates::read().unwrap();
    let edges = ["--edges=normal,dev,no-proc-macro", "--edges=normal,dev,build"];
    let [all_linked, all_compiled] = edges.map(|edges| packages(&["--workspace", edges]));
    for folder in crates.keys() {
        let manifest = format!("{folder}/Cargo.toml");
        let [linked, compiled] = edges.map(|edges| packages(&["--manifest-path", &manifest, edges]));
        let mut again = &compiled - &all_compiled;
        // Build scripts and macros have their own copy of a package, whose features could hide a difference.
        again.extend(&linked - &all_linked);
        // Cargo compiles a package with other options if only build scripts and macros use it.
        again.extend(&(&compiled - &linked) & &all_linked);
        assert!(
            again.is_empty(),
            "the tests of {folder} compile these again; see tests/features: {again:#?}"
        );
    }
}

#[test]
fn the_programs_are_built_without_the_features_for_tests() {
    let for_tests = |edges: &str| {
        let packages = packages(&["--package=vaylix", "--package=vaylix-cli", "--package=vaylix-ctl", edges]);
        ["[simulation]", "[testing]", ",test-util,"]
            .map(|feature| packages.iter().any(|line| line.contains(feature)))
    };
    assert_eq!(for_tests("--edges=normal,dev"), [true; 3]);
    assert_eq!(for_tests("--edges=normal"), [false; 3]);
}

/// Each crate of the server depends on the engine.
#[test]
fn an_edit_of_the_server_does_not_compile_these_tests_again() {
    let has_engine = |package: &str| {
        packages(&["--package", package]).iter().any(|line| line.starts_with("vaylix-engine "))
    };
    assert!(has_engine("vaylix"));
    assert!(!has_engine(env!("CARGO_PKG_NAME")));
}

/// `test = false` and `doctest = false` save the time for a program without tests. Cargo says nothing when
/// a test is added there later.
#[test]
fn no_library_has_tests_that_its_manifest_turns_off() {
    for folder in Crates::read().unwrap().0.keys() {
        let root = Path::new(ROOT).join(folder);
        let manifest = fs::read_to_string(root.join("Cargo.toml")).unwrap();
        let Some(library) = manifest.split("\n[").find(|table| table.starts_with("lib]")) else { continue };
        let is_off = |kind: &str| library.lines().any(|line| line == format!("{kind} = false"));
        for file in files_below(&root.join("src")) {
            let source = fs::read_to_string(&file).unwrap();
            let has_tests = source.contains("#[cfg(test)]") || source.contains("#[test]");
            assert!(!(has_tests && is_off("test")), "{} has tests", file.display());
            assert!(!(has_doctests(&source) && is_off("doctest")), "{} has doctests", file.display());
        }
    }
}

/// The files of Rust in a folder and in all folders below it.
fn files_below(folder: &Path) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for entry in fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            files.extend(files_below(&path));
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            files.push(path);
        }
    }
    files
}

/// Whether the documentation has a block of code that is not marked as text.
fn has_doctests(source: &str) -> bool {
    let lines = source.lines().map(str::trim_start);
    let documentation = lines.filter_map(|line| line.strip_prefix("///").or(line.strip_prefix("//!")));
    let fences = documentation.filter_map(|line| line.trim_start().strip_prefix("```"));
    // Every second fence ends a block.
    fences.step_by(2).any(|language| language != "text")
}

#[test]
fn the_architecture_lists_every_crate() {
    for folder in Crates::read().unwrap().0.keys() {
        let row = format!("\n| `{folder}/` |");
        assert_eq!(ARCHITECTURE.matches(&row).count(), 1, "ARCHITECTURE.md needs one row for `{folder}/`");
    }
}

/// Cargo rejects a dependency that points upwards, because it would form a cycle. It accepts one that skips a
/// layer.
#[test]
fn only_the_layers_above_a_crate_depend_on_it() {
    let Crates(crates) = Crates::read().unwrap();
    for (used, allowed) in [
        ("dataplane", &["server"][..]),
        ("controlplane", &["server"]),
        ("etcd", &["server"]),
        ("openfeature", &["server"]),
        ("services", &["controlplane", "etcd", "openfeature", "server"]),
        ("gateway", &["dataplane", "services"]),
        ("archive", &["server", "services"]),
        ("consensus", &["archive", "gateway", "server", "services"]),
        (
            "engine",
            &["archive", "consensus", "gateway", "gateway/audit", "gateway/policy", "server", "services"],
        ),
        ("openraft", &["consensus", "tests/features"]),
    ] {
        let users = crates.iter().filter(|(_, uses)| uses.contains(used));
        let users: Vec<_> = users.map(|(folder, _)| folder.as_str()).collect();
        assert_eq!(users, allowed, "the crates that depend on {used}");
    }
}

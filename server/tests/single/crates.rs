//! The crates of the workspace: their dependencies, and which of their tests Cargo runs.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use vaylix_testkit::workspace::{Crates, ROOT};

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

/// The words in backticks.
fn code(cell: &str) -> impl Iterator<Item = &str> {
    cell.split('`').skip(1).step_by(2)
}

#[test]
fn the_architecture_lists_every_crate_with_its_dependencies() {
    let Crates(crates) = Crates::read().unwrap();
    let section = ARCHITECTURE.split("\n## ").find(|section| section.starts_with("Crates\n")).unwrap();
    let rows: Vec<Vec<&str>> = section
        .lines()
        .filter_map(|line| Some(line.strip_prefix('|')?.strip_suffix('|')?.split('|').collect()))
        .collect();
    for (folder, uses) in &crates {
        let real: BTreeSet<_> =
            uses.iter().map(String::as_str).filter(|used| crates.contains_key(*used)).collect();
        let own = rows.iter().filter(|row| code(row[0]).any(|name| name == format!("{folder}/")));
        let listed: Vec<BTreeSet<_>> = own.map(|row| code(row[row.len() - 1]).collect()).collect();
        assert_eq!(
            listed,
            [real],
            "ARCHITECTURE.md needs one row for `{folder}/` whose last column has what it uses"
        );
    }
}

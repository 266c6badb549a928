//! The dependencies between the crates of the workspace.

use std::collections::BTreeSet;

use vaylix_testkit::workspace::Crates;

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

//! Components use each other only as `consensus/README.md` says, and keep their state to themselves.

use std::path::{Path, PathBuf};

const README: &str = include_str!("../../../../README.md");

/// The modules that assemble the components.
const ASSEMBLY: [&str; 4] = ["mod", "rpc_handler", "append_queue", "tests"];

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("src/raft/cluster")
}

/// The code of a module, without comments and tests.
fn code(path: &Path) -> String {
    if path.is_dir() {
        return path.read_dir().unwrap().map(|entry| code(&entry.unwrap().path())).collect();
    }
    let is_source = path.extension() == Some("rs".as_ref()) && !path.ends_with("tests.rs");
    let text = if is_source { std::fs::read_to_string(path).unwrap() } else { String::new() };
    let lines = text.split_inclusive('\n').take_while(|line| *line != "mod tests {\n");
    lines.filter(|line| !line.trim_start().starts_with("//")).collect()
}

fn words(text: &str) -> impl Iterator<Item = &str> {
    text.split(|next: char| !next.is_alphanumeric() && next != '_')
}

fn fields<'a>(code: &'a str, name: &str) -> Vec<&'a str> {
    let (_, rest) = code.split_once(&format!("struct {name} {{\n")).expect(name);
    rest.lines().take_while(|line| *line != "}").map(str::trim).collect()
}

#[test]
fn each_component_uses_only_the_rows_above_it() {
    let table = README.split("\n## ").find(|section| section.starts_with("Components")).unwrap();
    let row_of = |module: &str| table.find(&format!("\n| `{module}` |"));
    for entry in root().read_dir().unwrap() {
        let path = entry.unwrap().path();
        let module = path.file_stem().unwrap().to_str().unwrap();
        if ASSEMBLY.contains(&module) {
            continue;
        }
        let row = row_of(module).unwrap_or_else(|| panic!("consensus/README.md does not list {module}"));
        let all = code(&path);
        let top = if path.is_dir() { code(&path.join("mod.rs")) } else { all.clone() };
        assert!(
            !words(&all).any(|word| ["Cluster", "RpcHandler"].contains(&word)),
            "{module} names the whole"
        );
        assert!(!all.contains("super::super"), "{module}: use `crate::`");
        for rest in all.split("cluster::").skip(1).chain(top.split("super::").skip(1)) {
            let used = words(rest).next().unwrap();
            assert!(row_of(used).is_some_and(|used| used <= row), "{module} uses `{used}`");
        }
        if path.is_dir() {
            let name = module[..1].to_uppercase() + &module[1..];
            assert!(
                !fields(&top, &name).iter().any(|field| field.starts_with("pub")),
                "{name} has a public field"
            );
        }
    }
}

#[test]
fn the_cluster_has_few_fields() {
    assert!(fields(&code(&root().join("mod.rs")), "Cluster").len() <= 12, "state belongs in a component");
}

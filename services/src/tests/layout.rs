//! The core imports no feature, and features import each other only as `ARCHITECTURE.md` says.

use std::path::Path;

const ARCHITECTURE: &str = include_str!("../../../ARCHITECTURE.md");

/// The code of a module, without comments and tests.
fn code(path: &Path) -> String {
    if path.is_dir() {
        return path.read_dir().unwrap().map(|entry| code(&entry.unwrap().path())).collect();
    }
    let is_source = path.extension() == Some("rs".as_ref()) && !path.ends_with("tests.rs");
    let text = if is_source { std::fs::read_to_string(path).unwrap() } else { String::new() };
    let lines = text.lines().take_while(|line| *line != "mod tests {");
    lines.filter(|line| !line.trim_start().starts_with("//")).collect()
}

#[test]
fn each_module_uses_only_the_core_and_listed_modules_above_its_row() {
    let table = ARCHITECTURE.split("\n## ").find(|section| section.starts_with("Inside `access`")).unwrap();
    let row_of = |module: &str| table.find(&format!("\n| `{module}` |")).expect(module) + 1;
    for entry in Path::new(env!("CARGO_MANIFEST_DIR")).join("src").read_dir().unwrap() {
        let path = entry.unwrap().path();
        let module = path.file_stem().unwrap().to_str().unwrap();
        let all = code(&path);
        // The core could call such a method without an import.
        let extends_core = all.contains("impl Gateway ") || all.contains("impl Caller ");
        assert!(!extends_core || ["core", "tests"].contains(&module), "{module} extends the core");
        if ["lib", "access", "tests"].contains(&module) {
            continue;
        }
        let root = if path.is_dir() { code(&path.join("mod.rs")) } else { all.clone() };
        assert!(!all.contains("super::super") && !root.contains("super::"), "{module}: use `crate::`");
        for rest in all.split("crate::").skip(1) {
            let used = rest.split(|next: char| !next.is_alphanumeric() && next != '_').next().unwrap();
            let is_listed = table[row_of(module)..].lines().next().unwrap().contains(&format!("`{used}`"));
            assert!(used == "core" || is_listed && row_of(used) <= row_of(module), "{module} uses {used}");
        }
    }
}

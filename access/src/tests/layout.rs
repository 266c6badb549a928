//! The core imports no feature, and features import each other in one direction only.

use std::path::Path;

/// The top-level modules, lowest first, as `ARCHITECTURE.md` shows them. Each may use those before it.
const ORDER: &str =
    "core peers flags users cluster locks maintenance configuration archive backup keys status etcd access";

/// The code of a module, without comments and tests.
fn code(path: &Path) -> String {
    if path.is_dir() {
        return path.read_dir().unwrap().map(|entry| code(&entry.unwrap().path())).collect();
    }
    let text =
        if path.ends_with("tests.rs") { String::new() } else { std::fs::read_to_string(path).unwrap() };
    let lines = text.lines().take_while(|line| *line != "mod tests {");
    lines.filter(|line| !line.trim_start().starts_with("//")).collect()
}

#[test]
fn each_module_uses_only_lower_ones() {
    let rank = |name: &str| ORDER.split(' ').position(|listed| listed == name);
    for entry in Path::new(env!("CARGO_MANIFEST_DIR")).join("src").read_dir().unwrap() {
        let path = entry.unwrap().path();
        let module = path.file_stem().unwrap().to_str().unwrap();
        if ["lib", "access", "tests"].contains(&module) {
            continue;
        }
        let code = code(&path);
        let root = if path.is_dir() { self::code(&path.join("mod.rs")) } else { code.clone() };
        assert!(!code.contains("super::super") && !root.contains("super::"), "{module}: use `crate::`");
        for rest in code.split("crate::").skip(1) {
            let used = rest.split(|next: char| !next.is_alphanumeric()).next().unwrap();
            assert!(rank(used).is_some() && rank(used) <= rank(module), "{module} uses crate::{used}");
        }
    }
}

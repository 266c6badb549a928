//! Definitions of feature flags in flagd's format: one key for each flag.

use super::Found;
use super::tree::{Node, check_names, compact_json};

/// The parts of a document beside its flags: the name in the document, and that of the key.
pub(super) const PARTS: [(&str, &str); 2] = [("$evaluators", "$evaluators"), ("metadata", "$metadata")];

pub(super) fn has_shape(root: &Node) -> bool {
    let is_flag = |flag: &Node| {
        matches!(flag.get("variants"), Some(Node::Map(_)))
            && matches!(flag.get("state").and_then(Node::text), Some("ENABLED" | "DISABLED"))
    };
    root.get("flags").is_some_and(|flags| flags.members().iter().any(|flag| is_flag(&flag.value)))
}

pub(super) fn read(root: &Node, found: &mut Found<'_>) -> Result<(), String> {
    check_names(root.members(), "")?;
    let Some(Node::Map(flags)) = root.get("flags") else {
        return Err("expected definitions for flagd: a map with the map \"flags\"".to_owned());
    };
    let parts = PARTS.iter().filter_map(|(part, name)| Some((*name, root.member(part)?)));
    for (name, member) in flags.iter().map(|flag| (&*flag.name, flag)).chain(parts) {
        if !matches!(member.value, Node::Map(_)) {
            return Err(format!("line {}: {} must be a map", member.line, member.name));
        }
        found.add(name, member.line, compact_json(member)?)?;
    }
    Ok(())
}

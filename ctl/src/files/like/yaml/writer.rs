//! Writes nodes as YAML that its versions 1.1 and 1.2 read alike.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use saphyr_parser::ScalarStyle;

use crate::files::export::yaml_name;
use crate::files::tree::{Member, Node};
use crate::render::yaml::{escaped, needs_escape, quoted};

/// Whether it is a list or a map that is not empty.
pub(super) fn has_entries(node: &Node) -> bool {
    !node.members().is_empty() || matches!(node, Node::List(items) if !items.is_empty())
}

/// The lines of a node that [has entries](has_entries).
pub(super) fn block(node: &Node, column: usize) -> String {
    match node {
        Node::List(items) => items.iter().map(|value| item(value, column)).collect(),
        _ => node.members().iter().map(|value| member(value, column)).collect(),
    }
}

pub(super) fn member(member: &Member, column: usize) -> String {
    let name = yaml_name(&member.name, &" ".repeat(column));
    match has_entries(&member.value) {
        true => format!("{name}\n{}", block(&member.value, column + 2)),
        false => format!("{name} {}\n", inline(&member.value, ScalarStyle::Plain, false)),
    }
}

pub(super) fn item(node: &Node, column: usize) -> String {
    let dash = format!("{}- ", " ".repeat(column));
    match has_entries(node) {
        true => dash + block(node, column + 2).trim_start(),
        false => format!("{dash}{}\n", inline(node, ScalarStyle::Plain, false)),
    }
}

/// A node on one line. A string has the `style` if that can carry it.
pub(super) fn inline(node: &Node, style: ScalarStyle, in_flow: bool) -> String {
    let inner = |node| inline(node, ScalarStyle::Plain, true);
    match node {
        Node::Null(_) => "null".to_owned(),
        Node::Literal(text) | Node::Typed(text) => text.to_string(),
        Node::Text(text) => string(text, style, in_flow),
        Node::Bytes(bytes) => format!("!!binary \"{}\"", STANDARD.encode(bytes)),
        Node::List(items) => format!("[{}]", items.iter().map(inner).collect::<Vec<_>>().join(", ")),
        Node::Map(members) => {
            let pairs =
                members.iter().map(|member| format!("{}: {}", quoted(&member.name), inner(&member.value)));
            format!("{{{}}}", pairs.collect::<Vec<_>>().join(", "))
        }
    }
}

fn string(text: &str, style: ScalarStyle, in_flow: bool) -> String {
    match style {
        ScalarStyle::SingleQuoted if !text.contains(|c: char| c.is_control() || needs_escape(c)) => {
            format!("'{}'", text.replace('\'', "''"))
        }
        ScalarStyle::Plain if is_address(text, in_flow) => text.to_owned(),
        ScalarStyle::Plain => quoted(text),
        _ => escaped(text),
    }
}

/// Whether a text is like a host name, a path or a URL, which needs no quotes.
fn is_address(text: &str, in_flow: bool) -> bool {
    let marks = if in_flow { "./@" } else { "./@:" };
    text.starts_with(|c: char| c == '/' || c.is_ascii_alphabetic())
        && text.contains(|c| marks.contains(c))
        && text.chars().all(|c| c.is_ascii_alphanumeric() || c == '-' || c == '_' || marks.contains(c))
        && !text.ends_with(':')
}

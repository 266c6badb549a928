//! What JSON, YAML and TOML have in common: a tree whose scalars keep their text, and its keys.

use std::collections::HashMap;
use std::rc::Rc;

use serde_json::value::RawValue;

use super::kind::Kind;
use super::{Found, twice};

/// How deep lists and maps may be nested. It bounds the recursion of all that walks a tree.
pub(super) const NESTING_MAX: usize = 64;

/// A part of a document. Clones share their content, so an alias of YAML takes no memory.
#[derive(Clone, Debug)]
pub(crate) enum Node {
    /// With its text, which counts where it is a name.
    Null(Rc<str>),
    Text(Rc<str>),
    /// A number, `true` or `false`, in a spelling that JSON allows.
    Literal(Rc<str>),
    /// A number, a truth value or a time in a spelling that JSON lacks. In JSON it is a string.
    Typed(Rc<str>),
    Bytes(Rc<[u8]>),
    List(Rc<[Node]>),
    /// In the order of the document, and with repeated names.
    Map(Rc<[Member]>),
}

#[derive(Clone, Debug)]
pub(crate) struct Member {
    pub(crate) name: Rc<str>,
    /// The line of the name, from 1.
    pub(crate) line: usize,
    pub(crate) value: Node,
}

/// Nodes are equal if a program reads the same. The order of members and the spelling of null do not count.
impl PartialEq for Node {
    fn eq(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Null(_), Self::Null(_)) => true,
            (Self::Text(one), Self::Text(other))
            | (Self::Literal(one), Self::Literal(other))
            | (Self::Typed(one), Self::Typed(other)) => one == other,
            (Self::Bytes(one), Self::Bytes(other)) => one == other,
            (Self::List(one), Self::List(other)) => one == other,
            (Self::Map(one), Self::Map(other)) => one.len() == other.len() && by_name(one) == by_name(other),
            _ => false,
        }
    }
}

impl Member {
    /// A member that stands in no file.
    pub(super) fn new(name: &str, value: Node) -> Self {
        Self { name: name.into(), line: 0, value }
    }
}

pub(super) fn by_name(members: &[Member]) -> HashMap<&str, &Node> {
    members.iter().map(|member| (&*member.name, &member.value)).collect()
}

impl Node {
    /// A scalar without quotes.
    pub(super) fn unquoted(text: &str) -> Self {
        let is_number = || {
            text.starts_with(|c: char| c == '-' || c.is_ascii_digit())
                && serde_json::from_str::<&RawValue>(text).is_ok_and(|raw| raw.get() == text)
        };
        match text {
            "" | "~" | "null" | "Null" | "NULL" => Self::Null(text.into()),
            _ if text == "true" || text == "false" || is_number() => Self::Literal(text.into()),
            _ if Kind::of(text).is_some() => Self::Typed(text.into()),
            _ => Self::Text(text.into()),
        }
    }

    /// The members of a map; none of anything else.
    pub(crate) fn members(&self) -> &[Member] {
        if let Self::Map(members) = self { members } else { &[] }
    }

    pub(crate) fn member(&self, name: &str) -> Option<&Member> {
        self.members().iter().find(|member| &*member.name == name)
    }

    pub(super) fn get(&self, name: &str) -> Option<&Self> {
        self.member(name).map(|member| &member.value)
    }

    /// The value that an apply stores for it, unless JSON cannot hold that.
    pub(super) fn stored(&self) -> Option<Vec<u8>> {
        match self {
            Self::Null(_) => Some(Vec::new()),
            Self::Text(text) | Self::Literal(text) | Self::Typed(text) => Some(text.as_bytes().to_vec()),
            Self::Bytes(bytes) => Some(bytes.to_vec()),
            Self::List(_) | Self::Map(_) => compact_json(self, 0).ok().map(String::into_bytes),
        }
    }

    /// The text of a string, a number or a truth value.
    pub(crate) fn text(&self) -> Option<&str> {
        if let Self::Text(text) | Self::Literal(text) | Self::Typed(text) = self { Some(text) } else { None }
    }
}

/// The problem of a document that exceeds [`NESTING_MAX`].
pub(super) fn too_deep(line: usize) -> String {
    format!("line {line}: lists and maps are nested more than {NESTING_MAX} deep")
}

/// Finds the lines of many places in one text.
pub(super) struct Lines(Vec<usize>);

impl Lines {
    pub(super) fn of(text: &str) -> Self {
        Self(text.match_indices('\n').map(|(at, _)| at).collect())
    }

    /// The line of a byte, from 1.
    pub(super) fn at(&self, offset: usize) -> usize {
        self.0.partition_point(|end| *end < offset) + 1
    }
}

/// Adds one key for each scalar and list of a document.
pub(super) fn flatten(root: &Node, found: &mut Found<'_>) -> Result<(), String> {
    match root {
        Node::Null(_) => Ok(()),
        Node::Map(members) => add_members(members, &mut String::new(), 1, found),
        _ => Err("the top level must be a map of names and values".to_owned()),
    }
}

/// `path` has the names of the maps around the members, each with a separator behind it.
fn add_members(
    members: &[Member],
    path: &mut String,
    depth: u16,
    found: &mut Found<'_>,
) -> Result<(), String> {
    check_names(members, path)?;
    let start = path.len();
    for member in members {
        path.push_str(&member.name);
        match &member.value {
            Node::Map(inner) if !inner.is_empty() && found.reading.depth != Some(depth) => {
                path.push_str(&found.reading.separator);
                add_members(inner, path, depth + 1, found)?;
            }
            Node::Null(_) => found.add_null(path, member.line)?,
            Node::Text(text) | Node::Literal(text) | Node::Typed(text) => {
                found.add(path, member.line, &**text)?
            }
            Node::Bytes(bytes) => found.add(path, member.line, &**bytes)?,
            Node::List(_) | Node::Map(_) => {
                found.add(path, member.line, compact_json(&member.value, member.line)?)?
            }
        }
        path.truncate(start);
    }
    Ok(())
}

/// Refuses a name that a map has twice.
pub(crate) fn check_names(members: &[Member], path: &str) -> Result<(), String> {
    let mut lines = HashMap::new();
    for member in members {
        if let Some(earlier) = lines.insert(&*member.name, member.line) {
            return Err(twice(&format!("{path}{}", member.name), earlier, member.line));
        }
    }
    Ok(())
}

/// The value in a line as JSON without white space, with the order of members and the text of numbers.
pub(super) fn compact_json(value: &Node, line: usize) -> Result<String, String> {
    let mut json = String::new();
    write_json(value, line, &mut json)?;
    Ok(json)
}

fn write_json(node: &Node, line: usize, json: &mut String) -> Result<(), String> {
    let string = |text: &str| serde_json::Value::from(text).to_string();
    match node {
        Node::Null(_) => json.push_str("null"),
        Node::Text(text) | Node::Typed(text) => json.push_str(&string(text)),
        Node::Literal(text) => json.push_str(text),
        Node::Bytes(_) => {
            return Err(format!("line {line}: the value is stored as JSON, which cannot hold !!binary"));
        }
        Node::List(items) => {
            json.push('[');
            for (index, item) in items.iter().enumerate() {
                json.push_str(if index == 0 { "" } else { "," });
                write_json(item, line, json)?;
            }
            json.push(']');
        }
        Node::Map(members) => {
            check_names(members, "")?;
            json.push('{');
            for (index, member) in members.iter().enumerate() {
                json.push_str(if index == 0 { "" } else { "," });
                json.push_str(&string(&member.name));
                json.push(':');
                write_json(&member.value, member.line, json)?;
            }
            json.push('}');
        }
    }
    Ok(())
}

//! What `.env` and `.properties` have in common: statements of a name and a value.

use std::ops::Range;

use super::documents::Document;
use super::export::cannot_carry;
use super::tree::{Member, Node};
use super::{Format, env, properties};

/// The statements of one document.
pub(super) struct Section {
    /// Where it begins.
    pub(super) line: usize,
    /// The byte at which it ends.
    pub(super) end: usize,
    pub(super) statements: Vec<Statement>,
}

pub(super) struct Statement {
    pub(super) name: String,
    pub(super) value: String,
    pub(super) line: usize,
    /// The byte at which it begins.
    pub(super) start: usize,
    /// The value as it is written.
    pub(super) value_span: Range<usize>,
}

impl Section {
    pub(super) fn document(&self) -> Document {
        let member = |Statement { name, value, line, .. }: &Statement| Member {
            name: name.as_str().into(),
            line: *line,
            value: Node::Text(value.as_str().into()),
        };
        let root = match self.statements.is_empty() {
            true => Node::unquoted(""),
            false => Node::Map(self.statements.iter().map(member).collect()),
        };
        Document { line: self.line, root: Ok(root) }
    }
}

/// A statement as it is written, with its line end.
pub(super) fn line(format: Format, name: &str, value: &str) -> Result<String, String> {
    let written_name = match format {
        Format::Properties => properties::written_name(name),
        _ if env::is_name(name) => name.to_owned(),
        _ => return Err(cannot_carry(format, "the name", name)),
    };
    Ok(format!("{written_name}={}\n", written_value(format, name, value)?))
}

pub(super) fn written_value(format: Format, name: &str, value: &str) -> Result<String, String> {
    let written = match format {
        Format::Properties => Some(properties::written_value(value)),
        _ if value.contains('\0') => None,
        _ => env::written(value),
    };
    written.ok_or_else(|| cannot_carry(format, "the value of", name))
}

//! Reads JSON. Each level is parsed as raw values, which keep the text of numbers and their place in the file.

use std::fmt;

use serde::de::{Deserialize, Deserializer, MapAccess, Visitor};
use serde_json::value::RawValue;
use vaylix_settings::Lookalike;

use super::tree::{Lines, Member, NESTING_MAX, Node, too_deep};

pub(super) fn parse(text: &str) -> Result<Node, String> {
    let root = serde_json::from_str(text).map_err(|error| explain(text, &error))?;
    Document { text, lines: Lines::of(text) }.node(root, 0)
}

fn explain(text: &str, error: &serde_json::Error) -> String {
    let line = text.split('\n').nth(error.line().saturating_sub(1)).unwrap_or_default();
    let rest = line.get(line.floor_char_boundary(error.column().saturating_sub(1))..).unwrap_or_default();
    let before =
        text.split('\n').take(error.line().saturating_sub(1)).chain([&line[..line.len() - rest.len()]]);
    let follows_comma = before.filter_map(|line| line.trim_end().chars().next_back()).last() == Some(',');
    match rest.chars().next().and_then(Lookalike::of) {
        Some(found) => format!("line {} has {found}", error.line()),
        None if rest.starts_with(['/', '#']) => format!("line {}: JSON has no comments", error.line()),
        None if rest.starts_with([']', '}']) && follows_comma => {
            format!("line {}: JSON allows no comma before a closing bracket", error.line())
        }
        None if rest.starts_with(|c: char| c == '\'' || c.is_ascii_uppercase()) && error.is_syntax() => {
            format!("line {}: {}; text needs double quotes", error.line(), without_place(error))
        }
        None => format!("line {}: {}", error.line(), without_place(error)),
    }
}

fn without_place(error: &serde_json::Error) -> String {
    let message = error.to_string();
    message.rsplit_once(" at line ").map_or(&*message, |(message, _)| message).to_owned()
}

struct Document<'a> {
    text: &'a str,
    lines: Lines,
}

impl<'a> Document<'a> {
    fn node(&self, raw: &'a RawValue, depth: usize) -> Result<Node, String> {
        Ok(match raw.get().as_bytes().first() {
            Some(b'{' | b'[') if depth == NESTING_MAX => return Err(too_deep(self.line(raw))),
            Some(b'{') => {
                let members = self.decode::<RawMembers<'a>>(raw)?.0.into_iter().map(|(name, value)| {
                    let (line, value) = (self.line(name), self.node(value, depth + 1)?);
                    Ok(Member { name: self.decode::<String>(name)?.into(), line, value })
                });
                Node::Map(members.collect::<Result<_, String>>()?)
            }
            Some(b'[') => {
                let items = self.decode::<Vec<&RawValue>>(raw)?.into_iter();
                Node::List(items.map(|item| self.node(item, depth + 1)).collect::<Result<_, _>>()?)
            }
            Some(b'"') => Node::Text(self.decode::<String>(raw)?.into()),
            _ => Node::unquoted(raw.get()),
        })
    }

    /// The syntax is checked already, but an escape in a string may still be half of a character.
    fn decode<T: Deserialize<'a>>(&self, raw: &'a RawValue) -> Result<T, String> {
        serde_json::from_str(raw.get())
            .map_err(|error| format!("line {}: {}", self.line(raw), without_place(&error)))
    }

    /// A raw value is a slice of the text, so its address tells its place.
    fn line(&self, raw: &RawValue) -> usize {
        self.lines.at(raw.get().as_ptr().addr() - self.text.as_ptr().addr())
    }
}

/// The names and values of an object, in their order and with repeated names.
struct RawMembers<'a>(Vec<(&'a RawValue, &'a RawValue)>);

impl<'a> Deserialize<'a> for RawMembers<'a> {
    fn deserialize<D: Deserializer<'a>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(Self(Vec::new()))
    }
}

impl<'a> Visitor<'a> for RawMembers<'a> {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'a>>(mut self, mut map: A) -> Result<Self, A::Error> {
        while let Some(member) = map.next_entry()? {
            self.0.push(member);
        }
        Ok(self)
    }
}

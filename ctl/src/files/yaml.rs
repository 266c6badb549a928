//! Reads YAML from the events of its parser, so that no scalar is converted: `NO` and `1.10` keep their text.

use std::collections::{HashMap, HashSet};
use std::rc::Rc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use saphyr_parser::{Event, Parser, ScalarStyle, ScanError, Tag};
use vaylix_settings::Lookalike;

use super::tree::{Member, NESTING_MAX, Node, too_deep};
use super::{check_unquoted, twice};
use crate::render::bytes;

/// How much all aliases of a document may add to it.
const EXPANSION_BYTES_MAX: usize = 8 << 20;
/// What a node counts as beside its text: the quotes and the comma that it takes in JSON.
const NODE_BYTES: usize = 3;

/// An event and its line.
type Located<'a> = (Event<'a>, usize);

/// Reads the only document that is not empty, or the one with the number `chosen`, from 1.
pub(super) fn parse(text: &str, chosen: Option<u16>) -> Result<Node, String> {
    let mut documents = documents(text)?;
    let count = documents.len();
    let events = match chosen.map(usize::from) {
        Some(number) if number > count => return Err(format!("--document {number}: it has only {count}")),
        Some(number) => documents.swap_remove(number - 1),
        None => {
            documents.retain(|events| !is_empty(events));
            if let Some((_, line)) = documents.get(1).and_then(|events| events.first()) {
                return Err(format!(
                    "it has {count} documents, and another one begins in line {line}: choose one with --document N"
                ));
            }
            let Some(events) = documents.pop() else { return Ok(Node::unquoted("")) };
            events
        }
    };
    check_anchors(&events)?;
    let mut builder = Builder { events: events.into_iter(), anchors: HashMap::new(), expansion_bytes: 0 };
    let first = builder.next();
    Ok(builder.node(first, 0)?.node)
}

/// The events within each document.
fn documents(text: &str) -> Result<Vec<Vec<Located<'_>>>, String> {
    let (mut documents, mut events) = (Vec::new(), Vec::new());
    for event in Parser::new_from_str(text) {
        match event.map_err(|error| explain(text, &error))? {
            (Event::DocumentEnd, _) => documents.push(std::mem::take(&mut events)),
            (Event::Nothing | Event::StreamStart | Event::StreamEnd | Event::DocumentStart(_), _) => {}
            (event, span) => events.push((event, span.start.line())),
        }
    }
    Ok(documents)
}

/// Refuses an unused anchor without a value: `password: &Tr0ub4dor` would give the empty password.
fn check_anchors(events: &[Located<'_>]) -> Result<(), String> {
    let aliases = events
        .iter()
        .filter_map(|(event, _)| if let Event::Alias(anchor) = event { Some(anchor) } else { None });
    let used: HashSet<_> = aliases.collect();
    let unused = events.iter().find(|(event, _)| {
        matches!(event, Event::Scalar(text, ScalarStyle::Plain, anchor @ 1.., _) if text.is_empty() && !used.contains(anchor))
    });
    unused.map_or(Ok(()), |(_, line)| Err(format!("line {line}: a value that begins with & needs quotes")))
}

fn is_empty(events: &[Located<'_>]) -> bool {
    matches!(events, [(Event::Scalar(text, ScalarStyle::Plain, _, None), _)] if text.is_empty())
}

fn explain(text: &str, error: &ScanError) -> String {
    let line = error.marker().line();
    // A name without a plain space behind its colon is noticed only in the next line.
    let mut near = text.split('\n').zip(1_usize..).skip(line.saturating_sub(2)).take(line.min(2));
    let cause = near.find_map(|(text, line)| Some(format!("; line {line} has {}", Lookalike::find(text)?)));
    let cause = cause.unwrap_or_default();
    format!("line {line}: {}{cause}", error.info())
}

/// A node, and what it comes to with its aliases expanded.
#[derive(Clone)]
struct Measured {
    node: Node,
    size_bytes: usize,
    /// The levels of lists and maps in it.
    height: usize,
}

struct Builder<'a> {
    events: std::vec::IntoIter<Located<'a>>,
    /// The complete nodes that have an anchor, by the parser's number for it.
    anchors: HashMap<usize, Measured>,
    expansion_bytes: usize,
}

impl<'a> Builder<'a> {
    fn next(&mut self) -> Located<'a> {
        self.events.next().unwrap_or((Event::Nothing, 0))
    }

    /// Builds the node that begins with an event, inside `depth` lists and maps.
    fn node(&mut self, (event, line): Located<'a>, depth: usize) -> Result<Measured, String> {
        let (anchor, built) = match event {
            Event::Alias(anchor) => return self.alias(anchor, line, depth),
            Event::Scalar(text, style, anchor, tag) => {
                let node = scalar(&text, style, tag.as_deref(), line)?;
                (anchor, Measured { node, size_bytes: text.len() + NODE_BYTES, height: 0 })
            }
            Event::SequenceStart(_, Some(tag)) | Event::MappingStart(_, Some(tag)) => {
                return Err(unknown_tag(&tag, line));
            }
            _ if depth == NESTING_MAX => return Err(too_deep(line)),
            Event::SequenceStart(anchor, None) => (anchor, self.list(depth + 1)?),
            Event::MappingStart(anchor, None) => (anchor, self.map(depth + 1)?),
            _ => return Err(format!("line {line}: a value is missing")),
        };
        if anchor != 0 {
            self.anchors.insert(anchor, built.clone());
        }
        Ok(built)
    }

    fn alias(&mut self, anchor: usize, line: usize, depth: usize) -> Result<Measured, String> {
        let Some(target) = self.anchors.get(&anchor) else {
            return Err(format!("line {line}: the alias is inside its own anchor, or in another document"));
        };
        self.expansion_bytes += target.size_bytes;
        if self.expansion_bytes > EXPANSION_BYTES_MAX {
            let limit = bytes(EXPANSION_BYTES_MAX as u64);
            return Err(format!("line {line}: the aliases expand to more than {limit}"));
        }
        if depth + target.height > NESTING_MAX {
            return Err(too_deep(line));
        }
        Ok(target.clone())
    }

    fn list(&mut self, depth: usize) -> Result<Measured, String> {
        let (mut items, mut size_bytes, mut height) = (Vec::new(), NODE_BYTES, 1);
        loop {
            let item = match self.next() {
                (Event::SequenceEnd, _) => {
                    return Ok(Measured { node: Node::List(items.into()), size_bytes, height });
                }
                event => self.node(event, depth)?,
            };
            (size_bytes, height) = (size_bytes + item.size_bytes, height.max(item.height + 1));
            items.push(item.node);
        }
    }

    fn map(&mut self, depth: usize) -> Result<Measured, String> {
        let (mut members, mut size_bytes, mut height) = (Vec::new(), NODE_BYTES, 1);
        loop {
            let (event, line) = self.next();
            let is_merge = match &event {
                Event::MappingEnd => return Ok(Measured { node: merged(members)?, size_bytes, height }),
                Event::Scalar(text, ScalarStyle::Plain, _, None) => text == "<<",
                _ => false,
            };
            let (Node::Null(name) | Node::Text(name) | Node::Literal(name)) =
                self.node((event, line), depth)?.node
            else {
                return Err(format!("line {line}: a name must be text; put text with {{{{ }}}} in quotes"));
            };
            let first = self.next();
            let value = self.node(first, depth)?;
            (size_bytes, height) = (size_bytes + name.len() + value.size_bytes, height.max(value.height + 1));
            members.push((is_merge, Member { name, line, value: value.node }));
        }
    }
}

/// Replaces each member that is marked as `<<` by the members of its maps. Own names win, then earlier maps.
fn merged(members: Vec<(bool, Member)>) -> Result<Node, String> {
    if let [(_, first), (_, second), ..] =
        members.iter().filter(|(is_merge, _)| *is_merge).collect::<Vec<_>>()[..]
    {
        return Err(twice("<<", first.line, second.line));
    }
    let own = members.iter().filter(|(is_merge, _)| !is_merge);
    let mut taken: HashSet<Rc<str>> = own.map(|(_, member)| member.name.clone()).collect();
    let mut all = Vec::new();
    for (is_merge, member) in members {
        let sources = match &member.value {
            _ if !is_merge => {
                all.push(member);
                continue;
            }
            Node::List(items) => items,
            single => std::slice::from_ref(single),
        };
        for source in sources {
            let Node::Map(inherited) = source else {
                return Err(format!("line {}: << takes a map or a list of maps", member.line));
            };
            // A name that one source has twice stays twice, so that it is refused like any other.
            all.extend(inherited.iter().filter(|member| !taken.contains(&member.name)).cloned());
            taken.extend(inherited.iter().map(|member| member.name.clone()));
        }
    }
    Ok(Node::Map(all.into()))
}

fn scalar(text: &str, style: ScalarStyle, tag: Option<&Tag>, line: usize) -> Result<Node, String> {
    match tag {
        None if style == ScalarStyle::Plain => check_unquoted(text, line).map(|()| Node::unquoted(text)),
        None => Ok(Node::Text(text.into())),
        Some(tag) if tag.is_yaml_core_schema() && tag.suffix == "str" => Ok(Node::Text(text.into())),
        Some(tag) if tag.is_yaml_core_schema() && tag.suffix == "binary" => {
            let decoded = STANDARD.decode(text.split_ascii_whitespace().collect::<String>());
            Ok(Node::Bytes(decoded.map_err(|_| format!("line {line}: !!binary needs base64"))?.into()))
        }
        // A tag without a value is more likely a password, which no message may quote.
        Some(_) if text.is_empty() => Err(format!("line {line}: a value that begins with ! needs quotes")),
        Some(tag) => Err(unknown_tag(tag, line)),
    }
}

fn unknown_tag(tag: &Tag, line: usize) -> String {
    let handle = if tag.is_yaml_core_schema() { "!!" } else { &tag.handle };
    format!("line {line}: the tag {handle}{} is not supported, only !!str and !!binary are", tag.suffix)
}

//! Gives values the places and the types that they have in a document.

use std::collections::{HashMap, HashSet};
use std::rc::Rc;

use super::edits::{Step, steps};
use super::places::{Places, names_above, put};
use crate::files::export::{Nested, Values, cannot_carry, nested};
use crate::files::kind::Kind;
use crate::files::tree::{Member, Node, by_name, compact_json};
use crate::files::{Format, json, toml};

pub(super) struct Retyping<'a> {
    pub(super) format: Format,
    pub(super) separator: &'a str,
    pub(super) values: &'a Values,
    /// The names that stay as they are, although `values` lacks them.
    pub(super) kept: &'a HashSet<String>,
    pub(super) warnings: &'a mut Vec<String>,
}

impl<'a> Retyping<'a> {
    /// The document with the values. `places` are those that it has now.
    pub(super) fn document(&mut self, root: &Node, places: &Places) -> Result<Node, String> {
        let added =
            self.values.keys().filter(|name| !places.contains_key(*name)).map(String::as_str).collect();
        Ok(Node::Map(self.members(root.members(), "", added, 1)?.into()))
    }

    /// The new members of the map whose names begin with `path`. `added` are the new keys in it.
    fn members(
        &mut self,
        old: &[Member],
        path: &str,
        added: Vec<&'a str>,
        level: usize,
    ) -> Result<Vec<Member>, String> {
        let separator = self.separator;
        let known = by_name(old);
        let mut below = HashMap::<_, Vec<_>>::new();
        let mut here = Vec::new();
        for name in added {
            let rest = &name[path.len()..];
            let mut outer = rest.rmatch_indices(separator).map(|(at, _)| &rest[..at]);
            match outer.find(|outer| self.has_maps() && known.contains_key(outer)) {
                Some(outer) => below.entry(outer).or_default().push(name),
                None => here.push(name),
            }
        }
        let mut members = Vec::new();
        let mut displaced = Vec::new();
        for member in old {
            let name = format!("{path}{}", member.name);
            let added = below.remove(&*member.name).unwrap_or_default();
            let inner =
                self.members(member.value.members(), &format!("{name}{separator}"), added, level + 1)?;
            let own = match self.values.get(&name) {
                Some(value) => Some(self.value(&name, &member.value, value)?),
                None if self.kept.contains(&name) && inner.is_empty() => Some(member.value.clone()),
                None => None,
            };
            let value = match own {
                None if inner.is_empty() => continue,
                Some(own) if inner.is_empty() => own,
                Some(own) if !is_blank(&own) => {
                    self.warnings.push(format!(
                        "{name} has both a value and child keys; the child keys are written next to it \
                         instead of being nested"
                    ));
                    let beside = |inner: Member| {
                        Member::new(&format!("{}{separator}{}", member.name, inner.name), inner.value)
                    };
                    displaced.extend(inner.into_iter().map(beside));
                    own
                }
                _ => Node::Map(inner.into()),
            };
            members.push(Member::new(&member.name, value));
        }
        members.extend(displaced);
        members.extend(self.new_members(old, path, &here, level)?);
        Ok(members)
    }

    /// Members for keys that belong into none of the old ones.
    fn new_members(
        &mut self,
        old: &[Member],
        path: &str,
        names: &[&str],
        level: usize,
    ) -> Result<Vec<Member>, String> {
        let first_part = |name: &'_ str| name.split_once(self.separator).map(|(first, _)| first.to_owned());
        // Beside `kubernetes.io/os`, the name `kubernetes.io/arch` is no map.
        let unsplit: HashSet<_> = old.iter().filter_map(|member| first_part(&member.name)).collect();
        let mut members = Vec::new();
        let mut split = Vec::new();
        let mut labels = Vec::new();
        for name in names {
            let rest = &name[path.len()..];
            let is_whole = !self.has_maps()
                || rest.split_once(self.separator).is_some_and(|(first, _)| unsplit.contains(first));
            let value = self.untyped(name, &self.values[*name])?;
            if is_whole {
                members.push(Member::new(rest, value));
            } else if let Some(label_path) = self.path_of_label(name, path.len()) {
                labels.push((label_path, value));
            } else {
                split.push((rest, value));
            }
        }
        members.extend(nested(split.into_iter(), self.separator, level).into_iter().map(member_of));
        let mut map = Node::Map(members.into());
        for (label_path, value) in labels {
            put(&mut map, &label_path, value);
        }
        Ok(map.members().to_vec())
    }

    /// The members that lead to a label or an annotation of Kubernetes, from the byte `start` of its name. The last two
    /// parts of `nodeSelector/kubernetes.io/os` are one member.
    fn path_of_label(&self, name: &str, start: usize) -> Option<Vec<Rc<str>>> {
        let (outer, _) = name.rsplit_once('/')?;
        let (map, domain) = outer.rsplit_once('/')?;
        let lowered = map.to_ascii_lowercase();
        let is_label = self.separator == "/"
            && domain.contains('.')
            && ["labels", "annotations", "selector"].iter().any(|ending| lowered.ends_with(ending));
        let is_new_value = |outer: &str| outer.len() >= start && self.values.contains_key(outer);
        if !is_label || names_above(name, "/").any(is_new_value) {
            return None;
        }
        let label_start = map.len() + 1;
        let maps = name.get(start..label_start)?.split_terminator('/');
        Some(maps.chain([&name[label_start..]]).map(Rc::from).collect())
    }

    fn has_maps(&self) -> bool {
        !matches!(self.format, Format::Env | Format::Properties)
    }

    /// A value with the type of the old one, or else as a string.
    fn value(&mut self, name: &str, old: &Node, value: &[u8]) -> Result<Node, String> {
        let (Ok(text), false) = (str::from_utf8(value), matches!(old, Node::Bytes(_))) else {
            return self.bytes(name, value);
        };
        let string = Node::Text(text.into());
        let (new, expected) = match old {
            Node::Null(_) if text.is_empty() => return Ok(old.clone()),
            Node::Null(_) => return self.untyped(name, value),
            Node::Text(_) | Node::Bytes(_) => return Ok(string),
            Node::Literal(present) | Node::Typed(present) if **present == *text => return Ok(old.clone()),
            Node::Literal(present) | Node::Typed(present) => {
                let new = self.scalar(old, text);
                if new.is_some() && kind_of(present) == Kind::Integer && kind_of(text) == Kind::Float {
                    self.warnings.push(format!("{name} is no longer an integer"));
                }
                (new, kind_of(present).to_string())
            }
            _ if compact_json(old, 0).is_ok_and(|json| json == text) => return Ok(old.clone()),
            Node::List(_) => (self.collection(old, text), "a list".to_owned()),
            Node::Map(_) => (self.collection(old, text), "a map".to_owned()),
        };
        if new.is_none() {
            self.warnings.push(format!(
                "{name} is no longer {expected} in {}, and is written as a string",
                self.format
            ));
        }
        Ok(new.unwrap_or(string))
    }

    /// A value for which the document has no type.
    fn untyped(&mut self, name: &str, value: &[u8]) -> Result<Node, String> {
        let Ok(text) = str::from_utf8(value) else { return self.bytes(name, value) };
        let is_other = json::parse_strictly(text).is_ok_and(|node| !matches!(node, Node::Text(_)));
        if is_other && self.has_maps() {
            self.warnings.push(format!("{name} has no type in the file, and is written as a string"));
        }
        Ok(Node::Text(text.into()))
    }

    fn bytes(&self, name: &str, value: &[u8]) -> Result<Node, String> {
        match self.format {
            Format::Yaml => Ok(Node::Bytes(value.into())),
            format => Err(cannot_carry(format, "the bytes in", name)),
        }
    }

    /// A text without quotes, if the format then reads it with the type of `old`. All numbers count as one type.
    fn scalar(&self, old: &Node, text: &str) -> Option<Node> {
        let new = match self.format {
            Format::Toml => toml::parse(&format!("value = {text}")).ok()?.get("value")?.clone(),
            _ => Node::unquoted(text),
        };
        let is_spelled_alike = match (old, &new) {
            (_, Node::Literal(_)) | (Node::Typed(_), Node::Typed(_)) => true,
            // Parsers of YAML disagree about `010` and `yes`.
            (_, Node::Typed(_)) => self.format == Format::Toml,
            _ => false,
        };
        let family = |text: &str| match kind_of(text) {
            Kind::Integer => Kind::Float,
            other => other,
        };
        let fits = is_spelled_alike && new.text() == Some(text) && family(text) == family(old.text()?);
        (fits && self.can_carry(&new)).then_some(new)
    }

    /// The JSON of a list for a list, or of a map for a map.
    fn collection(&self, old: &Node, text: &str) -> Option<Node> {
        let new = json::parse_strictly(text).ok()?;
        let is_alike = matches!((old, &new), (Node::List(_), Node::List(_)) | (Node::Map(_), Node::Map(_)));
        // That refuses a repeated name.
        compact_json(&new, 0).ok()?;
        (is_alike && self.can_carry(&new)).then(|| self.restored(old, &new))
    }

    /// Gives the strings in JSON the types back that JSON lacks, such as that of a date.
    fn restored(&self, old: &Node, new: &Node) -> Node {
        match (old, new) {
            (Node::Typed(_), Node::Text(text)) => match self.scalar(old, text) {
                Some(typed @ Node::Typed(_)) => typed,
                _ => new.clone(),
            },
            (Node::Map(old), Node::Map(new)) => {
                let old = by_name(old);
                let member = |new: &Member| match old.get(&*new.name) {
                    Some(old) => Member::new(&new.name, self.restored(old, &new.value)),
                    None => new.clone(),
                };
                Node::Map(new.iter().map(member).collect())
            }
            (Node::List(old), Node::List(new)) => Node::List(self.restored_items(old, new)),
            _ => new.clone(),
        }
    }

    /// An item is like the equal old one, or the one that it replaces, or else the first.
    fn restored_items(&self, old_items: &[Node], new_items: &[Node]) -> Rc<[Node]> {
        let json = |item: &Node| compact_json(item, 0).ok();
        let by_json: HashMap<_, _> = old_items.iter().map(|item| (json(item), item)).collect();
        let item = |step| {
            let (replaced, new) = match step {
                Step::Update { old, new } => (Some(&old_items[old]), &new_items[new]),
                Step::Insert { new } => (None, &new_items[new]),
                Step::Remove { .. } => return None,
            };
            let wanted = json(new);
            let equal = replaced.filter(|old| json(old) == wanted).or(by_json.get(&wanted).copied());
            Some(
                equal
                    .or(replaced)
                    .or(old_items.first())
                    .map_or_else(|| new.clone(), |old| self.restored(old, new)),
            )
        };
        steps(old_items, new_items).into_iter().filter_map(item).collect()
    }

    /// TOML has no null, and its numbers have 64 bits.
    fn can_carry(&self, node: &Node) -> bool {
        self.format != Format::Toml || super::toml::value_of(node).is_some()
    }
}

/// The type of a scalar that has one. Only `inf` and `nan` of TOML have none in YAML.
fn kind_of(text: &str) -> Kind {
    Kind::of(text).unwrap_or(Kind::Float)
}

/// Whether a value only holds the place of a map.
fn is_blank(node: &Node) -> bool {
    matches!(node, Node::Null(_)) || matches!(node, Node::Map(members) if members.is_empty())
}

fn member_of((name, value): (&str, Nested<'_, Node>)) -> Member {
    match value {
        Nested::Value(node) => Member::new(name, node),
        Nested::Map(inner) => Member::new(name, Node::Map(inner.into_iter().map(member_of).collect())),
    }
}

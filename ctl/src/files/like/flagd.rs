//! Writes flags into a file of flagd. Each flag that has not changed keeps its text.

use std::collections::BTreeSet;

use vaylix_flags::Flag;

use super::places::{has_names_below, put};
use super::{Model, Revision, left_out};
use crate::files::export::{Skipped, Values, cannot_carry};
use crate::files::flagd::{PARTS, flags_of, is_flag, set_id};
use crate::files::tree::{Member, Node, by_name};
use crate::files::{Format, json};

impl Model {
    /// Whether the file defines flags, and was not applied as plain YAML or JSON.
    pub(in crate::files) fn is_of_flagd(&self, values: &Values, separator: &str) -> bool {
        let root = &self.chosen.parts[0].root;
        let has_flags = |flags: Vec<Member>| {
            flags.iter().any(|flag| is_flag(&flag.value)) || flags.is_empty() && root.get("$schema").is_some()
        };
        flags_of(root).is_ok_and(has_flags)
            && !values.contains_key("flags")
            && !has_names_below(values, "flags", separator)
    }

    /// The definitions that the file has for these names.
    pub(in crate::files) fn flag_texts_of(&self, names: &[String]) -> Values {
        let root = &self.chosen.parts[0].root;
        let flags = flags_of(root).unwrap_or_default();
        let mut known = by_name(&flags);
        known.extend(PARTS.into_iter().filter_map(|(part, key)| Some((key, root.get(part)?))));
        names.iter().filter_map(|name| Some((name.clone(), known.get(name.as_str())?.stored()?))).collect()
    }

    /// The content of the file with these flags. A masked flag stays in its own file if it fits, and goes into no
    /// other.
    pub(in crate::files) fn with_flags(
        &self,
        values: &Values,
        skipped: &Skipped,
        warnings: &mut Vec<String>,
    ) -> Result<Vec<u8>, String> {
        let ([part], []) = (&self.chosen.parts[..], &self.base.roots[..]) else {
            return Err("a flag export supports only a single document as its template".to_owned());
        };
        let old = &part.root;
        // Like any export, this one replaces a file that has other content.
        let (mut root, old_flags) =
            flags_of(old).map_or_else(|_| Default::default(), |flags| (old.members().to_vec(), flags));
        if root.is_empty() && !old.members().is_empty() {
            warnings
                .push("the file is not a plain flagd file, so its other content is not preserved".to_owned());
        }
        warnings.extend(skipped.misfits.iter().map(String::as_str).map(left_out));
        let fits =
            |name: &str| skipped.names.iter().any(|masked| masked == name) && !skipped.misfits.contains(name);
        let is_exported = |name: &str| values.contains_key(name) || self.is_replaced && fits(name);
        let sets = BTreeSet::from_iter(old_flags.iter().map(|flag| set_id(&flag.value).or(set_id(old))));
        let known = by_name(&old_flags);
        if sets.len() > 1 && (known.len() < old_flags.len() || !known.keys().all(|name| is_exported(name))) {
            return Err(
                "the file has several flag sets, and this export would remove the other sets; export to \
                 a new file"
                    .to_owned(),
            );
        }
        let is_new = |name: &&str| !known.contains_key(name) && PARTS.iter().all(|(_, key)| key != name);
        let staying = old_flags.iter().map(|flag| &*flag.name).filter(|name| is_exported(name));
        let mut flags = Vec::new();
        for name in staying.chain(values.keys().map(String::as_str).filter(is_new)) {
            flags.push(Member::new(name, definition(name, known.get(name).copied(), values)?));
        }
        root.retain(|member| PARTS.iter().all(|(part, key)| **part != *member.name || is_exported(key)));
        let mut new = Node::Map(root.into());
        for (part, key) in PARTS.into_iter().filter(|(_, key)| values.contains_key(*key)) {
            put(&mut new, &[part.into()], definition(key, old.get(part), values)?);
        }
        let flags = match old.get("flags") {
            Some(Node::List(_)) => Node::List(flags.iter().map(with_key).collect()),
            _ => Node::Map(flags.into()),
        };
        put(&mut new, &["flags".into()], flags);
        self.content_with(&[Revision { index: part.index, old, new }], warnings)
    }
}

/// What the file should have for a name: its `old` definition, unless the value means something else.
fn definition(name: &str, old: Option<&Node>, values: &Values) -> Result<Node, String> {
    let meaning =
        |value: &[u8]| Flag::parse(name, value).map_or_else(|_| value.to_vec(), |flag| flag.to_json().into());
    let value = values.get(name);
    if let Some(old) = old
        && value.is_none_or(|value| old.stored().is_some_and(|old| meaning(&old) == meaning(value)))
    {
        return Ok(old.clone());
    }
    match value.and_then(|value| json::parse_strictly(str::from_utf8(value).ok()?).ok()) {
        Some(Node::Map(members)) => {
            // An edit of a flag sorts its fields. In their old order, the comments between them stay.
            let order = old.map(Node::members).unwrap_or_default();
            let mut members = members.to_vec();
            members.sort_by_key(|member| {
                order.iter().position(|old| old.name == member.name).unwrap_or(usize::MAX)
            });
            Ok(Node::Map(members.into()))
        }
        _ => Err(cannot_carry(Format::Flagd, "the value of", name) + ", to another file"),
    }
}

/// A flag as the item of a list.
fn with_key(flag: &Member) -> Node {
    let key = Member::new("key", Node::Text(flag.name.clone()));
    Node::Map([key].into_iter().chain(flag.value.members().iter().cloned()).collect())
}

//! Finds values in a document by the names of their keys, and puts values there.

use std::collections::BTreeMap;
use std::rc::Rc;

use crate::files::tree::{Member, Node};

/// A value or a map in a document.
#[derive(Clone, Debug)]
pub(super) struct Place {
    /// The names of the members that lead to it.
    pub(super) path: Vec<Rc<str>>,
    pub(super) node: Node,
}

/// By name, as keys have it.
pub(super) type Places = BTreeMap<String, Place>;

pub(super) fn places(root: &Node, separator: &str) -> Places {
    fn add(map: &Node, outer: &[Rc<str>], separator: &str, places: &mut Places) {
        for member in map.members() {
            let path = [outer, std::slice::from_ref(&member.name)].concat();
            add(&member.value, &path, separator, places);
            places.insert(path.join(separator), Place { path, node: member.value.clone() });
        }
    }
    let mut places = Places::new();
    add(root, &[], separator, &mut places);
    places
}

/// Sets the value at a path. Any value on the way that is no map becomes one.
pub(super) fn put(map: &mut Node, path: &[Rc<str>], value: Node) {
    let Some((name, rest)) = path.split_first() else {
        *map = value;
        return;
    };
    let mut members = map.members().to_vec();
    let index = members.iter().position(|member| member.name == *name).unwrap_or(members.len());
    if index == members.len() {
        members.push(Member::new(name, Node::unquoted("")));
    }
    put(&mut members[index].value, rest, value);
    *map = Node::Map(members.into());
}

/// The names of the maps that would be around a name, from the outermost.
pub(super) fn names_above<'a>(name: &'a str, separator: &'a str) -> impl Iterator<Item = &'a str> {
    name.match_indices(separator).map(|(at, _)| &name[..at])
}

pub(super) fn has_names_below<T>(all: &BTreeMap<String, T>, name: &str, separator: &str) -> bool {
    let start = format!("{name}{separator}");
    all.range(start.clone()..).next().is_some_and(|(first, _)| first.starts_with(&start))
}

//! Edits JSON.

use jsonc_parser::ParseOptions;
use jsonc_parser::cst::{
    CstArray, CstContainerNode, CstInputValue, CstLeafNode, CstNode, CstObject, CstRootNode,
};

use super::Revision;
use super::edits::{Step, keeps_order, steps};
use crate::files::tree::{Member, Node, by_name};

pub(super) fn edit(text: &str, revision: &Revision<'_>) -> Option<String> {
    let root = CstRootNode::parse(text, &ParseOptions::default()).ok()?;
    update(root.value()?, revision.old, &revision.new)?;
    Some(root.to_string())
}

fn update(place: CstNode, old: &Node, new: &Node) -> Option<()> {
    match (old, new) {
        _ if old == new => Some(()),
        (Node::Map(old), Node::Map(new)) if keeps_order(old, new) => {
            update_object(&place.as_object()?, old, new)
        }
        (Node::List(old), Node::List(new)) => update_array(&place.as_array()?, old, new),
        _ => replace(place, input_of(new)?).map(drop),
    }
}

fn update_object(object: &CstObject, old: &[Member], new: &[Member]) -> Option<()> {
    let wanted = by_name(new);
    for (property, member) in object.properties().into_iter().zip(old) {
        match wanted.get(&*member.name) {
            Some(value) => update(property.value()?, &member.value, value)?,
            None => property.remove(),
        }
    }
    let present = by_name(old);
    for member in new.iter().filter(|member| !present.contains_key(&*member.name)) {
        object.append(&member.name, input_of(&member.value)?);
    }
    Some(())
}

fn update_array(array: &CstArray, old_items: &[Node], new_items: &[Node]) -> Option<()> {
    let elements = array.elements();
    for step in steps(old_items, new_items) {
        match step {
            Step::Update { old, new } => {
                update(elements.get(old)?.clone(), &old_items[old], &new_items[new])?
            }
            Step::Remove { old } => elements.get(old)?.clone().remove(),
            Step::Insert { new } => drop(array.insert(new, input_of(&new_items[new])?)),
        }
    }
    Some(())
}

fn replace(place: CstNode, value: CstInputValue) -> Option<CstNode> {
    match place {
        CstNode::Container(CstContainerNode::Object(old)) => old.replace_with(value),
        CstNode::Container(CstContainerNode::Array(old)) => old.replace_with(value),
        CstNode::Leaf(CstLeafNode::StringLit(old)) => old.replace_with(value),
        CstNode::Leaf(CstLeafNode::NumberLit(old)) => old.replace_with(value),
        CstNode::Leaf(CstLeafNode::BooleanLit(old)) => old.replace_with(value),
        CstNode::Leaf(CstLeafNode::NullKeyword(old)) => old.replace_with(value),
        _ => None,
    }
}

fn input_of(node: &Node) -> Option<CstInputValue> {
    Some(match node {
        Node::Null(_) => CstInputValue::Null,
        Node::Text(text) => CstInputValue::String(text.to_string()),
        Node::Literal(text) => {
            text.parse().map_or_else(|_| CstInputValue::Number(text.to_string()), CstInputValue::Bool)
        }
        Node::Typed(_) | Node::Bytes(_) => return None,
        Node::List(items) => CstInputValue::Array(items.iter().map(input_of).collect::<Option<_>>()?),
        Node::Map(members) => {
            let property = |member: &Member| Some((member.name.to_string(), input_of(&member.value)?));
            CstInputValue::Object(members.iter().map(property).collect::<Option<_>>()?)
        }
    })
}

//! Edits TOML.

use toml_edit::{
    Array, ArrayOfTables, Decor, DocumentMut, InlineTable, Item, RawString, Table, TableLike, Value,
};

use super::Revision;
use super::edits::{Step, keeps_order, steps};
use crate::files::tree::{Member, Node, by_name};

pub(super) fn edit(text: &str, revision: &Revision<'_>) -> Option<String> {
    let mut document: DocumentMut = text.parse().ok()?;
    update_table(document.as_table_mut(), revision.old.members(), revision.new.members(), false)?;
    Some(document.to_string())
}

fn update_table(table: &mut dyn TableLike, old: &[Member], new: &[Member], is_inline: bool) -> Option<()> {
    let present = by_name(old);
    let wanted = by_name(new);
    for member in old.iter().filter(|member| !wanted.contains_key(&*member.name)) {
        table.remove(&member.name);
    }
    for Member { name, value, .. } in new {
        match (table.get_mut(name), present.get(&**name), value) {
            (_, Some(old), _) if *old == value => {}
            (Some(Item::Value(place)), Some(old), _) => update_value(place, old, value)?,
            (Some(Item::Table(inner)), Some(old), Node::Map(new)) if !new.is_empty() => {
                update_table(inner, old.members(), new, false)?;
            }
            (Some(Item::ArrayOfTables(tables)), Some(Node::List(old)), Node::List(new))
                if are_tables(new) =>
            {
                *tables = updated_tables(tables, old, new)?;
            }
            _ if is_inline => drop(table.insert(name, Item::Value(value_of(value)?))),
            _ => drop(table.insert(name, item_of(value)?)),
        }
    }
    Some(())
}

fn are_tables(items: &[Node]) -> bool {
    !items.is_empty() && items.iter().all(|item| matches!(item, Node::Map(_)))
}

fn updated_tables(tables: &ArrayOfTables, old_items: &[Node], new_items: &[Node]) -> Option<ArrayOfTables> {
    let mut updated = ArrayOfTables::new();
    for step in steps(old_items, new_items) {
        let (mut table, old, new) = match step {
            Step::Update { old, new } => (tables.get(old)?.clone(), old_items[old].members(), new),
            Step::Insert { new } => (Table::new(), &[][..], new),
            Step::Remove { .. } => continue,
        };
        // A table without a position is written behind the one before it, and the first has none before it.
        if updated.is_empty() && table.position().is_none() {
            table.set_position(tables.get(0)?.position());
        }
        update_table(&mut table, old, new_items[new].members(), true)?;
        updated.push(table);
    }
    Some(updated)
}

fn update_value(place: &mut Value, old: &Node, new: &Node) -> Option<()> {
    match (&mut *place, old, new) {
        _ if old == new => {}
        (Value::InlineTable(table), Node::Map(old), Node::Map(new))
            if !new.is_empty() && keeps_order(old, new) =>
        {
            update_table(table, old, new, true)?;
            if !table.to_string().contains('\n') {
                table.fmt();
            }
        }
        (Value::Array(array), Node::List(old), Node::List(new)) => update_array(array, old, new)?,
        _ => {
            let decor = place.decor().clone();
            *place = value_of(new)?;
            *place.decor_mut() = decor;
        }
    }
    Some(())
}

fn update_array(array: &mut Array, old_items: &[Node], new_items: &[Node]) -> Option<()> {
    let mut gaps = gaps_of(array);
    let indent = gaps[..array.len()].iter().find_map(|gap| Some(gap[gap.rfind('\n')?..].to_owned()));
    // The comment behind an item is the start of the next gap, and has to move with its item.
    let line_ends: Vec<String> =
        gaps.iter_mut().map(|gap| gap.drain(..gap.find('\n').unwrap_or(0)).collect()).collect();
    let is_one_line = gaps.iter().all(|gap| !gap.contains('\n'));
    let mut updated = Array::new();
    let mut line_end = &*line_ends[0];
    let behind = |line_end: &str, gap: &str| match line_end.contains('#') && !gap.starts_with('\n') {
        true => format!("{line_end}\n{gap}"),
        false => format!("{line_end}{gap}"),
    };
    for step in steps(old_items, new_items) {
        let (mut value, gap, own_line_end) = match step {
            Step::Update { old, new } => {
                let mut value = array.get(old)?.clone();
                update_value(&mut value, &old_items[old], &new_items[new])?;
                (value, &*gaps[old], &*line_ends[old + 1])
            }
            Step::Insert { new } => (value_of(&new_items[new])?, indent.as_deref().unwrap_or(" "), ""),
            Step::Remove { .. } => continue,
        };
        *value.decor_mut() = Decor::new(behind(line_end, gap), "");
        updated.push_formatted(value);
        line_end = own_line_end;
    }
    updated.set_trailing(behind(line_end, &gaps[array.len()]));
    updated.set_trailing_comma(array.trailing_comma());
    if is_one_line {
        updated.fmt();
    }
    *updated.decor_mut() = array.decor().clone();
    *array = updated;
    Some(())
}

/// The white space and the comments before each item, and before the closing bracket.
fn gaps_of(array: &Array) -> Vec<String> {
    let text = |raw: Option<&RawString>| raw.and_then(RawString::as_str).unwrap_or_default().to_owned();
    let before = array.iter().map(|value| text(value.decor().prefix())).chain([text(Some(array.trailing()))]);
    let behind_previous =
        [String::new()].into_iter().chain(array.iter().map(|value| text(value.decor().suffix())));
    behind_previous.zip(before).map(|(behind, before)| behind + &before).collect()
}

/// A map as a table with a header, and anything else as a value.
fn item_of(node: &Node) -> Option<Item> {
    if node.members().is_empty() {
        return value_of(node).map(Item::Value);
    }
    let mut table = Table::new();
    table.set_implicit(true);
    update_table(&mut table, &[], node.members(), false)?;
    Some(Item::Table(table))
}

/// None if TOML cannot carry it.
pub(super) fn value_of(node: &Node) -> Option<Value> {
    match node {
        Node::Null(_) | Node::Bytes(_) => None,
        Node::Text(text) => Some(Value::from(&**text)),
        // TOML reads the integer as 0.
        Node::Literal(text) if &**text == "-0" => None,
        Node::Literal(text) | Node::Typed(text) => text.parse().ok(),
        Node::List(items) => items.iter().map(value_of).collect::<Option<Array>>().map(Value::Array),
        Node::Map(members) => {
            let pair = |member: &Member| Some((member.name.to_string(), value_of(&member.value)?));
            members.iter().map(pair).collect::<Option<InlineTable>>().map(Value::InlineTable)
        }
    }
}

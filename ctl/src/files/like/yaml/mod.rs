//! Edits YAML in its text, so that comments, anchors and styles stay. Its parser has no means for that.
//!
//! An alias stays as long as its anchor has the wanted value. Otherwise the value is written in its place.

mod layout;
mod writer;

use std::collections::HashMap;

use saphyr_parser::ScalarStyle;

use self::layout::{Entry, Layout, Shape};
use super::Revision;
use super::edits::{Edits, Step, keeps_order, line_start, next_line, steps};
use crate::files::export::yaml_scalar;
use crate::files::tree::{Member, Node, by_name};

pub(super) fn edit(text: &str, revisions: &[Revision<'_>]) -> Option<String> {
    let mut editor = Editor { text, edits: Edits::of(text), anchors: HashMap::new() };
    for Revision { index, old, new } in revisions {
        let root = layout::of_document(text, *index)?;
        if !editor.edit_in_place(&root, old, new) {
            let is_flow = matches!(root.shape, Shape::Collection { is_flow: true, .. });
            let written =
                if is_flow { writer::inline(new, ScalarStyle::Plain, false) } else { document(new) };
            editor.edits.replace(root.span, written.trim_end().to_owned());
        }
    }
    editor.edits.finish()
}

/// A document without comments.
pub(super) fn document(root: &Node) -> String {
    if writer::has_entries(root) { writer::block(root, 0) } else { "{}\n".to_owned() }
}

struct Editor<'a> {
    text: &'a str,
    edits: Edits<'a>,
    /// The new values of the anchors that stay, up to the place that is being edited.
    anchors: HashMap<usize, Node>,
}

impl Editor<'_> {
    fn update(&mut self, entry: &Entry<'_>, in_flow: bool, old: &Node, new: &Node) {
        if !self.edit_in_place(&entry.value, old, new) {
            self.rewrite(entry, in_flow, new);
        }
        if let Some((anchor, _)) = entry.value.anchor {
            self.anchors.insert(anchor, new.clone());
        }
    }

    /// Returns false, without an edit, if the node must be written anew.
    fn edit_in_place(&mut self, layout: &Layout<'_>, old: &Node, new: &Node) -> bool {
        match (&layout.shape, old, new) {
            (Shape::Alias(anchor), ..) => self.anchors.get(anchor) == Some(new),
            (Shape::Scalar(_), ..) => old == new,
            (Shape::Collection { is_flow, entries }, Node::Map(old), Node::Map(new)) => {
                keeps_order(old, new) && self.edit_map(entries, *is_flow, old, new)
            }
            (Shape::Collection { is_flow, entries }, Node::List(old), Node::List(new)) => {
                self.edit_list(entries, *is_flow, old, new)
            }
            (Shape::Collection { .. }, ..) => false,
        }
    }

    fn edit_map(&mut self, entries: &[Entry<'_>], is_flow: bool, old: &[Member], new: &[Member]) -> bool {
        let present = by_name(old);
        let wanted = by_name(new);
        // A merge cannot leave a name out.
        let merge = entries.iter().find(|entry| entry.is_merge);
        let merged = merge.and_then(|merge| self.merged(&merge.value));
        let merged = merged.filter(|merged| merged.iter().all(|member| wanted.contains_key(&*member.name)));
        let stays = |entry: &Entry<'_>| {
            if entry.is_merge { merged.is_some() } else { wanted.contains_key(&*entry.name) }
        };
        let mut given = by_name(merged.as_deref().unwrap_or_default());
        for entry in entries.iter().filter(|entry| !entry.is_merge) {
            given.extend(wanted.get_key_value(&*entry.name));
        }
        let added: Vec<_> =
            new.iter().filter(|member| given.get(&*member.name) != Some(&&member.value)).collect();
        if !added.is_empty() || !entries.iter().all(stays) {
            let is_possible =
                !is_flow && !new.is_empty() && (stays(&entries[0]) || self.begins_line(&entries[0]));
            if !is_possible {
                return false;
            }
        }
        for entry in entries {
            if !stays(entry) {
                self.edits.remove_lines(entry.start..entry.value.span.end);
            } else if !entry.is_merge {
                self.update(entry, is_flow, present[&*entry.name], wanted[&*entry.name]);
            }
        }
        for member in added {
            let end = next_line(self.text, entries[entries.len() - 1].value.span.end);
            self.edits.insert(end, writer::member(member, self.column(&entries[0])));
        }
        true
    }

    /// The members that `<<` gives after the edits; of equal names, the last counts. None if it cannot stay.
    fn merged(&self, sources: &Layout<'_>) -> Option<Vec<Member>> {
        let members = |source: &Layout<'_>| match source.shape {
            Shape::Alias(anchor) if let Some(Node::Map(members)) = self.anchors.get(&anchor) => {
                Some(members.to_vec())
            }
            _ => None,
        };
        match &sources.shape {
            Shape::Collection { entries, .. } if entries.iter().all(|entry| entry.name.is_empty()) => {
                let maps = entries.iter().rev().map(|entry| members(&entry.value));
                Some(maps.collect::<Option<Vec<_>>>()?.concat())
            }
            _ => members(sources),
        }
    }

    fn edit_list(
        &mut self,
        entries: &[Entry<'_>],
        is_flow: bool,
        old_items: &[Node],
        new_items: &[Node],
    ) -> bool {
        let steps = steps(old_items, new_items);
        let is_update = |step: &Step| matches!(step, Step::Update { .. });
        if !steps.iter().all(is_update) {
            let is_possible =
                !is_flow && !new_items.is_empty() && (is_update(&steps[0]) || self.begins_line(&entries[0]));
            if !is_possible {
                return false;
            }
        }
        let mut previous: Option<&Entry<'_>> = None;
        for step in steps {
            match step {
                Step::Update { old, new } => {
                    self.update(&entries[old], is_flow, &old_items[old], &new_items[new]);
                    previous = Some(&entries[old]);
                }
                Step::Remove { old } => {
                    self.edits.remove_lines(entries[old].start..entries[old].value.span.end);
                    previous = Some(&entries[old]);
                }
                Step::Insert { new } => {
                    let at = match previous {
                        Some(previous) => next_line(self.text, previous.value.span.end),
                        None => line_start(self.text, entries[0].start),
                    };
                    self.edits.insert(at, writer::item(&new_items[new], self.column(&entries[0])));
                }
            }
        }
        true
    }

    /// Replaces the value of an entry, in its style where that is possible. Its anchor stays.
    fn rewrite(&mut self, entry: &Entry<'_>, in_flow: bool, new: &Node) {
        let Layout { span, anchor, shape } = &entry.value;
        let anchor = anchor.map(|(_, text)| format!(" {text}")).unwrap_or_default();
        let behind_mark = entry.value_start..span.end;
        let was_flow = matches!(shape, Shape::Collection { is_flow: true, entries } if !entries.is_empty());
        if writer::has_entries(new) && !in_flow && !was_flow {
            let block = writer::block(new, self.column(entry) + 2);
            let is_compact = anchor.is_empty() && entry.value_start == entry.start + 1;
            let written = if is_compact {
                format!(" {}", block.trim())
            } else {
                format!("{anchor}\n{}", block.trim_end())
            };
            return self.edits.replace(behind_mark, written);
        }
        let value = match (shape, new) {
            (Shape::Scalar(ScalarStyle::Literal | ScalarStyle::Folded), Node::Text(text)) => {
                yaml_scalar(text.as_bytes(), &" ".repeat(self.block_column(entry)))
            }
            (Shape::Scalar(style), _) => writer::inline(new, *style, in_flow),
            _ => writer::inline(new, ScalarStyle::Plain, in_flow),
        };
        let written = format!("{anchor} {value}");
        if span.is_empty() || matches!(shape, Shape::Collection { is_flow: false, .. }) {
            self.edits.replace(behind_mark, written);
        } else {
            self.edits.replace(span.clone(), written[1..].to_owned());
        }
    }

    /// The indentation of a block of text. With less, the comments behind it could become a part of it.
    fn block_column(&self, entry: &Entry<'_>) -> usize {
        let first = self.text[entry.value.span.clone()].lines().skip(1).find(|line| !line.trim().is_empty());
        first.map_or(self.column(entry) + 2, |line| line.len() - line.trim_start_matches(' ').len())
    }

    fn column(&self, entry: &Entry<'_>) -> usize {
        entry.start - line_start(self.text, entry.start)
    }

    /// The first entry in an item of a list shares its line with the dash.
    fn begins_line(&self, entry: &Entry<'_>) -> bool {
        self.text[line_start(self.text, entry.start)..entry.start].trim().is_empty()
    }
}

//! Edits `.env` and `.properties`.

use super::Revision;
use super::edits::Edits;
use crate::files::statement::{self, Statement};
use crate::files::tree::{Node, by_name};
use crate::files::{Format, env, properties};

pub(super) fn edit(text: &str, format: Format, revisions: &[Revision<'_>]) -> Result<String, String> {
    let sections = if format == Format::Env { vec![env::parse(text)?] } else { properties::parse(text)? };
    let mut edits = Edits::of(text);
    for Revision { index, old, new } in revisions {
        let section = &sections[*index];
        let wanted = by_name(new.members());
        for Statement { name, value, start, value_span, .. } in &section.statements {
            match wanted.get(name.as_str()).copied().and_then(Node::text) {
                None => edits.remove_lines(*start..value_span.end),
                Some(new) if new == value => {}
                Some(new) => {
                    // In `.properties`, a name can stand alone.
                    let has_separator = text[..value_span.start].ends_with(['=', ':', ' ', '\t']);
                    let separator = if has_separator { "" } else { "=" };
                    let expanded = match format {
                        Format::Env => env::written_with_references(new, &text[value_span.clone()]),
                        _ => None,
                    };
                    let written = expanded.map_or_else(|| statement::written_value(format, name, new), Ok)?;
                    edits.replace(value_span.clone(), format!("{separator}{written}"));
                }
            }
        }
        let present = by_name(old.members());
        for member in new.members().iter().filter(|member| !present.contains_key(&*member.name)) {
            edits.insert(
                section.end,
                statement::line(format, &member.name, member.value.text().unwrap_or_default())?,
            );
        }
    }
    edits.finish().ok_or_else(|| "the same document is selected twice".to_owned())
}

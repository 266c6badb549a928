//! Writes values in the structure, order and types of a file, the *model*. What has not changed keeps its text.
//!
//! `retype` makes the tree that each document should have. The module of the format edits the text until it has
//! that tree. The result is read again, so an edit that goes wrong never reaches a file.

mod base;
mod edits;
mod flagd;
mod json;
mod places;
mod retype;
mod statements;
#[cfg(test)]
mod tests;
mod toml;
mod yaml;

use std::collections::HashSet;
use std::path::Path;

use self::base::{Base, Overlay};
use self::places::{Places, places};
use self::retype::Retyping;
use vaylix_rules::passwords::is_harmless;

use super::documents::{Choice, Chosen, Document, Part};
use super::export::{Skipped, Values};
use super::tree::{Node, check_names};
use super::{Format, read_bytes};

/// A file that an export is like.
#[derive(Debug)]
pub(super) struct Model {
    format: Format,
    content: Vec<u8>,
    text: String,
    /// The documents that are written.
    chosen: Chosen,
    base: Base,
    document_count: usize,
    /// Whether the export replaces this very file.
    pub(super) is_replaced: bool,
}

/// Why a file is no model.
pub(super) enum Unusable {
    Unreadable(String),
    /// The options do not tell which documents have the keys. To write it anew would lose the others.
    Documents(String),
}

/// What one document has, and what it should have.
struct Revision<'a> {
    /// Its place in the file, from 0.
    index: usize,
    old: &'a Node,
    new: Node,
}

impl Model {
    /// None for a file without content, unless it lies over `earlier` files.
    pub(super) fn read(
        path: &Path,
        format: Format,
        choice: Choice<'_>,
        earlier: Option<Self>,
    ) -> Result<Option<Self>, Unusable> {
        let content = read_bytes(path).map_err(Unusable::Unreadable)?;
        let mut text = super::text_of(&content).map_err(Unusable::Unreadable)?;
        let mut documents = Vec::new();
        if !text.trim().is_empty() {
            documents = format.parse(&text).map_err(Unusable::Unreadable)?;
        }
        let document_count = documents.iter().filter(|document| !document.is_empty()).count();
        let mut chosen = if document_count > 0 {
            let unusable = if document_count > 1 { Unusable::Documents } else { Unusable::Unreadable };
            let chosen = format.choose(&documents, choice).map_err(unusable)?;
            chosen.parts.iter().try_for_each(|part| check_root(&part.root)).map_err(unusable)?;
            chosen
        } else if earlier.is_some() {
            if format == Format::Json {
                text.push_str("{}");
            }
            let part = Part { index: 0, root: Node::Map([].into()), condition: None };
            Chosen { parts: vec![part], ..Chosen::default() }
        } else {
            return Ok(None);
        };
        if let Some(problem) = chosen.unknown_profiles.first() {
            return Err(Unusable::Documents(problem.clone()));
        }
        if chosen.parts.is_empty() {
            return Err(Unusable::Documents("no document matches these profiles".to_owned()));
        }
        let mut base = earlier.map_or_else(Base::default, |earlier| earlier.into_base(choice));
        let shared_count = chosen.parts.iter().position(|part| part.condition.is_some()).unwrap_or(0);
        base.roots.extend(chosen.parts.drain(..shared_count).map(|part| part.root));
        Ok(Some(Self { format, content, text, chosen, base, document_count, is_replaced: false }))
    }

    fn into_base(self, choice: Choice<'_>) -> Base {
        let own = self.chosen.parts.iter().map(Part::settings);
        Base {
            roots: self.base.roots.into_iter().chain(own).collect(),
            null_removes: choice.profiles.is_empty() && matches!(self.format, Format::Yaml | Format::Json),
        }
    }

    /// The values that the written documents have for these names, and those that the base has.
    pub(super) fn texts_of(&self, names: &[String], separator: &str) -> [Values; 2] {
        let own = self.chosen.parts.iter().flat_map(|part| places(&part.root, separator)).collect();
        [own, self.base.leaves(separator)].map(|places: Places| {
            names.iter().filter_map(|name| Some((name.clone(), places.get(name)?.node.stored()?))).collect()
        })
    }

    /// The content of the file with these values and no others.
    pub(super) fn with(
        &self,
        values: &Values,
        skipped: &Skipped,
        separator: &str,
        warnings: &mut Vec<String>,
    ) -> Result<Vec<u8>, String> {
        warnings.extend_from_slice(&self.chosen.warnings);
        if !self.is_replaced && !skipped.names.is_empty() {
            warnings.push(
                "comments and other documents are copied verbatim, including any secrets in them".to_owned(),
            );
        }
        let revisions = self.revisions(values, skipped, separator, warnings)?;
        self.content_with(&revisions, warnings)
    }

    fn content_with(
        &self,
        revisions: &[Revision<'_>],
        warnings: &mut Vec<String>,
    ) -> Result<Vec<u8>, String> {
        if revisions.iter().all(|revision| *revision.old == revision.new) {
            return Ok(self.content.clone());
        }

        let mut text = self.edited(revisions, warnings)?;
        let (old, encoding, _) = encoding_rs::UTF_8.decode(&self.content);
        if old.split_once('\n').is_some_and(|(first_line, _)| first_line.ends_with('\r')) {
            text = text.replace('\n', "\r\n");
        }
        if encoding_rs::Encoding::for_bom(&self.content).is_some() {
            text.insert(0, '\u{feff}');
        }
        if encoding != encoding_rs::UTF_8 {
            warnings.push(format!("the file is converted from {} to UTF-8", encoding.name()));
        }
        Ok(text.into_bytes())
    }

    /// The text of the file with the new trees.
    fn edited(&self, revisions: &[Revision<'_>], warnings: &mut Vec<String>) -> Result<String, String> {
        let mut text = self.text.clone();
        if !text.is_empty() && !text.ends_with('\n') {
            text.push('\n');
        }
        let edited = match self.format {
            Format::Yaml if self.document_count == 0 => Some(text + &yaml::document(&revisions[0].new)),
            Format::Yaml => yaml::edit(&text, revisions),
            Format::Json => json::edit(&text, &revisions[0]),
            Format::Toml => toml::edit(&text, &revisions[0]),
            _ => Some(statements::edit(&text, self.format, revisions)?),
        };
        let mut edited = edited.filter(|text| self.gives(text, revisions));
        if edited.is_none() && self.format == Format::Yaml && self.document_count == 1 {
            warnings.push("the comments and the layout of the file cannot be kept".to_owned());
            let revision = Revision { index: 0, old: revisions[0].old, new: revisions[0].new.clone() };
            edited = Some(yaml::document(&revision.new)).filter(|text| self.gives(text, &[revision]));
        }
        Ok(edited.ok_or("the values cannot be written in the layout of that file: export to a new one")?)
    }

    /// A value goes to the last written document that has its name, and any other to the last of all.
    fn revisions(
        &self,
        all_values: &Values,
        skipped: &Skipped,
        separator: &str,
        warnings: &mut Vec<String>,
    ) -> Result<Vec<Revision<'_>>, String> {
        let secrets = &skipped.names;
        let parts = &self.chosen.parts;
        let last = parts.len() - 1;
        let mut known: Vec<_> = parts.iter().map(|part| places(&part.root, separator)).collect();
        let is_known = |name: &String| known.iter().any(|places| places.contains_key(name));
        if self.base.roots.is_empty()
            && !all_values.keys().chain(secrets).any(is_known)
            && !known[0].is_empty()
        {
            warnings.push("the file has none of these keys: check --prefix and --separator".to_owned());
        }
        let staying = self.staying_secrets(&known, skipped, warnings)?;
        let Overlay { values, template, nulls } =
            self.base.overlay(&known, &parts[last].root, all_values, secrets, separator, warnings);
        known[last] = places(&template, separator);
        let mut own = vec![Values::new(); parts.len()];
        for (name, value) in &values {
            let index = known.iter().rposition(|places| places.contains_key(name)).unwrap_or(last);
            own[index].insert(name.clone(), value.clone());
        }
        let mut revisions = Vec::new();
        for (index, part) in parts.iter().enumerate() {
            let is_overridden =
                |name: &&String| values.contains_key(*name) && !own[index].contains_key(*name);
            let mut kept: HashSet<_> = known[index].keys().filter(is_overridden).cloned().collect();
            kept.extend(part.condition.iter().map(|path| path.join(separator)));
            kept.extend(nulls.iter().cloned());
            kept.extend(staying.iter().cloned());
            let mut retyping =
                Retyping { format: self.format, separator, values: &own[index], kept: &kept, warnings };
            let new = retyping.document(if index == last { &template } else { &part.root }, &known[index])?;
            revisions.push(Revision { index: part.index, old: &part.root, new });
        }
        Ok(revisions)
    }

    /// The secrets that keep the text of the model: it fits, and a copy gives nothing away.
    fn staying_secrets(
        &self,
        documents: &[Places],
        skipped: &Skipped,
        warnings: &mut Vec<String>,
    ) -> Result<Vec<String>, String> {
        let may_copy =
            |node: &Node| node.stored().is_some_and(|text| str::from_utf8(&text).is_ok_and(is_harmless));
        let mut staying = Vec::new();
        for name in &skipped.names {
            let mut nodes = documents.iter().filter_map(|places| Some(&places.get(name)?.node));
            if !skipped.misfits.contains(name) && (self.is_replaced || nodes.all(may_copy)) {
                staying.push(name.clone());
            } else if skipped.base_misfits.contains(name) {
                return Err(format!(
                    "{name} is a secret; if it were omitted, applying the export would overwrite it with \
                     the value from the shared base. Set it to ${{NAME}} in this file, or export \
                     with --reveal"
                ));
            } else {
                warnings.push(left_out(name));
            }
        }
        Ok(staying)
    }

    /// Whether parsing the edited text gives the wanted documents.
    fn gives(&self, text: &str, revisions: &[Revision<'_>]) -> bool {
        let Ok(documents) = self.format.parse(text) else { return false };
        revisions.iter().all(|Revision { index, new, .. }| match documents.get(*index) {
            Some(document) if document.is_empty() => new.members().is_empty(),
            Some(Document { root: Ok(root), .. }) => root == new,
            _ => false,
        })
    }
}

fn left_out(name: &str) -> String {
    format!("{name} is a secret, so its value in the template is left out of the export")
}

fn check_root(root: &Node) -> Result<(), String> {
    fn check(node: &Node) -> Result<(), String> {
        match node {
            Node::List(items) => items.iter().try_for_each(check),
            _ => check_names(node.members(), "")
                .and_then(|()| node.members().iter().try_for_each(|member| check(&member.value))),
        }
    }
    match root {
        Node::Map(_) => check(root),
        _ => Err("the top level must be a map of names and values".to_owned()),
    }
}

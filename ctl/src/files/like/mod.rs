//! Writes values in the structure, order and types of a file, the *model*. What has not changed keeps its text.
//!
//! `retype` makes the tree that each document should have. The module of the format edits the text until it has
//! that tree. The result is read again, so an edit that goes wrong never reaches a file.

mod base;
mod edits;
mod encoding;
mod json;
mod leaks;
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
use self::encoding::Encoding;
use self::places::{Places, places};
use self::retype::Retyping;
use super::documents::{Choice, Chosen, Document, Part};
use super::export::Values;
use super::tree::{Node, check_names, compact_json};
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
        let mut text = format.decode(&content).map_err(Unusable::Unreadable)?;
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
            return Err(Unusable::Documents("no document is for these profiles".to_owned()));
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

    /// The content of the file with these values and no others. The values of the `secrets` are unknown.
    pub(super) fn with(
        &self,
        values: &Values,
        secrets: &[String],
        separator: &str,
        warnings: &mut Vec<String>,
    ) -> Result<Vec<u8>, String> {
        warnings.extend_from_slice(&self.chosen.warnings);
        let revisions = self.revisions(values, secrets, separator, warnings)?;
        let is_unchanged = revisions.iter().all(|revision| *revision.old == revision.new);
        let text = if is_unchanged { self.text.clone() } else { self.edited(&revisions, warnings)? };
        if !self.is_replaced {
            self.check_other_documents(secrets, separator, warnings)?;
            for part in &self.chosen.parts {
                leaks::check_repeated(&text, &places(&part.root, separator), values, secrets, warnings)?;
            }
            if !secrets.is_empty() {
                leaks::check_comments(&text, warnings);
            }
        }
        if is_unchanged {
            return Ok(self.content.clone());
        }
        Ok(Encoding::of(&self.content, self.format).encode(&text))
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

    /// The documents that are not written anew go into the export as they are, with their passwords.
    fn check_other_documents(
        &self,
        secrets: &[String],
        separator: &str,
        warnings: &mut Vec<String>,
    ) -> Result<(), String> {
        let documents = if self.document_count > 1 { self.format.parse(&self.text)? } else { Vec::new() };
        let is_written = |index: usize| self.chosen.parts.iter().any(|part| part.index == index);
        let others = documents.iter().enumerate().filter(|(index, _)| !is_written(*index));
        let roots = others.filter_map(|(_, document)| document.root.as_ref().ok());
        for (name, place) in roots.flat_map(|root| places(root, separator)) {
            if !place.node.members().is_empty() {
                continue;
            }
            if secrets.contains(&name) && leaks::may_hold_secret(&place.node) {
                return Err(format!(
                    "another document of the file has a value for the secret {name}, and the export would copy it: \
                     export into that file with --replace"
                ));
            } else if !leaks::passwords_in(&name, &place.node).is_empty() {
                warnings.push(format!("{name} of another document seems to hold a password, and is copied"));
            }
        }
        Ok(())
    }

    /// A value goes to the last written document that has its name, and any other to the last of all.
    fn revisions(
        &self,
        all_values: &Values,
        secrets: &[String],
        separator: &str,
        warnings: &mut Vec<String>,
    ) -> Result<Vec<Revision<'_>>, String> {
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
        let is_left_out = |name: &str| {
            let mut own = known.iter().filter_map(|places| places.get(name));
            own.any(|place| !is_reference(&place.node) && !self.keeps_whole(&place.node))
        };
        if let Some(name) = self.base.exposed_secret(secrets, separator, &is_left_out) {
            return Err(format!(
                "{name} is a secret; without its line, an apply would replace it by the value of the shared base: \
                 write ${{NAME}} for it in this file, or export with --reveal"
            ));
        }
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
            kept.extend(self.staying_secrets(&known[index], secrets, warnings));
            let mut retyping =
                Retyping { format: self.format, separator, values: &own[index], kept: &kept, warnings };
            let new = retyping.document(if index == last { &template } else { &part.root }, &known[index])?;
            revisions.push(Revision { index: part.index, old: &part.root, new });
        }
        Ok(revisions)
    }

    /// The secrets that keep the text of the file. A reference such as `${DB_PASSWORD}` gives nothing away.
    fn staying_secrets(
        &self,
        places: &Places,
        secrets: &[String],
        warnings: &mut Vec<String>,
    ) -> Vec<String> {
        let mut staying = Vec::new();
        for (name, place) in secrets.iter().filter_map(|name| places.get_key_value(name)) {
            if is_reference(&place.node) {
                staying.push(name.clone());
            } else if self.keeps_whole(&place.node) {
                warnings.push(format!(
                    "{name} holds a secret, and stays as the file has it, which an apply writes back; --reveal updates it"
                ));
                staying.push(name.clone());
            } else {
                warnings.push(format!("{name} is a secret, and its text in the file is left out"));
            }
        }
        staying
    }

    /// Whether a secret stays as the file has it: a switch, or a list with other settings. A password in that list
    /// may be outdated, and an apply would bring it back.
    fn keeps_whole(&self, secret: &Node) -> bool {
        let has_names = |json: String| vaylix_settings::names_in_json(json.as_bytes()).next().is_some();
        matches!(secret.text(), Some("true" | "false"))
            || self.is_replaced
                && compact_json(secret, 0).is_ok_and(has_names)
                && leaks::passwords_in("", secret).is_empty()
    }

    /// Whether a text has the new trees.
    fn gives(&self, text: &str, revisions: &[Revision<'_>]) -> bool {
        let Ok(documents) = self.format.parse(text) else { return false };
        revisions.iter().all(|Revision { index, new, .. }| match documents.get(*index) {
            Some(document) if document.is_empty() => new.members().is_empty(),
            Some(Document { root: Ok(root), .. }) => root == new,
            _ => false,
        })
    }
}

/// Whether an apply with `--skip-secrets` keeps a secret for which the file has this. It would store `[]`.
fn is_reference(node: &Node) -> bool {
    matches!(node, Node::Null(_)) || node.text().is_some_and(vaylix_settings::is_reference)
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

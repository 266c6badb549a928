//! Chooses among the documents of a file: by their numbers, or by the profiles of Spring.

use super::tree::Node;

/// The names that tie a document to profiles, as [`settings`] spells them. The second is that of Spring Boot before 2.4.
const PROFILE_CONDITIONS: [&str; 2] = ["spring.config.activate.onprofile", "spring.profiles"];

/// One document of a file.
#[derive(Debug)]
pub(super) struct Document {
    /// Where its content begins.
    pub(super) line: usize,
    /// A document that is not chosen may be refused.
    pub(super) root: Result<Node, String>,
}

/// The options that choose. Without any, a file must have only one document that is not empty.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Choice<'a> {
    /// From 1.
    pub(crate) numbers: &'a [u16],
    pub(crate) profiles: &'a [String],
}

/// The chosen documents. Of these, the later one wins.
#[derive(Debug, Default)]
pub(super) struct Chosen {
    pub(super) parts: Vec<Part>,
    pub(super) warnings: Vec<String>,
    /// A sentence for each profile that no document names.
    pub(super) unknown_profiles: Vec<String>,
}

/// A chosen document.
#[derive(Debug)]
pub(super) struct Part {
    /// Its place in the file, from 0.
    pub(super) index: usize,
    pub(super) root: Node,
    /// The names that lead to the profiles for which it was chosen. That value is no setting.
    pub(super) condition: Option<Vec<String>>,
}

pub(super) fn choose(documents: &[Document], choice: Choice<'_>) -> Result<Chosen, String> {
    if !choice.profiles.is_empty() {
        return by_profiles(documents, choice.profiles);
    }
    let count = documents.len();
    let mut indexes: Vec<_> = choice.numbers.iter().map(|number| usize::from(*number) - 1).collect();
    if indexes.is_empty() {
        indexes = (0..count).filter(|index| !documents[*index].is_empty()).collect();
        if let Some(second) = indexes.get(1) {
            return Err(format!(
                "the file has {count} documents, and the next one begins on line {}: choose with \
                 --document N or --profile NAME",
                documents[*second].line
            ));
        }
    }
    let part = |index: usize| {
        let missing =
            || format!("--document {} is out of range: the last document is number {count}", index + 1);
        let root = documents.get(index).ok_or_else(missing)?.root.clone()?;
        Ok(Part { index, root, condition: None })
    };
    let mut parts = indexes.into_iter().map(part).collect::<Result<Vec<_>, String>>()?;
    if parts.is_empty() {
        parts.push(Part { index: 0, root: Node::unquoted(""), condition: None });
    }
    Ok(Chosen { parts, ..Chosen::default() })
}

impl Part {
    /// The document without its condition.
    pub(super) fn settings(&self) -> Node {
        fn without(map: &Node, path: &[String]) -> Node {
            let mut members = map.members().to_vec();
            if let Some(index) =
                members.iter().position(|member| path.first().is_some_and(|name| **name == *member.name))
            {
                members[index].value = without(&members[index].value, &path[1..]);
                if members[index].value.members().is_empty() {
                    members.remove(index);
                }
            }
            Node::Map(members.into())
        }
        without(&self.root, self.condition.as_deref().unwrap_or_default())
    }
}

impl Document {
    pub(super) fn is_empty(&self) -> bool {
        matches!(&self.root, Ok(Node::Null(text)) if text.is_empty())
    }
}

fn by_profiles(documents: &[Document], active: &[String]) -> Result<Chosen, String> {
    let mut chosen = Chosen::default();
    let mut named = vec!["default".to_owned()];
    for (index, document) in documents.iter().enumerate().filter(|(_, document)| !document.is_empty()) {
        let root = document.root.clone()?;
        let settings = settings(&root, &[]);
        let unclear = || {
            format!(
                "the document on line {} has a condition that --profile cannot evaluate: use --document",
                document.line
            )
        };
        let condition = settings.iter().find(|setting| PROFILE_CONDITIONS.contains(&&*setting.name));
        if let Some(condition) = condition
            && !holds(condition.value, active, &mut named).ok_or_else(unclear)?
        {
            continue;
        }
        for Setting { name, .. } in &settings {
            if name.starts_with("spring.config.activate.") && name != PROFILE_CONDITIONS[0] {
                return Err(unclear());
            }
            let is_group = |profile: &String| *name == format!("spring.profiles.group.{}", relaxed(profile));
            if name == "spring.profiles.include" || active.iter().any(is_group) {
                chosen
                    .warnings
                    .push(format!("{name} is not expanded; add the profiles that it lists to --profile"));
            }
        }
        let condition = condition.map(|condition| condition.path.clone());
        chosen.parts.push(Part { index, root, condition });
    }
    // A file with one document is the same for all profiles.
    if documents.len() > 1 {
        let unknown = active.iter().filter(|profile| !named.contains(profile));
        chosen.unknown_profiles =
            unknown.map(|profile| format!("no document uses the profile {profile}")).collect();
    }
    Ok(chosen)
}

/// A value below `spring`.
struct Setting<'a> {
    path: Vec<String>,
    /// The path with dots, and [`relaxed`].
    name: String,
    value: &'a Node,
}

/// The settings about profiles and conditions in the map at `outer`.
fn settings<'a>(map: &'a Node, outer: &[String]) -> Vec<Setting<'a>> {
    let mut found = Vec::new();
    for member in map.members() {
        let path = [outer, &[member.name.to_string()]].concat();
        let name = relaxed(&path.join("."));
        if name != "spring" && !name.starts_with("spring.config") && !name.starts_with("spring.profiles") {
            continue;
        }
        match &member.value {
            Node::Map(_) => found.extend(settings(&member.value, &path)),
            Node::Null(_) => {}
            value => found.push(Setting { path, name, value }),
        }
    }
    found
}

/// Spring takes `on-profile`, `on_profile` and `onProfile` for the same name.
fn relaxed(name: &str) -> String {
    name.replace(['-', '_'], "").to_ascii_lowercase()
}

/// Whether one of a list of expressions holds; none for one with parentheses. Adds their profiles to `named`.
fn holds(condition: &Node, active: &[String], named: &mut Vec<String>) -> Option<bool> {
    let expressions = match condition {
        Node::List(items) => items.iter().map(Node::text).collect::<Option<Vec<_>>>()?.join(","),
        single => single.text()?.to_owned(),
    };
    if expressions.contains(['(', ')']) {
        return None;
    }
    let name = |term: &str| term.trim().trim_start_matches('!').trim().to_owned();
    named.extend(expressions.split([',', '|', '&']).map(name));
    let is_true = |term: &str| active.contains(&name(term)) != term.trim().starts_with('!');
    Some(expressions.split([',', '|']).any(|alternative| alternative.split('&').all(is_true)))
}

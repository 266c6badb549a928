//! Finds secrets that an export would copy from its model, although it leaves their keys out.

use super::places::Places;
use crate::files::export::Values;
use crate::files::passwords::{is_placeholder, looks_like_password};
use crate::files::tree::Node;

/// A shorter text stands in other places by chance.
const DISTINCT_BYTES_MIN: usize = 6;
/// The same for a text of letters alone: `postgres` is the password of many a test system.
const DISTINCT_WORD_BYTES_MIN: usize = 16;

/// Refuses an `export` whose comments or other documents repeat the text that a `document` of the model has for a
/// secret. If a key has that text, the cluster shows it anyway, and the user gets a warning.
pub(super) fn check_repeated(
    export: &str,
    document: &Places,
    values: &Values,
    secrets: &[String],
    warnings: &mut Vec<String>,
) -> Result<(), String> {
    let places = secrets.iter().filter_map(|name| document.get_key_value(name));
    let texts = places.flat_map(|(secret, place)| {
        let texts = place.node.text().map_or_else(|| passwords_in("", &place.node), |text| vec![text]);
        texts.into_iter().map(move |text| (secret, text))
    });
    for (secret, text) in texts.filter(|(_, text)| is_distinct(text) && export.contains(text)) {
        let has_text = |value: &[u8]| str::from_utf8(value).is_ok_and(|value| value.contains(text));
        match values.iter().find(|(_, value)| has_text(value)) {
            Some((name, _)) => warnings.push(format!(
                "{name} repeats the secret {secret}, and is exported: mask it with `prefix set --secret`"
            )),
            None => {
                return Err(format!(
                    "the file repeats the secret {secret} in a comment or in another document, and the export would \
                     copy it: remove it there, or export into that file with --replace"
                ));
            }
        }
    }
    Ok(())
}

/// Warns of settings with a password that stand in comments.
pub(super) fn check_comments(export: &str, warnings: &mut Vec<String>) {
    let trimmed = |text: &'_ str| text.trim_matches([' ', '\t', '"', '\'', ',', '-']).to_owned();
    // A variable of Kubernetes has its name in the line before its value.
    let mut variable = String::new();
    for (number, line) in (1..).zip(export.lines()) {
        let whole = ["#", "//", "!"].iter().find_map(|mark| line.trim_start().strip_prefix(mark));
        let Some(comment) = whole.or_else(|| Some(line.split_once(" #")?.1)) else { continue };
        for (name, value) in comment.split('#').filter_map(|part| part.split_once([':', '='])) {
            let value = trimmed(value);
            let name = match &*trimmed(name) {
                "name" => {
                    variable = value;
                    continue;
                }
                "value" => std::mem::take(&mut variable),
                name => name.to_owned(),
            };
            // A sentence describes the setting.
            if !value.contains(' ') && looks_like_password(&name, &value) {
                warnings
                    .push(format!("the comment in line {number} seems to hold a password, and is copied"));
            }
        }
    }
}

/// Whether the value of a masked key may have a secret. Only a list of maps with placeholders shows that it has none.
pub(super) fn may_hold_secret(node: &Node) -> bool {
    fn has_reference(node: &Node) -> bool {
        node.text().is_some_and(vaylix_settings::is_reference)
            || node.members().iter().any(|member| has_reference(&member.value))
    }
    match node {
        Node::Null(_) => false,
        Node::List(items) if items.iter().all(|item| matches!(item, Node::Map(_))) => {
            !passwords_in("", node).is_empty() || !items.is_empty() && !items.iter().any(has_reference)
        }
        Node::List(items) => items.iter().any(may_hold_secret),
        other => !other.text().is_some_and(is_placeholder),
    }
}

/// The texts in the value of this name that look like passwords.
pub(super) fn passwords_in<'n>(name: &str, node: &'n Node) -> Vec<&'n str> {
    match node {
        Node::List(items) => items.iter().flat_map(|item| passwords_in(name, item)).collect(),
        Node::Map(members) => {
            let variable = members.iter().find(|member| &*member.name == "name");
            let variable = variable.and_then(|member| member.value.text());
            let each = members.iter().flat_map(|member| match variable {
                Some(variable) if &*member.name == "value" => passwords_in(variable, &member.value),
                _ => passwords_in(&member.name, &member.value),
            });
            each.collect()
        }
        scalar => Vec::from_iter(scalar.text().filter(|text| looks_like_password(name, text))),
    }
}

fn is_distinct(text: &str) -> bool {
    let is_word = text.chars().all(char::is_alphabetic);
    !is_placeholder(text) && text.len() >= if is_word { DISTINCT_WORD_BYTES_MIN } else { DISTINCT_BYTES_MIN }
}

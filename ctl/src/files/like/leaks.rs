//! Finds secrets that an export would copy from its model, although it leaves their keys out.

use super::places::Places;
use crate::files::export::Values;
use crate::files::passwords::{is_placeholder, looks_like_password};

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
    for (secret, place) in secrets.iter().filter_map(|name| document.get_key_value(name)) {
        let Some(text) = place.node.text().filter(|text| is_distinct(text) && export.contains(text)) else {
            continue;
        };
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

/// Warns of settings with a password that are commented out.
pub(super) fn check_comments(export: &str, warnings: &mut Vec<String>) {
    for (number, line) in (1..).zip(export.lines()) {
        let Some(comment) = ["#", "//", "!"].iter().find_map(|mark| line.trim_start().strip_prefix(mark))
        else {
            continue;
        };
        let Some((name, value)) = comment.trim_start_matches('#').split_once([':', '=']) else { continue };
        let value = value.trim_matches([' ', '\t', '"', '\'', ',']);
        // A sentence describes the setting.
        if !value.contains(' ') && looks_like_password(name.trim_matches([' ', '\t', '"']), value) {
            warnings.push(format!("the comment in line {number} seems to hold a password, and is copied"));
        }
    }
}

fn is_distinct(text: &str) -> bool {
    let is_word = text.chars().all(char::is_alphabetic);
    !is_placeholder(text) && text.len() >= if is_word { DISTINCT_WORD_BYTES_MIN } else { DISTINCT_BYTES_MIN }
}

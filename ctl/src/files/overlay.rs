//! Lays the keys of a later file or document over those of the earlier ones.

use std::collections::{BTreeMap, HashMap, HashSet};

use super::{Entry, Reading};

/// The keys of one document.
pub(super) type Layer = BTreeMap<String, Definition>;

/// A key as a document has it.
pub(super) struct Definition {
    pub(super) entry: Entry,
    /// 0 where the input has no lines.
    pub(super) line: usize,
    pub(super) is_null: bool,
}

/// Adds the keys of a layer. Returns warnings of those that now have both a value and keys below them.
/// Fails where a null would leave the keys that it seems to remove.
pub(super) fn lay_over(
    entries: &mut BTreeMap<String, Entry>,
    mut layer: Layer,
    prefix: &str,
    reading: &Reading,
) -> Result<Vec<String>, String> {
    let mut warnings = other_spellings(entries, &layer, &reading.separator);
    let items = items_of_replaced_lists(entries, &layer);
    if reading.replace_subtrees || !reading.profile.is_empty() {
        items.iter().for_each(|key| drop(entries.remove(key)));
    } else if let Some(list) = items.first().map(|key| list_of(key).unwrap_or(key)) {
        warnings.push(Conflict { later: list.to_owned(), earlier: items.clone() }.warning());
    }
    let conflicts = conflicts(entries, &layer, prefix, &reading.separator);
    if reading.replace_subtrees {
        let mut needless: Vec<_> =
            layer.keys().filter(|key| layer[*key].is_null && entries.contains_key(*key)).cloned().collect();
        for Conflict { later, earlier } in conflicts {
            let is_above = later.len() < earlier[0].len();
            // An empty map adds nothing to a map.
            let is_empty_map = is_above && layer[&later].entry.value == b"{}";
            if !is_empty_map {
                earlier.iter().for_each(|key| drop(entries.remove(key)));
            }
            if is_empty_map || is_above && layer[&later].is_null {
                needless.push(later);
            }
        }
        for key in needless {
            layer.remove(&key);
            entries.remove(&key);
        }
    } else if let Some(conflict) = conflicts.iter().find(|conflict| conflict.is_null_above(&layer)) {
        return Err(format!(
            "{} is null, which does not remove the earlier {}; add --replace-subtrees to remove it, or delete \
             the null to keep it",
            conflict.later, conflict.earlier[0]
        ));
    } else {
        warnings.extend(conflicts.iter().map(Conflict::warning));
    }
    entries.extend(layer.into_iter().map(|(key, definition)| (key, definition.entry)));
    Ok(warnings)
}

/// The name of the list that a key of `.properties` belongs to: `hosts` for `hosts[0].port`.
pub(super) fn list_of(key: &str) -> Option<&str> {
    let (list, rest) = key.split_once('[')?;
    let (index, _) = rest.split_once(']')?;
    index.parse::<u32>().is_ok().then_some(list)
}

/// The earlier keys of the lists that the layer has too. Spring replaces a list as a whole.
fn items_of_replaced_lists(entries: &BTreeMap<String, Entry>, layer: &Layer) -> Vec<String> {
    let lists: HashSet<_> = layer.keys().map(|key| list_of(key).unwrap_or(key)).collect();
    let is_replaced =
        |key: &&String| !layer.contains_key(*key) && lists.contains(list_of(key).unwrap_or(key));
    entries.keys().filter(is_replaced).cloned().collect()
}

/// Warns where `server.port` meets `server: {port: …}`. Spring takes both for one setting.
fn other_spellings(entries: &BTreeMap<String, Entry>, layer: &Layer, separator: &str) -> Vec<String> {
    let dotted = |key: &String| key.replace(separator, ".");
    let left = entries.keys().filter(|key| !layer.contains_key(*key));
    let earlier: HashMap<_, _> = left.map(|key| (dotted(key), key)).collect();
    let warning = |key: &String| {
        let other = earlier.get(&dotted(key))?;
        Some(format!(
            "{key} does not replace the earlier {other}; add --separator . to treat them as the same key"
        ))
    };
    layer.keys().filter_map(warning).collect()
}

/// A key of the layer, and either the earlier keys below it or one above it.
struct Conflict {
    later: String,
    earlier: Vec<String>,
}

impl Conflict {
    fn is_null_above(&self, layer: &Layer) -> bool {
        self.later.len() < self.earlier[0].len() && layer[&self.later].is_null
    }

    fn warning(&self) -> String {
        let more = match self.earlier.len() {
            1 => String::new(),
            count => format!(" and {} more", count - 1),
        };
        format!(
            "{} does not replace the earlier {}{more}; add --replace-subtrees if it should",
            self.later, self.earlier[0]
        )
    }
}

fn conflicts(
    entries: &BTreeMap<String, Entry>,
    layer: &Layer,
    prefix: &str,
    separator: &str,
) -> Vec<Conflict> {
    let mut conflicts = Vec::new();
    if entries.is_empty() {
        return conflicts;
    }
    let is_left = |key: &str| entries.contains_key(key) && !layer.contains_key(key);
    let mut first_below = BTreeMap::new();
    for key in layer.keys() {
        let start = format!("{key}{separator}");
        let below =
            entries.range(start.clone()..).map(|(key, _)| key).take_while(|key| key.starts_with(&start));
        let earlier: Vec<_> = below.filter(|key| is_left(key)).cloned().collect();
        if !earlier.is_empty() {
            conflicts.push(Conflict { later: key.clone(), earlier });
        }
        let above = key[prefix.len()..].match_indices(separator).map(|(at, _)| &key[..prefix.len() + at]);
        for outer in above.filter(|outer| is_left(outer)) {
            first_below.entry(outer).or_insert(key);
        }
    }
    let conflict =
        |(outer, key): (&str, &String)| Conflict { later: key.clone(), earlier: vec![outer.to_owned()] };
    conflicts.extend(first_below.into_iter().map(conflict));
    conflicts
}

//! Folders and their counts, against a list of all keys.

use std::collections::BTreeMap;

use super::*;

#[test]
fn folders_have_the_live_keys_below_them_and_pages_continue_behind_them() {
    let mut fixture = Fixture::latest();
    let mut live =
        vec!["a".to_owned(), "a/".to_owned(), "a//x".to_owned(), "a0".to_owned(), "é:ü/ß".to_owned()];
    // Enough keys for three levels of the tree.
    live.extend((0..9000).map(|number| format!("a/{}:{}/{number}", number % 3, number % 70)));
    let expired = ["a/1:1/gone", "a/gone", "gone/x"];
    let commands: Vec<_> =
        live.iter().map(|key| set(key, "v")).chain(expired.map(|key| set_px(key, "v", 10))).collect();
    fixture.apply(commands.iter().map(|command| Op::from_command(command).unwrap()).collect());
    let (view, now_ms) = (fixture.state.root(), fixture.now_ms + 10);
    for prefix in ["", "a", "a/", "a/1:", "a/1:1/", "é:", "gone/", "z"] {
        // By name: the number of keys of a folder, and none for a key.
        let mut wanted: BTreeMap<&str, Option<usize>> = BTreeMap::new();
        for key in live.iter().filter(|key| key.starts_with(prefix)) {
            match key[prefix.len()..].find(['/', ':']) {
                Some(at) => *wanted.entry(&key[..=prefix.len() + at]).or_default().get_or_insert(0) += 1,
                None => drop(wanted.insert(key, None)),
            }
        }
        let children: Vec<_> = view.children(prefix, "/:", None, true, now_ms).collect();
        let is_folder = |child: &&Child<'_>| matches!(child, Child::Folder(_));
        let folders: Vec<_> = children.iter().filter(is_folder).copied().map(name_of).collect();
        let names: Vec<_> = children.iter().copied().map(name_of).collect();
        assert_eq!(names, wanted.keys().copied().collect::<Vec<_>>(), "{prefix}");
        let counts: Vec<_> = wanted.values().flatten().copied().collect();
        assert_eq!(view.count_below(&folders, now_ms), counts, "{prefix}");
        let total = wanted.values().map(|count| count.unwrap_or(1)).sum::<usize>();
        assert_eq!(view.count_below(&[prefix], now_ms), [total], "{prefix}");
        for (at, name) in names.iter().enumerate() {
            let next = view.children(prefix, "/:", Some(name.as_bytes()), true, now_ms).next().map(name_of);
            assert_eq!(next, names.get(at + 1).copied(), "after {name}");
        }
    }
}

fn name_of(child: Child<'_>) -> &str {
    str::from_utf8(child.name()).unwrap()
}

//! A page of the keys and folders directly below a prefix.

use vaylix_engine::key::text_len_max;
use vaylix_engine::state::{Child, StateView};
use vaylix_proto::Text;

use super::{KeyChoice, KeyPage};

/// Keys and folders that one page examines, also those of the kind that it leaves out.
const EXAMINED_MAX: usize = 100_000;

/// How a list groups keys into folders.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Grouping {
    /// Each of these ASCII characters ends the name of a folder.
    pub delimiters: String,
    /// Whether the page has the keys that are in no folder.
    pub has_keys: bool,
    /// Whether the page has the folders.
    pub has_folders: bool,
}

/// The client must be allowed to read every key with the prefix, because the counts include all keys.
pub(super) fn page(
    root: &StateView,
    choice: &KeyChoice,
    grouping: &Grouping,
    (count_max, value_bytes_max): (usize, Option<usize>),
    bytes_max: usize,
    now_ms: u64,
) -> KeyPage {
    let mut page = KeyPage { revision: root.revision(), ..KeyPage::default() };
    let (mut folders, mut bytes, mut last) = (Vec::new(), 0, None);
    let children = root.children(
        &choice.prefix,
        &grouping.delimiters,
        choice.after.as_deref(),
        choice.with_binary_keys,
        now_ms,
    );
    for (examined, child) in children.enumerate() {
        let (is_wanted, value_len) = match child {
            Child::Key(entry) => (grouping.has_keys, entry.value().len()),
            Child::Folder(_) => (grouping.has_folders, 0),
        };
        let listed = page.keys.len() + folders.len();
        if is_wanted {
            bytes += text_len_max(child.name())
                + if value_bytes_max.is_some_and(|max| value_len <= max) { value_len } else { 0 };
        }
        // The first item always fits, or paging would make no progress.
        let is_full = is_wanted && listed > 0 && (listed >= count_max || bytes > bytes_max);
        if is_full || examined >= EXAMINED_MAX {
            page.next_after = last.map(Into::into);
            break;
        }
        last = Some(child.name());
        match child {
            Child::Key(entry) if is_wanted => {
                page.origins.push(root.key_history().origin_of(entry).cloned());
                page.keys.push(root.record(entry));
            }
            Child::Folder(prefix) if is_wanted => folders.push(prefix),
            _ => {}
        }
    }
    let counts = root.count_below(&folders, now_ms).into_iter().map(|count| count as u64);
    page.folders = folders.into_iter().map(Text::from).zip(counts).collect();
    page.count = Some(root.count_below(&[&choice.prefix], now_ms)[0] as u64);
    page
}

//! Pagination. A token contains the last item of its page, so pages stay correct when items are added or removed.

use vaylix_admin_proto::v1::PageRequest;
use vaylix_services::Key;
use vaylix_settings::unescape;

use crate::binary_keys::fields_of;
use crate::error::{ApiError, Result};
use crate::limits::{PAGE_DEFAULT, PAGE_MAX};

/// The number of items of a page for which a request asks with `size`.
pub(crate) fn page_size(size: u32) -> usize {
    match usize::try_from(size).unwrap_or(PAGE_MAX) {
        0 => PAGE_DEFAULT,
        size => size.min(PAGE_MAX),
    }
}

/// The page that `wanted` requests, and the token of the next one; empty after the last page. The items
/// must be in ascending order of their names, which are unique.
pub(crate) fn page<T>(
    items: Vec<T>,
    name: impl Fn(&T) -> &str,
    wanted: Option<PageRequest>,
) -> (Vec<T>, String) {
    let PageRequest { size, token } = wanted.unwrap_or_default();
    let size = page_size(size);
    let mut rest = items.into_iter().filter(|item| token.is_empty() || name(item) > token.as_str());
    let items: Vec<T> = rest.by_ref().take(size).collect();
    let next_token = match (rest.next(), items.last()) {
        (Some(_more), Some(last)) => name(last).to_owned(),
        _ => String::new(),
    };
    (items, next_token)
}

/// The token of the page after a key. It has a prefix, so that it is not empty: the empty text may be a key.
pub(crate) fn token_of_key(key: impl AsRef<[u8]>) -> String {
    let (key, is_escaped) = fields_of(key.as_ref());
    token_of_fields(&key, is_escaped)
}

/// The same for a key as a response has it.
pub(crate) fn token_of_fields(key: &str, is_escaped: bool) -> String {
    format!("{}{key}", if is_escaped { '~' } else { '=' })
}

/// The key in such a token; none for the first page.
pub(crate) fn key_of_token(token: &str) -> Result<Option<Key>> {
    match token.split_at_checked(1) {
        Some(("=", text)) => Ok(Some(text.into())),
        Some(("~", escaped)) => {
            unescape(escaped).map(|key| Some(key.into())).map_err(|_| invalid_page_token())
        }
        _ if token.is_empty() => Ok(None),
        _ => Err(invalid_page_token()),
    }
}

pub(crate) fn invalid_page_token() -> ApiError {
    ApiError::field("page.token", "not a valid page token")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn get(size: u32, token: &str) -> (Vec<&'static str>, String) {
        let wanted = PageRequest { size, token: token.to_owned() };
        page(vec!["a", "b", "c", "d"], |item| item, Some(wanted))
    }

    #[test]
    fn pages_follow_each_other_to_the_end() {
        assert_eq!(get(2, ""), (vec!["a", "b"], "b".to_owned()));
        assert_eq!(get(2, "b"), (vec!["c", "d"], String::new()));
        assert_eq!(get(0, ""), (vec!["a", "b", "c", "d"], String::new()));
        assert_eq!(
            get(u32::MAX, "bb"),
            (vec!["c", "d"], String::new()),
            "an item that is gone still has a place"
        );
        assert_eq!(get(1, "z"), (vec![], String::new()));
    }
}

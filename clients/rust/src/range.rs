//! Reading many keys, page by page.

use std::collections::VecDeque;

use bytes::Bytes;
use vaylix_proto::{Command, RangeOutput, Reply, Text};

use crate::client::{Client, count, text};
use crate::entry::{Entry, number};
use crate::error::Error;

/// The maximum number of keys that one command deletes.
pub(crate) const DELETED_AT_ONCE: u32 = 10_000;

/// How many parts an answer has for each entry, and before the first one.
const ENTRY_PARTS: usize = 6;
const PAGE_PARTS: usize = 2;

/// The pattern of all keys that begin with `prefix`.
///
/// # Errors
/// Patterns have no way to say that a star is a star.
pub(crate) fn prefix_pattern(prefix: &str) -> Result<Text, Error> {
    if prefix.contains(['*', '?']) {
        let message = format!("the prefix {prefix:?} cannot contain the wildcards * or ?");
        return Err(Error::invalid(message));
    }
    Ok(format!("{prefix}*").into())
}

/// The keys that match, in the order of their bytes.
///
/// The client reads them in pages. Each page is as the database was at one time, and the next one may be later. To see whether
/// something has changed in between, compare their [revisions](Page::revision).
#[derive(Debug)]
pub struct Range {
    client: Client,
    pattern: Result<Text, Error>,
    after: Option<Text>,
    page_size: u32,
    /// Entries that were read and not yet returned by `next`.
    entries: VecDeque<Entry>,
    is_complete: bool,
}

/// Some entries, as they were at one time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Page {
    /// The entries. There can be fewer than asked for.
    pub entries: Vec<Entry>,
    /// The revision of the database when they were read.
    pub revision: u64,
}

impl Range {
    pub(crate) fn new(client: &Client, pattern: Result<Text, Error>) -> Self {
        Self {
            client: client.clone(),
            pattern,
            after: None,
            page_size: 0,
            entries: VecDeque::new(),
            is_complete: false,
        }
    }

    /// Begins after this key.
    #[must_use]
    pub fn after(mut self, key: impl AsRef<str>) -> Self {
        self.after = Some(text(key));
        self
    }

    /// The maximum number of entries of a page. The server returns at most 10,000, and as many as fit in one answer.
    #[must_use]
    pub fn page_size(mut self, entries: u32) -> Self {
        self.page_size = entries;
        self
    }

    /// The next entry; none after the last one.
    ///
    /// # Errors
    /// A call after an error continues with the same entry.
    pub async fn next(&mut self) -> Result<Option<Entry>, Error> {
        while self.entries.is_empty() {
            let Some(page) = self.next_page().await? else { return Ok(None) };
            self.entries = page.entries.into();
        }
        Ok(self.entries.pop_front())
    }

    /// The next page; none after the last one. Entries that [`next`](Self::next) has read ahead are not in it.
    ///
    /// # Errors
    /// A call after an error asks for the same page.
    pub async fn next_page(&mut self) -> Result<Option<Page>, Error> {
        if self.is_complete {
            return Ok(None);
        }
        let (revision, after, parts) = self.read(RangeOutput::Entries).await?;
        let entries = parts.chunks(ENTRY_PARTS).map(entry).collect::<Result<_, _>>()?;
        self.go_on(after);
        Ok(Some(Page { entries, revision }))
    }

    /// All entries that were not returned yet.
    ///
    /// # Errors
    /// Those of [`next`](Self::next).
    pub async fn all(mut self) -> Result<Vec<Entry>, Error> {
        let mut all: Vec<_> = std::mem::take(&mut self.entries).into();
        while let Some(page) = self.next_page().await? {
            all.extend(page.entries);
        }
        Ok(all)
    }

    /// The keys alone, without reading their values.
    ///
    /// # Errors
    /// Those of [`next`](Self::next).
    pub async fn keys(mut self) -> Result<Vec<String>, Error> {
        let mut keys = Vec::new();
        while !self.is_complete {
            let (_, after, parts) = self.read(RangeOutput::Keys).await?;
            for key in &parts {
                keys.push(key_of(key.as_ref())?);
            }
            self.go_on(after);
        }
        Ok(keys)
    }

    /// The number of all keys that match, wherever this range stands.
    ///
    /// # Errors
    /// Those of [`next`](Self::next).
    pub async fn count(self) -> Result<u64, Error> {
        let command =
            Command::Range { pattern: self.pattern?, output: RangeOutput::Count, after: None, limit: 0 };
        self.client.command(command, count).await
    }

    /// The revision of the next page, the last key if there are more, and the parts of the entries.
    async fn read(&self, output: RangeOutput) -> Result<(u64, Option<Text>, Vec<Option<Bytes>>), Error> {
        let (pattern, after) = (self.pattern.clone()?, self.after.clone());
        let command = Command::Range { pattern, output, after, limit: self.page_size };
        let Reply::Strings(mut parts) = self.client.command(command, Ok).await? else {
            return Err(Error::unexpected());
        };
        if parts.len() < PAGE_PARTS {
            return Err(Error::unexpected());
        }
        let entries = parts.split_off(PAGE_PARTS);
        let revision = number(parts[0].as_ref());
        let after = parts[1].as_ref().map(|key| key_of(Some(key))).transpose()?;
        Ok((revision.ok_or_else(Error::unexpected)?, after.map(Text::from), entries))
    }

    fn go_on(&mut self, after: Option<Text>) {
        self.is_complete = after.is_none();
        self.after = after;
    }
}

fn key_of(part: Option<&Bytes>) -> Result<String, Error> {
    part.and_then(|key| String::from_utf8(key.to_vec()).ok()).ok_or_else(Error::unexpected)
}

fn entry(parts: &[Option<Bytes>]) -> Result<Entry, Error> {
    let [key, value, version, created, modified, ttl_ms] = parts else { return Err(Error::unexpected()) };
    let parts = [value, version, created, modified, ttl_ms].map(Option::as_ref);
    Entry::from_parts(key_of(key.as_ref())?, parts).ok_or_else(Error::unexpected)
}

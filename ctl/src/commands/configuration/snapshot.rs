//! Reads all keys of a prefix at one revision. Pages of a list could show half of an apply.

use std::collections::BTreeMap;
use std::time::Duration;

use vaylix_admin_proto::v1::*;
use vaylix_proto::Code;

use super::{Moment, prefixes};
use crate::commands::Session;
use crate::connection::{Kind, PAGE_SIZE};
use crate::error::Error;
use crate::render::escaped;

/// How long a node may send nothing while it lists the keys.
const SILENCE_TIME_MAX: Duration = Duration::from_secs(60);

/// The keys of a prefix.
#[derive(Debug, Default)]
pub(super) struct Snapshot {
    /// The revision of the cluster when the keys were read.
    pub(super) revision: u64,
    /// By name, which is the key without the prefix. Keys with a lease are no configuration, and are missing.
    pub(super) entries: BTreeMap<String, KeyEntry>,
    pub(super) leased_count: u64,
}

impl Snapshot {
    /// The present keys, which are the first messages of a watch.
    pub(super) async fn now(session: &mut Session, prefix: &str, reveal: bool) -> Result<Self, Error> {
        check_text(session, prefix).await?;
        let request = WatchRequest { pattern: format!("{prefix}*"), reveal, ..Default::default() };
        let mut stream = match session.client.open(request).await {
            // A node that receives no changes starts no watch.
            Err(error)
                if session.client.accepts_stale_data
                    && error.is(Code::ReplicationAcknowledgementUnavailable) =>
            {
                return Self::of_pages(session, prefix, None, reveal, false).await;
            }
            stream => stream?,
        };
        let mut snapshot = Self::default();
        loop {
            let response = tokio::time::timeout(SILENCE_TIME_MAX, stream.next()).await.unwrap_or(Ok(None))?;
            let Some(response) = response else {
                return Err(Error::Local(format!(
                    "{} did not send all keys; try again",
                    stream.node.address
                )));
            };
            if response.kind == "resync" {
                snapshot = Self::default();
            }
            response.keys.into_iter().for_each(|entry| snapshot.add(prefix, entry));
            if response.kind == "synced" {
                return Ok(Self { revision: response.revision, ..snapshot });
            }
        }
    }

    /// The keys with history, as they were.
    pub(super) async fn at(
        session: &mut Session,
        prefix: &str,
        at: Moment,
        reveal: bool,
        skip_gaps: bool,
    ) -> Result<Self, Error> {
        prefixes::check_history(session, prefix).await?;
        Self::of_pages(session, prefix, Some(at), reveal, skip_gaps).await
    }

    /// Without `at`, it fails if any key changes between two pages.
    async fn of_pages(
        session: &mut Session,
        prefix: &str,
        at: Option<Moment>,
        reveal: bool,
        skip_gaps: bool,
    ) -> Result<Self, Error> {
        let (mut snapshot, mut token) = (Self::default(), String::new());
        let mut first_revision = None;
        loop {
            let request = ListKeysRequest {
                prefix: prefix.to_owned(),
                page: Some(PageRequest { size: PAGE_SIZE, token }),
                values: true,
                reveal,
                details: at.is_none(),
                at_revision: at.and_then(Moment::revision),
                at_time_ms: at.and_then(Moment::time_ms),
                skip_gaps,
                binary_keys: true,
                ..Default::default()
            };
            let page = prefixes::list_keys(session, request).await?;
            if at.is_none() && *first_revision.get_or_insert(page.revision) != page.revision {
                return Err(Error::Local("the keys changed while they were read; try again".to_owned()));
            }
            page.keys.iter().filter(|key| key.lease == 0).try_for_each(refuse_binary)?;
            for KeySummary { key, value, secret, expires_at_ms, lease, .. } in page.keys {
                let Some(value) = value.or((secret && !reveal).then(Vec::new)) else {
                    return Err(Error::Local(format!(
                        "the value of {} is too long for the control plane",
                        escaped(&key)
                    )));
                };
                snapshot
                    .add(prefix, KeyEntry { key, value, secret, expires_at_ms, lease, ..Default::default() });
            }
            if page.next_token.is_empty() {
                return Ok(Self { revision: page.revision, ..snapshot });
            }
            token = page.next_token;
        }
    }

    fn add(&mut self, prefix: &str, entry: KeyEntry) {
        // A pattern cannot escape * and ?, so the watch of a prefix with them has other keys too.
        match entry.key.strip_prefix(prefix) {
            Some(_) if entry.lease != 0 => self.leased_count += 1,
            Some(name) => drop(self.entries.insert(name.to_owned(), KeyEntry { text: None, ..entry })),
            None => {}
        }
    }
}

/// Refuses a prefix with a key that is not UTF-8. A watch would leave it out without a word.
async fn check_text(session: &mut Session, prefix: &str) -> Result<(), Error> {
    let mut token = String::new();
    loop {
        let page = Some(PageRequest { size: PAGE_SIZE, token });
        let request = ListKeysRequest {
            prefix: prefix.to_owned(),
            page,
            details: true,
            binary_keys: true,
            ..Default::default()
        };
        let page = session.client.call(Kind::READ, request).await?;
        page.keys.iter().filter(|key| key.lease == 0).try_for_each(refuse_binary)?;
        if page.next_token.is_empty() {
            return Ok(());
        }
        token = page.next_token;
    }
}

fn refuse_binary(key: &KeySummary) -> Result<(), Error> {
    if !key.escaped {
        return Ok(());
    }
    Err(Error::Local(format!(
        "the key {} is not UTF-8, so it cannot be exported or compared; use a narrower prefix, or use \
         `vaylixctl backup`",
        crate::render::key(&key.key, true)
    )))
}

//! When each API token was last used on this node.
//!
//! A token is in use while a request, a connection or a stream is logged in with it. So requests of an open
//! connection cost nothing here. The times are in memory, and in `<audit log>.tokens` for the next start. The
//! replicated log has none of them: a list of tokens asks all members.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Write as _};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};
use vaylix_consensus::host;
use vaylix_policy::record::Token;
use vaylix_proto::Text;

use crate::Gateway;
use crate::convert::{millis, now_ms};

/// A crash loses the uses of up to one interval. The first use of a token triggers a save of its own.
const SAVE_INTERVAL: Duration = Duration::from_secs(60);
/// The least time between two writes of the file.
const SAVE_PAUSE: Duration = Duration::from_millis(250);

/// The most revoked tokens whose uses are kept. A restore can bring a token back.
const REVOKED_MAX: usize = 4096;

/// For so long after its last use, the expiry of a token is announced. This covers weekly jobs.
const IN_USE_FOR: Duration = Duration::from_secs(7 * 24 * 60 * 60);

/// An API token that is in use and will expire.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExpiringToken {
    /// The public part of the token.
    pub id: String,
    /// The user whose permissions it has.
    pub user: String,
    /// In unix milliseconds.
    pub expires_at_ms: u64,
}

#[derive(Default)]
pub struct TokenUses {
    uses: Mutex<Uses>,
    /// The content of the file. Locked while it is written.
    saved: Mutex<Vec<u8>>,
    first_use: Notify,
}

#[derive(Default, Serialize, Deserialize)]
struct Uses {
    /// In unix milliseconds. Earlier uses may be unknown: the file was missing, or a member that recorded
    /// them has left.
    known_since_ms: u64,
    /// The ids of the members.
    members: BTreeSet<String>,
    /// By the id of the token.
    tokens: BTreeMap<String, Use>,
}

#[derive(Default, Serialize, Deserialize)]
struct Use {
    /// In unix milliseconds.
    at_ms: u64,
    /// The number of clients that are logged in with the token now.
    #[serde(skip)]
    clients: usize,
}

impl TokenUses {
    /// Reads the file beside the audit log. Without a readable one, uses are known from now on. Blocks.
    pub(crate) fn load(&self, audit_log: &Path) {
        let path = vaylix_audit::token_uses_path(audit_log);
        let read = std::fs::read(&path).and_then(|bytes| Ok(serde_json::from_slice(&bytes)?));
        let uses: Uses = read.unwrap_or_else(|error| {
            if error.kind() != io::ErrorKind::NotFound {
                tracing::warn!(%error, path = %path.display(), "cannot read the last-used times of API tokens");
            }
            Uses { known_since_ms: now_ms(), ..Uses::default() }
        });
        *self.uses.lock() = uses;
        self.save(audit_log);
    }

    /// A client has logged in with this token.
    pub(crate) fn begin(&self, id: &str) {
        let mut uses = self.uses.lock();
        if let Some(known) = uses.tokens.get_mut(id) {
            known.clients += 1;
        } else {
            uses.tokens.insert(id.to_owned(), Use { at_ms: 0, clients: 1 });
            self.first_use.notify_one();
        }
    }

    /// A login with this token has ended.
    pub(crate) fn end(&self, id: &str) {
        let at_ms = now_ms();
        if let Some(known) = self.uses.lock().tokens.get_mut(id) {
            *known = Use { at_ms, clients: known.clients.saturating_sub(1) };
        }
    }

    /// In unix milliseconds; none if this node knows of no use.
    pub fn last_ms(&self, id: &str) -> Option<u64> {
        self.uses.lock().tokens.get(id).map(|known| if known.clients > 0 { now_ms() } else { known.at_ms })
    }

    /// Of the valid tokens that were recently used on this node, the one that expires first.
    pub fn next_to_expire<'t>(
        &self,
        tokens: impl IntoIterator<Item = (&'t Text, &'t Token)>,
        now_ms: u64,
    ) -> Option<ExpiringToken> {
        let oldest_use_ms = now_ms.saturating_sub(millis(IN_USE_FOR));
        let (expires_at_ms, id, token) = tokens
            .into_iter()
            .filter(|(_, token)| !token.is_login && !token.has_expired(now_ms))
            .filter_map(|(id, token)| Some((token.expires_at_ms?, id, token)))
            .filter(|(_, id, _)| self.last_ms(id).is_some_and(|at_ms| at_ms >= oldest_use_ms))
            .min_by_key(|(expires_at_ms, ..)| *expires_at_ms)?;
        Some(ExpiringToken { id: id.to_string(), user: token.user.clone(), expires_at_ms })
    }

    fn set_members(&self, members: BTreeSet<String>) {
        let mut uses = self.uses.lock();
        if !uses.members.is_subset(&members) {
            uses.known_since_ms = now_ms();
        }
        uses.members = members;
    }

    /// Writes the file if its content has changed. After a failure the next call tries again. Blocks.
    fn save(&self, audit_log: &Path) {
        let mut saved = self.saved.lock();
        let mut uses = self.uses.lock();
        for open in uses.tokens.values_mut().filter(|known| known.clients > 0) {
            open.at_ms = now_ms();
        }
        let content = serde_json::to_vec(&*uses).expect("texts and numbers are serialized");
        drop(uses);
        if content == *saved {
            return;
        }
        let path = vaylix_audit::token_uses_path(audit_log);
        match vaylix_audit::replace(&path, |file| file.write_all(&content)) {
            Ok(()) => *saved = content,
            Err(error) => {
                tracing::warn!(%error, path = %path.display(), "cannot save the last-used times of API tokens")
            }
        }
    }
}

/// Since this time, in unix milliseconds, this node has recorded every local use of a token, and no member
/// has left.
#[must_use]
pub fn token_uses_known_since_ms(gateway: &Gateway) -> u64 {
    update(gateway);
    gateway.recorder.token_uses.uses.lock().known_since_ms
}

/// Saves the uses periodically, and after the first use of a token. Never returns.
pub(crate) async fn keep(gateway: Gateway) {
    loop {
        // The file is saved after a timeout and after a first use alike.
        drop(timeout(SAVE_INTERVAL, gateway.recorder.token_uses.first_use.notified()).await);
        save(&gateway).await;
        sleep(SAVE_PAUSE).await;
    }
}

pub(crate) async fn save(gateway: &Gateway) {
    // The path may now lead to the directory below a lost mount.
    if gateway.node.data_dir().is_gone() {
        return;
    }
    update(gateway);
    let recorder = Arc::clone(&gateway.recorder);
    let save = move || recorder.token_uses.save(&recorder.audit.settings().path);
    if let Err(error) = host::blocking(save).await {
        tracing::warn!(%error, "cannot save the last-used times of API tokens");
    }
}

/// Updates the members, and prunes revoked tokens. Skipped while the node catches up and may lack some of
/// both.
fn update(gateway: &Gateway) {
    let node = &gateway.node;
    if !node.is_caught_up() || !node.has_current_access_rules() {
        return;
    }
    let token_uses = &gateway.recorder.token_uses;
    let status = node.status();
    token_uses.set_members(match &status.cluster {
        Some(cluster) => cluster.members.iter().map(|member| member.node.to_string()).collect(),
        None => BTreeSet::from([status.identity.node.to_string()]),
    });
    // Locked first, so that no use is newer than these rules.
    let mut uses = token_uses.uses.lock();
    if let Ok(policy) = gateway.policy()
        && uses.tokens.len() > policy.tokens.len() + REVOKED_MAX
    {
        uses.tokens.retain(|id, known| known.clients > 0 || policy.tokens.contains_key(id.as_str()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_valid_token_that_is_in_use_announces_its_expiry() {
        let now_ms = 2 * millis(IN_USE_FOR);
        let uses = TokenUses::default();
        let mut tokens = BTreeMap::new();
        for (id, expires_at_ms, used_at_ms) in [
            ("expired", Some(now_ms), Some(now_ms)),
            ("unused", Some(now_ms + 1), None),
            ("replaced", Some(now_ms + 2), Some(now_ms / 2 - 1)),
            ("weekly", Some(now_ms + 3), Some(now_ms / 2)),
            ("later", Some(now_ms + 4), Some(now_ms)),
            ("lasting", None, Some(now_ms)),
        ] {
            let token = Token {
                user: "shop".to_owned(),
                name: String::new(),
                sha256: String::new(),
                created_at_ms: 0,
                expires_at_ms,
                is_login: false,
            };
            tokens.insert(Text::from(id), token);
            uses.uses
                .lock()
                .tokens
                .extend(used_at_ms.map(|at_ms| (id.to_owned(), Use { at_ms, clients: 0 })));
        }
        let expected = ExpiringToken { id: "weekly".into(), user: "shop".into(), expires_at_ms: now_ms + 3 };
        assert_eq!(uses.next_to_expire(&tokens, now_ms), Some(expected));
        assert_eq!(uses.next_to_expire(&tokens, now_ms + 4), None);
    }

    #[test]
    fn uses_are_unknown_before_a_damaged_file_and_before_a_member_has_left() {
        let dir = tempfile::tempdir().unwrap();
        let log = dir.path().join("audit.log");
        let file = vaylix_audit::token_uses_path(&log);
        let members = |ids: &[&str]| ids.iter().map(ToString::to_string).collect();
        let uses = TokenUses::default();
        let since_ms = || uses.uses.lock().known_since_ms;

        let saved =
            r#"{"known_since_ms":5,"is_finalized":true,"members":["a","b"],"tokens":{"t":{"at_ms":7}}}"#;
        std::fs::write(&file, saved).unwrap();
        uses.load(&log);
        uses.set_members(members(&["a", "b", "c"]));
        assert_eq!((since_ms(), uses.last_ms("t"), uses.last_ms("u")), (5, Some(7), None));
        uses.set_members(members(&["a", "c"]));
        assert!(since_ms() > 7);

        std::fs::write(&file, r#"{"known_since_ms":5,"#).unwrap();
        uses.load(&log);
        assert!(since_ms() > 7 && uses.last_ms("t").is_none());
    }
}

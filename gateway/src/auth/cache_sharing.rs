//! Copies the [password cache](super::password_cache) between the nodes of a cluster.
//!
//! After a failover all clients log in at the new leader at once. Hashing the password of each user again would
//! take longer than their leases last. So each node regularly asks every other member for its new entries. A node
//! that has restarted gets all of them back in the same way.
//!
//! An entry consists of two HMACs under a key that is derived from the cluster secret. Without that secret it
//! helps neither to log in nor to guess a password. Entries are never written to disk.
//!
//! Shared entries outlive the process that made them. So a node keeps only those of the current passwords under its
//! own key: an entry ends with its password, its user, or a rotation of the secret.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tokio::time::{sleep, timeout};
use vaylix_consensus::NodeId;
use vaylix_proto::ErrorReply;

use super::password_cache::CurrentHashes;
use crate::Gateway;
use crate::forwarding::LEADER_TIME_MAX;
use crate::forwarding::format::Format;

/// The pause between two rounds of requests.
const INTERVAL: Duration = Duration::from_secs(2);

/// How long a round waits for one member. This ends before the timeout of the transport, which would close the
/// connection that forwarded writes use.
const RESPONSE_TIME_MAX: Duration = Duration::from_secs(2);

#[derive(Serialize, Deserialize)]
struct Request {
    /// The `position` of the member's last response, or 0. [`Format::of`] recognizes the name of this field.
    passwords_after: u64,
}

#[derive(Serialize, Deserialize)]
struct Response {
    position: u64,
    #[serde(with = "serde_bytes")]
    entries: Vec<u8>,
}

impl Gateway {
    /// Shares the password cache with the other members. `key` must be secret, and the same on all of them.
    pub fn share_password_cache(&self, key: &[u8; 32]) {
        if self.auth.requires_login {
            self.auth.hasher.cache.set_key(key);
            self.spawn(fetch_regularly(self.clone()));
        }
    }
}

/// Answers the request of another member. The response is empty if this node is stopping or cannot read the request.
pub fn answer(gateway: Option<&Gateway>, request: &[u8]) -> Bytes {
    let (Some(gateway), Ok(Request { passwords_after })) = (gateway, Format::Passwords.decode(request))
    else {
        return Bytes::new();
    };
    let (position, entries) = gateway.auth.hasher.cache.export(passwords_after);
    Format::Passwords.encode(&Response { position, entries })
}

/// Runs until the gateway is closed.
async fn fetch_regularly(gateway: Gateway) {
    let mut positions = HashMap::new();
    let mut revision = None;
    let mut current = CurrentHashes::default();
    while let Some(members) = gateway.node.changed_members(None).await {
        // While the access rules are unreadable, every login fails with that error.
        if revision != Some(gateway.reader.access_revision())
            && let Ok((new_revision, hashes)) = forget_replaced_passwords(&gateway).await
        {
            revision = Some(new_revision);
            if hashes != current {
                // The entry of a new password may have arrived before its hash did.
                positions.clear();
                current = hashes;
            }
        }
        let own = gateway.node.identity().node;
        positions.retain(|node, _| members.iter().any(|member| member.node == *node));
        for member in members.iter().filter(|member| member.node != own) {
            let position = positions.entry(member.node).or_default();
            if let Some(response) = fetch(&gateway, member.node, *position).await {
                gateway.auth.hasher.cache.import(&response.entries, &current, Instant::now());
                *position = response.position;
                if !response.entries.is_empty() {
                    tracing::debug!(target: "server.peers", member = member.name, "fetched cached passwords");
                }
            }
        }
        sleep(INTERVAL).await;
    }
}

/// Returns the access revision, and the hashes that it has.
async fn forget_replaced_passwords(gateway: &Gateway) -> Result<(u64, CurrentHashes), ErrorReply> {
    let own = gateway.clone();
    let forget = move || -> Result<(u64, CurrentHashes), ErrorReply> {
        let policy = Arc::clone(&*own.policy()?);
        let hashes = policy.users.values().map(|user| user.password_hash.as_str());
        let current = own.auth.hasher.cache.retain(hashes);
        Ok((policy.revision(), current))
    };
    gateway.long_reads.run(forget).await?
}

/// `None` if the member does not respond, or runs a release without this request.
async fn fetch(gateway: &Gateway, member: NodeId, passwords_after: u64) -> Option<Response> {
    let request = Format::Passwords.encode(&Request { passwords_after });
    let response = timeout(RESPONSE_TIME_MAX, gateway.ask_member(member, request, LEADER_TIME_MAX)).await;
    Format::Passwords.decode(&response.ok()?.ok()?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::convert::hex;

    #[test]
    fn the_messages_keep_their_bytes() {
        let request = Format::Passwords.encode(&Request { passwords_after: 7 });
        assert_eq!(Format::of(&request), Format::Passwords);
        assert_eq!(hex(&request), "81af70617373776f7264735f616674657207");
        let response = Format::Passwords.encode(&Response { position: 8, entries: vec![9] });
        assert_eq!(hex(&response), "82a8706f736974696f6e08a7656e7472696573c40109");
    }
}

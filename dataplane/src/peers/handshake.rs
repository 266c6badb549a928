//! How two nodes prove to each other that they know the cluster's secret, without sending it.
//!
//! | Message | Opcode or status | Payload |
//! |---|---|---|
//! | init | 0x42 | `01`, nonce of the initiator (32), wanted node u64 or 0, channel u8, identity of the initiator |
//! | challenge | ok | nonce of the responder (32) |
//! | proof | 0x42 | `02`, HMAC-SHA256(key, `vaylix peer caller v1`, init, challenge) |
//! | counter-proof | ok | HMAC-SHA256(key, `vaylix peer callee v1`, init, challenge, identity), its identity |
//!
//! Each side's proof covers fresh randomness of the other, so none can be used again, and the two labels differ, so
//! none can be sent back. The proofs cover both identities and the wanted id: a connection is bound to the two nodes
//! and the cluster that it was made for. The responder sends nothing about itself before the initiator has proved that
//! it knows the secret. Proofs are compared in constant time. An initiator without a valid proof gets `SRV-008`; one of
//! another cluster, or one that wants another node, `SRV-030`.
//!
//! A responder that accepts several secrets answers with the one that the initiator has used.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use hmac::{Hmac, KeyInit, Mac};
use sha2::Sha256;
use vaylix_gateway::peers::{LocalNode, NodeId, NodeIdentity, RpcHandler};
use vaylix_proto::{Code, ErrorReply};

use super::{Channel, ClusterSecret};

pub(super) const NONCE_LEN: usize = 32;
pub(super) const PROOF_LEN: usize = 32;
const INIT: u8 = 1;
const PROOF: u8 = 2;
const INITIATOR_LABEL: &[u8] = b"vaylix peer caller v1";
const RESPONDER_LABEL: &[u8] = b"vaylix peer callee v1";
/// Longest first message: the identity in it is a name and two ids.
const INIT_LEN_MAX: usize = 4 * 1024;

fn mac(secret: &ClusterSecret, parts: &[&[u8]]) -> Hmac<Sha256> {
    let mut mac = Hmac::<Sha256>::new_from_slice(secret.key()).expect("any length makes a key");
    for part in parts {
        // Lengths keep the parts apart.
        mac.update(&(part.len() as u64).to_be_bytes());
        mac.update(part);
    }
    mac
}

fn nonce() -> Result<[u8; NONCE_LEN], ErrorReply> {
    let mut nonce = [0; NONCE_LEN];
    getrandom::fill(&mut nonce).map_err(|error| {
        ErrorReply::new(Code::ServerFilesystemIoFailure, format!("cannot read random bytes: {error}"))
    })?;
    Ok(nonce)
}

fn invalid_proof() -> ErrorReply {
    ErrorReply::new(
        Code::AuthenticationFailed,
        "peer authentication failed: the two nodes do not have the same cluster secret",
    )
}

fn malformed() -> ErrorReply {
    ErrorReply::new(Code::InvalidArguments, "invalid peer request: malformed handshake")
}

/// The side of the node that connects.
pub(super) struct Initiator<'a> {
    secret: &'a ClusterSecret,
    wanted: Option<NodeId>,
    /// The first message.
    pub(super) init: Bytes,
    challenge: Bytes,
}

impl<'a> Initiator<'a> {
    pub(super) fn new(
        secret: &'a ClusterSecret,
        local: &LocalNode,
        wanted: Option<NodeId>,
        channel: Channel,
    ) -> Result<Self, ErrorReply> {
        let mut init = BytesMut::new();
        init.put_u8(INIT);
        init.put_slice(&nonce()?);
        init.put_u64(wanted.map_or(0, NodeId::get));
        init.put_u8(channel as u8);
        init.put_slice(&local.identity().encode());
        Ok(Self { secret, wanted, init: init.freeze(), challenge: Bytes::new() })
    }

    /// The proof for this challenge.
    pub(super) fn sign(&mut self, challenge: Bytes) -> Result<Bytes, ErrorReply> {
        if challenge.len() != NONCE_LEN {
            return Err(malformed());
        }
        self.challenge = challenge;
        let proof = mac(self.secret, &[INITIATOR_LABEL, &self.init, &self.challenge]).finalize().into_bytes();
        Ok([&[PROOF][..], &proof].concat().into())
    }

    /// Verifies that the responder knows the secret too, and is the wanted node.
    pub(super) fn verify(&self, local: &LocalNode, mut counter_proof: Bytes) -> Result<(), ErrorReply> {
        if counter_proof.len() < PROOF_LEN {
            return Err(malformed());
        }
        let proof = counter_proof.split_to(PROOF_LEN);
        let parts: [&[u8]; 4] = [RESPONDER_LABEL, &self.init, &self.challenge, &counter_proof];
        mac(self.secret, &parts).verify_slice(&proof).map_err(|_| invalid_proof())?;
        local.verify_peer(&NodeIdentity::decode(&counter_proof)?, self.wanted)
    }
}

/// The side of the node that accepts the connection.
pub(super) struct Responder<'a> {
    secret: &'a ClusterSecret,
    challenged: Option<(Bytes, [u8; NONCE_LEN])>,
}

impl<'a> Responder<'a> {
    pub(super) fn new(secret: &'a ClusterSecret) -> Self {
        Self { secret, challenged: None }
    }

    /// The answer to a message of the initiator, and its identity once it is authenticated.
    pub(super) fn handle(
        &mut self,
        handler: &RpcHandler,
        message: &Bytes,
    ) -> Result<(Bytes, Option<NodeIdentity>), ErrorReply> {
        match (message.first(), self.challenged.take()) {
            (Some(&INIT), None) if message.len() <= INIT_LEN_MAX => {
                let nonce = nonce()?;
                self.challenged = Some((message.clone(), nonce));
                Ok((Bytes::copy_from_slice(&nonce), None))
            }
            (Some(&PROOF), Some((init, challenge))) => {
                let proof = message.get(1..).unwrap_or_default();
                let has_signed = |secret: &&ClusterSecret| {
                    mac(secret, &[INITIATOR_LABEL, &init, &challenge]).verify_slice(proof).is_ok()
                };
                let secret = self.secret.accepted().find(has_signed).ok_or_else(invalid_proof)?;
                let (wanted, identity) = read_init(init.clone())?;
                handler.check_peer(&identity, wanted)?;
                let own = handler.identity().encode();
                let proof = mac(secret, &[RESPONDER_LABEL, &init, &challenge, &own]).finalize().into_bytes();
                Ok(([&proof[..], &own].concat().into(), Some(identity)))
            }
            _ => Err(malformed()),
        }
    }
}

fn read_init(mut init: Bytes) -> Result<(Option<NodeId>, NodeIdentity), ErrorReply> {
    if init.len() < 1 + NONCE_LEN + 8 + 1 {
        return Err(malformed());
    }
    init.advance(1 + NONCE_LEN);
    let (wanted, _channel) = (NodeId::new(init.get_u64()), init.get_u8());
    Ok((wanted, NodeIdentity::decode(&init)?))
}

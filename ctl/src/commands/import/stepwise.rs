//! Imports leases into a cluster below feature level 6, whose restore cannot bring them.
//!
//! After the restore, each owner grants its leases and writes their keys through the cluster's etcd API. A failure
//! between these steps leaves a partial import.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};
use std::time::Duration;

use prost::bytes::Bytes;
use tokio::time::Instant;
use vaylix_admin_proto::v1::{CreateTokenRequest, ListSettingsResponse, RevokeTokenRequest};
use vaylix_etcd_proto::etcdserverpb::request_op::Request;
use vaylix_etcd_proto::etcdserverpb::*;
use vaylix_etcd_proto::mvccpb::KeyValue;

use super::etcd::Etcd;
use super::leases::{Owner, may_not_write};
use super::setting;
use super::source::Leased;
use crate::commands::Session;
use crate::connection::Kind;
use crate::error::Error;
use crate::output::{Progress, print_status};
use crate::settings::Login;

/// The steps of one branch of a transaction.
const STEPS_MAX: usize = 128;

/// How long the API token of an owner is valid if it cannot be revoked: a day.
const TOKEN_TTL_MS: u64 = 24 * 3600 * 1000;

const ADVICE: &str = "until the cluster is upgraded and finalized, leases are imported through its etcd API: start \
                      the nodes with --etcd-port and --etcd-bind, or pass the address with --to";

/// Writes the leases of an import.
pub(super) struct Writer<'a> {
    leased: &'a Leased,
    owners: &'a BTreeMap<i64, Owner<'a>>,
    connections: BTreeMap<Owner<'a>, Etcd>,
    /// The API tokens that were created for the owners.
    token_ids: Vec<String>,
}

impl<'a> Writer<'a> {
    /// Opens a connection for each owner, without a login. `to` overrides the address of the etcd API.
    pub(super) async fn connect(
        session: &Session,
        to: Option<&str>,
        settings: &ListSettingsResponse,
        leased: &'a Leased,
        owners: &'a BTreeMap<i64, Owner<'a>>,
    ) -> Result<Self, Error> {
        let mut connections = BTreeMap::new();
        for owner in owners.values().copied().collect::<BTreeSet<_>>() {
            connections.insert(owner, connect(session, to, settings).await?);
        }
        Ok(Self { leased, owners, connections, token_ids: Vec::new() })
    }

    /// Logs the owners in, and checks their permissions. `login` is that of the importing user.
    pub(super) async fn prepare(
        &mut self,
        session: &mut Session,
        login: Option<&Login>,
    ) -> Result<(), Error> {
        for (owner, connection) in &mut self.connections {
            let (user, password) = match (*owner, login, session.client.token()) {
                (Some(user), ..) => {
                    let request = CreateTokenRequest {
                        user: user.into(),
                        name: "import etcd".into(),
                        ttl_ms: TOKEN_TTL_MS,
                    };
                    let created = session.client.call(Kind::CHANGE, request).await?;
                    self.token_ids.extend(created.info.map(|info| info.id));
                    (user, created.token)
                }
                (None, Some(login), _) => (&*login.user, login.password.clone()),
                (None, None, Some(token)) => ("", token.to_owned()),
                (None, None, None) => continue,
            };
            connection.log_in_as(user, password).await?;
        }
        self.check().await
    }

    /// Revokes the API tokens of the owners, or says which remain.
    pub(super) async fn revoke_tokens(self, session: &mut Session) -> Result<(), Error> {
        for id in self.token_ids {
            if let Err(error) = session.client.call(Kind::CHANGE, RevokeTokenRequest { id: id.clone() }).await
            {
                print_status(&format!(
                    "could not revoke the API token {id}, which expires in a day: {error}"
                ))?;
            }
        }
        Ok(())
    }

    /// Finds what would stop [`write`](Self::write) half way. Changes nothing.
    async fn check(&mut self) -> Result<(), Error> {
        for &id in self.leased.ttls.keys() {
            let found = self.connection(id).call(LeaseTimeToLiveRequest { id, keys: false }).await;
            let exists = match found {
                Err(error) if is_denied(&error) => true,
                found => found?.ttl >= 0,
            };
            if exists {
                let id = id.cast_unsigned();
                return Err(Error::Local(format!(
                    "the cluster already has a lease {id}; revoke it with `vaylixctl lease end {id}`"
                )));
            }
        }
        let owners = self.owners;
        for keys in self.leased.keys.chunk_by(|one, other| owners[&one.lease] == owners[&other.lease]) {
            for keys in keys.chunks(STEPS_MAX) {
                if self.may_write(keys).await? {
                    continue;
                }
                for entry in keys {
                    if !self.may_write(std::slice::from_ref(entry)).await? {
                        return Err(may_not_write(owners[&entry.lease], &entry.key));
                    }
                }
            }
        }
        Ok(())
    }

    /// A transaction also needs the permissions for the branch that it does not take.
    async fn may_write(&mut self, keys: &[KeyValue]) -> Result<bool, Error> {
        let put = |entry: &KeyValue| PutRequest { value: Bytes::new(), ..put(entry) };
        let failure = keys.iter().map(|entry| RequestOp { request: Some(Request::RequestPut(put(entry))) });
        let request = TxnRequest { failure: failure.collect(), ..TxnRequest::default() };
        match self.connection(keys[0].lease).call(request).await {
            Err(error) if is_denied(&error) => Ok(false),
            answer => answer.map(|_| true),
        }
    }

    /// Grants each lease before its first key, and renews it until all keys are written.
    pub(super) async fn write(&mut self) -> Result<(), Error> {
        let Leased { ttls, keys } = self.leased;
        let mut ungranted = ttls.clone();
        let mut renewals = BinaryHeap::new();
        let mut progress = Progress::new("keys with leases".to_owned(), keys.len() as u64);
        let next =
            |id: i64| Reverse((Instant::now() + Duration::from_secs(ttls[&id].unsigned_abs()) / 3, id));
        for (id, entry) in
            keys.iter().map(|entry| (entry.lease, Some(entry))).chain(ttls.keys().map(|id| (*id, None)))
        {
            let now = Instant::now();
            while let Some(Reverse((_, id))) = renewals.peek().copied().filter(|Reverse((due, _))| *due < now)
            {
                renewals.pop();
                renewals.push(next(id));
                if self.connection(id).call(LeaseKeepAliveRequest { id }).await?.ttl == 0 {
                    return Err(Error::Local(format!("the lease {} has expired", id.cast_unsigned())));
                }
            }
            if let Some(ttl) = ungranted.remove(&id) {
                renewals.push(next(id));
                self.connection(id).call(LeaseGrantRequest { id, ttl }).await?;
            }
            if let Some(entry) = entry {
                self.connection(id).call(put(entry)).await?;
                progress.add(1);
            }
        }
        Ok(())
    }

    fn connection(&mut self, lease: i64) -> &mut Etcd {
        self.connections.get_mut(&self.owners[&lease]).expect("each owner has a connection")
    }
}

fn put(entry: &KeyValue) -> PutRequest {
    PutRequest {
        key: entry.key.clone(),
        value: entry.value.clone(),
        lease: entry.lease,
        ..PutRequest::default()
    }
}

fn is_denied(error: &Error) -> bool {
    matches!(error, Error::Local(reason) if reason.ends_with("etcdserver: permission denied"))
}

/// The address may lead elsewhere, even to the etcd that is imported, so the id of the cluster is compared.
async fn connect(
    session: &Session,
    to: Option<&str>,
    settings: &ListSettingsResponse,
) -> Result<Etcd, Error> {
    let leader = session.client.address();
    let host = leader.rsplit_once(':').map_or(&*leader, |(host, _)| host);
    let address = match (to, setting(settings, "--etcd-advertise-addr"), setting(settings, "--etcd-port")) {
        (Some(url), ..) => url.rsplit("://").next().unwrap_or(url).trim_end_matches('/').to_owned(),
        (None, "", "") => return Err(Error::Local(ADVICE.to_owned())),
        (None, "", port) => format!("{host}:{port}"),
        (None, advertised, _) => advertised.to_owned(),
    };
    let mut listener = Etcd::connect(&address, session.client.tls(), ADVICE).await?;
    let id = listener.call(MemberListRequest::default()).await?.header.unwrap_or_default().cluster_id;
    if !settings.header.as_ref().is_some_and(|header| header.cluster_id.starts_with(&format!("{id:016x}"))) {
        return Err(Error::Local(format!("{address} is not the cluster at {}; {ADVICE}", session.cluster())));
    }
    Ok(listener)
}

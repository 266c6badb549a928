//! Streams that stay open while steps are taken, and what their clients believe.
//!
//! A stream is read until its client agrees with the state or the stream ends, so no wait has a fixed length.

use std::collections::BTreeMap;

use anyhow::{Context, Result, bail};
use prost::Message;
use serde_json::Value;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};
use vaylix_etcd_proto::etcdserverpb::watch_request::RequestUnion;
use vaylix_etcd_proto::etcdserverpb::{
    LeaseKeepAliveRequest, LeaseKeepAliveResponse, WatchCreateRequest, WatchRequest, WatchResponse,
};
use vaylix_etcd_proto::mvccpb::event::EventType;
use vaylix_etcd_proto::v3electionpb::{CampaignRequest, CampaignResponse, LeaderRequest, LeaderResponse};
use vaylix_etcd_proto::v3lockpb::{LockRequest, LockResponse};
use vaylix_proto::Command;
use vaylix_proto::watch::{Push, WatchOptions, WatchedKey};
use vaylix_testkit::grpc::{channel, streaming, unary, with_authorization};
use vaylix_testkit::http::{self, Events};
use vaylix_testkit::wire::Connection;

use crate::checks::Findings;
use crate::clients::{Answer, Client, Credential, LoggedIn, RUNTIME, finish};
use crate::steps::{NO_TEXT, prefix_end};
use crate::views::{CONTENDERS, State, Synced, entry_of, read_range, text_of};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Watch,
    HttpWatch,
    EtcdWatch,
    Flags,
    Renewals,
    Observe,
    /// These two are calls that wait: see [`Contender`].
    Lock,
    Campaign,
}

/// The revision and the value of each key, as a watch has told them. A masked secret has no value.
type Mirror = BTreeMap<String, (u64, Option<String>)>;

enum Source {
    Watch(Box<Connection>),
    HttpWatch(Events),
    EtcdWatch(Streaming<WatchResponse>),
    Flags(Streaming<Synced>),
    Renewals(mpsc::Sender<LeaseKeepAliveRequest>, Streaming<LeaseKeepAliveResponse>),
    Observe(Streaming<LeaderResponse>),
}

/// How reading a stream has ended.
#[derive(Debug)]
pub(crate) enum Progress {
    /// Its client knows the present state.
    Current,
    /// With this reason.
    Ended(String),
}

pub(crate) struct Stream {
    pub(crate) kind: Kind,
    pub(crate) node: usize,
    pub(crate) credential: Credential,
    /// The prefix, or the lease of renewals.
    pub(crate) subject: String,
    /// Whether something has happened that lets the server end it.
    pub(crate) may_end: bool,
    /// The last revision that it has told of.
    pub(crate) revision: u64,
    mirror: Mirror,
    /// The last flags; none before the first.
    flags: Option<BTreeMap<String, Value>>,
    source: Source,
}

impl Stream {
    /// Opens a stream on a connection of its own, and waits until the server has begun it.
    pub(crate) fn open(
        kind: Kind,
        client: &mut Client,
        node: usize,
        credential: &Credential,
        subject: &str,
    ) -> LoggedIn<Self> {
        let mut revision = 0;
        let mut mirror = Mirror::new();
        let source = match kind {
            Kind::Watch => open_watch(client, credential, subject)?,
            Kind::HttpWatch => open_http_watch(client, credential, subject)?,
            Kind::Flags => {
                let path = "/flagd.sync.v1.FlagSyncService/SyncFlags";
                let requests = tokio_stream::once(Synced::request());
                let authorization = format!("Bearer {}", credential.secret);
                open_grpc(client.addresses.flags, path, &authorization, requests)?.map(Source::Flags)
            }
            Kind::EtcdWatch | Kind::Renewals | Kind::Observe => {
                let token = match client.etcd_token(credential)? {
                    Ok(token) => token,
                    Err(refusal) => return Ok(Err(refusal)),
                };
                if kind == Kind::Renewals {
                    open_renewals(client, &token)?
                } else {
                    let (listed_at, keys) =
                        match read_range(client, &token, [subject, &prefix_end(subject)], 0)? {
                            Ok(listed) => listed,
                            Err(status) => return Ok(Err(Answer::refused(status.message()))),
                        };
                    if kind == Kind::Observe {
                        open_observe(client, &token)?
                    } else {
                        revision = listed_at;
                        mirror.extend(
                            keys.into_iter().map(|(key, entry)| (key, (entry.modified, Some(entry.value)))),
                        );
                        open_etcd_watch(client, &token, subject, revision)?
                    }
                }
            }
            Kind::Lock | Kind::Campaign => bail!("{kind:?} is a call"),
        };
        let source = match source {
            Ok(source) => source,
            Err(refusal) => return Ok(Err(refusal)),
        };
        let credential = credential.clone();
        let subject = subject.to_owned();
        let mut stream =
            Self { kind, node, credential, subject, may_end: false, revision, mirror, flags: None, source };
        // Observers get no message without a leader, and the first of an etcd watch has been read.
        if !matches!(kind, Kind::EtcdWatch | Kind::Observe | Kind::Renewals)
            && let Err(reason) = stream.receive()?
        {
            return Ok(Err(Answer::refused(reason)));
        }
        Ok(Ok(stream))
    }

    /// Opens an etcd watch again after the last revision that it has told of.
    pub(crate) fn resume(&mut self, client: &mut Client) -> LoggedIn<()> {
        let token = match client.etcd_token(&self.credential)? {
            Ok(token) => token,
            Err(refusal) => return Ok(Err(refusal)),
        };
        Ok(open_etcd_watch(client, &token, &self.subject, self.revision)?.map(|source| self.source = source))
    }

    /// Reads until the client agrees with the state.
    pub(crate) fn follow(&mut self, state: &State, findings: &mut Findings) -> Result<Progress> {
        if self.kind == Kind::Renewals {
            return self.renew(state, findings);
        }
        while !self.agrees_with(state) {
            if self.revision >= state.revision && self.kind != Kind::Flags {
                let detail = format!("it has {:?} at the revision {}", self.mirror, self.revision);
                findings.add(&format!("streams/differs/{:?}", self.kind), detail);
                self.may_end = true;
                return Ok(Progress::Ended("it is wrong".to_owned()));
            }
            let received =
                self.receive().with_context(|| format!("{:?} of {} stalls", self.kind, self.subject))?;
            if let Err(reason) = received {
                return Ok(Progress::Ended(reason));
            }
        }
        Ok(Progress::Current)
    }

    /// The keys of which it has shown a value that was written after a revision.
    pub(crate) fn shown_after(&self, revision: u64) -> impl Iterator<Item = &str> {
        let shown =
            self.mirror.iter().filter(move |(_, (modified, value))| *modified > revision && value.is_some());
        shown.map(|(key, _)| key.as_str())
    }

    fn agrees_with(&self, state: &State) -> bool {
        let is_shown = |key: &str| self.kind == Kind::EtcdWatch || !key.contains(NO_TEXT);
        let mut keys = state.keys.iter().filter(|(key, _)| key.starts_with(&self.subject) && is_shown(key));
        match self.kind {
            Kind::Flags => self.flags.as_ref() == state.flags.as_ref().map(|flags| &flags.synced),
            // Of keys that a restore has created together, any may lead.
            Kind::Observe => state.oldest(&self.subject).is_none_or(|(_, oldest)| {
                keys.any(|(_, entry)| entry.created == oldest.created && entry.modified == self.revision)
            }),
            _ => {
                keys.clone().count() == self.mirror.len()
                    && keys.all(|(key, entry)| {
                        self.mirror.get(key).is_some_and(|(modified, value)| {
                            *modified == entry.modified
                                && value.as_ref().is_none_or(|value| *value == entry.value)
                        })
                    })
            }
        }
    }

    /// Takes one message. Returns the reason if the stream ends instead.
    fn receive(&mut self) -> Result<Result<(), String>> {
        match &mut self.source {
            Source::Watch(connection) => {
                let frame = match connection.receive_push() {
                    Ok(frame) => frame,
                    Err(error) if is_timeout(&error) => return Err(error),
                    Err(error) => return Ok(Err(error.to_string())),
                };
                match frame.content {
                    Ok(push) => apply_push(&mut self.mirror, push),
                    Err(reason) => return Ok(Err(reason.to_string())),
                }
                self.revision = frame.revision;
            }
            Source::HttpWatch(events) => {
                let (name, data) = match events.next_event() {
                    Ok(Some(event)) => event,
                    Ok(None) => return Ok(Err("closed".to_owned())),
                    Err(error) if is_timeout(&error) => return Err(error),
                    Err(error) => return Ok(Err(error.to_string())),
                };
                if name == "end" {
                    return Ok(Err(data));
                }
                let message: vaylix_admin_proto::v1::WatchResponse = serde_json::from_str(&data)?;
                self.revision = if message.continued { 0 } else { message.revision };
                apply_event(&mut self.mirror, message);
            }
            Source::EtcdWatch(responses) => {
                let response = match next(responses)? {
                    Ok(response) if response.canceled => return Ok(Err(cancellation(&response))),
                    Ok(response) => response,
                    Err(reason) => return Ok(Err(reason)),
                };
                for event in &response.events {
                    let (key, entry) = entry_of(event.kv.as_ref().context("an event without a key")?);
                    self.revision = entry.modified;
                    match event.r#type() {
                        EventType::Put => self.mirror.insert(key, (entry.modified, Some(entry.value))),
                        EventType::Delete => self.mirror.remove(&key),
                    };
                }
            }
            Source::Flags(responses) => match next(responses)? {
                Ok(response) => self.flags = Some(response.flags()?),
                Err(reason) => return Ok(Err(reason)),
            },
            Source::Observe(responses) => match next(responses)? {
                Ok(response) => self.revision = entry_of(&response.kv.context("no leader")?).1.modified,
                Err(reason) => return Ok(Err(reason)),
            },
            Source::Renewals(..) => bail!("renewals are answers"),
        }
        Ok(Ok(()))
    }

    /// A renewal succeeds exactly while the lease is listed.
    fn renew(&mut self, state: &State, findings: &mut Findings) -> Result<Progress> {
        let Source::Renewals(requests, responses) = &mut self.source else { bail!("it has no lease") };
        let lease: u64 = self.subject.parse()?;
        if finish(requests.send(LeaseKeepAliveRequest { id: lease.cast_signed() }))?.is_err() {
            return Ok(Progress::Ended("closed".to_owned()));
        }
        let ttl = match next(responses)? {
            Ok(response) => response.ttl,
            Err(reason) => return Ok(Progress::Ended(reason)),
        };
        if (ttl > 0) != state.leases.contains_key(&lease) {
            findings.add(
                "locks/renewal-differs",
                format!("{lease} has the TTL {ttl}, and the leases are {:?}", state.leases),
            );
        }
        Ok(Progress::Current)
    }
}

fn is_timeout(error: &anyhow::Error) -> bool {
    let kind = error.downcast_ref::<std::io::Error>().map(std::io::Error::kind);
    matches!(kind, Some(std::io::ErrorKind::WouldBlock | std::io::ErrorKind::TimedOut))
}

fn cancellation(response: &WatchResponse) -> String {
    format!("canceled, compacted at {}: {}", response.compact_revision, response.cancel_reason)
}

fn apply_push(mirror: &mut Mirror, push: Push) {
    let pair = |entry: WatchedKey| (entry.modified, entry.value.as_deref().map(text_of));
    match push {
        Push::Resync(_) => mirror.clear(),
        Push::State(keys) => {
            mirror.extend(keys.into_iter().map(|entry| (entry.key.to_string(), pair(entry))))
        }
        Push::Changes { changes, .. } => {
            for change in changes {
                match change.entry {
                    Some(entry) => mirror.insert(change.key.to_string(), pair(entry)),
                    None => mirror.remove(&*change.key),
                };
            }
        }
        Push::Synced { .. } | Push::Progress { .. } => {}
    }
}

fn apply_event(mirror: &mut Mirror, message: vaylix_admin_proto::v1::WatchResponse) {
    if message.kind == "resync" {
        mirror.clear();
    }
    let present = message.keys.into_iter().map(|entry| (entry.key.clone(), Some(entry)));
    for (key, entry) in present.chain(message.changes.into_iter().map(|change| (change.key, change.entry))) {
        match entry {
            Some(entry) if entry.secret && entry.value.is_empty() => {
                mirror.insert(key, (entry.modified_revision, None))
            }
            Some(entry) => mirror.insert(key, (entry.modified_revision, Some(text_of(&entry.value)))),
            None => mirror.remove(&key),
        };
    }
}

fn open_watch(client: &Client, credential: &Credential, prefix: &str) -> LoggedIn<Source> {
    let mut connection = match client.log_in(credential)? {
        Ok(connection) => connection,
        Err(refusal) => return Ok(Err(refusal)),
    };
    let pattern = format!("{prefix}*").into();
    let answer =
        connection.call(&Command::Watch { pattern, after: None, options: WatchOptions::default() })?;
    Ok(answer.map(|_| Source::Watch(Box::new(connection))).map_err(Answer::refused))
}

fn open_http_watch(client: &Client, credential: &Credential, prefix: &str) -> LoggedIn<Source> {
    let authorization = if credential.is_token() {
        format!("Bearer {}", credential.secret)
    } else {
        http::basic(credential.user, &credential.secret)
    };
    let path = format!("/v1/watch?pattern={prefix}*");
    let events = Events::open(client.addresses.control, &path, &[("authorization", &authorization)])?;
    Ok(if events.head.status == 200 {
        Ok(Source::HttpWatch(events))
    } else {
        Err(Answer::refused(events.head.status))
    })
}

fn open_etcd_watch(client: &Client, token: &str, prefix: &str, after: u64) -> LoggedIn<Source> {
    let create = WatchCreateRequest {
        key: prefix.to_owned().into(),
        range_end: prefix_end(prefix).into(),
        start_revision: after.cast_signed() + 1,
        ..WatchCreateRequest::default()
    };
    let requests =
        tokio_stream::once(WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) });
    let mut responses = match open_grpc(client.addresses.etcd, "/etcdserverpb.Watch/Watch", token, requests)?
    {
        Ok(responses) => responses,
        Err(refusal) => return Ok(Err(refusal)),
    };
    Ok(match next::<WatchResponse>(&mut responses)? {
        Ok(first) if first.canceled => Err(Answer::refused(cancellation(&first))),
        Ok(_) => Ok(Source::EtcdWatch(responses)),
        Err(reason) => Err(Answer::refused(reason)),
    })
}

fn open_renewals(client: &Client, token: &str) -> LoggedIn<Source> {
    let (sender, requests) = mpsc::channel(1);
    let path = "/etcdserverpb.Lease/LeaseKeepAlive";
    let responses = open_grpc(client.addresses.etcd, path, token, ReceiverStream::new(requests))?;
    Ok(responses.map(|responses| Source::Renewals(sender, responses)))
}

fn open_observe(client: &Client, token: &str) -> LoggedIn<Source> {
    let requests = tokio_stream::once(LeaderRequest { name: CONTENDERS.trim_end_matches('/').into() });
    Ok(open_grpc(client.addresses.etcd, "/v3electionpb.Election/Observe", token, requests)?
        .map(Source::Observe))
}

fn open_grpc<Q: Message + 'static, A: Message + Default + 'static>(
    address: std::net::SocketAddr,
    path: &'static str,
    authorization: &str,
    requests: impl tokio_stream::Stream<Item = Q> + Send + 'static,
) -> LoggedIn<Streaming<A>> {
    let requests = with_authorization(authorization, requests);
    let opened = finish(async { streaming(&channel(address).await, path, requests).await })?;
    Ok(opened.map_err(|status| Answer::refused(status.message())))
}

/// The next message, or why the stream has ended.
fn next<A>(responses: &mut Streaming<A>) -> Result<Result<A, String>> {
    let message = finish(responses.message())?.map_err(|status| status.message().to_owned());
    Ok(message.and_then(|message| message.ok_or_else(|| "closed".to_owned())))
}

/// A call for the lock of etcd's clients. It writes its key, and returns when no older one is left.
pub(crate) struct Contender {
    pub(crate) user: &'static str,
    pub(crate) key: String,
    /// The revision at which its key was created.
    pub(crate) created: u64,
    call: JoinHandle<Result<(), Status>>,
}

impl Contender {
    pub(crate) fn enter(kind: Kind, client: &Client, user: &'static str, token: String, lease: u64) -> Self {
        let key = format!("{CONTENDERS}{lease:x}");
        let name = CONTENDERS.trim_end_matches('/').into();
        let lease = lease.cast_signed();
        let channel = client.etcd();
        let call = RUNTIME.spawn(async move {
            if kind == Kind::Lock {
                let request = with_authorization(&token, LockRequest { name, lease });
                unary::<LockResponse>(&channel, "/v3lockpb.Lock/Lock", request).await.map(drop)
            } else {
                let request = with_authorization(&token, CampaignRequest { name, lease, value: user.into() });
                unary::<CampaignResponse>(&channel, "/v3electionpb.Election/Campaign", request)
                    .await
                    .map(drop)
            }
        });
        Self { user, key, created: 0, call }
    }

    pub(crate) fn has_returned(&self) -> bool {
        self.call.is_finished()
    }

    /// Waits for the end of the call.
    pub(crate) fn result(self) -> Result<Result<(), Status>> {
        Ok(finish(self.call).context("a call for a lock stalls")??)
    }

    /// The call returns the lock exactly when its key is the oldest. Returns the contender if it still waits.
    pub(crate) fn follow(self, state: &State, findings: &mut Findings) -> Result<Option<Self>> {
        let has_key = state.keys.get(&self.key).is_some_and(|entry| entry.created == self.created);
        let holds = has_key && state.oldest(CONTENDERS).is_some_and(|(key, _)| *key == self.key);
        if has_key && !holds && !self.has_returned() {
            return Ok(Some(self));
        }
        let key = self.key.clone();
        match self.result()? {
            Ok(()) if !holds => {
                findings.add("locks/second-holder", format!("{key} has got the lock out of turn"))
            }
            Err(status) if has_key => {
                findings.add("locks/contender-fails", format!("{key}: {}", status.message()))
            }
            Ok(()) | Err(_) => {}
        }
        Ok(None)
    }
}

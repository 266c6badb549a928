//! Opens streams, and checks after each step that they go on, or end with the access of their user.

use std::collections::BTreeMap;

use anyhow::{Result, ensure};
use vaylix_admin_proto::v1::ListSessionsRequest;
use vaylix_testkit::process::TIMEOUT;
use vaylix_testkit::wait;

use super::{Taken, World};
use crate::clients::{Answer, Credential};
use crate::rows::Effect;
use crate::steps::{ADMIN, Step, USERS, plain_flag};
use crate::streams::{Contender, Kind, Progress, Stream};
use crate::views::{self, PAGE};

/// The oldest stream is closed for a further one.
const STREAMS_MAX: usize = 8;

impl World {
    pub(super) fn open(
        &mut self,
        kind: Kind,
        node: usize,
        credential: &Credential,
        subject: &str,
    ) -> Result<Answer> {
        if matches!(kind, Kind::Lock | Kind::Campaign) {
            return self.contend(kind, node, credential, subject.parse()?);
        }
        if kind == Kind::Renewals && self.inherited_leases.contains(&subject.parse()?) {
            return Ok(Answer::refused("the lease is inherited"));
        }
        // A login may be a session of its own, and must not pass for that of the stream.
        if matches!(kind, Kind::EtcdWatch | Kind::Renewals | Kind::Observe)
            && let Err(refusal) = self.clients[node].etcd_token(credential)?
        {
            return Ok(refusal);
        }
        let earlier = self.sessions(node, credential.user)?;
        let mut stream = match Stream::open(kind, &mut self.clients[node], node, credential, subject)? {
            Ok(stream) => stream,
            Err(refusal) => return Ok(refusal),
        };
        if let Progress::Ended(reason) = stream.follow(&self.state, &mut self.findings)? {
            return Ok(Answer::refused(reason));
        }
        let is_new = |(id, watches): (&String, &u64)| earlier.get(id).is_none_or(|before| watches > before);
        // Without a message, an observer cannot know that the server has begun its stream.
        let has_begun = kind != Kind::Observe || stream.revision > 0;
        if has_begun && !self.sessions(node, credential.user)?.iter().any(is_new) {
            self.findings
                .add(&format!("sessions/not-listed/{kind:?}"), format!("a stream of {}", credential.user));
        }
        if self.streams.len() == STREAMS_MAX {
            self.streams.remove(0);
        }
        self.streams.push(stream);
        Ok(Answer::accepted("open"))
    }

    /// The number of watches of each session of a user.
    fn sessions(&self, node: usize, user: &str) -> Result<BTreeMap<String, u64>> {
        let sessions =
            self.clients[node].ask(ListSessionsRequest { page: PAGE, local: true })?.sessions.into_iter();
        Ok(sessions
            .filter(|session| session.user == user)
            .map(|session| (session.id, session.watches))
            .collect())
    }

    /// Begins a call for a lock, and waits until it has its key or is refused.
    fn contend(&mut self, kind: Kind, node: usize, credential: &Credential, lease: u64) -> Result<Answer> {
        let client = &mut self.clients[node];
        let token = match client.etcd_token(credential)? {
            Ok(token) => token,
            Err(refusal) => return Ok(refusal),
        };
        let mut contender = Contender::enter(kind, client, credential.user, token, lease);
        let created = wait::within("a contender has its key", TIMEOUT, || {
            // Before the read: a call that has returned has written whatever it writes.
            let has_returned = contender.has_returned();
            let (_, keys) = views::read_keys(client, &self.token).ok()?;
            match keys.get(&contender.key) {
                Some(entry) if entry.modified > self.state.revision => Some(Some(entry.created)),
                _ if has_returned => Some(None),
                _ => None,
            }
        })?;
        let Some(created) = created else {
            return Ok(match contender.result()? {
                Ok(()) => Answer::accepted("holds"),
                Err(status) => Answer::refused(status.message()),
            });
        };
        contender.created = created;
        self.contenders.push(contender);
        Ok(Answer::accepted("contends"))
    }

    /// Deletes the keys of the contenders whose calls a step may end. Their node would do that at a time of
    /// its own, and the change would pass for that of a later step.
    pub(super) fn dismiss_contenders(&mut self, step: &Step) -> Result<()> {
        let effect = step.row.effect;
        let concerns_all = matches!(effect, Effect::NewLeader | Effect::RestoreWithUsers(_));
        let is_concerned =
            |contender: &&Contender| concerns_all || effect.is_about_access() && contender.user == step.user;
        while let Some(contender) = self.contenders.iter().find(is_concerned) {
            let taken = self.take(&Step::of_the_checks(format!("del {}", contender.key)))?;
            ensure!(taken == Taken::Accepted, "the administrator cannot delete a key");
        }
        Ok(())
    }

    /// Closes the streams of a node that is about to stop. The etcd watches resume afterwards.
    pub(super) fn close_streams_at(&mut self, node: usize) {
        let closed = self.streams.extract_if(.., |stream| stream.node == node);
        self.interrupted.extend(closed.filter(|stream| stream.kind == Kind::EtcdWatch && !stream.may_end));
    }

    /// Only a change of a user's own rights hides revisions from that user.
    pub(super) fn resume_watches(&mut self) -> Result<()> {
        for mut stream in std::mem::take(&mut self.interrupted) {
            if stream.revision <= self.hidden_until.get(stream.credential.user).copied().unwrap_or(0) {
                continue;
            }
            let progress = match stream.resume(&mut self.clients[stream.node])? {
                Ok(()) => self.probe(&mut stream)?,
                Err(refusal) => Progress::Ended(refusal.content.to_string()),
            };
            match progress {
                Progress::Current => self.streams.push(stream),
                Progress::Ended(reason) => {
                    let detail = format!(
                        "{} of {} after {}: {reason}",
                        stream.subject, stream.credential.user, stream.revision
                    );
                    self.findings.add("streams/watch-does-not-resume", detail);
                }
            }
        }
        Ok(())
    }

    /// `revision` is that before the step.
    pub(super) fn follow_streams(&mut self, step: &Step, effect: Effect, revision: u64) -> Result<()> {
        for contender in std::mem::take(&mut self.contenders) {
            self.contenders.extend(contender.follow(&self.state, &mut self.findings)?);
        }
        let hides_from_all = effect.replaces_all_keys() || matches!(effect, Effect::Compact | Effect::Forget);
        for user in USERS.into_iter().chain([ADMIN]) {
            if hides_from_all || effect.is_about_access() && user == step.user {
                self.hidden_until.insert(user, self.state.revision);
            }
        }

        let mut due_to_end = Vec::new();
        for mut stream in std::mem::take(&mut self.streams) {
            let is_of_user = stream.credential.user == step.user;
            stream.may_end |= hides_from_all && stream.kind == Kind::EtcdWatch
                || effect.is_about_access() && is_of_user
                || matches!(effect, Effect::NewLeader | Effect::RestoreWithUsers(_));
            if stream.kind == Kind::Flags && self.state.flags.is_none() {
                continue;
            }
            if let Some(cause) = self.end_of_access(&stream, step, effect) {
                due_to_end.push((stream, cause));
                continue;
            }
            // Renewals cost a request, and have nothing new to tell at the same revision.
            if stream.kind == Kind::Renewals && self.state.revision == revision {
                self.streams.push(stream);
                continue;
            }
            match stream.follow(&self.state, &mut self.findings)? {
                Progress::Current => {
                    if stream.kind == Kind::HttpWatch
                        && let Some(key) = stream.shown_after(revision).find(|key| self.state.is_secret(key))
                    {
                        self.findings.add("secrets/not-masked", format!("a watch over HTTP shows {key}"));
                    }
                    self.streams.push(stream);
                }
                Progress::Ended(_) if stream.may_end => {}
                Progress::Ended(reason) => {
                    let detail = format!("{} of {}: {reason}", stream.subject, stream.credential.user);
                    self.findings.add(&format!("streams/ends-without-cause/{:?}", stream.kind), detail);
                }
            }
        }
        for (mut stream, cause) in due_to_end {
            if matches!(self.probe(&mut stream)?, Progress::Current) {
                let detail = format!("{} of {} is still served", stream.subject, stream.credential.user);
                self.findings.add(&format!("sessions/outlives-{cause}/{:?}", stream.kind), detail);
            }
        }
        Ok(())
    }

    /// Why a stream must bring nothing more, if that is so.
    fn end_of_access(&self, stream: &Stream, step: &Step, effect: Effect) -> Option<&'static str> {
        let credential = &stream.credential;
        let is_of_user = credential.user == step.user;
        let needs_read = stream.kind != Kind::Renewals;
        // A connection of the data plane outlives its password, so that a program can change it.
        let ends_with_password = !credential.is_token() && stream.kind != Kind::Watch;
        match effect {
            Effect::EndSessions if is_of_user => Some("session-end"),
            Effect::NewPassword if is_of_user && ends_with_password => Some("password"),
            _ if self.revoked_tokens.contains(&credential.secret) => Some("token"),
            _ if !self.state.rights.contains_key(credential.user) => Some("user"),
            _ if needs_read && !self.state.allows(credential.user, "read", &stream.subject) => Some("grant"),
            _ => None,
        }
    }

    /// Writes a marker that the stream has to bring if it is served, and reads the stream.
    fn probe(&mut self, stream: &mut Stream) -> Result<Progress> {
        if stream.kind != Kind::Renewals {
            let key = match self.state.oldest(&stream.subject) {
                // An observer is only told of the key that leads.
                Some((leading, _)) if stream.kind == Kind::Observe => leading.clone(),
                _ => format!("{}marker", stream.subject),
            };
            // A flag is a value that every prefix takes.
            let marker = format!("set {key} {}", plain_flag(self.transcript.len() as u64));
            ensure!(self.take(&Step::of_the_checks(marker))? == Taken::Accepted, "a marker is refused");
        }
        stream.follow(&self.state, &mut self.findings)
    }
}

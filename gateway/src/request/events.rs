//! Decides which audit events a request gets, and writes them.

use std::time::Duration;

use vaylix_policy::AuditedPrefixes;
use vaylix_proto::opcode::Opcode;
use vaylix_proto::request::RequestId;
use vaylix_proto::table::Class;
use vaylix_proto::{Code, ErrorReply, OperationKind, Reply, Text};

use super::{AuditOperation, ClientInfo, Entry, finish};
use crate::audit::named_keys::NamedKeys;
use crate::audit::{AuditReservation, Event, EventHeader, Log, SuppressionKind, may_have_executed};
use crate::convert::now_ms;
use crate::limits::AUDIT_KEY_EVENTS_MAX;
use crate::{Keys, Listener, Metric, errors};

/// The type of the events for reads of an audited prefix.
const KEY_READ: &str = "key_read";

impl Entry {
    pub(super) fn is_always_audited(&self) -> bool {
        self.audit_details.is_some() || self.operation.is_audited()
    }

    /// The number of events that need a reserved slot.
    pub(super) fn events_max(&self) -> u32 {
        let command_events = u32::from(self.has_command_event()).max(key_events_max(self.keys()));
        u32::from(self.is_always_audited()) + command_events + key_events_max(self.audited_reads())
    }

    /// Whether the request gets an event of the type `command`, whatever its outcome. An unwritable log does
    /// not refuse a request for that event alone: a delete must be possible on a full disk.
    pub(super) fn has_command_event(&self) -> bool {
        let names_keys = || match self.operation {
            AuditOperation::Command(opcode) => {
                opcode.rules().class == Class::Write && !opcode.rules().is_audited
            }
            operation => operation == AuditOperation::Admin(OperationKind::Apply),
        };
        self.changes_audited_keys
            || self.client.recorder.audit.settings().commands
            || self.client.connection.listener == Listener::ControlPlane && names_keys()
    }

    /// Writes the audit events of the request, and counts it.
    pub(super) fn record(&mut self, result: &Result<Reply, ErrorReply>, latency: Duration) {
        if let Some(span) = &self.span {
            finish(span, result);
        }
        if !self.is_forwarded {
            self.write_events(result, latency);
        }
        self.count_response(result, latency);
    }

    #[inline]
    fn write_events(&mut self, result: &Result<Reply, ErrorReply>, latency: Duration) {
        let recorder = &*self.client.recorder;
        let code = result.as_ref().err().map(|refusal| &*refusal.code);
        let refusal = result.as_ref().err().and_then(|reply| self.refusal_kind(reply));
        if !self.is_described() && !recorder.audit.settings().commands && refusal.is_none() {
            return;
        }
        let names = self.client.names();
        let header =
            self.client.event_header(&names, self.id, self.operation.name(), self.status(result), latency);
        let reservation = self.reservation.take();
        let mut events = Events { audit: &recorder.audit, header, now_ms: now_ms(), code, reservation };
        match refusal.zip(result.as_ref().err()) {
            Some((kind, reply)) => self.record_refusal(kind, reply, &mut events),
            None => self.record_execution(&mut events),
        }
    }

    /// The field `status` of its events.
    pub(super) fn status(&self, result: &Result<Reply, ErrorReply>) -> &'static str {
        match result {
            // A write that returns the previous value may have created its key.
            Ok(Reply::NotFound) if self.has_changed != Some(true) => "not_found",
            Ok(_) => "ok",
            Err(_) => "error",
        }
    }

    /// Whether the request has details or keys for an event.
    fn is_described(&self) -> bool {
        self.audit_details.is_some() || self.keys().is_some() || self.audited_reads().is_some()
    }

    /// Writes the events of a request that was or may have been executed. Changes are not rate-limited.
    fn record_execution(&self, events: &mut Events<'_>) {
        match self.keys() {
            Some(keys) if self.has_changed == Some(false) && !events.audit.settings().commands => {
                events.write_unchanged(keys);
            }
            Some(keys) => events.write_names("command", keys, self.has_changed == Some(false)),
            None if events.audit.settings().commands => {
                events.write("command", &[], SuppressionKind::Command)
            }
            None => {}
        }
        if let Some(reads) = self.audited_reads() {
            events.write_names(KEY_READ, reads, false);
        }
        if let Some(audit_details) = &self.audit_details {
            audit_details.for_each_event(|mut details| {
                details.push(("result", if events.code.is_none() { "ok" } else { "error" }));
                events.write(audit_details.event_type, &details, SuppressionKind::Unwritable);
            });
        }
    }

    /// A refusal costs its client little. So it gets one short event, and only up to a rate.
    fn record_refusal(&self, kind: SuppressionKind, reply: &ErrorReply, events: &mut Events<'_>) {
        let names = NamedKeys::of_refusal(self.keys().into_iter().chain(self.audited_reads()));
        let mut details: Vec<(&str, &str)> = names.iter().map(|(name, text)| (&**name, &**text)).collect();
        if !events.audit.admit_event(kind, &events.header) {
            return;
        }
        // The message names the prefix or the limit. A client of etcd's API does not get it.
        details.extend(matches!(kind, SuppressionKind::Quota).then_some(("reason", &*reply.message)));
        if events.audit.settings().commands || self.audit_details.is_none() {
            events.write("command", &details, kind);
        }
        let Some(own) = &self.audit_details else { return };
        details.retain(|(name, _)| own.details.iter().all(|(taken, _)| taken != name));
        details.extend(own.details.iter().map(|(name, text)| (*name, &**text)));
        details.push(("result", "error"));
        events.write(own.event_type, &details, kind);
    }

    /// What this refusal is counted as beyond the rate. None if it gets no event, and for an
    /// unknown outcome, which is no refusal.
    fn refusal_kind(&self, reply: &ErrorReply) -> Option<SuppressionKind> {
        let code = &*reply.code;
        let is = |expected: Code| code == expected.code();
        let is_by_token = || self.audit_details.as_ref().is_some_and(|details| details.is_of_token_login());
        let is_repeated =
            || self.audit_details.as_ref().is_some_and(|details| details.is_of_repeated_login());
        let has_event = self.is_described() || self.client.recorder.audit.settings().commands;
        match self.operation {
            AuditOperation::RateLimit => Some(SuppressionKind::RateLimit),
            AuditOperation::Decode => Some(SuppressionKind::Decode),
            AuditOperation::Command(Opcode::Auth) if is_by_token() => Some(SuppressionKind::TokenLogin),
            AuditOperation::Command(Opcode::Auth) if is(Code::AuthenticationLocked) => {
                Some(SuppressionKind::Locked)
            }
            // A repeated password costs no hash, so it must not use up the events of guesses.
            AuditOperation::Command(Opcode::Auth) if is_repeated() => Some(SuppressionKind::Refused),
            AuditOperation::Command(Opcode::Auth)
                if is(Code::AuthenticationFailed) || *reply == errors::password_unconfirmed() =>
            {
                Some(SuppressionKind::FailedLogin)
            }
            _ if is(Code::QuotaExceeded) => Some(SuppressionKind::Quota),
            _ if is(Code::PermissionDenied) => Some(SuppressionKind::Denied),
            _ if !has_event || may_have_executed(code) => None,
            _ if is(Code::AuthenticationRequired) => Some(SuppressionKind::NoLogin),
            _ => Some(SuppressionKind::Refused),
        }
    }
}

fn key_events_max(keys: Option<&NamedKeys>) -> u32 {
    u32::try_from(keys.map_or(0, NamedKeys::events_max)).unwrap_or(u32::MAX).min(AUDIT_KEY_EVENTS_MAX)
}

struct Events<'a> {
    audit: &'a Log,
    header: EventHeader<'a>,
    now_ms: u64,
    code: Option<&'a str>,
    reservation: Option<AuditReservation>,
}

impl Events<'_> {
    /// Without a slot in the queue, the event is counted as `kind`.
    fn write(&mut self, event_type: &str, details: &[(&str, &str)], kind: SuppressionKind) {
        let event = Event::new(self.now_ms, &self.header, self.code, event_type, details);
        self.audit.write(event, self.reservation.as_mut(), kind);
    }

    fn write_names(&mut self, event_type: &str, keys: &NamedKeys, is_unchanged: bool) {
        for details in keys.details(is_unchanged) {
            let details: Vec<_> = details.iter().map(|(name, text)| (&**name, *text)).collect();
            self.write(event_type, &details, SuppressionKind::Command);
        }
    }

    /// A write that changes nothing costs its client as little as a refusal, and is limited in the same way.
    fn write_unchanged(&mut self, keys: &NamedKeys) {
        if self.audit.admit_event(SuppressionKind::Unchanged, &self.header) {
            let names = NamedKeys::of_refusal(std::iter::once(keys));
            let mut details: Vec<(&str, &str)> =
                names.iter().map(|(name, text)| (&**name, &**text)).collect();
            details.push(("changed", "false"));
            self.write("command", &details, SuppressionKind::Unchanged);
        }
    }
}

/// The audit of the keys that a stream follows. A prefix can become audited while the stream is open.
#[derive(Clone, Copy, Debug)]
pub struct StreamAudit {
    pub(super) id: RequestId,
    pub(super) operation: AuditOperation,
    /// Whether the audit log has an event for the keys.
    pub(super) is_audited: bool,
}

impl StreamAudit {
    /// Writes an event if these keys are audited now, and were not at the last call.
    pub fn update(&mut self, client: &ClientInfo, audited: &AuditedPrefixes, keys: Keys<'_>) {
        let was_audited = std::mem::replace(&mut self.is_audited, audited.overlap(keys));
        if self.is_audited && !was_audited {
            let named = NamedKeys::from_iter([keys]);
            let details = named.details(false).concat();
            let details: Vec<_> = details.iter().map(|(name, text)| (&**name, *text)).collect();
            client.record_of_stream(self.id, self.operation, KEY_READ, &details);
        }
    }
}

impl ClientInfo {
    /// Counts and audits a request whose latency has reached the threshold.
    #[cold]
    pub(super) fn record_slow(
        &self,
        id: RequestId,
        opcode: &str,
        status: &'static str,
        latency: Duration,
        threshold: Duration,
    ) {
        self.recorder.counters.increment(Metric::SlowCommands);
        let names = self.names();
        let header = self.event_header(&names, id, opcode, status, latency);
        if !self.recorder.audit.admit_event(SuppressionKind::Slow, &header) {
            return;
        }
        let latency_ms = latency.as_millis().to_string();
        let threshold_ms = threshold.as_millis().to_string();
        let details = [("latency_ms", &*latency_ms), ("opcode", opcode), ("threshold_ms", &*threshold_ms)];
        let event = Event::new(now_ms(), &header, None, "slow_command", &details);
        self.recorder.audit.write(event, None, SuppressionKind::Slow);
    }

    /// Audits the end of a watch, if commands are audited.
    pub(crate) fn record_watch_end(&self, id: RequestId, pattern: &str, changes: u64) {
        if self.recorder.audit.settings().commands {
            let details = [("pattern", pattern), ("changes", &*changes.to_string())];
            self.record_of_stream(id, AuditOperation::Command(Opcode::Watch), "watch_ended", &details);
        }
    }

    /// Audits a logout. It can follow a login that costs no password hash, so its rate is limited.
    pub fn record_logout(&self, id: RequestId) {
        let (user, _) = self.names();
        let header = EventHeader { username: user.as_deref(), ..EventHeader::default() };
        if self.recorder.audit.admit_event(SuppressionKind::TokenLogin, &header) {
            self.record_of_stream(id, AuditOperation::Admin(OperationKind::Logout), "logout", &[]);
        }
    }

    /// Writes a further event of a request that has been answered.
    fn record_of_stream(
        &self,
        id: RequestId,
        operation: AuditOperation,
        event_type: &str,
        details: &[(&str, &str)],
    ) {
        let names = self.names();
        let header = self.event_header(&names, id, operation.name(), "ok", Duration::ZERO);
        let event = Event::new(now_ms(), &header, None, event_type, details);
        self.recorder.audit.write(event, None, SuppressionKind::Command);
    }

    /// The header of a request's events. It borrows the user and the token from [`names`](Self::names).
    fn event_header<'a>(
        &self,
        (user, token): &'a (Option<Text>, Option<Text>),
        request_id: RequestId,
        opcode: &'a str,
        status: &'static str,
        latency: Duration,
    ) -> EventHeader<'a> {
        EventHeader {
            connection_id: self.connection.id,
            peer: Some(self.connection.peer),
            username: user.as_deref(),
            token: token.as_deref(),
            request_id,
            opcode,
            status,
            latency,
        }
    }
}

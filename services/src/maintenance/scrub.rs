//! Verification of the node's files while it runs. The client receives progress and findings; findings are also written
//! to the server's log and to the audit log. The node then [repairs](vaylix_consensus::Node::repair) what it can, and
//! verifies again, before the next verification begins.

use std::ops::ControlFlow;
use std::time::{Duration, Instant};

use tokio::runtime::Handle;
use tokio::sync::{mpsc, oneshot};
use vaylix_consensus::REPAIR_ROUNDS_MAX;
use vaylix_consensus::throttle::Throttle;
use vaylix_engine::error::StorageError;
use vaylix_engine::scrub::{Scrubbed, Watch};
use vaylix_gateway::convert::now_ms;
use vaylix_gateway::for_services::Operation;
use vaylix_gateway::{CallFuture, Caller, Gateway, audit};
use vaylix_proto::{ErrorReply, OperationKind};

use super::Maintenance;

/// Messages that are queued for the client of a verification.
const PROGRESS_BUFFER_MAX: usize = 16;
/// Interval of progress messages.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(200);
/// Findings of one verification that get an audit event each; all are counted.
const EVENTS_MAX: u64 = 100;

/// A message about a verification.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verification {
    /// Another verification is running; this one starts after it.
    Waiting,
    /// Bytes read so far.
    Progress {
        /// Bytes read.
        done_bytes: u64,
        /// Estimated total.
        total_bytes: u64,
    },
    /// Something is damaged, missing or in the wrong place.
    Finding(Finding),
    /// The last message of a complete verification.
    Done(ScrubSummary),
}

/// Data that differs from what was written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    /// The stable code.
    pub code: &'static str,
    /// What is wrong.
    pub message: String,
    /// The path of the affected file; empty if unknown.
    pub file: String,
    /// Offset in the file, if it is known.
    pub offset: Option<u64>,
    /// What the operator should do.
    pub advice: String,
}

/// The result of a complete verification.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ScrubSummary {
    /// The start, in unix milliseconds.
    pub begun_at_ms: u64,
    /// The end, in unix milliseconds.
    pub ended_at_ms: u64,
    /// Bytes of files read, without the audit log.
    pub bytes: u64,
    /// Snapshots read.
    pub snapshots: u64,
    /// Segments of the log read.
    pub segments: u64,
    /// Log entries read.
    pub entries: u64,
    /// Verified events of the audit log.
    pub audit_events: u64,
    /// Number of findings.
    pub findings: u64,
}

impl Maintenance {
    /// Verifies all files of the node. Dropping the receiver cancels it. One verification runs at a time; others wait.
    pub fn verify_storage<'a>(
        &'a self,
        caller: &'a mut Caller,
    ) -> CallFuture<'a, mpsc::Receiver<Result<Verification, ErrorReply>>> {
        Box::pin(async move {
            let operation = Operation::audited(OperationKind::VerifyStorage, "storage_verification", &[]);
            // The event of the request comes before those of the findings.
            caller.operate(operation, |_| async { Ok(()) }).await?;
            Ok(self.start_scrub())
        })
    }

    pub(super) fn start_scrub(&self) -> mpsc::Receiver<Result<Verification, ErrorReply>> {
        let (messages, receiver) = mpsc::channel(PROGRESS_BUFFER_MAX);
        let maintenance = self.clone();
        let scrubs = self.scrubs.clone();
        vaylix_fairness::spawn(async move {
            if scrubs.is_full() && messages.send(Ok(Verification::Waiting)).await.is_err() {
                return;
            }
            let sender = messages.clone();
            let runtime = Handle::current();
            let work = scrubs.spawn("scrub", move |throttle| {
                maintenance.scrub(throttle, Some(sender));
                maintenance.repair(throttle, &runtime);
            });
            // The client may leave while the verification is queued; a running one notices that itself.
            tokio::select! {
                () = messages.closed() => {}
                done = work => if let Err(refusal) = done {
                    drop(messages.send(Err(refusal)).await);
                }
            }
        });
        receiver
    }

    /// Repairs what the last verification has found, and verifies again. Blocks.
    fn repair(&self, throttle: &Throttle, runtime: &Handle) {
        for _ in 0..REPAIR_ROUNDS_MAX {
            if !self.gateway.node.status().repairs.is_due {
                return;
            }
            let (done, repaired) = oneshot::channel();
            let node = self.gateway.node.clone();
            // The receiver waits until the task has ended.
            runtime.spawn(async move { drop(done.send(node.repair().await)) });
            match repaired.blocking_recv() {
                Ok(Ok(())) => self.scrub(throttle, None),
                Ok(Err(error)) => return tracing::error!(%error, "storage repair failed"),
                Err(_stopping) => return,
            }
        }
    }

    /// Blocks. Without a `client`, nothing cancels the verification.
    fn scrub(&self, throttle: &Throttle, client: Option<Client>) {
        let begun_at_ms = now_ms();
        let mut progress = ScrubProgress {
            gateway: &self.gateway,
            throttle,
            client,
            done: 0,
            total: 0,
            reported_at: Instant::now(),
            findings: 0,
        };
        let scrubbed = self.gateway.node.scrub(&mut progress);
        let (is_complete, scrubbed) = match scrubbed {
            ControlFlow::Continue(scrubbed) => (progress.advance(0).is_continue(), scrubbed),
            ControlFlow::Break(()) => (false, Scrubbed::default()),
        };
        let audit_events = if is_complete { progress.verify_audit_log() } else { 0 };
        let ScrubProgress { done: bytes, findings, .. } = progress;
        let ended_at_ms = now_ms();
        let result = if is_complete { "complete" } else { "cancelled" };
        let details: [(&str, &str); 3] =
            [("bytes", &bytes.to_string()), ("findings", &findings.to_string()), ("result", result)];
        self.gateway.recorder.audit.record("storage_verified", &details);
        let took_ms = ended_at_ms.saturating_sub(begun_at_ms);
        tracing::info!(bytes, findings, took_ms, result, "storage verification finished");
        if !is_complete {
            return;
        }
        let Scrubbed { snapshots, segments, records: entries } = scrubbed;
        let verified = ScrubSummary {
            begun_at_ms,
            ended_at_ms,
            bytes,
            snapshots,
            segments,
            entries,
            audit_events,
            findings,
        };
        *self.last_verified.lock() = Some(verified);
        progress.send(Verification::Done(verified));
    }
}

type Client = mpsc::Sender<Result<Verification, ErrorReply>>;

/// Reports a verification to its client.
struct ScrubProgress<'a> {
    gateway: &'a Gateway,
    throttle: &'a Throttle,
    client: Option<Client>,
    done: u64,
    total: u64,
    reported_at: Instant,
    findings: u64,
}

impl ScrubProgress<'_> {
    fn send(&self, message: Verification) {
        if let Some(client) = &self.client {
            // The client may have gone: then the next call of `advance` ends the verification.
            drop(client.blocking_send(Ok(message)));
        }
    }

    /// Verifies the chain of the audit log; returns the number of its events.
    fn verify_audit_log(&mut self) -> u64 {
        let path = &self.gateway.recorder.audit.settings().path;
        match audit::verify(path) {
            Ok(chain) => chain.events,
            Err(error) => {
                let file = match &error {
                    audit::VerifyError::Broken { file: Some(file), .. } => file,
                    _ => path,
                };
                self.report(Finding {
                    code: error.code().code(),
                    file: file.display().to_string(),
                    offset: None,
                    advice:
                        "compare the audit log with a copy kept elsewhere; the server continues to write the \
                         log, but will not restart while the hash chain is broken"
                            .to_owned(),
                    message: error.to_string(),
                });
                0
            }
        }
    }

    fn report(&mut self, finding: Finding) {
        self.findings += 1;
        let Finding { code, message, file, offset, advice } = &finding;
        tracing::error!(code, file, offset, advice, "storage verification found damage: {message}");
        if self.findings <= EVENTS_MAX {
            let offset = offset.map(|offset| offset.to_string()).unwrap_or_default();
            let details = [("error_code", *code), ("file", file), ("offset", &offset)];
            self.gateway.recorder.audit.record("storage_damage", &details);
        }
        self.send(Verification::Finding(finding));
    }
}

impl Watch for ScrubProgress<'_> {
    fn begin(&mut self, total_bytes: u64) {
        self.total = total_bytes;
        self.send(Verification::Progress { done_bytes: 0, total_bytes });
    }

    fn advance(&mut self, bytes: u64) -> ControlFlow<()> {
        self.done += bytes;
        if self.client.as_ref().is_some_and(Client::is_closed) {
            return ControlFlow::Break(());
        }
        if let Some(client) = &self.client
            && self.reported_at.elapsed() >= PROGRESS_INTERVAL
        {
            self.reported_at = Instant::now();
            // The log grows during the verification.
            let (done_bytes, total_bytes) = (self.done, self.total.max(self.done));
            // A slow client gets the next progress message instead.
            drop(client.try_send(Ok(Verification::Progress { done_bytes, total_bytes })));
        }
        self.throttle.pause_if_busy(1.0);
        ControlFlow::Continue(())
    }

    fn found(&mut self, finding: StorageError) {
        self.report(Finding {
            code: finding.code().code(),
            message: finding.message().to_owned(),
            file: finding.file().map(|file| file.display().to_string()).unwrap_or_default(),
            offset: finding.offset(),
            advice: finding.advice().unwrap_or_default().to_owned(),
        });
    }
}

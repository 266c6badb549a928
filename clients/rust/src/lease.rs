//! Leases: keys that end with this program.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::task::AbortHandle;
use tokio::time::{Instant, sleep_until, timeout_at};
use vaylix_proto::Command;

use crate::client::{Client, count, done};
use crate::error::{Error, ErrorKind};

/// The lease is renewed when this part of its TTL has passed: 1/3.
pub(crate) const RENEWAL_PART: u32 = 3;

/// The lease counts as lost when this part of its TTL is left: 1/10. The program has that time to stop.
const MARGIN_PART: u32 = 10;

/// How long to wait after a renewal that failed.
const PAUSE: Duration = Duration::from_millis(100);

/// A lease that is renewed as long as this lives. Clones share it; with the last one it ends, and its keys with it.
///
/// ```no_run
/// # use std::time::Duration;
/// # async fn example(db: vaylix_client::Client) -> Result<(), vaylix_client::Error> {
/// let lease = db.lease(Duration::from_secs(10)).await?;
/// // Ends when this program does.
/// db.set("workers/7", "10.0.0.7:8000").lease(&lease).await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Lease(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    client: Client,
    id: u64,
    /// From then on the lease counts as lost, unless it is renewed before.
    end: watch::Receiver<Instant>,
    task: AbortHandle,
}

impl Lease {
    pub(crate) async fn grant(client: &Client, ttl: Duration) -> Result<Self, Error> {
        let ttl_ms = u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX);
        // Its time begins when it is granted, which is not before this.
        let begun = Instant::now();
        let id = client.command(Command::GrantLease { ttl_ms }, count).await?;
        let (sender, end) = watch::channel(end_after(begun, ttl));
        let task = tokio::spawn(renew(client.clone(), id, ttl, begun, sender)).abort_handle();
        Ok(Self(Arc::new(Inner { client: client.clone(), id, end, task })))
    }

    /// The id, by which other programs know the lease.
    #[must_use]
    pub fn id(&self) -> u64 {
        self.0.id
    }

    /// Whether the lease may have ended: the client could not renew it in time. Right also in a program that was frozen, or that has not let the
    /// client run.
    #[must_use]
    pub fn is_lost(&self) -> bool {
        Instant::now() >= *self.0.end.borrow()
    }

    /// Waits until the lease may have ended. That is a tenth of its TTL before another program could notice.
    pub async fn lost(&self) {
        let mut end = self.0.end.clone();
        while !self.is_lost() {
            let at = *end.borrow_and_update();
            if let Ok(Err(_)) = timeout_at(at, end.changed()).await {
                // Nothing renews it any more.
                sleep_until(at).await;
            }
        }
    }
}

impl Drop for Inner {
    fn drop(&mut self) {
        self.task.abort();
        let (client, lease) = (self.client.clone(), self.id);
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            // Otherwise it ends with its TTL.
            runtime.spawn(async move { drop(client.command(Command::DropLease { lease }, count).await) });
        }
    }
}

/// When a lease counts as lost that was renewed at this time.
fn end_after(renewed: Instant, ttl: Duration) -> Instant {
    renewed + ttl - ttl / MARGIN_PART
}

/// Renews the lease until it is lost.
async fn renew(client: Client, lease: u64, ttl: Duration, begun: Instant, lost_at: watch::Sender<Instant>) {
    let mut renewed = begun;
    let mut next = renewed + ttl / RENEWAL_PART;
    loop {
        let end = end_after(renewed, ttl);
        sleep_until(next.min(end)).await;
        let sent = Instant::now();
        if sent >= end {
            break;
        }
        let renewal = client.command(Command::RenewLease { lease }, done);
        match timeout_at(end, renewal).await {
            Ok(Ok(())) => {
                renewed = sent;
                lost_at.send_replace(end_after(renewed, ttl));
                next = renewed + ttl / RENEWAL_PART;
            }
            // It has ended, or the user has lost his login.
            Ok(Err(error)) if matches!(error.kind(), ErrorKind::Invalid | ErrorKind::Denied) => {
                tracing::warn!(lease, %error, "a lease has ended");
                lost_at.send_replace(Instant::now());
                break;
            }
            Ok(Err(_)) | Err(_) => next = Instant::now() + PAUSE,
        }
    }
}

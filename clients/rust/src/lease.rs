//! Leases: keys that end with this program.

use std::future::{Future, pending, poll_fn};
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use tokio::sync::watch;
use tokio::task::AbortHandle;
use tokio::time::{Instant, sleep_until, timeout_at};
use vaylix_proto::{Code, Command};

use crate::client::{Client, count, done};
use crate::error::{Error, ErrorKind};
use crate::generation::Generation;
use crate::lane::Terms;

/// The lease is renewed when this part of its TTL has passed: 1/3.
pub(crate) const RENEWAL_PART: u32 = 3;

/// From this part of the TTL on, 1/2, a renewal also takes the connection for writes.
const SPARE_PART: u32 = 2;

/// The lease counts as lost when this part of its TTL is left: 1/10. The program has that time to stop.
const MARGIN_PART: u32 = 10;

/// A renewal waits for a silent server for this part of the TTL, 1/8, so that it can try four of them.
const PATIENCE_PART: u32 = 8;
const PATIENCE_MIN: Duration = Duration::from_millis(250);

/// How often a lease is granted again because the answer has come late.
const GRANTS_MAX: usize = 5;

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
    /// Another cluster may have a lease of the same id.
    generation: Generation,
    /// From then on the lease counts as lost, unless it is renewed before.
    end: watch::Receiver<Instant>,
    task: AbortHandle,
}

impl Lease {
    /// A lease that is not lost yet.
    pub(crate) async fn grant(client: &Client, ttl: Duration) -> Result<Self, Error> {
        let ttl_ms = u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX);
        for left in (0..GRANTS_MAX).rev() {
            // Its time begins when it is granted, which is not before this.
            let (begun, generation) = (Instant::now(), client.members().generation());
            let id = client.command(Command::GrantLease { ttl_ms }, count).await?;
            let (sender, end) = watch::channel(end_after(begun, ttl));
            let renewals = renew(client.at_leader(), id, generation, ttl, begun, sender);
            let task = tokio::spawn(renewals).abort_handle();
            let lease = Self(Arc::new(Inner { client: client.clone(), id, generation, end, task }));
            // After a late answer, too little time may be left for a renewal.
            if (begun.elapsed() < ttl / RENEWAL_PART || left == 0) && !lease.is_lost() {
                return Ok(lease);
            }
        }
        Err(Error::timed_out(false))
    }

    /// The id, by which other programs know the lease.
    #[must_use]
    pub fn id(&self) -> u64 {
        self.0.id
    }

    /// The terms of a request that names this lease, or the token of its lock.
    pub(crate) fn terms(&self) -> Terms {
        self.0.terms()
    }

    /// Whether there are clones.
    pub(crate) fn is_shared(&self) -> bool {
        Arc::strong_count(&self.0) > 1
    }

    /// Whether the lease may have ended: the client could not renew it in time, or its servers have become
    /// another cluster. Right also in a program that was frozen, or that has not let the client run.
    #[must_use]
    pub fn is_lost(&self) -> bool {
        Instant::now() >= *self.0.end.borrow() || self.0.client.members().generation() != self.0.generation
    }

    /// Waits until the lease may have ended. That is a tenth of its TTL before another program could notice.
    pub async fn lost(&self) {
        let mut end = self.0.end.clone();
        let expiry = async {
            while !self.is_lost() {
                let at = *end.borrow_and_update();
                if let Ok(Err(_)) = timeout_at(at, end.changed()).await {
                    // Nothing renews it any more.
                    sleep_until(at).await;
                }
            }
        };
        unless(self.0.client.members().end_of(self.0.generation), expiry).await;
    }
}

impl Inner {
    fn terms(&self) -> Terms {
        Terms { generation: Some(self.generation), patience: None }
    }
}

impl Drop for Inner {
    fn drop(&mut self) {
        self.task.abort();
        self.client.send_detached(Command::DropLease { lease: self.id }, self.terms());
    }
}

/// Does `work`, unless `end` comes first.
pub(crate) async fn unless<F: Future>(end: impl Future<Output = ()>, work: F) -> Option<F::Output> {
    let (mut end, mut work) = (pin!(end), pin!(work));
    poll_fn(|cx| {
        if end.as_mut().poll(cx).is_ready() { Poll::Ready(None) } else { work.as_mut().poll(cx).map(Some) }
    })
    .await
}

/// When a lease counts as lost that was renewed at this time.
fn end_after(renewed: Instant, ttl: Duration) -> Instant {
    renewed + ttl - ttl / MARGIN_PART
}

/// Renews the lease until it is lost.
async fn renew(
    client: Client,
    lease: u64,
    generation: Generation,
    ttl: Duration,
    begun: Instant,
    lost_at: watch::Sender<Instant>,
) {
    let terms =
        Terms { generation: Some(generation), patience: Some((ttl / PATIENCE_PART).max(PATIENCE_MIN)) };
    let mut renewed = begun;
    let mut next = renewed + ttl / RENEWAL_PART;
    loop {
        let end = end_after(renewed, ttl);
        sleep_until(next.min(end)).await;
        let sent = Instant::now();
        if sent >= end {
            break;
        }
        let renewal = renew_once(&client, lease, terms, renewed + ttl / SPARE_PART);
        match timeout_at(end, renewal).await {
            // A lease that has counted as lost stays so.
            Ok(Ok(())) if Instant::now() < end => {
                renewed = sent;
                lost_at.send_replace(end_after(renewed, ttl));
                next = renewed + ttl / RENEWAL_PART;
            }
            // It has ended, or may have ended with its user.
            Ok(Err(error))
                if error.code() == Code::LeaseNotFound.code() || error.kind() == ErrorKind::Denied =>
            {
                tracing::warn!(lease, %error, "a lease was lost");
                lost_at.send_replace(Instant::now());
                break;
            }
            Ok(_) | Err(_) => next = Instant::now() + PAUSE,
        }
    }
}

/// Sends a renewal. From `spare_at` on it sends one on the connection for writes too, which has granted the lease: a
/// full server may refuse a further connection.
async fn renew_once(client: &Client, lease: u64, terms: Terms, spare_at: Instant) -> Result<(), Error> {
    let send = async |client: &Client| client.command(Command::RenewLease { lease }, done).on(terms).await;
    let is_late = Instant::now() >= spare_at;
    let mut usual = pin!(async {
        match send(client).await {
            Err(_) if is_late => pending().await,
            answer => answer,
        }
    });
    let mut spare = pin!(async {
        sleep_until(spare_at).await;
        send(&client.without_own_renewals()).await
    });
    poll_fn(|cx| match usual.as_mut().poll(cx) {
        Poll::Pending => spare.as_mut().poll(cx),
        ready => ready,
    })
    .await
}

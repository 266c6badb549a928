//! Locks: one program at a time, also when programs freeze.

use std::future::{Future, IntoFuture, poll_fn};
use std::pin::{Pin, pin};
use std::task::Poll;
use std::time::Duration;

use tokio::time::timeout;
use vaylix_proto::{Command, Compare, Operand, Relation, Reply, Text};

use crate::client::Client;
use crate::entry::number;
use crate::error::Error;
use crate::lease::Lease;
use crate::txn::When;
use crate::value::Value;
use crate::watch::{Event, Watch};

/// The TTL of a lock's lease, unless the program sets another one.
const TTL: Duration = Duration::from_secs(10);

/// A program that waits for a lock asks again in this time, even if its watch has told it nothing.
const ASK_EVERY: Duration = Duration::from_secs(5);

/// Takes a lock when it is awaited, and waits for its turn.
#[derive(Debug)]
#[must_use = "the lock is taken when this is awaited"]
pub struct Locking {
    client: Client,
    key: Text,
    value: Value,
    ttl: Duration,
}

/// A lock that this program has. It is given back when this is dropped, and passes to the next one when the program dies or freezes.
///
/// A program that froze may go on without knowing that the lock has passed to another one. So let the database check it: a write with
/// [`is_held`](Self::is_held) as its condition fails then. For anything outside of the database, pass the [`token`](Self::token) on and
/// have the other side refuse smaller ones.
///
/// ```no_run
/// use vaylix_client::key;
///
/// # async fn example(db: vaylix_client::Client) -> Result<(), vaylix_client::Error> {
/// let lock = db.lock("jobs/report").await?;
/// let report = db.txn().when(lock.is_held()).then(key("report/latest").set("done")).await?;
/// assert!(report.succeeded(), "the lock has passed to another program");
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct Lock {
    client: Client,
    key: Text,
    token: u64,
    lease: Lease,
}

impl Locking {
    pub(crate) fn new(client: &Client, key: Text) -> Self {
        Self { client: client.clone(), key, value: Value::default(), ttl: TTL }
    }

    /// The value of the key while this program has the lock: for an election, the address of the leader.
    pub fn value(mut self, value: impl Into<Value>) -> Self {
        self.value = value.into();
        self
    }

    /// How long the lock stays with a program that has died; 10 seconds by default. A shorter time passes it on earlier, and is more easily lost
    /// when the network or the program is slow.
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.ttl = ttl;
        self
    }

    async fn take(self) -> Result<Lock, Error> {
        let Self { client, key, value, ttl } = self;
        loop {
            let lease = Lease::grant(&client, ttl).await?;
            let mut watch = client.watch_matching(&key);
            while !lease.is_lost() {
                let command =
                    Command::Lock { key: key.clone(), lease: lease.id(), value: value.clone().into_bytes() };
                if let Some(token) = client.command(command, token).await? {
                    return Ok(Lock { client, key, token, lease });
                }
                let turn = timeout(ASK_EVERY, passes_to(&mut watch, lease.id()));
                if let Some(Ok(passed)) = until_lost(&lease, turn).await {
                    passed?;
                }
            }
        }
    }
}

/// Does `work` as long as the lease is held.
async fn until_lost<F: Future>(lease: &Lease, work: F) -> Option<F::Output> {
    let (mut lost, mut work) = (pin!(lease.lost()), pin!(work));
    poll_fn(|cx| {
        // First: a program that was frozen must not take another step. Its timers may ring later than this.
        if lease.is_lost() || lost.as_mut().poll(cx).is_ready() {
            return Poll::Ready(None);
        }
        work.as_mut().poll(cx).map(Some)
    })
    .await
}

/// Waits until the lock belongs to this lease.
async fn passes_to(watch: &mut Watch, lease: u64) -> Result<(), Error> {
    loop {
        match watch.next().await? {
            Event::Present(entry) if entry.lease() == Some(lease) => return Ok(()),
            Event::Changed(change) if change.entry.as_ref().and_then(crate::Entry::lease) == Some(lease) => {
                return Ok(());
            }
            Event::Reset(_) => return Ok(()),
            _ => {}
        }
    }
}

/// The token; none while another program has the lock.
fn token(reply: Reply) -> Result<Option<u64>, Error> {
    let Reply::Entries(entries) = reply else { return Err(Error::unexpected()) };
    let [entry] = entries.as_slice() else { return Err(Error::unexpected()) };
    match &*entry.name {
        "token" => number(Some(&entry.value)).map(Some).ok_or_else(Error::unexpected),
        _ => Ok(None),
    }
}

impl IntoFuture for Locking {
    type Output = Result<Lock, Error>;
    type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + Send>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.take())
    }
}

impl Lock {
    /// A number that rises each time the lock passes on.
    #[must_use]
    pub fn token(&self) -> u64 {
        self.token
    }

    /// The lease of the lock. Other keys can end with it, too.
    #[must_use]
    pub fn lease(&self) -> &Lease {
        &self.lease
    }

    /// The condition of a [transaction](crate::Txn) that the lock is still this program's.
    pub fn is_held(&self) -> When {
        let operand = Operand::Lock(self.token);
        When::from(Compare { key: self.key.clone(), relation: Relation::Equal, operand })
    }

    /// Waits until the lock may pass to another program. The program has a tenth of the TTL to stop its work.
    pub async fn lost(&self) {
        self.lease.lost().await;
    }

    /// Does `work` as long as the lock is held. `None`: the lock may be lost, and the work was dropped before another program could begin.
    pub async fn during<F: Future>(&self, work: F) -> Option<F::Output> {
        until_lost(&self.lease, work).await
    }

    /// Gives the lock back and waits until that is done.
    ///
    /// # Errors
    /// As every call. The lock passes on with its TTL then.
    pub async fn release(self) -> Result<(), Error> {
        let command = Command::Unlock { key: self.key.clone(), lease: self.lease.id() };
        self.client.command(command, crate::client::flag).await.map(drop)
    }
}

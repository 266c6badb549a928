//! Writing a value, with options and conditions.

use std::future::IntoFuture;
use std::time::Duration;

use vaylix_proto::{Command, Condition, Expiration, Reply, SetOptions, Text};

use crate::call::Call;
use crate::client::{Client, done, flag, value};
use crate::error::Error;
use crate::lane::Terms;
use crate::lease::Lease;
use crate::value::Value;

/// A write to one key. It happens when it is awaited.
///
/// With a condition it returns whether the value was written; [`returning_previous`](Set::returning_previous) makes it return the
/// value before.
///
/// ```no_run
/// # use std::time::Duration;
/// # async fn example(db: vaylix_client::Client) -> Result<(), vaylix_client::Error> {
/// db.set("session/42", "Ann").ttl(Duration::from_secs(1800)).await?;
/// let is_new = db.set("user/ann", "{}").if_absent().await?;
/// let before = db.set("app/mode", "read-only").returning_previous().await?;
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
#[must_use = "the value is not written unless this is awaited"]
pub struct Set<T = ()> {
    client: Client,
    key: Text,
    value: Value,
    options: SetOptions,
    if_revision: Option<u64>,
    lease: Option<(u64, Terms)>,
    read: fn(Reply) -> Result<T, Error>,
}

impl Set {
    pub(crate) fn new(client: &Client, key: Text, value: Value) -> Self {
        let options = SetOptions::default();
        Self { client: client.clone(), key, value, options, if_revision: None, lease: None, read: done }
    }

    /// Writes only if there is no such key.
    pub fn if_absent(mut self) -> Set<bool> {
        self.options.condition = Condition::IfMissing;
        self.reading(flag)
    }

    /// Writes only if the key exists.
    pub fn if_present(mut self) -> Set<bool> {
        self.options.condition = Condition::IfPresent;
        self.reading(flag)
    }

    /// Writes only if the key was last modified at this [revision](crate::Entry::revision): nothing has happened to it since
    /// the caller read it. 0: only if there is no such key.
    pub fn if_revision(mut self, revision: u64) -> Set<bool> {
        self.if_revision = Some(revision);
        self.reading(flag)
    }

    /// Writes only if the key has this [version](crate::Entry::version). A key that was deleted and created again can have it
    /// too: [`if_revision`](Set::if_revision) tells them apart.
    pub fn if_version(mut self, version: u64) -> Set<bool> {
        self.options.if_version = Some(version);
        self.reading(flag)
    }
}

impl<T> Set<T> {
    /// The key expires after this time. Without it, the key does not expire, also if it would have before.
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.options.expiration = Some(expiration(ttl));
        self
    }

    /// The key ends with this lease. It can have no TTL then, and no condition on its revision.
    pub fn lease(mut self, lease: &Lease) -> Self {
        self.lease = Some((lease.id(), lease.terms()));
        self
    }

    /// The key expires when it would have without this write.
    pub fn keep_ttl(mut self) -> Self {
        self.options.keep_ttl = true;
        self
    }

    /// Returns the value that the key had before, also if a condition prevents the write.
    pub fn returning_previous(mut self) -> Set<Option<Value>> {
        self.options.return_previous = true;
        self.reading(value)
    }

    fn reading<U>(self, read: fn(Reply) -> Result<U, Error>) -> Set<U> {
        let Self { client, key, value, options, if_revision, lease, read: _ } = self;
        Set { client, key, value, options, if_revision, lease, read }
    }
}

impl<T> IntoFuture for Set<T> {
    type Output = Result<T, Error>;
    type IntoFuture = Call<T>;

    fn into_future(self) -> Call<T> {
        let Self { client, key, value, options, if_revision, lease, read } = self;
        let value = value.into_bytes();
        let command = match (if_revision, lease) {
            (Some(_), Some(_)) => Err(Error::invalid("a lease cannot be combined with a revision condition")),
            (None, Some(_)) if options.expiration.is_some() || options.keep_ttl => {
                Err(Error::invalid("a key cannot have both a lease and a TTL"))
            }
            (Some(revision), None) => Ok(Command::SetIf { key, revision, value, options }),
            (None, Some((lease, _))) => Ok(Command::SetLease { key, lease, value, options }),
            (None, None) => Ok(Command::Set { key, value, options }),
        };
        Call::new(&client, command, read).on(lease.map(|(_, terms)| terms).unwrap_or_default())
    }
}

/// Whole milliseconds, and at least one: 0 would end the key at once.
pub(crate) fn expiration(ttl: Duration) -> Expiration {
    Expiration::Millis(u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX).max(1))
}

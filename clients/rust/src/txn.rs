//! Transactions: several steps at once, if certain conditions hold.

use std::future::IntoFuture;
use std::time::Duration;

use vaylix_proto::{Command, Compare, Operand, Relation, Reply, SetOptions, Text};

use crate::call::Call;
use crate::client::{Client, text};
use crate::error::Error;
use crate::generation::Generation;
use crate::lane::Terms;
use crate::lease::Lease;
use crate::set::expiration;
use crate::value::Value;

/// A transaction. It happens when it is awaited: all its steps at one time, or none.
///
/// If all conditions hold, the steps of [`then`](Txn::then) are executed, otherwise those of [`otherwise`](Txn::otherwise). A step
/// that fails, such as counting with a text, undoes the others. There may be 1,024 conditions and steps.
///
/// ```no_run
/// use vaylix_client::key;
///
/// # async fn example(db: vaylix_client::Client) -> Result<(), vaylix_client::Error> {
/// let order = db
///     .txn()
///     .when(key("stock/7").value_is(4))
///     .when(key("order/17").is_absent())
///     .then(key("stock/7").set(3))
///     .then(key("order/17").set("open"))
///     .otherwise(key("stock/7").get())
///     .await?;
/// if !order.succeeded() {
///     println!("there are {:?} now", order.value(0));
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
#[must_use = "transactions do nothing unless they are awaited"]
pub struct Txn {
    client: Client,
    compares: Vec<Compare>,
    then: Vec<Command>,
    otherwise: Vec<Command>,
    /// The generation of the tokens in its conditions.
    generation: Option<Generation>,
}

/// A condition of a transaction, made by [`key`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct When(Compare, Option<Generation>);

impl When {
    /// The same condition, about the token of a lock with this lease.
    pub(crate) fn of(self, lease: &Lease) -> Self {
        Self(self.0, lease.terms().generation)
    }
}

/// A step of a transaction, made by [`key`]. Every [`Command`] that reads or changes keys is one, too.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Step(Command);

impl From<Command> for Step {
    fn from(command: Command) -> Self {
        Self(command)
    }
}

impl From<Compare> for When {
    fn from(compare: Compare) -> Self {
        Self(compare, None)
    }
}

/// A key, for the conditions and steps of a [transaction](Txn).
pub fn key(key: impl AsRef<str>) -> Key {
    Key(text(key))
}

/// See [`key`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Key(Text);

impl Key {
    /// The key exists.
    #[must_use]
    pub fn exists(&self) -> When {
        self.when(Operand::Exists(true))
    }

    /// There is no such key.
    #[must_use]
    pub fn is_absent(&self) -> When {
        self.when(Operand::Exists(false))
    }

    /// The key has this value.
    #[must_use]
    pub fn value_is(&self, value: impl Into<Value>) -> When {
        self.when(Operand::Value(value.into().into_bytes()))
    }

    /// The key was last modified at this [revision](crate::Entry::revision). 0: there is no such key.
    #[must_use]
    pub fn revision_is(&self, revision: u64) -> When {
        self.when(Operand::Modified(revision))
    }

    /// The key has this [version](crate::Entry::version). 0: there is no such key.
    #[must_use]
    pub fn version_is(&self, version: u64) -> When {
        self.when(Operand::Version(version))
    }

    fn when(&self, operand: Operand) -> When {
        Compare { key: self.0.clone(), relation: Relation::Equal, operand }.into()
    }

    /// Reads the value.
    #[must_use]
    pub fn get(&self) -> Step {
        Step(Command::Get { key: self.0.clone() })
    }

    /// Writes a value.
    #[must_use]
    pub fn set(&self, value: impl Into<Value>) -> Step {
        let value = value.into().into_bytes();
        Step(Command::Set { key: self.0.clone(), value, options: SetOptions::default() })
    }

    /// Writes a value that expires after this time.
    #[must_use]
    pub fn set_with_ttl(&self, value: impl Into<Value>, ttl: Duration) -> Step {
        let options = SetOptions { expiration: Some(expiration(ttl)), ..SetOptions::default() };
        Step(Command::Set { key: self.0.clone(), value: value.into().into_bytes(), options })
    }

    /// Deletes the key.
    #[must_use]
    pub fn delete(&self) -> Step {
        Step(Command::Del { keys: vec![self.0.clone()] })
    }

    /// Adds one to the number in the key.
    #[must_use]
    pub fn increment(&self) -> Step {
        Step(Command::Incr { key: self.0.clone() })
    }

    /// Subtracts one from the number in the key.
    #[must_use]
    pub fn decrement(&self) -> Step {
        Step(Command::Decr { key: self.0.clone() })
    }
}

impl Txn {
    pub(crate) fn new(client: &Client) -> Self {
        Self {
            client: client.clone(),
            compares: Vec::new(),
            then: Vec::new(),
            otherwise: Vec::new(),
            generation: None,
        }
    }

    /// Adds a condition.
    pub fn when(mut self, condition: impl Into<When>) -> Self {
        let When(compare, generation) = condition.into();
        self.compares.push(compare);
        self.generation = self.generation.into_iter().chain(generation).reduce(Generation::and);
        self
    }

    /// Adds a step for the case that all conditions hold.
    pub fn then(mut self, step: impl Into<Step>) -> Self {
        self.then.push(step.into().0);
        self
    }

    /// Adds a step for the case that a condition does not hold.
    pub fn otherwise(mut self, step: impl Into<Step>) -> Self {
        self.otherwise.push(step.into().0);
        self
    }

    pub(crate) fn into_command(self) -> Command {
        Command::Txn { compares: self.compares, then: self.then, otherwise: self.otherwise }
    }
}

impl IntoFuture for Txn {
    type Output = Result<TxnResult, Error>;
    type IntoFuture = Call<TxnResult>;

    fn into_future(self) -> Call<TxnResult> {
        let (client, terms) = (self.client.clone(), Terms { generation: self.generation, patience: None });
        client.command(self.into_command(), TxnResult::read).on(terms)
    }
}

/// What a transaction did.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TxnResult {
    succeeded: bool,
    results: Vec<Reply>,
}

impl TxnResult {
    pub(crate) fn read(reply: Reply) -> Result<Self, Error> {
        let Reply::Exec(mut results) = reply else { return Err(Error::unexpected()) };
        match results.first() {
            Some(&Reply::Bool(succeeded)) => {
                results.remove(0);
                Ok(Self { succeeded, results })
            }
            _ => Err(Error::unexpected()),
        }
    }

    /// Whether all conditions held, so that the steps of [`then`](Txn::then) were executed.
    #[must_use]
    pub fn succeeded(&self) -> bool {
        self.succeeded
    }

    /// The value that a step has returned; steps are counted from 0. None if there was no such key, or the step returns no value.
    #[must_use]
    pub fn value(&self, step: usize) -> Option<Value> {
        match self.results.get(step) {
            Some(Reply::Value(value)) => Some(Value::received(value)),
            _ => None,
        }
    }

    /// The sum that a step has counted to, or the number of keys that it has deleted.
    #[must_use]
    pub fn number(&self, step: usize) -> Option<i64> {
        match self.results.get(step) {
            Some(Reply::Integer(number)) => Some(*number),
            Some(Reply::Count(count)) => i64::try_from(*count).ok(),
            _ => None,
        }
    }

    /// The replies of all executed steps, as the protocol has them.
    #[must_use]
    pub fn replies(&self) -> &[Reply] {
        &self.results
    }
}

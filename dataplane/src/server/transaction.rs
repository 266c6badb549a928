//! The open transaction of a session: what is queued between MULTI and EXEC.

use std::time::Instant;

use vaylix_gateway::{Identity, Queued, errors};
use vaylix_proto::{Code, ErrorReply};

use super::limits::TRANSACTION_BYTES_MAX;
use super::room::Taken;

/// The queue would hold more request bytes than a transaction may.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TooLarge;

/// Commands waiting for EXEC.
///
/// As soon as a command is refused, the transaction is aborted: EXEC answers with that refusal and executes nothing.
/// Commands in between are checked and answered as in any transaction, but not kept.
#[derive(Debug)]
pub(crate) struct Transaction<C = Queued> {
    opened_at: Instant,
    /// The user who opened it.
    owner: Option<Identity>,
    commands: Vec<C>,
    /// Commands that were accepted, whether or not they are kept.
    accepted: usize,
    bytes: usize,
    /// Those bytes, of the room of its user.
    pub(crate) room: Taken,
    aborted: Option<Aborted>,
}

/// The first refusal in a transaction.
#[derive(Debug)]
struct Aborted {
    /// The answer to EXEC.
    answer: ErrorReply,
    /// Whether the session had lost its login.
    lost_login: bool,
}

impl<C> Transaction<C> {
    /// The empty transaction after MULTI.
    pub(crate) fn open(now: Instant, owner: Option<Identity>) -> Self {
        Self {
            opened_at: now,
            owner,
            commands: Vec::new(),
            accepted: 0,
            bytes: 0,
            room: Taken::default(),
            aborted: None,
        }
    }

    /// The state of the transaction, for authorization.
    pub(crate) fn state(&self, now: Instant) -> vaylix_gateway::Transaction {
        vaylix_gateway::Transaction::Open {
            queued: self.accepted,
            age: now.saturating_duration_since(self.opened_at),
        }
    }

    /// The user who opened it.
    pub(crate) fn owner(&self) -> Option<&Identity> {
        self.owner.as_ref()
    }

    /// Reserves space for a command whose request payload has `bytes` bytes.
    ///
    /// # Errors
    /// [`TooLarge`]; the queue stays as it is.
    pub(crate) fn reserve(&mut self, bytes: usize) -> Result<(), TooLarge> {
        let total = self.bytes.saturating_add(bytes);
        if total > TRANSACTION_BYTES_MAX {
            return Err(TooLarge);
        }
        self.bytes = total;
        Ok(())
    }

    /// Queues a command for which space is reserved.
    pub(crate) fn push(&mut self, command: C) {
        self.accepted += 1;
        if self.aborted.is_none() {
            self.commands.push(command);
        }
    }

    /// Aborts the transaction because a command was refused. Only the first refusal counts.
    pub(crate) fn abort(&mut self, command: Option<&str>, refusal: &ErrorReply) {
        if self.aborted.is_none() {
            self.aborted = Some(Aborted {
                answer: errors::transaction_aborted(self.accepted + 1, command, refusal),
                lost_login: refusal.known_code() == Some(Code::AuthenticationRequired),
            });
            self.commands = Vec::new();
            self.room.release();
        }
    }

    /// Whether no command has been queued yet.
    pub(crate) fn is_empty(&self) -> bool {
        self.accepted == 0
    }

    /// The answer to EXEC, if the transaction is aborted.
    pub(crate) fn refusal(&self) -> Option<&ErrorReply> {
        self.aborted.as_ref().map(|aborted| &aborted.answer)
    }

    /// Whether it is aborted because the session had lost its login.
    pub(crate) fn has_lost_login(&self) -> bool {
        self.aborted.as_ref().is_some_and(|aborted| aborted.lost_login)
    }

    /// The queued commands in order.
    pub(crate) fn into_commands(self) -> Vec<C> {
        self.commands
    }
}

#[cfg(test)]
mod tests {
    use super::{TRANSACTION_BYTES_MAX, TooLarge, Transaction};
    use std::time::{Duration, Instant};
    use vaylix_proto::{Code, ErrorReply};

    fn queued<C>(transaction: &Transaction<C>, now: Instant) -> (usize, Duration) {
        let vaylix_gateway::Transaction::Open { queued, age } = transaction.state(now) else {
            panic!("an open transaction is open")
        };
        (queued, age)
    }

    #[test]
    fn it_knows_its_age_and_length_and_keeps_the_order() {
        let start = Instant::now();
        let mut transaction = Transaction::open(start, None);
        for command in ['a', 'b'] {
            transaction.reserve(1).unwrap();
            transaction.push(command);
        }
        let now = start + Duration::from_secs(3);
        assert_eq!(queued(&transaction, now), (2, Duration::from_secs(3)));
        assert!(transaction.refusal().is_none());
        assert_eq!(transaction.into_commands(), ['a', 'b']);
    }

    #[test]
    fn its_bytes_are_bounded_and_a_refusal_changes_nothing() {
        let mut transaction = Transaction::open(Instant::now(), None);
        transaction.push(());
        transaction.reserve(TRANSACTION_BYTES_MAX - 1).unwrap();
        assert_eq!(transaction.reserve(2), Err(TooLarge));
        assert_eq!(transaction.reserve(1), Ok(()));
        assert_eq!(transaction.reserve(1), Err(TooLarge));
        assert_eq!(transaction.into_commands().len(), 1);
    }

    #[test]
    fn the_first_refusal_empties_it_and_later_commands_are_only_counted() {
        let start = Instant::now();
        let mut transaction = Transaction::open(start, None);
        transaction.push('a');
        transaction.abort(Some("SET"), &ErrorReply::new(Code::PermissionDenied, "permission denied"));
        transaction.push('b');
        transaction.abort(None, &ErrorReply::new(Code::QuotaExceeded, "another"));
        let refusal = transaction.refusal().unwrap();
        assert_eq!(refusal.code, "SRV-100");
        assert_eq!(
            refusal.message,
            "transaction aborted, nothing was executed: command 2 (SET) was refused with SRV-017: permission denied"
        );
        assert_eq!(queued(&transaction, start).0, 2);
        assert!(transaction.into_commands().is_empty());
    }
}

//! Latencies of requests, by a short closed list of request classes.

use std::time::Duration;

use vaylix_engine::histogram::{DurationHistogram, SharedDurationHistogram};
use vaylix_proto::Opcode;
use vaylix_proto::table::{Class, Rules};

/// The class of a request. Metrics have a label with its name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestClass {
    /// Reads keys.
    Read,
    /// Changes keys.
    Write,
    /// Opens, executes or discards a transaction.
    Transaction,
    /// AUTH, PING and WHOAMI.
    Session,
    /// Everything else: users, cluster, backups, metrics, operations of the control plane.
    Admin,
    /// Refused before its command was examined: over the rate limit, or not decodable.
    Refused,
}

impl RequestClass {
    /// Every class, in the order of declaration.
    pub const ALL: [Self; 6] =
        [Self::Read, Self::Write, Self::Transaction, Self::Session, Self::Admin, Self::Refused];

    /// The value of the label in metrics.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Read => "read",
            Self::Write => "write",
            Self::Transaction => "transaction",
            Self::Session => "session",
            Self::Admin => "admin",
            Self::Refused => "refused",
        }
    }

    /// The class of a command. Each request needs it twice, and a table is cheaper than the command's rules.
    pub(crate) const fn of_opcode(opcode: Opcode) -> Self {
        const BY_OPCODE: &[RequestClass; 256] = &{
            let mut classes = [RequestClass::Refused; 256];
            let mut at = 0;
            while at < Opcode::ALL.len() {
                let opcode = Opcode::ALL[at];
                classes[opcode as usize] = RequestClass::of(&opcode.rules());
                at += 1;
            }
            classes
        };
        BY_OPCODE[opcode as usize]
    }

    /// The class of the requests with these rules.
    #[must_use]
    pub const fn of(rules: &Rules) -> Self {
        match rules.class {
            Class::Read => Self::Read,
            Class::Write => Self::Write,
            Class::Transaction => Self::Transaction,
            Class::Session => Self::Session,
            Class::Admin => Self::Admin,
        }
    }
}

/// How long the requests of one class took.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RequestTimes {
    /// Each request counts in exactly one class.
    pub class: RequestClass,
    /// Time from the start of a request until its answer was known. Requests that needed no waiting count as zero.
    pub durations: DurationHistogram,
}

/// How long the requests of every class took.
#[derive(Debug, Default)]
pub struct Latencies {
    all: [SharedDurationHistogram; RequestClass::ALL.len()],
    /// The requests that were refused or failed. `all` counts them too.
    failed: [SharedDurationHistogram; RequestClass::ALL.len()],
}

impl Latencies {
    pub(crate) fn count(&self, class: RequestClass, latency: Duration, is_done: bool) {
        self.all[class as usize].count(latency);
        if !is_done {
            self.failed[class as usize].count(latency);
        }
    }

    /// The requests of one class that were neither refused nor failed.
    pub fn done(&self, class: RequestClass) -> DurationHistogram {
        self.of(class).since(&self.failed[class as usize].get())
    }

    pub(crate) fn of(&self, class: RequestClass) -> DurationHistogram {
        self.all[class as usize].get()
    }

    pub fn get(&self) -> Vec<RequestTimes> {
        RequestClass::ALL.into_iter().map(|class| RequestTimes { class, durations: self.of(class) }).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_class_is_counted_by_itself() {
        let latencies = Latencies::default();
        for (at, class) in RequestClass::ALL.into_iter().enumerate() {
            (0..=at).for_each(|_| latencies.count(class, Duration::from_millis(1), true));
            latencies.count(class, Duration::from_millis(1), false);
        }
        let counted: Vec<_> =
            latencies.get().iter().map(|times| (times.class, times.durations.len())).collect();
        let expected: Vec<_> = RequestClass::ALL.into_iter().zip(2..).collect();
        assert_eq!(counted, expected, "refused ones too");
        assert_eq!(latencies.done(RequestClass::Write).len(), 2);
    }

    #[test]
    fn opcodes_are_classed_by_what_they_do() {
        for (opcode, class) in [
            (Opcode::Get, RequestClass::Read),
            (Opcode::GetDel, RequestClass::Write),
            (Opcode::Exec, RequestClass::Transaction),
            (Opcode::Auth, RequestClass::Session),
            (Opcode::CreateUser, RequestClass::Admin),
            (Opcode::Restore, RequestClass::Admin),
        ] {
            assert_eq!(RequestClass::of_opcode(opcode), class, "{}", opcode.name());
        }
    }
}

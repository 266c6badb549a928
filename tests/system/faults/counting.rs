//! A client that increments one counter in long pipelines. Its increments keep their order, and happen once.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use vaylix_proto::code::Retry;
use vaylix_proto::{Code, Command, Reply};
use vaylix_testkit::wire::Connection;
use vaylix_testkit::{Cluster, wait};

use crate::trial::{TIMEOUT, call};

pub(crate) const KEY: &str = "pipeline:counter";

/// Increments that are sent before their answers are read, and the pause after each.
pub(crate) const BURST: u64 = 256;
const PAUSE: Duration = Duration::from_millis(2);

/// What a client has seen that increments one counter all the time, without waiting for answers.
#[derive(Default)]
struct Tally {
    acknowledged: AtomicU64,
    unknown: AtomicU64,
    denied: AtomicU64,
    /// The last value in an answer.
    last: AtomicU64,
    is_done: AtomicBool,
}

impl Tally {
    fn run(&self, addresses: &[SocketAddr], login: &Command) {
        for address in addresses.iter().cycle().take_while(|_| !self.is_done.load(Ordering::Relaxed)) {
            let Ok(mut connection) = Connection::open_within(*address, TIMEOUT) else { continue };
            let mut takes_writes = matches!(connection.call(login), Ok(Ok(_)));
            while takes_writes && !self.is_done.load(Ordering::Relaxed) {
                takes_writes = self.burst(&mut connection);
            }
        }
    }

    /// Returns whether the node still takes writes.
    fn burst(&self, connection: &mut Connection) -> bool {
        let increment = Command::Incr { key: KEY.into() };
        let mut sent = 0;
        while sent < BURST && !self.is_done.load(Ordering::Relaxed) {
            sent += 1;
            if connection.send(&increment).and_then(|()| connection.flush()).is_err() {
                break;
            }
            std::thread::sleep(PAUSE);
        }
        let mut takes_writes = true;
        for unanswered in (1..=sent).rev() {
            match connection.receive(&increment) {
                Ok(Ok(Reply::Integer(value))) => {
                    let value = u64::try_from(value).unwrap();
                    let before = self.last.swap(value, Ordering::Relaxed);
                    assert!(value > before, "the counter went from {before} to {value}");
                    self.acknowledged.fetch_add(1, Ordering::Relaxed);
                }
                Ok(Ok(other)) => panic!("INCR answered {other:?}"),
                Ok(Err(refusal)) if refusal.known_code() == Some(Code::PermissionDenied) => {
                    self.denied.fetch_add(1, Ordering::Relaxed);
                }
                Ok(Err(refusal)) => {
                    let is_unknown = refusal.known_code().unwrap().retry() == Retry::OutcomeUnknown;
                    self.unknown.fetch_add(is_unknown.into(), Ordering::Relaxed);
                    takes_writes = false;
                }
                Err(_lost) => {
                    self.unknown.fetch_add(unanswered, Ordering::Relaxed);
                    return false;
                }
            }
        }
        takes_writes
    }
}

/// Ends the client also when the test fails.
pub(crate) struct Counting(Arc<Tally>, Option<JoinHandle<()>>);

impl Drop for Counting {
    fn drop(&mut self) {
        self.0.is_done.store(true, Ordering::Relaxed);
    }
}

impl Counting {
    pub(crate) fn start(cluster: &Cluster, (user, password): (&str, &str)) -> Self {
        let login = Command::Auth { user: user.into(), password: password.into() };
        let tally = Arc::new(Tally::default());
        let addresses = cluster.addresses();
        Self(Arc::clone(&tally), Some(std::thread::spawn(move || tally.run(&addresses, &login))))
    }

    /// The number of increments that were refused for lack of permission.
    pub(crate) fn denied(&self) -> u64 {
        self.0.denied.load(Ordering::Relaxed)
    }

    /// Ends the client. The counter has each acknowledged increment, and none that was refused.
    pub(crate) fn finish_and_check(mut self, cluster: &Cluster) {
        let has_counted = || self.0.acknowledged.load(Ordering::Relaxed) > 0;
        wait::until("an increment is acknowledged", || has_counted().then_some(()));
        self.0.is_done.store(true, Ordering::Relaxed);
        self.1.take().unwrap().join().unwrap();
        let [acknowledged, unknown, last] =
            [&self.0.acknowledged, &self.0.unknown, &self.0.last].map(|count| count.load(Ordering::Relaxed));
        let value = counter(cluster);
        println!("  the counter is {value}: {acknowledged} increments acknowledged, {unknown} unknown");
        assert!((acknowledged.max(last)..=acknowledged + unknown).contains(&value));
    }
}

pub(crate) fn counter(cluster: &Cluster) -> u64 {
    match call(cluster, &Command::Get { key: KEY.into() }) {
        Reply::Value(digits) => std::str::from_utf8(&digits).unwrap().parse().unwrap(),
        other => panic!("the counter is {other:?}"),
    }
}

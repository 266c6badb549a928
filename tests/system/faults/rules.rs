//! An operator who changes the access rules throughout a test, so that writes in flight become stale.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use vaylix_proto::Command;
use vaylix_testkit::wire::Connection;
use vaylix_testkit::{Cluster, wait};

/// The pause after each change, and after each node that has refused one.
const PAUSE: Duration = Duration::from_millis(50);

/// After this time without a response, the operator tries the next node.
const RESPONSE_TIME_MAX: Duration = Duration::from_secs(5);

#[derive(Default)]
struct Operator {
    acknowledged: AtomicU64,
    is_done: AtomicBool,
}

impl Operator {
    fn run(&self, addresses: &[SocketAddr]) {
        let mut addresses = addresses.iter().cycle();
        let mut leader = None;
        for command in changes().iter().cycle() {
            if self.is_done.load(Ordering::Relaxed) {
                return;
            }
            let connect = || Connection::login_within(*addresses.next()?, RESPONSE_TIME_MAX).ok();
            leader = leader.or_else(connect).and_then(|connection| self.change(connection, command));
            std::thread::sleep(PAUSE);
        }
    }

    /// Returns the connection, unless its node takes no changes.
    fn change(&self, mut connection: Connection, command: &Command) -> Option<Connection> {
        match connection.call(command).ok()? {
            Ok(_) => _ = self.acknowledged.fetch_add(1, Ordering::Relaxed),
            Err(refusal) if ["SRV-005", "SRV-036", "SRV-037"].contains(&&*refusal.code) => return None,
            // The previous command has failed, so this one has nothing to change.
            Err(_) => {}
        }
        Some(connection)
    }
}

/// No user has this role, so the changes refuse no write.
fn changes() -> [Command; 2] {
    [Command::CreateRole { role: "unused".into() }, Command::DropRole { role: "unused".into() }]
}

/// The running operator. It also stops when the test fails.
pub(crate) struct RuleChanges {
    operator: Arc<Operator>,
    thread: Option<JoinHandle<()>>,
}

impl RuleChanges {
    pub(crate) fn start(cluster: &Cluster) -> Self {
        let operator = Arc::new(Operator::default());
        let running = Arc::clone(&operator);
        let addresses = cluster.addresses();
        let thread = std::thread::spawn(move || running.run(&addresses));
        Self { operator, thread: Some(thread) }
    }

    /// Ends the changes, and checks that some have happened.
    pub(crate) fn finish(mut self) {
        let acknowledged = || self.operator.acknowledged.load(Ordering::Relaxed);
        wait::until("the rules change", || (acknowledged() > 1).then_some(()));
        println!("  {} changes of the access rules", acknowledged());

        self.operator.is_done.store(true, Ordering::Relaxed);
        self.thread.take().unwrap().join().unwrap();
    }
}

impl Drop for RuleChanges {
    fn drop(&mut self) {
        self.operator.is_done.store(true, Ordering::Relaxed);
    }
}

//! What the tests of the control plane share.

use std::net::SocketAddr;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock, Mutex, PoisonError, Weak};
use std::time::Duration;

use tokio::time::timeout;
use tonic::Request;
pub(crate) use vaylix_testkit::control::{admin_address, call, call_as, call_with, log_in};
pub(crate) use vaylix_testkit::grpc::{channel, with_authorization};
use vaylix_testkit::process::{TIMEOUT, isolated};
use vaylix_testkit::timeouts::SLOW_ELECTIONS;
pub(crate) use vaylix_testkit::wire::DEFAULT_LOGIN as ADMIN;
use vaylix_testkit::{Cluster, Refusing, Server, http};

/// More than any test takes, on any machine.
const TEST_TIMEOUT: Duration = Duration::from_secs(10 * TIMEOUT.as_secs());

/// A cluster that replaces a failed leader within seconds. A pause of that length also causes an election.
pub(crate) fn cluster_with_failover() -> Cluster {
    Cluster::start(3, &[&SLOW_ELECTIONS[..], &["--metrics-bind", "127.0.0.1:0"]].concat())
}

/// Waits until the followers have caught up. Returns the leader.
pub(crate) fn caught_up_leader(cluster: &Cluster) -> usize {
    cluster.await_caught_up(TIMEOUT).unwrap();
    cluster.leader()
}

/// An address where no node listens, for members that are planned and never added.
pub(crate) fn unused_address() -> SocketAddr {
    static TAKEN: LazyLock<Refusing> = LazyLock::new(|| Refusing::start().unwrap());
    TAKEN.address()
}

/// Runs a test on a runtime of its own.
pub(crate) fn run(test: impl Future<Output = ()>) {
    // The other thread keeps connections alive while the test waits for something that blocks.
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    runtime.block_on(async { timeout(TEST_TIMEOUT, test).await.expect("the test hangs") });
}

/// curl without the settings of the developer.
pub(crate) fn curl() -> Command {
    let mut curl = isolated("curl");
    // `--disable` has to be the first option: curl reads no configuration file.
    curl.args(["--disable", "--silent", "--ipv4", "--max-time"]).arg(TIMEOUT.as_secs().to_string());
    curl
}

/// A request by the administrator.
pub(crate) fn by_admin<T>(message: T) -> Request<T> {
    by(ADMIN, message)
}

/// A request by this user.
pub(crate) fn by<T>((user, password): (&str, &str), message: T) -> Request<T> {
    with_authorization(&http::basic(user, password), message)
}

/// A server for tests that leave nothing behind that others see. Tests that run at the same time share it.
pub(crate) fn shared_server() -> Arc<Server> {
    static SHARED: Mutex<Weak<Server>> = Mutex::new(Weak::new());
    let mut shared = SHARED.lock().unwrap_or_else(PoisonError::into_inner);
    shared.upgrade().unwrap_or_else(|| {
        let server = Arc::new(Server::start(&[]).unwrap());
        *shared = Arc::downgrade(&server);
        server
    })
}

/// Sets a flag when it is dropped, so that threads end with the test, also when it fails.
pub(crate) struct SetOnDrop<'a>(pub(crate) &'a AtomicBool);

impl Drop for SetOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

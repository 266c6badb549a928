//! What the tests of the control plane share.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock, Mutex, PoisonError, Weak};
use std::time::Duration;

use serde_json::{Value, json};
use tokio::time::timeout;
use tonic::Request;
use tonic::transport::{Channel, Endpoint};
use vaylix_testkit::process::{TIMEOUT, isolated};
use vaylix_testkit::timeouts::STABLE_ELECTIONS;
use vaylix_testkit::{Cluster, Refusing, Server, http, wait};

/// The administrator of a server that was started without credentials.
pub(crate) const ADMIN: (&str, &str) = ("vaylix", "vaylix");

/// More than any test takes, on any machine.
const TEST_TIMEOUT: Duration = Duration::from_secs(10 * TIMEOUT.as_secs());

/// A cluster with long election timeouts: on a busy machine, too, the leader stays until a test replaces it.
pub(crate) fn stable_cluster() -> Cluster {
    Cluster::start(3, &[&STABLE_ELECTIONS[..], &["--metrics-bind", "127.0.0.1:0"]].concat()).unwrap()
}

/// Waits until the followers have caught up. Returns the leader.
pub(crate) fn caught_up_leader(cluster: &Cluster) -> usize {
    let leader = cluster.await_leader(TIMEOUT).unwrap();
    cluster.await_caught_up(TIMEOUT).unwrap();
    leader
}

/// An address where no node listens, for members that are planned and never added.
pub(crate) fn unused_address() -> SocketAddr {
    static TAKEN: LazyLock<Refusing> = LazyLock::new(|| Refusing::start().unwrap());
    TAKEN.address()
}

/// The address of the control plane of a server.
pub(crate) fn admin_address(server: &Server) -> SocketAddr {
    server.admin_address().unwrap()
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

/// A connection of gRPC without TLS.
pub(crate) async fn channel(address: SocketAddr) -> Channel {
    Endpoint::from_shared(format!("http://{address}")).unwrap().connect().await.unwrap()
}

/// A request by the administrator.
pub(crate) fn by_admin<T>(message: T) -> Request<T> {
    by(ADMIN, message)
}

/// A request by this user.
pub(crate) fn by<T>((user, password): (&str, &str), message: T) -> Request<T> {
    with_authorization(&http::basic(user, password), message)
}

/// A request with this authorization header.
pub(crate) fn with_authorization<T>(authorization: &str, message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.metadata_mut().insert("authorization", authorization.parse().unwrap());
    request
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

/// Logs in and returns the authorization header for further requests. With a password, each of them would cost a hash.
pub(crate) fn log_in(server: &Server, (user, password): (&str, &str)) -> String {
    let login = json!({ "user": user, "password": password }).to_string();
    wait::until("a token", || {
        let (status, answer) = call_with(server, None, "POST", "/v1/login", &login);
        // Refused while users or permissions change.
        assert!(status == 200 || answer["code"] == "SRV-012", "{answer}");
        Some(format!("Bearer {}", answer["token"].as_str()?))
    })
}

/// A JSON operation by the administrator: its status and its answer.
pub(crate) fn call(server: &Server, method: &str, path: &str, body: &str) -> (u16, Value) {
    static AUTHORIZATIONS: Mutex<BTreeMap<SocketAddr, String>> = Mutex::new(BTreeMap::new());
    let known = AUTHORIZATIONS.lock().unwrap().get(&admin_address(server)).cloned();
    let answer = known.map(|authorization| call_with(server, Some(&authorization), method, path, body));
    // Another server had that port before, or the sessions were ended.
    answer.filter(|(status, _)| *status != 401).unwrap_or_else(|| {
        let authorization = log_in(server, ADMIN);
        AUTHORIZATIONS.lock().unwrap().insert(admin_address(server), authorization.clone());
        call_with(server, Some(&authorization), method, path, body)
    })
}

/// A JSON operation by this user with the password, or without a login.
pub(crate) fn call_as(
    server: &Server,
    user: Option<(&str, &str)>,
    method: &str,
    path: &str,
    body: &str,
) -> (u16, Value) {
    let authorization = user.map(|(user, password)| http::basic(user, password));
    call_with(server, authorization.as_deref(), method, path, body)
}

/// A JSON operation with this authorization header.
pub(crate) fn call_with(
    server: &Server,
    authorization: Option<&str>,
    method: &str,
    path: &str,
    body: &str,
) -> (u16, Value) {
    let headers: Vec<_> =
        authorization.iter().map(|authorization| ("authorization", *authorization)).collect();
    let response = http::request(admin_address(server), method, path, &headers, body.as_bytes()).unwrap();
    let answer = serde_json::from_slice(&response.body)
        .unwrap_or_else(|error| panic!("{method} {path}: {error}: {}", response.text()));
    (response.status, answer)
}

/// Sets a flag when it is dropped, so that threads end with the test, also when it fails.
pub(crate) struct SetOnDrop<'a>(pub(crate) &'a AtomicBool);

impl Drop for SetOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

//! What gets into the audit log when it cannot be written, and when a client tries to fill it.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use vaylix_audit::{AuditFile, Log, verify};
use vaylix_consensus::{Config, Node};
use vaylix_gateway::tests::{call, settings};
use vaylix_gateway::{Administrator, Authentication, Listener, Settings};
use vaylix_proto::{Code, Command, Reply};

const PATIENCE: Duration = Duration::from_secs(60);

async fn wait_until(condition: impl Fn() -> bool) {
    let begun = Instant::now();
    while !condition() {
        assert!(begun.elapsed() < PATIENCE, "not within {PATIENCE:?}");
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
}

/// A disk that is full while `is_full` is set.
struct Full {
    disk: Box<dyn AuditFile>,
    is_full: Arc<AtomicBool>,
}

impl Full {
    fn check(&self) -> io::Result<()> {
        if self.is_full.load(Ordering::SeqCst) { Err(io::ErrorKind::StorageFull.into()) } else { Ok(()) }
    }
}

impl AuditFile for Full {
    fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.check()?;
        self.disk.append(bytes)
    }

    fn truncate(&mut self, len: u64) -> io::Result<()> {
        self.check()?;
        self.disk.truncate(len)
    }

    fn sync(&mut self) -> io::Result<()> {
        self.check()?;
        self.disk.sync()
    }
}

/// Requests that must be audited are refused, all others are served, and no event of an executed request is lost.
#[tokio::test]
async fn while_the_log_cannot_be_written_audited_requests_are_refused_and_the_others_served() {
    let dir = tempfile::tempdir().unwrap();
    let is_full = Arc::new(AtomicBool::new(false));
    let node = Node::start(Config::new(dir.path())).await.unwrap();
    let mut settings = settings(&node, dir.path());
    // The disk must refuse new events, and not the sync of earlier ones.
    settings.audit.sync_interval = Duration::from_secs(3600);
    let log = Log::open_wrapped(settings.audit.clone(), |disk| {
        Box::new(Full { disk, is_full: Arc::clone(&is_full) })
    })
    .unwrap();
    let services = crate::Services::open_with(node.clone(), settings, log.clone()).await.unwrap();
    let gateway = services.gateway.clone();
    let peer: SocketAddr = "127.0.0.1:1".parse().unwrap();
    let mut client = gateway.new_client(Listener::DataPlane.connection(1, peer));
    let auth = || Command::Auth { user: "a".into(), password: "b".into() };
    let set = || Command::Set { key: "k".into(), value: "v".into(), options: Default::default() };
    assert_eq!(call(&gateway, &mut client, auth()).await, Ok(Reply::Ok));

    is_full.store(true, Ordering::SeqCst);
    // This login is answered before the disk refuses its event. The event is kept.
    assert_eq!(call(&gateway, &mut client, auth()).await, Ok(Reply::Ok));
    wait_until(|| log.is_failing()).await;
    let txn = |step| Command::Txn { compares: vec![], then: vec![step], otherwise: vec![] };
    for command in [auth(), Command::Clear, txn(Command::Clear), Command::MaintenanceOn, Command::Backup] {
        let refusal = call(&gateway, &mut client, command).await.unwrap_err();
        assert_eq!(refusal.known_code(), Some(Code::ServerFilesystemIoFailure));
    }
    assert_eq!(call(&gateway, &mut client, set()).await, Ok(Reply::Ok));
    assert!(call(&gateway, &mut client, txn(set())).await.is_ok());
    assert_eq!(
        call(&gateway, &mut client, Command::Get { key: "k".into() }).await,
        Ok(Reply::Value("v".into())),
        "CLEAR has not happened"
    );
    assert!(log.failures() > 0);
    assert_eq!(log.suppressed(), 5);

    is_full.store(false, Ordering::SeqCst);
    wait_until(|| !log.is_failing()).await;
    assert_eq!(call(&gateway, &mut client, Command::Clear).await, Ok(Reply::Ok));
    gateway.close().await;
    drop((client, gateway));
    node.shutdown().await.unwrap();
    let path = dir.path().join("audit.log");
    verify(&path).unwrap();
    let text = std::fs::read_to_string(&path).unwrap();
    assert_eq!(text.matches(r#""event_type":"auth""#).count(), 2);
    assert_eq!(text.matches(r#""event_type":"clear""#).count(), 1);
    assert!(text.contains(r#""details":{"unwritable":"5"}"#), "{text}");
}

/// Refused requests cost an unauthenticated client nothing.
#[tokio::test]
async fn a_flood_without_a_login_is_counted_and_hides_nothing_that_users_do() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::start(Config::new(dir.path())).await.unwrap();
    let administrator = Administrator::default();
    let authentication = Authentication::Required { administrator, accepts_well_known: true };
    let settings = Settings { authentication, ..settings(&node, dir.path()) };
    let begun = Instant::now();
    let log = Log::open(settings.audit.clone()).unwrap();
    let services = crate::Services::open_with(node.clone(), settings, log.clone()).await.unwrap();
    let gateway = services.gateway.clone();
    let peer: SocketAddr = "127.0.0.1:1".parse().unwrap();
    let login = |user: &'static str, password: &'static str| Command::Auth {
        user: user.into(),
        password: password.into(),
    };
    let mut administrator = gateway.new_client(Listener::DataPlane.connection(1, peer));
    assert_eq!(call(&gateway, &mut administrator, login("vaylix", "vaylix")).await, Ok(Reply::Ok));
    let al = Command::CreateUser { user: "al".into(), password: "a long password 1".into() };
    assert_eq!(call(&gateway, &mut administrator, al).await, Ok(Reply::Ok));
    let mut al = gateway.new_client(Listener::DataPlane.connection(2, peer));
    assert_eq!(call(&gateway, &mut al, login("al", "a long password 1")).await, Ok(Reply::Ok));

    let drop_user = || Command::DropUser { user: "vaylix".into() };
    let mut unknown = gateway.new_client(Listener::DataPlane.connection(3, peer));
    for _ in 0..1_000 {
        let refusal = call(&gateway, &mut unknown, drop_user()).await.unwrap_err();
        assert_eq!(refusal.known_code(), Some(Code::AuthenticationRequired));
    }
    let refusal = call(&gateway, &mut al, drop_user()).await.unwrap_err();
    assert_eq!(refusal.known_code(), Some(Code::PermissionDenied));

    let (suppressed, seconds) = (log.suppressed(), begun.elapsed().as_secs() + 1);
    // The burst is written, and what the rate has allowed since the log was opened.
    assert!(suppressed + 200 + 20 * seconds >= 1_000, "{suppressed} of 1000 in {seconds} s");
    gateway.close().await;
    let text = std::fs::read_to_string(dir.path().join("audit.log")).unwrap();
    let events: Vec<&str> =
        text.lines().filter(|line| line.contains(r#""event_type":"rbac_drop_user""#)).collect();
    assert_eq!(events.len() as u64, 1_001 - suppressed);
    assert_eq!(events.iter().filter(|line| line.contains(r#""username":"al""#)).count(), 1);
}

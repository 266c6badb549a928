//! Opens the connections of a client: to the first server of its cluster that answers.
//!
//! A frozen node accepts a connection and says nothing, and so does a firewall that drops packets. So an
//! attempt never holds up the next one for long: the attempts race, and the client logs in at the winner
//! only.

use std::collections::VecDeque;
use std::future::{Future, poll_fn};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;
use std::time::Duration;

use tokio::sync::Mutex;
use tokio::time::{Instant, sleep_until, timeout, timeout_at};
use vaylix_proto::hello::Capabilities;
use vaylix_proto::{Code, Command, ErrorReply};

use crate::error::{Error, ErrorKind};
use crate::generation::Generation;
use crate::lease::unless;
use crate::login::Login;
use crate::members::{Failure, Members, NO_CLUSTER, Whereabouts};
use crate::password_file::PasswordFile;
use crate::protocol::cluster::{RetryBackoff, is_final};
use crate::protocol::{self, Answer, Config, Connection, Credentials, Endpoint, late, resolver};

/// How long an attempt has before the next server is tried too.
const HEAD_START: Duration = Duration::from_millis(250);

/// How long an attempt has before its address is tried again: a load balancer may pick another node. It
/// doubles with each attempt that hangs.
const OVERLAP_AFTER: Duration = Duration::from_secs(1);

/// How long a server may send nothing while an answer is due, before the client asks another one.
const SILENCE_MAX: Duration = Duration::from_secs(4);

/// What the connections of a client have in common.
pub(crate) struct Servers {
    config: Config,
    pub(crate) members: Members,
    pub(crate) login: Login,
    pub(crate) password_file: Option<PasswordFile>,
    /// How long a server may be silent.
    pub(crate) silence_max: Duration,
    /// Whether the settings have worked once. From then on no error of a connection is final: files for TLS,
    /// for example, may be in the middle of their renewal.
    has_connected: AtomicBool,
    /// Held by the one task that retries a refused login for all who wait.
    retrying: Mutex<()>,
}

/// A connection to a server of the client's cluster, after the login.
pub(crate) struct Link {
    pub(crate) connection: Connection,
    pub(crate) server: Endpoint,
    pub(crate) generation: Generation,
    /// How long the first request after the login has taken.
    pub(crate) round_trip: Duration,
    credentials: Option<Credentials>,
}

/// Why an attempt has failed.
pub(crate) enum Setback {
    /// There is no connection to this server.
    Unreachable(Error),
    /// The server has refused the login for now.
    NotReady(Error),
    /// Further attempts would fail in the same way.
    Final(Error),
}

impl Servers {
    /// `timeout` is how long a call may take.
    pub(crate) fn new(seeds: &[Endpoint], mut config: Config, timeout: Duration) -> Self {
        Self {
            login: Login::new(config.credentials.take()),
            password_file: None,
            config,
            members: Members::new(seeds),
            silence_max: SILENCE_MAX.min(timeout / 2),
            has_connected: AtomicBool::new(false),
            retrying: Mutex::default(),
        }
    }

    /// Whether the client may go on using a connection: cluster and credentials are still its own, and no
    /// other connection has found the server silent since this one has heard from it.
    pub(crate) fn is_current(&self, link: &Link) -> bool {
        let is_silent = |(at, failure)| failure == Failure::Silent && at > link.connection.received_at();
        link.generation == self.members.generation()
            && self.login.is(link.credentials.as_ref())
            && !self.members.failure(&link.server).is_some_and(is_silent)
    }

    /// Remembers the answer to `HEALTH`.
    pub(crate) fn learn(&self, link: &Link, health: &Answer) -> Whereabouts {
        let Ok(reply) = health else { return Whereabouts::default() };
        let whereabouts = Whereabouts::read(reply);
        self.members.learn(link.generation, &whereabouts);
        // A failover must not depend on DNS.
        self.members.in_order().iter().for_each(|server| resolver::prefetch(&server.host));
        whereabouts
    }

    /// Opens a connection to the server that another one has named as the leader, if it answers its hello in
    /// time and says so itself.
    pub(crate) async fn open_at_leader(
        self: Arc<Self>,
        leader: Endpoint,
        hello_max: Duration,
    ) -> Option<Link> {
        let hello = timeout(hello_max, Arc::clone(&self).hello(leader.clone(), true)).await;
        let greeted = match hello.unwrap_or_else(|_| Err(late().into())) {
            Ok(connection) => self.greet(connection, leader.clone()).await.ok(),
            Err(error) => {
                tracing::debug!(%leader, %error, "cannot connect to the leader");
                None
            }
        };
        let link = greeted.filter(|(_, whereabouts)| whereabouts.is_leader).map(|(link, _)| link);
        if link.is_none() {
            self.members.fail(&leader, Failure::Misnamed);
        }
        link
    }

    /// Asks each server for its cluster in the background, without a login, so that the members notice a recovery.
    pub(crate) fn look_around(self: &Arc<Self>) {
        for server in self.members.in_order() {
            let servers = Arc::clone(self);
            tokio::spawn(async move {
                let hello = timeout(SILENCE_MAX, Arc::clone(&servers).hello(server.clone(), false)).await;
                if let Ok(Ok(connection)) = hello
                    && connection.cluster_id() != NO_CLUSTER
                    && let Err(refusal) = servers.members.admit(&server, connection.cluster_id())
                {
                    tracing::debug!(%refusal, "a server is of no use");
                }
            });
        }
    }

    /// Retries a refused login until a server accepts it, or the client gets other credentials.
    pub(crate) async fn await_login(self: &Arc<Self>) {
        let retries = async {
            let _retrying = self.retrying.lock().await;
            while let Some(due) = self.login.retry_at() {
                sleep_until(due).await;
                let mut dial = Dial::new(self, None, false);
                // The dial logs its setbacks, and records in `login` what a server says to the credentials.
                while self.login.retry_at().is_some_and(|due| due <= Instant::now()) {
                    drop(Box::pin(dial.next()).await);
                }
            }
        };
        unless(self.login.end_of_refusal(), retries).await;
    }

    /// `is_for_leader`: reads are linearizable also if the program allows stale ones.
    async fn hello(
        self: Arc<Self>,
        server: Endpoint,
        is_for_leader: bool,
    ) -> Result<Connection, protocol::Error> {
        let credentials = self.login.credentials();
        let config = Config { credentials, ..self.config.for_server(&server, false) };
        let mut wanted =
            Capabilities::FORWARDING.union(Capabilities::CLUSTER_ID).union(Capabilities::EXPLAINED_DENIALS);
        if is_for_leader {
            wanted = wanted.union(Capabilities::LINEARIZABLE_FOLLOWER_READS);
        }
        Connection::connect_with_revisions(&config, wanted).await
    }

    /// Checks the cluster, logs in, and asks for the members.
    async fn greet(&self, connection: Connection, server: Endpoint) -> Result<(Link, Whereabouts), Setback> {
        let failed = |failure, error| {
            self.members.fail(&server, failure);
            error
        };
        let admitted = match connection.cluster_id() {
            NO_CLUSTER => {
                let message = format!("the server at {server} has not joined a cluster yet");
                Err(ErrorReply::new(Code::EngineWorkerClosed, message))
            }
            cluster => self.members.admit(&server, cluster),
        };
        let generation = admitted
            .map_err(|refusal| failed(Failure::Refused, Setback::NotReady(Error::refused(refusal, false))))?;
        let credentials = self.login.credentials();
        let mut link =
            Link { connection, server: server.clone(), generation, round_trip: Duration::ZERO, credentials };
        let greeting = async {
            if let Some(credentials) = &link.credentials
                && let Err(refusal) = link.connection.call(&credentials.command()).await?
            {
                return Ok(Err(refusal));
            }
            let sent = Instant::now();
            let health = link.connection.call(&Command::Health).await;
            link.round_trip = sent.elapsed();
            health.map(Ok)
        };
        let refusal = match timeout(self.silence_max, greeting).await {
            Ok(Ok(Ok(health))) => {
                self.has_connected.store(true, Ordering::Relaxed);
                self.login.record_success(link.credentials.as_ref());
                if let Some(file) = &self.password_file {
                    file.on_accepted(link.credentials.as_ref());
                }
                let whereabouts = self.learn(&link, &health);
                return Ok((link, whereabouts));
            }
            Ok(Ok(Err(refusal))) => refusal,
            Ok(Err(error)) => {
                return Err(failed(Failure::Refused, Setback::Unreachable(Error::connection(error))));
            }
            Err(_) => {
                return Err(failed(Failure::Silent, Setback::Unreachable(Error::connection(late().into()))));
            }
        };
        if refusal.known_code() == Some(Code::AuthenticationFailed) {
            if let Some(file) = &self.password_file {
                file.on_refusal(&self.login, link.credentials.as_ref()).await;
            }
            // Another connection may have moved on to credentials that no server has refused.
            if self.login.is(link.credentials.as_ref()) {
                self.login.take_proposal();
            }
        }
        let is_outdated = !self.login.is(link.credentials.as_ref());
        if refusal.known_code() != Some(Code::EngineWorkerClosed) {
            self.login.record_refusal(link.credentials);
        } else if let Some(file) = &self.password_file {
            file.on_not_ready(&self.login, link.credentials.as_ref());
        }
        let error = Error::refused(refusal, false);
        let is_final = error.kind() != ErrorKind::Unavailable && !is_outdated;
        Err(failed(Failure::Refused, if is_final { Setback::Final(error) } else { Setback::NotReady(error) }))
    }
}

type Hello = Pin<Box<dyn Future<Output = Result<Connection, protocol::Error>> + Send>>;

/// The attempts at one address.
struct Target {
    server: Endpoint,
    hellos: Vec<Hello>,
    /// When the next attempt begins.
    due: Instant,
    backoff: RetryBackoff,
    /// Whether the last attempt has found no server, or one that the settings do not fit.
    is_unusable: bool,
}

/// The search for one connection.
pub(crate) struct Dial {
    servers: Arc<Servers>,
    is_for_leader: bool,
    /// The servers that were not tried yet, the next one first.
    untried: VecDeque<Endpoint>,
    /// When the next of them is tried.
    untried_due: Instant,
    targets: Vec<Target>,
}

impl Dial {
    /// Tries `first` before the members. `is_for_leader`: reads on the connection are linearizable.
    pub(crate) fn new(servers: &Arc<Servers>, first: Option<Endpoint>, is_for_leader: bool) -> Self {
        let others = servers.members.in_order().into_iter().filter(|server| Some(server) != first.as_ref());
        let untried = first.clone().into_iter().chain(others).collect();
        let (servers, untried_due) = (Arc::clone(servers), Instant::now());
        Self { servers, is_for_leader, untried, untried_due, targets: Vec::new() }
    }

    /// The result of the next attempt that ends. After a setback, call it again.
    pub(crate) async fn next(&mut self) -> Result<(Link, Whereabouts), Setback> {
        self.servers.login.pause().await;
        let (at, hello) = loop {
            let due = self.begin_attempts();
            if let Ok(ended) = timeout_at(due, self.next_hello()).await {
                break ended;
            }
        };
        let server = self.targets[at].server.clone();
        self.targets[at].is_unusable = hello.as_ref().is_err_and(protocol::Error::is_unusable_address);
        let result = match hello {
            Ok(connection) => self.servers.greet(connection, server.clone()).await,
            Err(error) => {
                self.servers.members.fail(&server, Failure::Refused);
                let is_hopeless =
                    self.untried.is_empty() && self.targets.iter().all(|target| target.is_unusable);
                let is_final =
                    (is_final(&error) || is_hopeless) && !self.servers.has_connected.load(Ordering::Relaxed);
                Err(if is_final { Setback::Final } else { Setback::Unreachable }(Error::connection(error)))
            }
        };
        match &result {
            Ok(_) => {
                // These have had a head start, and have lost all the same.
                for overtaken in self.targets[..at].iter().filter(|target| !target.hellos.is_empty()) {
                    self.servers.members.fail(&overtaken.server, Failure::Silent);
                }
            }
            Err(Setback::Unreachable(error) | Setback::NotReady(error) | Setback::Final(error)) => {
                let target = &mut self.targets[at];
                if target.backoff.attempts == 0 {
                    tracing::warn!(%server, %error, "cannot connect");
                }
                self.untried_due = Instant::now();
                target.due = self.untried_due + target.backoff.next_pause(false, 1);
            }
        }
        result
    }

    /// Begins the attempts that are due. Returns when the next one is.
    fn begin_attempts(&mut self) -> Instant {
        let now = Instant::now();
        if self.untried_due <= now
            && let Some(server) = self.untried.pop_front()
        {
            let backoff = RetryBackoff::default();
            self.targets.push(Target { server, hellos: Vec::new(), due: now, backoff, is_unusable: false });
            self.untried_due = now + HEAD_START;
        }
        for target in self.targets.iter_mut().filter(|target| target.due <= now) {
            target.due = now + OVERLAP_AFTER * (1 << target.hellos.len().min(4));
            target
                .hellos
                .push(Box::pin(Arc::clone(&self.servers).hello(target.server.clone(), self.is_for_leader)));
        }
        let untried = (!self.untried.is_empty()).then_some(self.untried_due);
        self.targets.iter().map(|target| target.due).chain(untried).min().unwrap_or(now + OVERLAP_AFTER)
    }

    /// The position of a target, and the end of an attempt at it.
    async fn next_hello(&mut self) -> (usize, Result<Connection, protocol::Error>) {
        poll_fn(|cx| {
            for (at, Target { hellos, .. }) in self.targets.iter_mut().enumerate() {
                for attempt in 0..hellos.len() {
                    if let Poll::Ready(hello) = hellos[attempt].as_mut().poll(cx) {
                        drop(hellos.swap_remove(attempt));
                        return Poll::Ready((at, hello));
                    }
                }
            }
            Poll::Pending
        })
        .await
    }
}

//! One node of a [`Cluster`](super::Cluster): its process, and requests to it.
//!
//! Public methods that return no `Result` panic when they fail, which fails the test.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::ExitStatus;
use std::sync::{Arc, Mutex, PoisonError};

use anyhow::{Context, Result, ensure};
use vaylix_proto::frame::Compression;
use vaylix_proto::hello::{Capabilities, ClientHello};
use vaylix_proto::{Command, ErrorReply, Reply};

use super::ANSWER_TIMEOUT;
use crate::network::Network;
use crate::server::Server;
use crate::wait;
use crate::wire::{Connection, DEFAULT_LOGIN};

/// A member of a cluster, running or not.
#[derive(Debug)]
pub struct Node {
    /// Its `--node-id`.
    pub name: String,
    /// Where clients and other nodes reach it.
    pub address: SocketAddr,
    /// Its process, while it runs.
    pub server: Option<Server>,
    pub(super) flags: Vec<String>,
    /// The network in front of the node, and its index there.
    pub(super) proxy: Option<(Arc<Network>, usize)>,
    /// Whether it is suspended: then its status is not requested.
    pub(super) frozen: bool,
    pub(super) log: Vec<String>,
    dir: PathBuf,
    /// The connection for requests of the status: a login for each of them would slow the node down.
    status_connection: Mutex<Option<Connection>>,
}

/// The status that a node returns.
#[derive(Clone, Debug)]
pub struct Status(BTreeMap<String, String>);

impl Status {
    /// A field of `HEALTH` and `SHOW CLUSTER`; empty when there is none of this name.
    #[must_use]
    pub fn get(&self, field: &str) -> &str {
        self.0.get(field).map_or("", String::as_str)
    }

    pub(super) fn is_leader(&self) -> bool {
        matches!(self.get("role"), "leader" | "standalone") && self.get("ready") == "true"
    }

    pub(super) fn term(&self) -> u64 {
        self.get("current_term").parse().unwrap_or(0)
    }
}

impl Node {
    pub(super) fn new(name: &str, address: SocketAddr, dir: PathBuf, flags: Vec<String>) -> Self {
        let (name, log, status_connection) = (name.to_owned(), Vec::new(), Mutex::default());
        Self { name, address, server: None, flags, proxy: None, frozen: false, log, dir, status_connection }
    }

    /// Starts the node.
    ///
    /// # Errors
    /// When it runs already, or ends before it is ready; the message then holds its log.
    pub fn try_start(&mut self) -> Result<()> {
        ensure!(self.server.is_none(), "{} runs already", self.name);
        let flags: Vec<&str> = self.flags.iter().map(String::as_str).collect();
        let server = Server::start_with_hook(&self.dir, &flags, |process| {
            self.proxy.iter().for_each(|(network, node)| network.set_process(*node, process));
        });
        let server = server.inspect_err(|_| self.disconnect())?;
        self.log.push(format!("--- started as process {}", server.id()));
        self.log.extend_from_slice(server.startup_log());
        self.proxy.iter().for_each(|(network, node)| network.attach(*node, server.address()));
        self.server = Some(server);
        Ok(())
    }

    /// Starts the node.
    pub fn start(&mut self) {
        self.try_start().expect("the node starts");
    }

    /// Kills the node (SIGKILL), as a crash would.
    pub fn kill(&mut self) {
        self.try_kill().expect("the node is killed");
    }

    /// Stops the node (SIGTERM), and expects a successful end.
    pub fn stop(&mut self) {
        self.signal("TERM");
        self.wait();
    }

    /// Waits for the successful end of the node, and resumes it for that if it is suspended.
    pub fn wait(&mut self) {
        self.signal("CONT");
        assert!(self.await_end().expect("the node ends").success());
    }

    /// Sends the node a signal.
    pub fn signal(&self, name: &str) {
        self.running().and_then(|server| server.signal(name)).expect("the signal is sent");
    }

    /// Its data directory.
    #[must_use]
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Gives the node another data directory for its next start.
    pub fn move_to(&mut self, dir: PathBuf) {
        self.dir = dir;
    }

    /// Removes the data directory, as when a disk is lost.
    pub fn wipe(&mut self) {
        self.try_wipe().expect("the directory is removed");
    }

    /// The flags of its next start.
    #[must_use]
    pub fn flags(&self) -> &[String] {
        &self.flags
    }

    /// Gives the node more flags for its next start.
    pub fn add_flags(&mut self, flags: &[&str]) {
        self.flags.extend(flags.iter().map(|flag| (*flag).to_owned()));
    }

    /// Gives the node other election timeouts for its next start.
    pub fn set_elections(&mut self, [min, min_ms, max, max_ms]: [&str; 4]) {
        self.replace_flag(min, min_ms);
        self.replace_flag(max, max_ms);
    }

    /// Gives one of its flags another value.
    pub fn replace_flag(&mut self, name: &str, value: &str) {
        let at = self.flags.iter().position(|flag| flag == name).expect("the flag is there");
        self.flags[at + 1] = value.to_owned();
    }

    /// A session of this user, if the node accepts the login now.
    #[must_use]
    pub fn try_login_as(&self, user: &str, password: &str) -> Option<Connection> {
        let mut connection = Connection::open(self.address).ok()?;
        connection.call(&Command::Auth { user: user.into(), password: password.into() }).ok()?.ok()?;
        Some(connection)
    }

    /// A session of the administrator, if the node accepts the login now.
    #[must_use]
    pub fn try_login(&self) -> Option<Connection> {
        Connection::login(self.address).ok()
    }

    /// A session of the administrator, as soon as the node accepts the login.
    pub fn login(&self) -> Connection {
        wait::until("a login", || self.try_login())
    }

    /// A session of the administrator with this capability beside those of the published protocol.
    #[must_use]
    pub fn login_with(&self, capability: Capabilities) -> Connection {
        let offer = ClientHello {
            desired_compression: Compression::None,
            supported_capabilities: Capabilities::ALL.union(capability),
            ..ClientHello::new("vaylix-test", "0")
        };
        let auth = Command::Auth { user: DEFAULT_LOGIN.0.into(), password: DEFAULT_LOGIN.1.into() };
        wait::until("a login", || {
            let mut connection = Connection::open_as(self.address, &offer).ok()?;
            connection.call(&auth).ok()?.is_ok().then_some(connection)
        })
    }

    /// Sends a command in a new session of the administrator.
    ///
    /// # Errors
    /// When the node refuses the command.
    pub fn call(&self, command: &Command) -> Result<Reply, ErrorReply> {
        self.login().call(command).expect("the node answers")
    }

    /// The named texts with which the node answers a command; none when it does not answer.
    #[must_use]
    pub fn entries(&self, command: &Command) -> BTreeMap<String, String> {
        self.try_login().and_then(|mut login| login.entries(command).ok()).unwrap_or_default()
    }

    /// The answer to `HEALTH`.
    #[must_use]
    pub fn health(&self) -> BTreeMap<String, String> {
        self.entries(&Command::Health)
    }

    /// The answer to `GET`, unless the node refuses it.
    #[must_use]
    pub fn get(&self, key: &str) -> Option<Reply> {
        self.try_login()?.call(&Command::Get { key: key.into() }).ok()?.ok()
    }

    /// Waits until the node answers this value.
    pub fn expect(&self, key: &str, value: &[u8]) {
        wait::until(&format!("{key} on {}", self.name), || {
            (self.get(key)? == Reply::Value(value.to_vec().into())).then_some(())
        });
    }

    pub(super) fn status(&self) -> Option<Status> {
        self.ask(|connection| {
            let mut fields = connection.entries(&Command::ShowCluster)?;
            fields.extend(connection.entries(&Command::Health)?);
            Ok(Status(fields))
        })
    }

    /// Makes requests on the status connection; `None` when the node does not answer them.
    pub(super) fn ask<T>(&self, requests: impl FnOnce(&mut Connection) -> Result<T>) -> Option<T> {
        let server = self.server.as_ref().filter(|_| !self.frozen)?;
        let mut kept = self.status_connection.lock().unwrap_or_else(PoisonError::into_inner);
        // Not through the network, so that its faults do not affect this request.
        let mut connection = kept.take().or_else(|| {
            let connection = Connection::login_within(server.address(), ANSWER_TIMEOUT).ok()?;
            connection.socket().ok()?.set_read_timeout(Some(ANSWER_TIMEOUT)).ok()?;
            Some(connection)
        })?;
        let answer = requests(&mut connection).ok()?;
        *kept = Some(connection);
        Some(answer)
    }

    pub(super) fn running(&self) -> Result<&Server> {
        self.server.as_ref().with_context(|| format!("{} does not run", self.name))
    }

    fn try_kill(&mut self) -> Result<()> {
        self.disconnect();
        self.server.as_mut().with_context(|| format!("{} does not run", self.name))?.kill()?;
        self.await_end().map(drop)
    }

    pub(super) fn await_end(&mut self) -> Result<ExitStatus> {
        let status = self.server.as_mut().with_context(|| format!("{} does not run", self.name))?.wait()?;
        // Only now: a node talks to its peers while it stops.
        self.disconnect();
        self.log.extend(self.server.take().iter().flat_map(Server::take_log));
        self.log.push(format!("--- stopped: {status}"));
        self.frozen = false;
        Ok(status)
    }

    pub(super) fn try_wipe(&self) -> Result<()> {
        ensure!(self.server.is_none(), "{} still runs", self.name);
        std::fs::remove_dir_all(&self.dir).with_context(|| format!("cannot wipe {}", self.name))
    }

    fn disconnect(&self) {
        self.proxy.iter().for_each(|(network, node)| network.detach(*node));
        *self.status_connection.lock().unwrap_or_else(PoisonError::into_inner) = None;
    }
}

//! The servers of one run, with all four listeners and an archive.

use std::fs;
use std::net::SocketAddr;
use std::path::PathBuf;

use anyhow::{Context, Result, anyhow};
use tempfile::TempDir;
use vaylix_testkit::cluster::node_name;
use vaylix_testkit::port::Port;
use vaylix_testkit::process::TIMEOUT;
use vaylix_testkit::server::address_after;
use vaylix_testkit::timeouts::{LONG_ACK_TIMEOUT, SLOW_ELECTIONS};
use vaylix_testkit::{Server, http, scratch, wait};

/// How many lines of each log explain a run that cannot go on.
const LOG_LINES_SHOWN: usize = 10;

/// The listeners of a node.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Addresses {
    pub(crate) data: SocketAddr,
    pub(crate) control: SocketAddr,
    pub(crate) etcd: SocketAddr,
    pub(crate) flags: SocketAddr,
}

pub(crate) struct Nodes {
    /// First, so that they are stopped before their directory is removed.
    servers: Vec<Server>,
    ports: Vec<Port>,
    directory: TempDir,
    /// Whether the nodes also archive, and audit every command.
    records_all: bool,
}

impl Nodes {
    pub(crate) fn start(count: usize) -> Result<Self> {
        Self::start_with(count, true, &[])
    }

    /// Nodes without an archive, and with the default audit log.
    pub(crate) fn start_plain(count: usize, options: &[&str]) -> Result<Self> {
        Self::start_with(count, false, options)
    }

    fn start_with(count: usize, records_all: bool, options: &[&str]) -> Result<Self> {
        let directory = scratch::directory()?;
        fs::create_dir(directory.path().join("archive"))?;
        fs::write(directory.path().join("key"), "0123456789abcdef".repeat(4))?;
        let ports = (0..count).map(|_| Port::reserve()).collect();
        let mut nodes = Self { servers: Vec::new(), ports, directory, records_all };
        nodes.start_all(options)?;
        Ok(nodes)
    }

    pub(crate) fn count(&self) -> usize {
        self.ports.len()
    }

    pub(crate) fn servers(&self) -> &[Server] {
        &self.servers
    }

    pub(crate) fn leader(&self) -> Result<usize> {
        let status = |server: &Server| Some(http::get(server.admin_address()?, "/leader").ok()?.status);
        wait::within("a leader", TIMEOUT, || {
            self.servers.iter().position(|server| status(server) == Some(200))
        })
    }

    pub(crate) fn addresses(&self, node: usize) -> Result<Addresses> {
        let server = &self.servers[node];
        let logged = |text| address_after(server.startup_log(), text).with_context(|| format!("no {text:?}"));
        Ok(Addresses {
            data: server.address(),
            control: server.admin_address().context("no control plane")?,
            etcd: logged("etcd's API listens on ")?,
            flags: logged("feature flags listen on ")?,
        })
    }

    pub(crate) fn audit_log(&self, node: usize) -> PathBuf {
        self.data_directory(node).join("audit.log")
    }

    pub(crate) fn restart(&mut self, node: usize, signal: &str) -> Result<()> {
        self.servers[node].stop(signal)?;
        self.servers[node].restart()
    }

    /// Loses all disks, and starts empty nodes that restore what this cluster has archived.
    pub(crate) fn rebuild(&mut self, cluster_id: &str) -> Result<()> {
        self.servers.clear();
        for node in 0..self.count() {
            fs::remove_dir_all(self.data_directory(node))?;
        }
        self.start_all(&["--restore-from", &self.archive(), "--restore-cluster", cluster_id])
    }

    /// The last lines that each node has logged.
    pub(crate) fn log_ends(&self) -> String {
        let end = |server: &Server| {
            let lines = server.take_log();
            lines[lines.len().saturating_sub(LOG_LINES_SHOWN)..].join("\n")
        };
        self.servers.iter().map(end).collect::<Vec<_>>().join("\n---\n")
    }

    /// All at once, because a node may wait for the others before it is ready.
    fn start_all(&mut self, more: &[&str]) -> Result<()> {
        let this = &*self;
        self.servers = std::thread::scope(|scope| {
            let starts: Vec<_> =
                (0..this.count()).map(|node| scope.spawn(move || this.start_node(node, more))).collect();
            starts
                .into_iter()
                .map(|start| start.join().map_err(|_| anyhow!("a start panicked"))?)
                .collect::<Result<_>>()
        })?;
        Ok(())
    }

    /// `commands.sh` starts its nodes alike.
    fn start_node(&self, node: usize, more: &[&str]) -> Result<Server> {
        let port = self.ports[node].number.to_string();
        let name = node_name(node);
        let archive = self.archive();
        let key = self.directory.path().join("key").display().to_string();
        let backups = self.directory.path().join("backups").display().to_string();
        let peer = |(node, port): (usize, &Port)| format!("{}@{}", node_name(node), port.address());
        let peers = self.ports.iter().enumerate().map(peer).collect::<Vec<_>>().join(",");

        let mut flags = vec!["--port", &port, "--etcd-port", "0", "--flags-port", "0", "--node-id", &name];
        if self.records_all {
            flags.extend(["--archive", &archive, "--archive-key-file", &key, "--archive-drill-hours", "0"]);
            flags.extend(["--audit-commands", "--slow-command-threshold-ms", "0"]);
        }
        // One directory for all nodes, so that the leader finds a backup that another node has made.
        flags.extend(["--backup-dir", &backups]);
        // Steps log in as users that have been dropped.
        flags.extend(["--auth-failure-limit", "100000"]);
        if self.count() > 1 {
            flags.extend(["--cluster-peers", &peers, "--cluster-secret-file", &key]);
            flags.extend(SLOW_ELECTIONS);
            flags.push(vaylix_testkit::cluster::serving_threads(node));
        }
        flags.extend(LONG_ACK_TIMEOUT);
        flags.extend(more);
        Server::start_in(&self.data_directory(node), &flags)
    }

    fn data_directory(&self, node: usize) -> PathBuf {
        self.directory.path().join(node_name(node))
    }

    fn archive(&self) -> String {
        format!("file://{}", self.directory.path().join("archive").display())
    }
}

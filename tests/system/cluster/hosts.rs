//! Machines whose files `vaylix init` and `join` write.

use std::fs;
use std::net::SocketAddr;
use std::path::PathBuf;

use tempfile::TempDir;
use vaylix_testkit::binary::{CTL, Program, SERVER};
use vaylix_testkit::cluster::CLUSTERS;
use vaylix_testkit::outcome::outcome_with_input;
use vaylix_testkit::process::Process;
use vaylix_testkit::scratch;
use vaylix_testkit::semaphore::Permit;

use crate::support::{LONG_ACK_TIMEOUT, SLOW_ELECTIONS, free_port, until};

/// A machine: a folder, and two neighbouring ports.
pub(crate) struct Host {
    pub(crate) home: TempDir,
    pub(crate) address: SocketAddr,
    pub(crate) server: Option<Process>,
    pub(crate) log: Vec<String>,
}

impl Host {
    pub(crate) fn new() -> Self {
        let address = until("two ports", || {
            let first = free_port();
            let second = free_port();
            (second.port() == first.port() + 1).then_some(first)
        });
        Self { home: scratch::directory().unwrap(), address, server: None, log: Vec::new() }
    }

    /// The tools find their settings here.
    pub(crate) fn file(&self, name: &str) -> PathBuf {
        self.home.path().join("vaylix").join(name)
    }

    pub(crate) fn text(&self, name: &str) -> String {
        fs::read_to_string(self.file(name)).unwrap()
    }

    pub(crate) fn name(&self) -> String {
        self.text("vaylix.toml")
            .lines()
            .find_map(|line| line.strip_prefix("node-id = "))
            .unwrap()
            .replace('"', "")
    }

    pub(crate) fn run(&self, program: &Program, arguments: &[&str], input: &str) -> Result<String, String> {
        let mut command = program.command().unwrap();
        command.args(arguments).env("XDG_CONFIG_HOME", self.home.path());
        let ended = outcome_with_input(command, input.as_bytes());
        if ended.status == 0 {
            Ok(ended.stdout.trim().to_owned())
        } else {
            Err(ended.stderr.trim().to_owned())
        }
    }

    pub(crate) fn set_up(&self, arguments: &[&str], input: &str) -> Result<String, String> {
        let dir = self.file("");
        self.run(&SERVER, &[arguments, &["--dir", dir.to_str().unwrap()]].concat(), input)
    }

    pub(crate) fn join(&self, inviter: &Self, options: &[&str]) -> String {
        let invitation = inviter.set_up(&["invite"], "").unwrap();
        self.set_up(&[&["join", &self.address.to_string()], options].concat(), &invitation).unwrap()
    }

    pub(crate) fn start(&mut self) {
        self.start_with(&[]);
    }

    pub(crate) fn start_with(&mut self, options: &[&str]) {
        let mut command = SERVER.command().unwrap();
        command.args(options);
        let host = self.address.ip().to_string();
        command.arg("--config").arg(self.file("vaylix.toml")).args(["--bind", &host, "--admin-bind", &host]);
        command.args(SLOW_ELECTIONS).args(LONG_ACK_TIMEOUT);
        self.log.clear();
        self.server = Some(Process::spawn(command).unwrap());
        self.await_log("listener ready");
    }

    pub(crate) fn stop(&mut self) {
        let mut server = self.server.take().unwrap();
        server.signal("TERM").unwrap();
        assert!(server.wait().unwrap().success());
    }

    pub(crate) fn await_log(&mut self, text: &str) {
        while !self.log.iter().any(|line| line.contains(text)) {
            let line = self.server.as_ref().unwrap().next_line();
            self.log.push(line.ok().flatten().unwrap_or_else(|| panic!("no {text:?} in {:#?}", self.log)));
        }
    }

    pub(crate) fn endpoint(&self) -> String {
        format!("{}:{}", self.address.ip(), self.address.port() + 1)
    }

    pub(crate) fn ctl_with(&self, password: &str, arguments: &[&str]) -> Result<String, String> {
        let options = ["--endpoint", &self.endpoint(), "--password-stdin", "--yes"];
        self.run(&CTL, &[&options, arguments].concat(), password)
    }

    pub(crate) fn ctl(&self, arguments: &[&str]) -> Result<String, String> {
        self.ctl_with(&self.text("password"), arguments)
    }

    pub(crate) fn await_voters(&self, count: usize) {
        let is_voter = |line: &&str| line.contains(" voter ") || line.contains(" leader ");
        until(&format!("{count} voters"), || {
            let members = self.ctl(&["members"]).ok()?;
            (members.lines().count() == count + 1 && members.lines().filter(is_voter).count() == count)
                .then_some(())
        });
    }

    pub(crate) fn take_leadership(&self, password: &str) {
        let name = self.name();
        until("it leads", || self.ctl_with(password, &["leader", "transfer", &name]).ok());
    }
}

pub(crate) fn found_cluster() -> (Permit, [Host; 3]) {
    let permit = CLUSTERS.acquire();
    let mut hosts = [(); 3].map(|()| Host::new());
    set_up_and_start(&mut hosts, &[]);
    (permit, hosts)
}

/// Runs `init` with these options on the first host, and `join` on the others.
pub(crate) fn set_up_and_start(hosts: &mut [Host; 3], options: &[&str]) {
    let addresses = hosts.each_ref().map(|host| host.address.to_string());
    hosts[0].set_up(&[&["init", &addresses[0], &addresses[1], &addresses[2]], options].concat(), "").unwrap();
    hosts[1].join(&hosts[0], &[]);
    hosts[2].join(&hosts[1], &[]);
    hosts.iter_mut().for_each(Host::start);
    hosts.iter().for_each(|host| host.await_voters(3));
}

/// Writes with nothing but the URL.
pub(crate) fn write_with(url: &str) -> Result<(), String> {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let written = runtime.block_on(async { vaylix_client::connect(url).await?.set("shop/k", "v").await });
    written.map(drop).map_err(|error| error.to_string())
}

//! The second user, `pay`. Each of its steps opens a new connection.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use vaylix_proto::{Command, Reply};
use vaylix_testkit::http;
use vaylix_testkit::http::exchange_json;

use super::rival::log_in;
use super::{create_team, operate};
use crate::clients::{Client, Credential, parse_commands, with_base64};
use crate::nodes::Addresses;

pub(super) struct Bystander {
    addresses: Addresses,
    login: Credential,
    is_flag_on: bool,
}

impl Bystander {
    pub(super) fn prepare(admin: &mut Client, addresses: Addresses) -> Result<Self> {
        operate(admin, r#"POST /v1/prefixes {"prefix":"pay/flags/","flags":"pay"}"#)?;
        operate(admin, r#"POST /v1/flags {"set":"pay","name":"checkout"}"#)?;
        Ok(Self { addresses, login: create_team(admin, "pay")?, is_flag_on: false })
    }

    /// Logs in, writes, takes a lock, switches a flag, evaluates it, and probes the node. Returns the time of
    /// the longest step.
    pub(super) fn work(&mut self) -> Result<Duration> {
        let mut watch = Stopwatch { begun: Instant::now(), longest: Duration::ZERO };
        let mut session = watch.lap(log_in(self.addresses.data, &self.login))?;
        let mut run = |line: &str| -> Result<Reply> {
            let [command] =
                <[Command; 1]>::try_from(parse_commands(line)?).ok().context("not one command")?;
            watch.lap(session.call(&command))?.with_context(|| format!("pay is refused: {line}"))
        };
        run("set pay/limit 1")?;
        let Reply::Count(lease) = run("lease 600")? else { anyhow::bail!("no lease") };
        let Reply::Entries(lock) = run(&format!("lock pay/mutex lease {lease}"))? else {
            anyhow::bail!("no answer to a lock")
        };
        ensure!(lock[0].name == "token", "pay has to wait for its own lock");
        run(&format!("drop lease {lease}"))?;

        self.is_flag_on = !self.is_flag_on;
        let variant = if self.is_flag_on { "on" } else { "off" };
        let switch = format!(r#"{{"name":"checkout","variant":"{variant}"}}"#);
        let put = with_base64(r#"{"key":<pay/limit>,"value":<2>}"#);
        watch.lap(self.post(self.addresses.control, "/v1/flags/switch", &switch))?;
        watch.lap(self.post(self.addresses.etcd, "/v3/kv/put", &put))?;
        watch.lap(self.post(self.addresses.flags, "/ofrep/v1/evaluate/flags/checkout", ""))?;
        ensure!(watch.lap(http::get(self.addresses.control, "/livez"))?.status == 200, "the probe fails");
        Ok(watch.longest)
    }

    pub(super) fn term(&self) -> Result<Value> {
        let (_, mut who) =
            exchange_json(self.addresses.control, "GET", "/v1/whoami", Some(&self.bearer()), "")?;
        Some(who["header"]["term"].take()).filter(|term| !term.is_null()).context("no term")
    }

    fn post(&self, address: std::net::SocketAddr, path: &str, body: &str) -> Result<()> {
        let (status, content) = exchange_json(address, "POST", path, Some(&self.bearer()), body)?;
        ensure!(status == 200, "pay is refused: {path}: {status} {content}");
        Ok(())
    }

    fn bearer(&self) -> String {
        format!("Bearer {}", self.login.secret)
    }
}

struct Stopwatch {
    begun: Instant,
    longest: Duration,
}

impl Stopwatch {
    /// Ends a step with its result, and begins the next.
    fn lap<T>(&mut self, result: T) -> T {
        self.longest = self.longest.max(self.begun.elapsed());
        self.begun = Instant::now();
        result
    }
}

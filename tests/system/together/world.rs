//! A cluster with its clients. It takes one step at a time, and has the views compared after each.

mod following;
mod secrets;

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result, bail, ensure};
use serde_json::Value;
use vaylix_admin_proto::v1::{CreateTokenRequest, FlushArchiveRequest};
use vaylix_proto::Command;
use vaylix_testkit::process::TIMEOUT;
use vaylix_testkit::wait;

use crate::checks::{Findings, Transition, differences, unleased_values};
use crate::clients::{Answer, Client, Credential, parse_commands};
use crate::nodes::Nodes;
use crate::rows::{Actor, Effect, Form, INLINE_BACKUP};
use crate::steps::{self, ADMIN, Login, Step, token_id_variable, token_variable};
use crate::streams::{Contender, Stream};
use crate::views::{self, Entry, State};
use crate::{audit, history, shell};

/// What has become of a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Taken {
    /// It needs something that does not exist.
    LeftOut,
    Refused,
    Accepted,
}

pub(crate) struct World {
    pub(crate) findings: Findings,
    /// The steps so far, as commands for a shell.
    pub(crate) transcript: Vec<String>,
    state: State,
    /// An API token of the administrator that no step knows.
    token: String,
    variables: BTreeMap<String, String>,
    passwords: BTreeMap<&'static str, String>,
    revoked_tokens: BTreeSet<String>,
    etcd_leases: BTreeSet<u64>,
    /// Those from before the last rebuild. They are listed, but their clients are told that they have ended.
    inherited_leases: BTreeSet<u64>,
    backups: BTreeMap<&'static str, BTreeMap<String, String>>,
    /// What each key was before its last change.
    replaced: BTreeMap<String, Entry>,
    /// For each user, the last revision that an etcd watch may be told is compacted.
    hidden_until: BTreeMap<&'static str, u64>,
    streams: Vec<Stream>,
    /// The etcd watches of a node that restarts.
    interrupted: Vec<Stream>,
    contenders: Vec<Contender>,
    audit_logs: Vec<audit::Log>,
    clients: Vec<Client>,
    nodes: Nodes,
}

impl World {
    pub(crate) fn start(node_count: usize) -> Result<Self> {
        let mut world = Self {
            findings: Findings::default(),
            transcript: Vec::new(),
            state: State::default(),
            token: String::new(),
            variables: BTreeMap::from_iter(shell::large_values()),
            passwords: BTreeMap::from([(ADMIN, Credential::of_admin().secret)]),
            revoked_tokens: BTreeSet::new(),
            etcd_leases: BTreeSet::new(),
            inherited_leases: BTreeSet::new(),
            backups: BTreeMap::new(),
            replaced: BTreeMap::new(),
            hidden_until: BTreeMap::new(),
            streams: Vec::new(),
            interrupted: Vec::new(),
            contenders: Vec::new(),
            audit_logs: Vec::new(),
            clients: Vec::new(),
            nodes: Nodes::start(node_count)?,
        };
        world.connect()?;
        let request = CreateTokenRequest { user: ADMIN.to_owned(), ..CreateTokenRequest::default() };
        world.token = world.clients[0].ask(request)?.token;
        world.await_reads()?;
        world.state = world.read_state(0, true)?;
        Ok(world)
    }

    pub(crate) fn log_ends(&self) -> String {
        self.nodes.log_ends()
    }

    /// Takes a step, and adds what is wrong afterwards to the findings.
    ///
    /// # Errors
    /// When the run cannot go on, as when a node does not answer.
    pub(crate) fn take(&mut self, step: &Step) -> Result<Taken> {
        self.dismiss_contenders(step)?;
        let Some(text) =
            steps::look_up(&step.text, |question, argument| self.state.look_up(question, argument))
        else {
            return Ok(Taken::LeftOut);
        };
        let Some(sent) = steps::expand(&text, |name| self.variables.get(name).cloned()) else {
            return Ok(Taken::LeftOut);
        };
        let Some(credential) = self.credential(step) else { return Ok(Taken::LeftOut) };
        let node = step.node % self.clients.len();

        // Before the step, so that the transcript has a step that fails.
        self.transcript.push(shell::command(step, node, &credential, &text));
        if step.is_in_maintenance {
            self.set_maintenance(Command::MaintenanceOn)?;
        }
        let (answer, answering) = self.perform(step, node, &credential, &sent)?;
        if step.is_in_maintenance {
            self.set_maintenance(Command::MaintenanceOff)?;
        }
        self.transcript.pop();
        self.transcript.push(shell::command(step, answering, &credential, &text) + &shell::comment(&answer));

        if answer.is_accepted() {
            if self.revoked_tokens.contains(&credential.secret) {
                self.findings.add("rights/revoked-token-is-accepted", format!("by {}", step.actor));
            }
            self.learn(step, &answer)?;
        }
        self.check(step, node, &answer)?;
        self.resume_watches()?;
        Ok(if answer.is_accepted() { Taken::Accepted } else { Taken::Refused })
    }

    fn credential(&self, step: &Step) -> Option<Credential> {
        let secret = match step.login {
            Login::Password => self.passwords.get(step.actor)?,
            Login::Token => self.variables.get(&token_variable(step.actor))?,
        };
        Some(Credential { user: step.actor, secret: secret.clone() })
    }

    /// Returns the answer, and the node that gave it.
    fn perform(
        &mut self,
        step: &Step,
        node: usize,
        credential: &Credential,
        text: &str,
    ) -> Result<(Answer, usize)> {
        let answer = match step.row.form {
            Form::Command => {
                let commands = parse_commands(text)?;
                return self.ask_until_leader(node, |client| client.send(credential, &commands));
            }
            Form::Method => return self.ask_until_leader(node, |client| client.request(credential, text)),
            Form::Call => self.clients[node].call(credential, text)?,
            Form::Open(kind) => self.open(kind, node, credential, text)?,
            Form::Restart => {
                self.close_streams_at(node);
                self.clients.remove(node);
                self.nodes.restart(node, text)?;
                self.clients.insert(node, Client::connect(&self.nodes, node)?);
                self.audit_logs[node] = audit::Log::open_at_end(&self.nodes.audit_log(node))?;
                Answer::accepted("started")
            }
            Form::Rebuild => {
                let flushed = self.clients[node].ask(FlushArchiveRequest {})?;
                self.inherited_leases.clone_from(&self.etcd_leases);
                self.streams.clear();
                self.clients.clear();
                self.nodes.rebuild(&flushed.header.context("no header")?.cluster_id)?;
                self.connect()?;
                Answer::accepted("started")
            }
        };
        Ok((answer, node))
    }

    /// Asks one node after the other, until one answers for itself or as the leader.
    fn ask_until_leader(
        &mut self,
        first: usize,
        mut ask: impl FnMut(&mut Client) -> Result<Option<Answer>>,
    ) -> Result<(Answer, usize)> {
        let count = self.clients.len();
        for node in (first..first + count).map(|node| node % count) {
            if let Some(answer) = ask(&mut self.clients[node])? {
                return Ok((answer, node));
            }
        }
        bail!("no node leads")
    }

    fn set_maintenance(&mut self, command: Command) -> Result<()> {
        let commands = [command];
        let (answer, _) =
            self.ask_until_leader(0, |client| client.send(&Credential::of_admin(), &commands))?;
        ensure!(answer.is_accepted(), "{commands:?} is refused: {}", answer.content);
        Ok(())
    }

    fn connect(&mut self) -> Result<()> {
        let nodes = 0..self.nodes.count();
        self.clients = nodes.clone().map(|node| Client::connect(&self.nodes, node)).collect::<Result<_>>()?;
        self.audit_logs =
            nodes.map(|node| audit::Log::open_at_end(&self.nodes.audit_log(node))).collect::<Result<_>>()?;
        Ok(())
    }

    /// Waits until all nodes know their leader and have caught up.
    fn await_reads(&mut self) -> Result<()> {
        for client in &mut self.clients {
            wait::within("a node answers reads", TIMEOUT, || {
                views::read_keys(client, &self.token).ok()?;
                views::read_data_plane(client).ok()
            })?;
        }
        Ok(())
    }

    /// Keeps what later steps and checks need of an accepted step.
    fn learn(&mut self, step: &Step, answer: &Answer) -> Result<()> {
        let user = step.user;
        let text =
            |value: &Value| value.as_str().map(str::to_owned).with_context(|| format!("no text: {value}"));
        match step.row.effect {
            Effect::GrantLease => {
                self.variables.insert(format!("{user}_lease"), answer.content.to_string());
            }
            Effect::GrantEtcdLease => {
                let lease = text(&answer.content["ID"])?;
                self.etcd_leases.insert(lease.parse()?);
                self.inherited_leases.remove(&lease.parse()?);
                self.variables.insert(format!("{user}_etcd_lease"), lease);
            }
            Effect::NewToken => {
                self.variables.insert(token_variable(user), text(&answer.content["token"])?);
                self.variables.insert(token_id_variable(user), text(&answer.content["info"]["id"])?);
            }
            Effect::RevokeToken => {
                self.revoked_tokens.extend(self.variables.get(&token_variable(user)).cloned());
            }
            Effect::NewPassword => {
                self.passwords.insert(user, step.password.clone());
                self.forget_logins(user);
            }
            Effect::DropUser | Effect::EndSessions => self.forget_logins(user),
            Effect::Backup(name) => {
                self.backups.insert(name, unleased_values(&self.state.keys));
                if name == INLINE_BACKUP {
                    self.variables.insert(name.to_owned(), text(&answer.content)?);
                }
            }
            // The tokens of the backup are valid again.
            Effect::RestoreWithUsers(_) => {
                self.revoked_tokens.clear();
                steps::USERS.into_iter().for_each(|user| self.forget_logins(user));
            }
            // Until the server has deleted the key, only some listeners hide it. A lock is deleted at
            // once, and may pass on.
            Effect::Lapse if self.state.keys.get(&step.key).is_some_and(|entry| entry.lease == 0) => {
                wait::within("the key expires", TIMEOUT, || {
                    let (_, keys) = views::read_keys(&self.clients[0], &self.token).ok()?;
                    (!keys.contains_key(&step.key)).then_some(())
                })?;
            }
            Effect::NewLeader => self.await_reads()?,
            _ => {}
        }
        Ok(())
    }

    fn forget_logins(&mut self, user: &str) {
        self.clients.iter_mut().for_each(|client| client.forget_logins(user));
    }

    fn check(&mut self, step: &Step, node: usize, answer: &Answer) -> Result<()> {
        // First, so that the nodes write their logs while the views are read.
        for client in &mut self.clients {
            client.command(audit::MARK)?;
        }
        let is_operation = step.row.actor == Actor::Operator && step.row.effect != Effect::Keys;
        // Another node than that of the step, so that the views of all nodes are read in turn.
        let reader = (node + 1) % self.clients.len();
        let after = self.read_state(reader, is_operation)?;
        let before = std::mem::replace(&mut self.state, after);
        let mut reports = Vec::new();
        for log in &mut self.audit_logs {
            reports.extend(log.read_to_mark()?);
        }

        let transition = Transition { step, answer, before: &before, after: &self.state };
        let findings = &mut self.findings;
        transition.check_refusal(findings);
        transition.check_rights(findings);
        transition.check_leases(&self.etcd_leases, findings);
        transition.check_inherited(&self.inherited_leases, findings);
        transition.check_flags(findings);
        transition.check_continuity(findings);
        history::check(&transition, findings);
        audit::check(&transition, &reports, findings);
        if step.row.effect == Effect::Register {
            let variable = if step.row.form == Form::Call { "etcd_lease" } else { "lease" };
            let lease = self.variables.get(&format!("{}_{variable}", step.user));
            let lease = lease.and_then(|lease| lease.parse::<u64>().ok());
            transition
                .check_registration(lease.filter(|lease| !self.inherited_leases.contains(lease)), findings);
        }
        let effect = transition.effect();
        if let Effect::Restore(name) | Effect::RestoreWithUsers(name) = effect {
            transition.check_restore(self.backups.get(name).context("a backup was not made")?, findings);
        }
        let changed = transition.changed_keys();
        self.replaced.extend(
            changed.iter().filter_map(|key| Some(((*key).to_owned(), before.keys.get(*key)?.clone()))),
        );
        if is_operation || changed.iter().any(|key| self.state.is_secret(key)) {
            self.check_masks(reader)?;
        }
        if effect == Effect::Forget {
            self.check_forgotten(reader, &step.key)?;
        }
        self.follow_streams(step, effect, before.revision)
    }

    /// Reads the keys at every node, and the other views at one if they may have changed.
    fn read_state(&mut self, reader: usize, is_operation: bool) -> Result<State> {
        let (revision, keys) = views::read_keys(&self.clients[reader], &self.token)?;
        for (_, client) in self.clients.iter().enumerate().filter(|(node, _)| *node != reader) {
            let (_, there) = views::read_keys(client, &self.token)?;
            self.findings.compare("listeners/nodes-differ", &keys, &there);
        }
        let is_same = revision == self.state.revision && keys == self.state.keys;
        let mut state = State { revision, keys, ..self.state.clone() };
        if is_same && !is_operation {
            return Ok(state);
        }
        let client = &mut self.clients[reader];
        let of_text = state.keys.iter().filter(|(key, _)| !key.contains(steps::NO_TEXT));
        let values = of_text.map(|(key, entry)| (key.clone(), entry.value.clone())).collect();
        self.findings.compare("listeners/data-plane-differs", &values, &views::read_data_plane(client)?);
        self.findings.compare(
            "listeners/control-plane-differs",
            &state.keys,
            &views::read_control_plane(client, true)?,
        );
        state.read_leases(client)?;
        state.read_history(client)?;
        if is_operation
            || differences(&self.state.keys, &state.keys).iter().any(|key| key.starts_with("flags/"))
        {
            state.read_flags(client, &self.token)?;
        }
        if is_operation {
            state.read_rights(client)?;
        }
        Ok(state)
    }
}

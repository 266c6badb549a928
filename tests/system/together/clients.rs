//! Sends requests to the listeners. It keeps connections and logins, which cost more than a request.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::LazyLock;

use anyhow::{Context, Result, bail, ensure};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde_json::{Value, json};
use tokio::runtime::Runtime;
use tonic::transport::Channel;
use vaylix_admin_proto::Unary;
use vaylix_proto::text::{Line, TxnLine, parse_line, parse_txn_line};
use vaylix_proto::{Code, Command, ErrorReply, Reply, Retry};
use vaylix_testkit::grpc::{channel, unary, with_authorization};
use vaylix_testkit::http::exchange_json;
use vaylix_testkit::process::TIMEOUT;
use vaylix_testkit::wire::{Connection, DEFAULT_LOGIN};
use vaylix_testkit::{http, wait};

use crate::nodes::{Addresses, Nodes};
use crate::steps::{ADMIN, NO_TEXT};

/// Its thread keeps the connections of gRPC alive while a test waits for something that blocks.
pub(crate) static RUNTIME: LazyLock<Runtime> = LazyLock::new(|| {
    tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().expect("a runtime")
});

/// Waits for a future. Only a hang reaches the timeout.
pub(crate) fn finish<T>(future: impl Future<Output = T>) -> Result<T> {
    RUNTIME.block_on(async { tokio::time::timeout(TIMEOUT, Box::pin(future)).await }).context("no answer")
}

/// A user, with a password or an API token.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Credential {
    pub(crate) user: &'static str,
    pub(crate) secret: String,
}

impl Credential {
    pub(crate) fn of_admin() -> Self {
        Self { user: ADMIN, secret: DEFAULT_LOGIN.1.to_owned() }
    }

    pub(crate) fn is_token(&self) -> bool {
        self.secret.starts_with("vxt_")
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    Accepted,
    Refused,
    /// Refused for the credential, whatever the request was.
    NoLogin,
}

#[derive(Clone, Debug)]
pub(crate) struct Answer {
    pub(crate) outcome: Outcome,
    /// A reply of the data plane is the JSON value that is nearest to it.
    pub(crate) content: Value,
}

impl Answer {
    pub(crate) fn accepted(content: impl Into<Value>) -> Self {
        Self { outcome: Outcome::Accepted, content: content.into() }
    }

    pub(crate) fn refused(reason: impl ToString) -> Self {
        Self { outcome: Outcome::Refused, content: reason.to_string().into() }
    }

    pub(crate) fn no_login(reason: impl ToString) -> Self {
        Self { outcome: Outcome::NoLogin, content: reason.to_string().into() }
    }

    pub(crate) fn is_accepted(&self) -> bool {
        self.outcome == Outcome::Accepted
    }
}

/// The result of a login, or its refusal.
pub(crate) type LoggedIn<T> = Result<Result<T, Answer>>;

/// The connections and logins at one node.
pub(crate) struct Client {
    pub(crate) addresses: Addresses,
    control: Channel,
    etcd: Channel,
    flags: Channel,
    sessions: HashMap<Credential, Connection>,
    control_tokens: HashMap<Credential, String>,
    etcd_tokens: HashMap<Credential, String>,
}

impl Client {
    /// Connects to a node, and waits until the administrator can log in.
    pub(crate) fn connect(nodes: &Nodes, node: usize) -> Result<Self> {
        let addresses = nodes.addresses(node)?;
        wait::within("the node is ready", TIMEOUT, || {
            (http::get(addresses.control, "/readyz").ok()?.status == 200).then_some(())
        })?;
        let mut client = Self {
            addresses,
            control: finish(channel(addresses.control))?,
            etcd: finish(channel(addresses.etcd))?,
            flags: finish(channel(addresses.flags))?,
            sessions: HashMap::new(),
            control_tokens: HashMap::new(),
            etcd_tokens: HashMap::new(),
        };
        wait::within("the administrator logs in", TIMEOUT, || {
            client.control_authorization(&Credential::of_admin()).ok()?.ok()
        })?;
        Ok(client)
    }

    /// Makes the next request of a user log in again.
    pub(crate) fn forget_logins(&mut self, user: &str) {
        self.sessions.retain(|credential, _| credential.user != user);
        self.control_tokens.retain(|credential, _| credential.user != user);
        self.etcd_tokens.retain(|credential, _| credential.user != user);
    }

    /// A new session on the data plane.
    pub(crate) fn log_in(&self, credential: &Credential) -> LoggedIn<Connection> {
        let mut connection = Connection::open_to_watch(self.addresses.data, TIMEOUT)?;
        let auth =
            Command::Auth { user: credential.user.into(), password: credential.secret.as_str().into() };
        Ok(connection.call(&auth)?.map(|_| connection).map_err(Answer::no_login))
    }

    /// Sends the commands of a step. Returns none if only the leader takes them.
    pub(crate) fn send(&mut self, credential: &Credential, commands: &[Command]) -> Result<Option<Answer>> {
        let mut session = match self.sessions.remove(credential) {
            Some(session) => session,
            None => match self.log_in(credential)? {
                Ok(session) => session,
                Err(refusal) => return Ok(Some(refusal)),
            },
        };
        let reply = exchange(&mut session, commands)?;
        if let Err(error) = &reply
            && error.known_code() == Some(Code::AuthenticationRequired)
        {
            return Ok(Some(Answer::no_login(error)));
        }
        self.sessions.insert(credential.clone(), session);
        match reply {
            Ok(reply) => Ok(Some(Answer::accepted(as_json(&reply)))),
            Err(error) => match error.known_code().map(Code::retry) {
                Some(Retry::AtLeader) => Ok(None),
                Some(Retry::OutcomeUnknown) => bail!("the outcome is unknown: {error}"),
                _ => Ok(Some(Answer::refused(error))),
            },
        }
    }

    /// A command of the administrator that this node has to accept.
    pub(crate) fn command(&mut self, command: Command) -> Result<Value> {
        let answer = self.send(&Credential::of_admin(), &[command])?.context("the node does not lead")?;
        ensure!(answer.is_accepted(), "the administrator is refused: {}", answer.content);
        Ok(answer.content)
    }

    /// Sends `VERB PATH BODY` to the control plane. Returns none if only the leader takes it.
    pub(crate) fn request(&mut self, credential: &Credential, text: &str) -> Result<Option<Answer>> {
        let authorization = match self.control_authorization(credential)? {
            Ok(authorization) => authorization,
            Err(refusal) => return Ok(Some(refusal)),
        };
        let (verb, rest) = text.split_once(' ').context("no path")?;
        let (path, body) = rest.split_once(' ').unwrap_or((rest, ""));
        let (status, content) =
            exchange_json(self.addresses.control, verb, path, Some(&authorization), body)?;
        ensure!(content["retry"] != "outcome_unknown", "the outcome is unknown: {content}");
        Ok(match status {
            200 => Some(Answer::accepted(content)),
            401 => Some(Answer::no_login(&content["detail"])),
            _ if content["retry"] == "at_leader" => None,
            _ => Some(Answer::refused(format!("{status} {} {}", content["code"], content["detail"]))),
        })
    }

    /// Sends `PATH BODY` to etcd's API.
    pub(crate) fn call(&mut self, credential: &Credential, text: &str) -> Result<Answer> {
        let token = match self.etcd_token(credential)? {
            Ok(token) => token,
            Err(refusal) => return Ok(refusal),
        };
        let (path, body) = text.split_once(' ').context("no body")?;
        let path = format!("/v3/{path}");
        let (status, content) =
            exchange_json(self.addresses.etcd, "POST", &path, Some(&token), &with_base64(body))?;
        // Other calls that are unavailable may take effect.
        let message = content["message"].as_str().unwrap_or_default();
        let is_refused =
            message == "etcdserver: no leader" || message.ends_with("maintenance mode is enabled");
        ensure!(status != 503 || is_refused, "no outcome: {content}");
        Ok(match status {
            200 => Answer::accepted(content),
            401 => Answer::no_login(&content["message"]),
            _ => Answer::refused(&content["message"]),
        })
    }

    fn control_authorization(&mut self, credential: &Credential) -> LoggedIn<String> {
        let login = json!({ "user": credential.user, "password": credential.secret });
        let token = token(&mut self.control_tokens, credential, self.addresses.control, "/v1/login", &login)?;
        Ok(token.map(|token| format!("Bearer {token}")))
    }

    pub(crate) fn etcd_token(&mut self, credential: &Credential) -> LoggedIn<String> {
        let login = json!({ "name": credential.user, "password": credential.secret });
        token(&mut self.etcd_tokens, credential, self.addresses.etcd, "/v3/auth/authenticate", &login)
    }

    /// A method of the control plane that the administrator may call.
    pub(crate) fn ask<Q: Unary>(&self, request: Q) -> Result<Q::Response> {
        let token = self.control_tokens.get(&Credential::of_admin()).context("no login")?;
        let call = unary(&self.control, Q::PATH, with_authorization(&format!("Bearer {token}"), request));
        finish(call)?.context(Q::PATH)
    }

    /// The connection to etcd's API.
    pub(crate) fn etcd(&self) -> Channel {
        self.etcd.clone()
    }

    /// The connection to the listener for flags.
    pub(crate) fn flags(&self) -> Channel {
        self.flags.clone()
    }
}

/// What a listener over HTTP takes in the place of a credential.
fn token(
    known: &mut HashMap<Credential, String>,
    credential: &Credential,
    address: SocketAddr,
    path: &str,
    login: &Value,
) -> LoggedIn<String> {
    if credential.is_token() {
        return Ok(Ok(credential.secret.clone()));
    }
    if let Some(token) = known.get(credential) {
        return Ok(Ok(token.clone()));
    }
    let (_, content) = exchange_json(address, "POST", path, None, &login.to_string())?;
    let Some(token) = content["token"].as_str() else { return Ok(Err(Answer::no_login(content))) };
    known.insert(credential.clone(), token.to_owned());
    Ok(Ok(token.to_owned()))
}

/// The commands for the lines of a step, as `vaylix-client` reads them.
pub(crate) fn parse_commands(text: &str) -> Result<Vec<Command>> {
    let Some(lines) = text.strip_prefix("txn; ") else {
        let parse = |line| match parse_line(line)? {
            Line::Command(command) => Ok(command),
            Line::Help | Line::Exit => bail!("{line} is not for the server"),
        };
        return text.split("; ").map(parse).collect();
    };
    let mut compares = Vec::new();
    let mut then = Vec::new();
    let mut otherwise = Vec::new();
    let mut branch = &mut then;
    for line in lines.split("; ") {
        match parse_txn_line(line)? {
            TxnLine::Condition(compare) => compares.push(compare),
            TxnLine::Step(step) => branch.push(step),
            TxnLine::Else => branch = &mut otherwise,
            TxnLine::Commit | TxnLine::Discard => bail!("a transaction ends with its step"),
        }
    }
    Ok(vec![Command::Txn { compares, then, otherwise }])
}

/// Sends one command, or those from `multi` to `exec`. Returns the reply that tells the outcome.
pub(crate) fn exchange(session: &mut Connection, commands: &[Command]) -> Result<Result<Reply, ErrorReply>> {
    let [first, queued @ .., last] = commands else { return session.call(&commands[0]) };
    if let Err(refusal) = session.call(first)? {
        return Ok(Err(refusal));
    }
    for command in queued {
        session.send(command)?;
        session.flush()?;
        // A queued command is answered with a text, as PING is.
        if let Err(refusal) = session.receive(&Command::Ping { message: None })? {
            // `exec` has to refuse all commands then. If it executes some, the check of refusals finds them.
            return Ok(session.call(last)?.and(Err(refusal)));
        }
    }
    session.call(last)
}

fn as_json(reply: &Reply) -> Value {
    let text = |bytes: &[u8]| Value::from(String::from_utf8_lossy(bytes));
    match reply {
        Reply::Ok => "OK".into(),
        Reply::NotFound => Value::Null,
        Reply::Value(value) => text(value),
        Reply::Bool(value) => (*value).into(),
        Reply::Count(count) => (*count).into(),
        Reply::Integer(number) => (*number).into(),
        Reply::Entries(entries) => entries.iter().map(|entry| (&*entry.name, text(&entry.value))).collect(),
        Reply::Strings(values) => values.iter().map(|value| value.as_deref().map(text)).collect(),
        Reply::Scan(page) => format!("{page:?}").into(),
        Reply::Exec(replies) => replies.iter().map(as_json).collect(),
    }
}

/// Replaces each `<text>` by the form that bytes have in JSON.
pub(crate) fn with_base64(body: &str) -> String {
    let encode = |(at, part): (usize, &str)| {
        if at % 2 == 0 {
            return part.to_owned();
        }
        let bytes = Vec::from_iter(part.split(NO_TEXT).map(str::as_bytes)).join(&0xff);
        format!("\"{}\"", BASE64_STANDARD.encode(bytes))
    };
    body.split(['<', '>']).enumerate().map(encode).collect()
}

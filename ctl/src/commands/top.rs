//! The dashboard of all endpoints.

use std::cell::RefCell;
use std::future::Future as _;
use std::task::Poll;
use std::time::Duration;

use serde::Serialize;
use tokio::sync::Notify;
use vaylix_admin_proto::v1::*;
use vaylix_proto::Code;

use super::Session;
use super::cluster::{get_status, leader, role};
use crate::connection::{Client, Kind};
use crate::error::{Error, FailedEndpoint};
use crate::output::{Ui, write};
use crate::password_file::PasswordFile;
use crate::render::table::table;
use crate::render::{bytes, time, yes_or_no};
use crate::settings::Login;

/// Interval of redrawing.
const REFRESH_INTERVAL: Duration = Duration::from_secs(1);
/// Time after which an endpoint is shown as unreachable.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(5);

/// Escape sequences: cursor to the upper left corner, clear the rest of the line, clear the rest of the screen.
const HOME: &str = "\u{1b}[H";
const CLEAR_LINE: &str = "\u{1b}[K";
const CLEAR_REST: &str = "\u{1b}[J";
const CLEAR_ALL: &str = "\u{1b}[2J";

const HEADS: [&str; 11] =
    ["ENDPOINT", "NODE", "ROLE", "READY", "TERM", "LEADER", "APPLIED", "LAG", "SYNC-P99", "LOG", "NOTE"];

/// An endpoint that is polled.
struct MonitoredEndpoint {
    address: String,
    client: Client,
    /// What is exchanged for the token of a login; none with a client certificate or a bearer token.
    login: Option<Login>,
    /// Where the password of `login` comes from.
    password_file: Option<PasswordFile>,
    has_token: bool,
}

/// The last result of an endpoint.
#[derive(Default, Serialize)]
struct EndpointStatus {
    endpoint: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    answer: Option<GetStatusResponse>,
    #[serde(skip_serializing_if = "Option::is_none")]
    problem: Option<String>,
    /// The error, if it could not be reached.
    #[serde(skip)]
    failure: Option<FailedEndpoint>,
}

impl EndpointStatus {
    fn pending(endpoint: String) -> Self {
        Self { endpoint, ..Self::default() }
    }

    fn is_pending(&self) -> bool {
        self.answer.is_none() && self.problem.is_none()
    }
}

/// The results of all endpoints.
#[derive(Serialize)]
struct Dashboard {
    endpoints: Vec<EndpointStatus>,
}

/// The shared results: the polling tasks write them, the display reads them.
struct SharedDashboard {
    dashboard: RefCell<Dashboard>,
    changed: Notify,
}

pub(super) async fn run(mut session: Session, login: Option<&Login>, once: bool) -> Result<(), Error> {
    let password_file = session.client.password_file.take_if(|_| login.is_some());
    let monitor = |address: &String| MonitoredEndpoint {
        address: address.clone(),
        client: session.client.for_endpoint(address),
        login: login.cloned(),
        password_file: password_file.clone(),
        has_token: false,
    };
    let mut monitored: Vec<_> = session.client.endpoints().iter().map(monitor).collect();
    let endpoints = session.client.endpoints().iter().cloned().map(EndpointStatus::pending).collect();
    let shared = SharedDashboard { dashboard: RefCell::new(Dashboard { endpoints }), changed: Notify::new() };
    let can_redraw = session.ui.can_redraw() && !once;
    let result = tokio::select! {
        // If all endpoints refuse the login, that is a failure, even if all results have been shown.
        biased;
        refusal = poll_all(&mut monitored, &shared) => Err(refusal),
        result = show(&shared, session.ui, once) => result,
        stopped = tokio::signal::ctrl_c() => match stopped {
            // On the line after the `^C` of the terminal.
            Ok(()) if can_redraw => write("\n"),
            stopped => stopped.map_err(Error::from),
        },
    };
    for endpoint in &mut monitored {
        endpoint.log_out().await;
    }
    result
}

/// A failure if no endpoint returned its status.
fn check_any_answered(endpoints: &[EndpointStatus]) -> Result<(), Error> {
    if endpoints.iter().any(|entry| entry.answer.is_some()) {
        return Ok(());
    }
    let failures: Option<Vec<FailedEndpoint>> = endpoints.iter().map(|entry| entry.failure.clone()).collect();
    // Errors of endpoints that did answer have been shown already.
    Err(failures.map_or(Error::Negative, Error::Unreachable))
}

async fn show(shared: &SharedDashboard, ui: Ui, once: bool) -> Result<(), Error> {
    let all_answered = async {
        while shared.dashboard.borrow().endpoints.iter().any(EndpointStatus::is_pending) {
            shared.changed.notified().await;
        }
    };
    if once {
        all_answered.await;
        let dashboard = shared.dashboard.borrow();
        ui.show(&*dashboard, &dashboard_table(&dashboard))?;
        return check_any_answered(&dashboard.endpoints);
    }
    // A slow endpoint does not delay the display of the others.
    let _ = tokio::time::timeout(REFRESH_INTERVAL, all_answered).await;
    if ui.can_redraw() {
        write(CLEAR_ALL)?;
    }
    loop {
        let table = dashboard_table(&shared.dashboard.borrow());
        if ui.can_redraw() {
            let mut text = HOME.to_owned();
            let now = time::timestamp(time::now_ms());
            for line in [&*now, ""].into_iter().chain(table.lines()) {
                text.extend([line, CLEAR_LINE, "\n"]);
            }
            text.push_str(CLEAR_REST);
            write(&text)?;
        } else {
            ui.show_next(&*shared.dashboard.borrow(), &table)?;
        }
        tokio::time::sleep(REFRESH_INTERVAL).await;
    }
}

/// Polls all endpoints concurrently. Ends when all of them refuse the login, with the last error.
async fn poll_all(monitored: &mut [MonitoredEndpoint], shared: &SharedDashboard) -> Error {
    let polls =
        monitored.iter_mut().enumerate().map(|(index, endpoint)| Box::pin(endpoint.watch(index, shared)));
    let mut polls: Vec<_> = polls.collect();
    let mut last = None;
    std::future::poll_fn(|context| {
        polls.retain_mut(|poll| match poll.as_mut().poll(context) {
            Poll::Ready(refusal) => {
                last = Some(refusal);
                false
            }
            Poll::Pending => true,
        });
        match last.take_if(|_| polls.is_empty()) {
            Some(refusal) => Poll::Ready(refusal),
            None => Poll::Pending,
        }
    })
    .await
}

impl MonitoredEndpoint {
    /// Polls until the login is refused: more attempts would cause a lockout.
    async fn watch(&mut self, index: usize, shared: &SharedDashboard) -> Error {
        loop {
            let result = tokio::time::timeout(ANSWER_TIME_MAX, self.status()).await;
            let (mut status, mut refusal) = (EndpointStatus::pending(self.address.clone()), None);
            match result {
                Ok(Ok(answer)) => status.answer = Some(answer),
                // There is only one endpoint, and the row contains its name already.
                Ok(Err(Error::Unreachable(mut failures))) => {
                    status.failure = failures.pop();
                    status.problem = status.failure.as_ref().map(failure_text);
                }
                Ok(Err(error)) if self.renew_login_after(&error) => continue,
                Ok(Err(error)) => {
                    status.problem = Some(error.to_string());
                    refusal = Some(error).filter(|error| error.is(Code::AuthenticationFailed));
                }
                Err(_) => {
                    let reason = "request timed out";
                    status.failure = Some(FailedEndpoint::unreachable(&self.address, reason.to_owned()));
                    status.problem = Some(reason.to_owned());
                }
            }
            if status.answer.is_none() {
                self.client.disconnect();
            }
            shared.dashboard.borrow_mut().endpoints[index] = status;
            shared.changed.notify_one();
            if let Some(refusal) = refusal {
                return refusal;
            }
            tokio::time::sleep(REFRESH_INTERVAL).await;
        }
    }

    /// Returns whether `error` has refused the login, and the password file has a new password.
    fn renew_login_after(&mut self, error: &Error) -> bool {
        let replacement = self.password_file.as_mut().and_then(|file| file.replacement_after(error));
        let (Some(login), Some(password)) = (&mut self.login, replacement) else { return false };
        login.password = password;
        true
    }

    /// Ends the token. It would also expire, but the number of tokens per user is limited.
    async fn log_out(&mut self) {
        if self.has_token {
            let logout = self.client.call(Kind::CHANGE, LogoutRequest {});
            // If the server does not answer, the token is left to expire.
            drop(tokio::time::timeout(REFRESH_INTERVAL, logout).await);
        }
    }

    /// Gets the status with a token, so that not every poll needs a login. A client certificate needs no token.
    async fn status(&mut self) -> Result<GetStatusResponse, Error> {
        let Some(login) = &self.login else { return get_status(&mut self.client).await };
        if self.has_token {
            match get_status(&mut self.client).await {
                // The token has expired, or the server has been restarted.
                Err(error) if error.is(Code::AuthenticationRequired) => self.has_token = false,
                answer => return answer,
            }
        }
        let message =
            LoginRequest { user: login.user.clone(), password: login.password.clone(), cookie: false };
        // An expired token would be refused before the password is read.
        self.client.forget_login();
        let answer = self.client.call(Kind::READ, message).await?;
        self.client.use_token(&answer.token)?;
        self.has_token = true;
        get_status(&mut self.client).await
    }
}

/// The error of an endpoint in the table.
fn failure_text(failure: &FailedEndpoint) -> String {
    let what = if failure.is_tls_error { "TLS failed" } else { "unreachable" };
    format!("{what}: {}", failure.reason)
}

fn dashboard_table(dashboard: &Dashboard) -> String {
    table(&HEADS, dashboard.endpoints.iter().map(row))
}

fn row(entry: &EndpointStatus) -> Vec<String> {
    let Some(answer) = &entry.answer else {
        let (unknown, problem) = (vec!["-".to_owned(); HEADS.len() - 2], entry.problem.clone());
        return [vec![entry.endpoint.clone()], unknown, vec![problem.unwrap_or_default()]].concat();
    };
    let header = answer.header.clone().unwrap_or_default();
    let status = answer.status.clone().unwrap_or_default();
    let wal = status.wal.clone().unwrap_or_default();
    let lag = status.last_index.max(status.committed_index).saturating_sub(status.applied_index);
    let notes = [
        (!status.ready, &*status.reason),
        (status.draining, "draining"),
        (status.maintenance_mode, "maintenance"),
    ];
    let notes: Vec<_> = notes.into_iter().filter_map(|(applies, note)| applies.then_some(note)).collect();
    vec![
        entry.endpoint.clone(),
        header.node_name,
        role(&status),
        yes_or_no(status.ready),
        status.term.to_string(),
        leader(&status),
        status.applied_index.to_string(),
        lag.to_string(),
        format!("{} us", wal.sync_p99_us),
        bytes(wal.size_bytes),
        notes.join(", "),
    ]
}

//! One connection that many tasks share.
//!
//! A task of its own drives the lane: it writes the waiting requests of all callers in one go, and gives each caller its
//! answer. Everything else here is plain functions on the state of the lane.
//!
//! - **Callers do not affect each other.** A caller that no longer waits loses its answer and nothing else.
//! - **A lost connection is replaced.** The lane connects to the leader or to the next server, logs in again, and sends the
//!   unanswered requests again: reads as they are, writes under their [numbers](crate::protocol::numbering), so that the
//!   cluster executes each once.
//! - **A client has two lanes**, one for reads and one for writes. A server answers in the order of the requests, so on one
//!   connection every read would wait until the disks have the writes before it.
//! - **Both lanes go to the leader.** It alone executes writes, and it answers linearizable reads from its memory, where
//!   another node has to ask it first.

mod route;

use std::collections::VecDeque;
use std::future::{Future, poll_fn};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::sync::{mpsc, oneshot};
use tokio::task::yield_now;
use tokio::time::{Instant, Sleep, sleep, sleep_until, timeout};
use vaylix_proto::response::Shape;
use vaylix_proto::{Code, Command, ErrorReply, Reply};

use crate::error::{Error, ErrorKind};
use crate::protocol::cluster::{NextStep, is_final, next_step};
use crate::protocol::numbering::{NumberedWrite, Numbering, OutcomeUnknown, Preparation};
use crate::protocol::{self, Answer, Config, Connection, Endpoint, IN_FLIGHT_MAX, is_retryable, late};

pub(crate) use route::Route;
use route::Whereabouts;

/// The maximum number of requests that callers have made and the lane has not yet taken.
pub(crate) const REQUESTS_MAX: usize = 1024;

/// The maximum number of requests that wait in the lane to be sent.
const WAITING_MAX: usize = 4096;

/// How long a server may send nothing while an answer is due, before the lane asks another one.
const SILENCE_MAX: Duration = Duration::from_secs(4);

/// The pause before a request is sent again on the same connection.
const PAUSE: Duration = Duration::from_millis(20);

/// A command, and who waits for its answer.
pub(crate) struct Request {
    pub(crate) command: Command,
    /// When the caller gives up.
    pub(crate) deadline: Instant,
    pub(crate) answer: oneshot::Sender<Result<Reply, Error>>,
}

/// A request within the lane.
struct Pending {
    command: Command,
    deadline: Instant,
    /// None once the caller has been told that it took too long.
    answer: Option<oneshot::Sender<Result<Reply, Error>>>,
    write: NumberedWrite<Error>,
}

/// What the server will answer next.
#[expect(clippy::large_enum_variant, reason = "nearly all are requests")]
enum Sent {
    Request(Pending),
    /// The registration of the client as a writer.
    Registration,
    /// `HEALTH`, which says where the leader is.
    Health,
}

/// What a lane needs to know.
pub(crate) struct Settings {
    pub(crate) config: Config,
    pub(crate) route: Route,
    /// How long a call may take.
    pub(crate) timeout: Duration,
}

/// The state of a lane.
pub(crate) struct Lane {
    config: Arc<Config>,
    /// How long a server may be silent.
    silence_max: Duration,
    callers: mpsc::Receiver<Request>,
    /// Whether all callers have gone.
    is_closed: bool,
    /// Requests that were just received.
    received: Vec<Request>,
    /// Requests to be sent, the next one first.
    waiting: VecDeque<Pending>,
    /// What was sent on the present connection, in order, and when.
    sent: VecDeque<(Sent, Instant)>,
    numbering: Numbering,
    route: Route,
    /// Whether nothing more is sent on the present connection: it ends when everything is answered.
    is_leaving: bool,
    /// Whether a request was answered since the lane last asked where the leader is.
    is_used: bool,
    /// Nothing is sent before.
    paused_until: Option<Instant>,
    /// Why the requests have to wait.
    trouble: Option<Error>,
    alarm: Alarm,
}

/// What happened on a connection.
enum Event {
    Answer(Answer),
    Lost(protocol::Error),
    Received,
    Alarm,
}

impl Lane {
    pub(crate) fn new(settings: Settings, callers: mpsc::Receiver<Request>) -> Self {
        Self {
            config: Arc::new(settings.config),
            silence_max: SILENCE_MAX.min(settings.timeout / 2),
            callers,
            is_closed: false,
            received: Vec::new(),
            waiting: VecDeque::new(),
            sent: VecDeque::new(),
            numbering: Numbering::default(),
            route: settings.route,
            is_leaving: false,
            is_used: false,
            paused_until: None,
            trouble: None,
            alarm: Alarm::default(),
        }
    }

    /// Serves the callers until all have gone.
    pub(crate) async fn run(mut self) {
        loop {
            while self.waiting.is_empty() {
                if self.is_closed {
                    return;
                }
                poll_fn(|cx| self.poll_callers(cx)).await;
            }
            if let Some(connection) = self.connect().await {
                self.serve(connection).await;
            }
        }
    }

    /// Connects to the leader, or to another server if there is none. Returns nothing when no request waits any more.
    async fn connect(&mut self) -> Option<Connection> {
        self.is_leaving = false;
        loop {
            let pause = self.route.take_pause();
            if !pause.is_zero() {
                self.meanwhile(sleep(pause)).await;
            }
            if self.waiting.is_empty() {
                return None;
            }
            let server = self.route.next();
            let has_choice = self.route.len() > 1;
            let opening =
                Box::pin(open(Arc::clone(&self.config), server.clone(), has_choice, self.silence_max));
            match self.meanwhile(opening).await {
                Ok(Opened { connection, login: Ok(_), whereabouts }) => {
                    if self.route.arrive(&server, whereabouts) {
                        tracing::info!(%server, "connected");
                        return Some(connection);
                    }
                }
                Ok(Opened { login: Err(refusal), .. }) => {
                    let error = Error::refused(refusal, false);
                    tracing::warn!(%server, %error, "login refused");
                    self.route.fail(&server, false);
                    if error.kind() != ErrorKind::Unavailable {
                        self.fail_all(&error);
                        return None;
                    }
                    self.trouble = Some(error);
                }
                Err(error) => {
                    self.route.fail(&server, error.is_unusable_address());
                    let is_final = is_final(&error) || self.route.is_hopeless();
                    let error = Error::connection(error);
                    tracing::warn!(%server, %error, "cannot connect");
                    if is_final {
                        self.fail_all(&error);
                        return None;
                    }
                    // The error of a server says more than that others cannot be reached.
                    self.trouble.get_or_insert(error);
                }
            }
        }
    }

    /// Waits for `work`, and meanwhile takes requests and tells callers whose time is over.
    async fn meanwhile<F: Future>(&mut self, work: F) -> F::Output {
        let mut work = pin!(work);
        poll_fn(|cx| {
            let output = work.as_mut().poll(cx);
            while output.is_pending() && self.poll_callers(cx).is_ready() {}
            output
        })
        .await
    }

    /// Sends and answers requests until the connection is lost, or the lane leaves it for another server.
    async fn serve(&mut self, mut connection: Connection) {
        loop {
            self.send_waiting(&mut connection);
            if self.sent.is_empty() && (self.is_leaving || self.is_closed && self.waiting.is_empty()) {
                return;
            }
            match poll_fn(|cx| self.poll_event(&mut connection, cx)).await {
                Event::Answer(answer) => self.on_answer(answer),
                Event::Received => self.gather().await,
                Event::Alarm if self.is_silent(&connection) => return self.on_lost(late().into()),
                Event::Alarm => self.ask_for_leader(&mut connection),
                Event::Lost(error) => return self.on_lost(error),
            }
        }
    }

    /// Lets other tasks run once: those that were answered together ask together, and one write can carry all their requests.
    async fn gather(&mut self) {
        yield_now().await;
        poll_fn(|cx| {
            while self.poll_requests(cx).is_ready() && !self.is_closed {}
            Poll::Ready(())
        })
        .await;
    }

    fn poll_event(&mut self, connection: &mut Connection, cx: &mut Context<'_>) -> Poll<Event> {
        match connection.poll_answer(cx) {
            Poll::Ready(Ok(answer)) => Poll::Ready(Event::Answer(answer)),
            Poll::Ready(Err(error)) => Poll::Ready(Event::Lost(error)),
            Poll::Pending if self.poll_alarm(cx).is_ready() => Poll::Ready(Event::Alarm),
            Poll::Pending => self.poll_requests(cx).map(|()| Event::Received),
        }
    }

    /// Ready when something has changed for the waiting requests.
    fn poll_callers(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if self.poll_alarm(cx).is_ready() { Poll::Ready(()) } else { self.poll_requests(cx) }
    }

    /// Takes new requests. Ready when there are some, or when all callers have gone.
    fn poll_requests(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let space = WAITING_MAX.saturating_sub(self.waiting.len());
        if self.is_closed || space == 0 {
            return Poll::Pending;
        }
        let count = ready!(self.callers.poll_recv_many(cx, &mut self.received, space));
        self.is_closed = count == 0;
        for Request { command, deadline, answer } in self.received.drain(..) {
            self.alarm.ring_at(deadline);
            let write = NumberedWrite::of(&command);
            self.waiting.push_back(Pending { command, deadline, answer: Some(answer), write });
        }
        Poll::Ready(())
    }

    /// Ready when the alarm has rung, after the callers whose time is over have been told.
    fn poll_alarm(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        ready!(self.alarm.poll(cx));
        let now = Instant::now();
        for pending in std::mem::take(&mut self.waiting) {
            if pending.deadline <= now {
                self.fail(pending, None);
            } else {
                self.alarm.ring_at(pending.deadline);
                self.waiting.push_back(pending);
            }
        }
        for (sent, _) in &mut self.sent {
            let Sent::Request(pending) = sent else { continue };
            if pending.command.rules().is_long {
                // Nothing is wrong yet.
            } else if pending.deadline > now {
                self.alarm.ring_at(pending.deadline);
            } else if let Some(answer) = pending.answer.take() {
                // Its answer may still come: the others wait behind it.
                let is_write = !is_retryable(&pending.command);
                drop(answer.send(Err(Error::timed_out(is_write))));
            }
        }
        self.paused_until = self.paused_until.filter(|until| *until > now);
        self.paused_until.into_iter().for_each(|until| self.alarm.ring_at(until));
        Poll::Ready(())
    }

    /// Whether the server has sent nothing for too long although an answer is due.
    fn is_silent(&mut self, connection: &Connection) -> bool {
        let Some((sent, at)) = self.sent.front() else { return false };
        if matches!(sent, Sent::Request(pending) if pending.command.rules().is_long) {
            return false;
        }
        let until = (*at).max(connection.received_at()) + self.silence_max;
        self.alarm.ring_at(until);
        until <= Instant::now()
    }

    /// Asks whether the server still leads: reads are answered, but more slowly, where it does not.
    fn ask_for_leader(&mut self, connection: &mut Connection) {
        if std::mem::take(&mut self.is_used)
            && self.route.len() > 1
            && connection.send(&Command::Health).is_ok()
        {
            self.remember(Sent::Health);
        }
    }

    /// Sends what waits, as far as possible. The connection writes it when it is polled.
    fn send_waiting(&mut self, connection: &mut Connection) {
        while !self.is_leaving
            && self.paused_until.is_none()
            && self.sent.len() < IN_FLIGHT_MAX
            && !connection.has_backlog()
            && let Some(mut pending) = self.waiting.pop_front()
        {
            if pending.answer.as_ref().is_none_or(oneshot::Sender::is_closed) {
                self.confirm(&pending);
                continue;
            }
            match pending.write.prepare(&mut self.numbering, connection.has_revisions()) {
                Ok(Preparation::Ready) => {}
                Ok(Preparation::Register(registration)) => {
                    self.waiting.push_front(pending);
                    let is_registering = self.sent.iter().any(|(sent, _)| matches!(sent, Sent::Registration));
                    if !is_registering && connection.send(&registration).is_ok() {
                        self.remember(Sent::Registration);
                    }
                    return;
                }
                Ok(Preparation::Wait) => return self.waiting.push_front(pending),
                Err(OutcomeUnknown) => {
                    self.fail(pending, None);
                    continue;
                }
            }
            match connection.send_numbered(&pending.command, pending.write.id()) {
                Ok(()) => self.remember(Sent::Request(pending)),
                Err(error) if connection.is_usable() => self.fail(pending, Some(Error::connection(error))),
                // The next event is its end.
                Err(_) => return self.waiting.push_front(pending),
            }
        }
    }

    fn remember(&mut self, sent: Sent) {
        let now = Instant::now();
        self.alarm.ring_at(now + self.silence_max);
        self.sent.push_back((sent, now));
    }

    fn on_answer(&mut self, answer: Answer) {
        match self.sent.pop_front() {
            Some((Sent::Request(pending), _)) => self.judge(pending, answer),
            Some((Sent::Registration, _)) => {
                if !self.numbering.is_registered(&answer)
                    && let Some(pending) = self.waiting.pop_front()
                {
                    // The write itself would be refused in the same way.
                    self.judge(pending, answer);
                }
            }
            Some((Sent::Health, _)) => {
                let leader = answer.ok().and_then(|reply| self.route.learn(Whereabouts::read(&reply)));
                if leader.is_some() {
                    self.leave(leader);
                }
            }
            None => {}
        }
    }

    /// Gives the caller the answer, unless another one may be better.
    fn judge(&mut self, mut pending: Pending, answer: Answer) {
        if pending.write.begins_again(&mut self.numbering, &answer) {
            return self.waiting.push_back(pending);
        }
        let is_numbered = pending.write.id().is_some();
        let is_repeatable = is_numbered || is_retryable(&pending.command);
        let code = answer.as_ref().err().and_then(ErrorReply::known_code);
        match next_step(&pending.command, is_repeatable, &answer) {
            NextStep::AskLeader(leader) => {
                self.trouble = answer.err().map(|refusal| Error::refused(refusal, false));
                self.leave(leader);
            }
            NextStep::AskAnother => {
                let error = answer.err().map(|refusal| Error::refused(refusal, is_numbered));
                if let (Some(error), true) = (&error, is_numbered) {
                    pending.write.record_unanswered(error.clone());
                }
                self.trouble = error;
                self.leave(None);
            }
            // The login was ended, or its user has another password.
            NextStep::Deliver
                if code == Some(Code::AuthenticationRequired) && self.config.credentials.is_some() =>
            {
                self.leave(None);
            }
            NextStep::Deliver
                if code == Some(Code::RateLimitExceeded) || !pending.write.is_settled_by(&answer) =>
            {
                let until = Instant::now() + PAUSE;
                self.alarm.ring_at(until);
                self.paused_until = Some(until);
            }
            NextStep::Deliver => return self.deliver(pending, answer),
        }
        self.waiting.push_back(pending);
    }

    fn deliver(&mut self, pending: Pending, answer: Answer) {
        self.confirm(&pending);
        self.route.succeed();
        self.trouble = None;
        self.is_used = true;
        let Some(caller) = pending.answer else { return };
        let result = match answer {
            // It was executed, and its answer is always the same.
            Err(refusal)
                if refusal.known_code() == Some(Code::AnswerNotKept)
                    && pending.command.reply_shape(false) == Shape::Empty =>
            {
                Ok(Reply::Ok)
            }
            answer => answer.map_err(|refusal| Error::refused(refusal, !is_retryable(&pending.command))),
        };
        // The caller may have gone.
        drop(caller.send(result));
    }

    /// Nothing more is sent here; the lane goes to the leader, or to the next server.
    fn leave(&mut self, leader: Option<Endpoint>) {
        if !self.is_leaving {
            self.is_leaving = true;
            self.route.redirect(leader);
        }
    }

    /// The connection has ended. What was not answered is sent again on the next one, if that is safe.
    fn on_lost(&mut self, error: protocol::Error) {
        let lost = Error::connection(error).with_kind(ErrorKind::Unavailable);
        if self.sent.is_empty() {
            tracing::debug!(error = %lost, "idle connection closed");
        } else {
            tracing::warn!(error = %lost, unanswered = self.sent.len(), "connection lost");
        }
        let mut waiting = std::mem::take(&mut self.waiting);
        for (sent, _) in std::mem::take(&mut self.sent) {
            let Sent::Request(mut pending) = sent else { continue };
            let unknown = lost.clone().with_kind(ErrorKind::OutcomeUnknown);
            if pending.write.id().is_some() {
                pending.write.record_unanswered(unknown);
            } else if !is_retryable(&pending.command) {
                self.fail(pending, Some(unknown));
                continue;
            }
            self.waiting.push_back(pending);
        }
        self.waiting.append(&mut waiting);
        self.trouble = Some(lost);
    }

    fn fail_all(&mut self, error: &Error) {
        for pending in std::mem::take(&mut self.waiting) {
            self.fail(pending, Some(error.clone()));
        }
    }

    /// Ends a request without an answer: with what is known of its outcome, else with `error`, else with the present trouble.
    fn fail(&mut self, pending: Pending, error: Option<Error>) {
        self.confirm(&pending);
        let error = pending.write.into_unanswered().or(error).or_else(|| self.trouble.clone());
        if let Some(caller) = pending.answer {
            drop(caller.send(Err(error.unwrap_or_else(|| Error::timed_out(false)))));
        }
    }

    /// This write will not be sent again.
    fn confirm(&mut self, pending: &Pending) {
        if let Some(id) = pending.write.id() {
            self.numbering.confirm(id);
        }
    }
}

/// A timer that rings at the earliest of several times.
#[derive(Default)]
struct Alarm {
    at: Option<Instant>,
    sleep: Option<Pin<Box<Sleep>>>,
}

impl Alarm {
    fn ring_at(&mut self, at: Instant) {
        if self.at.is_some_and(|earlier| earlier <= at) {
            return;
        }
        self.at = Some(at);
        match &mut self.sleep {
            Some(sleep) => sleep.as_mut().reset(at),
            None => self.sleep = Some(Box::pin(sleep_until(at))),
        }
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let (Some(_), Some(sleep)) = (self.at, &mut self.sleep) else { return Poll::Pending };
        ready!(sleep.as_mut().poll(cx));
        self.at = None;
        Poll::Ready(())
    }
}

/// A new connection, and the first answers on it.
pub(crate) struct Opened {
    pub(crate) connection: Connection,
    pub(crate) login: Answer,
    pub(crate) whereabouts: Whereabouts,
}

/// Connects to `server`, logs in, and asks where the leader is.
pub(crate) async fn open(
    config: Arc<Config>,
    server: Endpoint,
    has_choice: bool,
    silence_max: Duration,
) -> Result<Opened, protocol::Error> {
    let config = config.for_server(&server, has_choice);
    let mut connection = Connection::connect_with_revisions(&config).await?;
    let greeting = async {
        let login = connection.log_in(&config).await?;
        let health = if login.is_ok() { connection.call(&Command::Health).await?.ok() } else { None };
        Ok::<_, protocol::Error>((login, health.as_ref().map(Whereabouts::read).unwrap_or_default()))
    };
    let (login, whereabouts) = timeout(silence_max, greeting).await.map_err(|_| late())??;
    Ok(Opened { connection, login, whereabouts })
}

#[cfg(test)]
mod tests;

//! One call: a future that sends its command when it is first polled.

use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;
use vaylix_proto::{Command, Reply};

use crate::client::Client;
use crate::error::Error;
use crate::lane::{Request, Terms};

/// A call, which happens when it is awaited.
///
/// Dropping it ends the waiting, not the call: a write may still happen. No other call is affected.
#[must_use = "calls do nothing unless they are awaited"]
pub struct Call<T> {
    stage: Stage,
    read: fn(Reply) -> Result<T, Error>,
}

type Answer = oneshot::Receiver<Result<Reply, Error>>;

enum Stage {
    /// Nothing was done yet.
    New(Client, Result<Command, Error>, Terms),
    /// The queue is full: waits for a place in it, then for the answer.
    Queueing(Pin<Box<dyn Future<Output = Result<Reply, Error>> + Send>>),
    /// The lane has it. Whether it is a write.
    Waiting(Answer, bool),
    Done,
}

impl<T> Call<T> {
    /// A call of `command`, whose reply `read` understands. An error is returned without asking a server.
    pub(crate) fn new(
        client: &Client,
        command: Result<Command, Error>,
        read: fn(Reply) -> Result<T, Error>,
    ) -> Self {
        Self { stage: Stage::New(client.clone(), command, Terms::default()), read }
    }

    /// The same call on these terms.
    pub(crate) fn on(mut self, terms: Terms) -> Self {
        if let Stage::New(.., usual) = &mut self.stage {
            *usual = terms;
        }
        self
    }
}

impl<T> Future for Call<T> {
    type Output = Result<T, Error>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let result = match &mut self.stage {
            Stage::Queueing(call) => ready!(call.as_mut().poll(cx)),
            Stage::Waiting(answer, is_write) => {
                ready!(Pin::new(answer).poll(cx)).unwrap_or_else(|_| Err(Error::stopped(*is_write)))
            }
            stage => {
                let Stage::New(client, command, terms) = std::mem::replace(stage, Stage::Done) else {
                    panic!("a call was polled after completion")
                };
                *stage = begin(&client, command?, terms)?;
                return self.poll(cx);
            }
        };
        self.stage = Stage::Done;
        Poll::Ready(result.and_then(self.read))
    }
}

fn begin(client: &Client, command: Command, terms: Terms) -> Result<Stage, Error> {
    let is_write = command.rules().leader_only;
    let lane = client.lane(&command);
    let (answer, receiver) = oneshot::channel();
    let request =
        Request { command, deadline: Instant::now() + client.timeout(), answer: Some(answer), terms };
    match lane.try_send(request) {
        Ok(()) => Ok(Stage::Waiting(receiver, is_write)),
        Err(mpsc::error::TrySendError::Full(request)) => {
            let lane = lane.clone();
            Ok(Stage::Queueing(Box::pin(async move {
                lane.send(request).await.map_err(|_| Error::stopped(false))?;
                receiver.await.map_err(|_| Error::stopped(is_write))?
            })))
        }
        Err(mpsc::error::TrySendError::Closed(_)) => Err(Error::stopped(false)),
    }
}

impl<T> fmt::Debug for Call<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Call").finish_non_exhaustive()
    }
}

//! Streams of responses, for gRPC and for event streams over HTTP.
//!
//! A send has no timeout here. The listener sees whether the client makes progress, and drops the stream if not.

use std::pin::pin;

use tokio::sync::mpsc::{self, Sender};
use tokio_stream::wrappers::ReceiverStream;
use tokio_stream::{Stream, StreamExt as _};
use vaylix_services::BoxFuture;

use crate::error::{ApiError, Result};
use crate::lifecycle::Changes;
use crate::limits::WATCH_INTERVAL;

/// The messages of a stream. An error ends them; without one they are complete.
pub(crate) type Messages<M> = ReceiverStream<Result<M>>;

/// The messages that a task sends, and then its error. The task returns `Ok` only when the stream is complete
/// or its client has gone.
pub(crate) fn spawn<M: Send + 'static, F: Future<Output = Result<()>> + Send + 'static>(
    buffered_max: usize,
    task: impl FnOnce(Sender<Result<M>>) -> F,
) -> Messages<M> {
    let (sender, receiver) = mpsc::channel(buffered_max + 1);
    // The error has a slot of its own, so that it also follows the messages of a client that reads late.
    let last = sender.clone().try_reserve_owned().expect("a new channel has room");
    let task = vaylix_fairness::spawn(task(sender));
    tokio::spawn(async move {
        if let Err(error) = task.await.unwrap_or_else(|_panic| Err(ApiError::broken_stream())) {
            last.send(Err(error));
        }
    });
    receiver.into()
}

/// The same messages, made by a task of the handlers. The task of a connection would otherwise encode them, on
/// the thread that serves probes.
pub(crate) fn ahead<M: Send + 'static>(
    messages: impl Stream<Item = Result<M>> + Send + 'static,
) -> Messages<M> {
    spawn(1, |sender| async move {
        let mut messages = pin!(messages);
        while let Ok(place) = sender.reserve().await {
            tokio::select! {
                () = sender.closed() => break,
                message = messages.next() => match message {
                    Some(message) => place.send(Ok(message?)),
                    None => break,
                },
            }
        }
        Ok(())
    })
}

/// Sends a message once the buffer has room for it.
///
/// # Errors
/// The client has gone.
pub(crate) async fn send<M>(sender: &Sender<Result<M>>, message: M) -> Result<()> {
    sender.send(Ok(message)).await.map_err(|_unsent| ApiError::broken_stream())
}

/// Waits until a stream should look for news: after an interval, or when the state of the server changes. False if the
/// client has gone.
pub(crate) async fn pause<M>(sender: &Sender<M>, changes: &mut Changes) -> bool {
    tokio::select! {
        () = sender.closed() => false,
        () = changes.next() => true,
        () = tokio::time::sleep(WATCH_INTERVAL) => true,
    }
}

/// Reads a message from a source, with the key by which it is compared.
type Read<S, K, M> = fn(&mut S) -> BoxFuture<'_, Result<(K, M)>>;

/// The current message of `source`, and each later one whose key differs from the one before. Ends with the first error, or
/// with `SRV-005` after the last message when the server stops.
pub(crate) fn poll<S: Send + 'static, K: PartialEq + Send + 'static, M: Send + 'static>(
    mut changes: Changes,
    mut source: S,
    read: Read<S, K, M>,
) -> Messages<M> {
    spawn(1, |sender| async move {
        let mut last = None;
        loop {
            let is_last = changes.is_stopping();
            let (key, message) = read(&mut source).await?;
            let is_new = last.as_ref() != Some(&key);
            last = Some(key);
            if is_new && sender.send(Ok(message)).await.is_err() {
                return Ok(());
            }
            if is_last {
                return Err(ApiError::stopping());
            }
            if !pause(&sender, &mut changes).await {
                return Ok(());
            }
        }
    })
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot;

    use super::*;

    /// The messages of a stream, with errors as their gRPC codes.
    async fn all(messages: Messages<u32>) -> Vec<Result<u32, tonic::Code>> {
        messages.map(|message| message.map_err(|error| tonic::Status::from(error).code())).collect().await
    }

    #[tokio::test]
    async fn a_client_that_reads_late_gets_what_was_sent_and_then_an_error() {
        let (running, ended) = oneshot::channel::<()>();
        let messages = spawn(2, |sender| async move {
            let _running = running;
            send(&sender, 0).await?;
            send(&sender, 1).await?;
            Err(ApiError::stopping())
        });
        ended.await.unwrap_err();
        assert_eq!(all(messages).await, [Ok(0), Ok(1), Err(tonic::Code::Unavailable)]);
    }

    #[tokio::test]
    async fn only_a_complete_stream_ends_without_an_error() {
        assert_eq!(all(spawn(1, |_| async { Ok(()) })).await, []);
        assert_eq!(all(spawn(1, |_| async { panic!("a fault") })).await, [Err(tonic::Code::Unavailable)]);
    }
}

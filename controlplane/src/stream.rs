//! Streams of responses, for gRPC and for event streams over HTTP.

use tokio::sync::mpsc::{self, Sender};
use tokio_stream::wrappers::ReceiverStream;
use vaylix_access::BoxFuture;

use crate::error::{ApiError, Result};
use crate::lifecycle::Changes;
use crate::limits::WATCH_INTERVAL;

/// The messages of a stream. An error ends them.
pub(crate) type Messages<M> = ReceiverStream<Result<M>>;

/// The messages that a task sends, and then its error.
pub(crate) fn spawn<M: Send + 'static, F: Future<Output = Result<()>> + Send + 'static>(
    buffered_max: usize,
    task: impl FnOnce(Sender<Result<M>>) -> F,
) -> Messages<M> {
    let (sender, receiver) = mpsc::channel(buffered_max);
    let task = task(sender.clone());
    tokio::spawn(async move {
        if let Err(error) = task.await {
            // The client may have gone.
            drop(sender.send(Err(error)).await);
        }
    });
    receiver.into()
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

//! Lets the tasks that are ready run first, so that one write or one request serves them all.
//!
//! tokio runs the task that was woken last before all others. A task that sends for many others would so run after
//! each of them, and make a system call for each. `tokio::task::yield_now` is no remedy: it makes a system call too.

use std::future::poll_fn;
use std::task::Poll;

/// Puts this task behind those that are ready on its thread. Without any, it goes on at once.
pub async fn after_ready_tasks() {
    let mut is_behind = false;
    poll_fn(|context| {
        if std::mem::replace(&mut is_behind, true) {
            return Poll::Ready(());
        }
        context.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}

#[cfg(test)]
mod tests {
    use tokio::sync::mpsc;

    use super::*;

    #[test]
    fn a_receiver_gets_the_messages_of_all_tasks_that_were_woken_together() {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).build().unwrap();
        let received = runtime.spawn(async {
            let (sender, mut receiver) = mpsc::unbounded_channel();
            for number in 0..20 {
                let sender = sender.clone();
                tokio::spawn(async move { sender.send(number).unwrap() });
            }
            receiver.recv().await.unwrap();
            after_ready_tasks().await;
            1 + receiver.len()
        });
        assert_eq!(runtime.block_on(received).unwrap(), 20);
    }
}

//! Copies one direction of one connection.

use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep, sleep_until};

use super::{Link, Setting};

/// Bytes read at a time.
const CHUNK_BYTES: usize = 16 * 1024;

/// Chunks that may be in transit at a time; more wait in the sender's socket.
const CHUNKS_MAX: usize = 64;

/// Copies bytes until the sender closes, then closes the receiver's side. Adds their number to `carried`.
///
/// # Errors
/// When either side resets the connection.
pub(super) async fn run(
    mut from: impl AsyncReadExt + Unpin,
    mut to: impl AsyncWriteExt + Unpin,
    link: &mut watch::Receiver<Setting>,
    carried: &AtomicU64,
) -> io::Result<()> {
    let (sender, mut receiver) = mpsc::channel::<(Option<Instant>, Vec<u8>)>(CHUNKS_MAX);
    let departures = link.clone();
    let receive = async move {
        let mut dice = 0x2545_F491_4F6C_DD1D_u64;
        loop {
            let mut chunk = vec![0; CHUNK_BYTES];
            let length = from.read(&mut chunk).await?;
            if length == 0 {
                return Ok(());
            }
            chunk.truncate(length);
            let delay = match departures.borrow().link {
                Link::Delay(delay) => Some(delay),
                Link::Lossy { delay, one_in, stall } if roll(&mut dice, one_in) == 0 => Some(delay + stall),
                Link::Lossy { delay, .. } if !delay.is_zero() => Some(delay),
                _ => None,
            };
            if sender.send((delay.map(|delay| Instant::now() + delay), chunk)).await.is_err() {
                return Ok(());
            }
        }
    };
    let deliver = async {
        while let Some((due, chunk)) = receiver.recv().await {
            // Even an expired timer takes a millisecond or two: with four hops per write, most of its latency.
            if let Some(due) = due {
                sleep_until(due).await;
            }
            let now = *link.borrow();
            if let Link::Bandwidth(bytes_per_second) = now.link {
                let share = chunk.len() as f64 / f64::from(bytes_per_second.max(1));
                sleep(Duration::from_secs_f64(share)).await;
            }
            wait_until_passable(link).await;
            carried.fetch_add(chunk.len() as u64, Ordering::Relaxed);
            to.write_all(&chunk).await?;
        }
        // The end of the stream is subject to the same faults as the bytes before it.
        wait_until_passable(link).await;
        to.shutdown().await
    };
    tokio::try_join!(receive, deliver).map(|_| ())
}

/// Waits while the link drops everything.
async fn wait_until_passable(link: &mut watch::Receiver<Setting>) {
    if link.wait_for(|now| now.link != Link::Drop).await.is_err() {
        // The network was dropped, so nothing can be delivered.
        std::future::pending::<()>().await;
    }
}

/// The next number below `below` of a xorshift generator.
fn roll(dice: &mut u64, below: u32) -> u64 {
    *dice ^= *dice << 13;
    *dice ^= *dice >> 7;
    *dice ^= *dice << 17;
    *dice % u64::from(below.max(1))
}

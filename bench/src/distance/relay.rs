//! A TCP relay that delays all bytes. It uses threads: the timers of tokio would add up to two milliseconds.

use std::io::{self, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};

const CHUNK_BYTES: usize = 64 * 1024;
/// Chunks that may be on their way in one direction; more wait in the sender's socket.
const CHUNKS_MAX: usize = 4096;

#[derive(Debug, clap::Args)]
pub(crate) struct Options {
    /// Address to listen on
    #[arg(long)]
    listen: SocketAddr,
    /// Address to pass the connections on to
    #[arg(long)]
    to: SocketAddr,
    /// Milliseconds there and back
    #[arg(long)]
    round_trip: u64,
}

/// Relays until the process is ended.
pub(crate) fn run(options: &Options) -> Result<()> {
    let listener =
        TcpListener::bind(options.listen).with_context(|| format!("cannot listen on {}", options.listen))?;
    let delay = Duration::from_millis(options.round_trip) / 2;
    loop {
        let (near, _) = listener.accept()?;
        // A node that is starting refuses; its peer sees the connection end, and tries again.
        let Ok(far) = TcpStream::connect(options.to) else { continue };
        copy_later(near.try_clone()?, far.try_clone()?, delay)?;
        copy_later(far, near, delay)?;
    }
}

/// Copies one direction until either side ends it.
fn copy_later(mut from: TcpStream, mut to: TcpStream, delay: Duration) -> io::Result<()> {
    to.set_nodelay(true)?;
    let (sender, chunks) = mpsc::sync_channel(CHUNKS_MAX);
    thread::Builder::new().spawn(move || {
        let mut buffer = vec![0; CHUNK_BYTES];
        while let Ok(len @ 1..) = from.read(&mut buffer)
            && sender.send((Instant::now() + delay, buffer[..len].to_vec())).is_ok()
        {}
    })?;
    thread::Builder::new().spawn(move || {
        for (due, chunk) in chunks {
            thread::sleep(due.saturating_duration_since(Instant::now()));
            if to.write_all(&chunk).is_err() {
                break;
            }
        }
        // It fails only for a connection that has ended already.
        drop(to.shutdown(Shutdown::Both));
    })?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pair() -> (TcpStream, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        (TcpStream::connect(listener.local_addr().unwrap()).unwrap(), listener.accept().unwrap().0)
    }

    #[test]
    fn all_bytes_arrive_in_order_and_not_before_their_time() {
        let ((mut sender, from), (to, mut receiver)) = (pair(), pair());
        let (delay, begun) = (Duration::from_millis(30), Instant::now());
        copy_later(from, to, delay).unwrap();
        let sent: Vec<u8> = (0..=250).cycle().take(3 * CHUNK_BYTES).collect();
        sender.write_all(&sent).unwrap();
        drop(sender);
        let mut received = Vec::new();
        receiver.read_to_end(&mut received).unwrap();
        assert!(received == sent && begun.elapsed() >= delay);
    }
}

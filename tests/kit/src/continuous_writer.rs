//! One client per node that writes to this node continuously, to measure when a node begins to accept writes, and
//! whether all acknowledged writes still exist at the end.
//!
//! The clients of a [`Workload`](crate::Workload) search for the leader and wait for answers as real ones do, so an
//! interruption that they measure depends on the clients as well as on the cluster. These clients never change their
//! node, and each waits for it while the others continue. Each write has its own key, so that none can hide the loss of
//! another.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use vaylix_proto::{Command, Reply};

use crate::wait;
use crate::wire::{Connection, set_command};

/// How long a node may take to answer before its client reconnects, which needs an expensive login.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(10);

/// The time between two attempts, which is the precision of the measured times.
const PAUSE: Duration = Duration::from_millis(10);

/// How many keys are read with one request at the end.
const KEYS_PER_READ: usize = 100;

/// Running clients. They end when this is dropped.
#[derive(Debug)]
pub struct ContinuousWriters {
    shared: Arc<Shared>,
    threads: Vec<JoinHandle<()>>,
}

#[derive(Debug, Default)]
struct Shared {
    stop: AtomicBool,
    written: Mutex<Vec<AcknowledgedWrite>>,
}

/// A write that was acknowledged.
#[derive(Debug)]
struct AcknowledgedWrite {
    node: usize,
    key: String,
    begun: Instant,
    acknowledged: Instant,
}

impl ContinuousWriters {
    /// Starts a client for each of these addresses.
    #[must_use]
    pub fn start(addresses: &[SocketAddr]) -> Self {
        let shared = Arc::new(Shared::default());
        let threads = addresses
            .iter()
            .enumerate()
            .map(|(node, address)| {
                let (shared, address) = (Arc::clone(&shared), *address);
                std::thread::spawn(move || shared.write_at(node, address))
            })
            .collect();
        Self { shared, threads }
    }

    /// Waits for the first acknowledgement of a write that was sent after `start`, and returns when it arrived and
    /// from which node.
    ///
    /// # Errors
    /// When there is none in time.
    pub fn await_write_after(&self, start: Instant, timeout: Duration) -> Result<(Instant, usize)> {
        wait::within("a node takes a write", timeout, || {
            let written = self.shared.written.lock().unwrap_or_else(PoisonError::into_inner);
            let later = written.iter().rev().take_while(|write| write.acknowledged >= start);
            later.filter(|write| write.begun >= start).map(|write| (write.acknowledged, write.node)).min()
        })
    }

    /// Ends the clients, and reads all acknowledged writes at `leader`. Returns their number, and the keys of those
    /// that are missing.
    ///
    /// # Errors
    /// When the leader does not answer.
    pub fn finish(mut self, leader: SocketAddr) -> Result<(usize, Vec<String>)> {
        self.end();
        let written =
            std::mem::take(&mut *self.shared.written.lock().unwrap_or_else(PoisonError::into_inner));
        let mut connection = Connection::login(leader)?;
        let mut missing = Vec::new();
        for keys in written.chunks(KEYS_PER_READ) {
            let read = Command::MGet { keys: keys.iter().map(|write| write.key.as_str().into()).collect() };
            let Reply::Strings(values) = connection.call(&read)?? else { anyhow::bail!("no values") };
            ensure!(values.len() == keys.len(), "one value per key");
            let absent = keys.iter().zip(values).filter(|(_, value)| value.is_none());
            missing.extend(absent.map(|(write, _)| write.key.clone()));
        }
        Ok((written.len(), missing))
    }

    fn end(&mut self) {
        self.shared.stop.store(true, Ordering::Relaxed);
        for thread in self.threads.drain(..) {
            // A thread that panicked has already reported it.
            drop(thread.join());
        }
    }
}

impl Drop for ContinuousWriters {
    fn drop(&mut self) {
        self.end();
    }
}

impl Shared {
    fn write_at(&self, node: usize, address: SocketAddr) {
        let mut connection = None;
        let mut number = 0_u64;
        while !self.stop.load(Ordering::Relaxed) {
            number += 1;
            let key = format!("watch:{node}:{number}");
            let begun = Instant::now();
            if self.try_write(&mut connection, address, &key) {
                let write = AcknowledgedWrite { node, key, begun, acknowledged: Instant::now() };
                self.written.lock().unwrap_or_else(PoisonError::into_inner).push(write);
            }
            std::thread::sleep(PAUSE);
        }
    }

    /// Whether the write was acknowledged. A broken connection is dropped.
    fn try_write(&self, connection: &mut Option<Connection>, address: SocketAddr, key: &str) -> bool {
        let mut usable = match connection.take() {
            Some(usable) => usable,
            None => match Connection::login_within(address, ATTEMPT_TIMEOUT) {
                Ok(usable) => usable,
                Err(_) => return false,
            },
        };
        match usable.call(&set_command(key, "x")) {
            Ok(answer) => {
                *connection = Some(usable);
                answer == Ok(Reply::Ok)
            }
            Err(_) => false,
        }
    }
}

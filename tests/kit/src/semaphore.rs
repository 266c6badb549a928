//! Limits how many tests of one program run a cluster or a browser at a time.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Condvar, Mutex, PoisonError};

/// A counting semaphore for threads. It serves them in the order of their arrival.
#[derive(Debug)]
pub struct Semaphore {
    next_ticket: AtomicUsize,
    /// Tickets below this number have a permit, or have had one.
    admitted: Mutex<usize>,
    released: Condvar,
}

/// Returns to its [`Semaphore`] when it is dropped, also by a test that fails.
#[derive(Debug)]
#[must_use]
pub struct Permit(&'static Semaphore);

impl Semaphore {
    /// A semaphore with this many permits.
    #[must_use]
    pub const fn new(permits: usize) -> Self {
        Self { next_ticket: AtomicUsize::new(0), admitted: Mutex::new(permits), released: Condvar::new() }
    }

    /// Waits until a permit is free, and takes it.
    pub fn acquire(&'static self) -> Permit {
        let ticket = self.next_ticket.fetch_add(1, Ordering::Relaxed);
        let mut admitted = self.admitted.lock().unwrap_or_else(PoisonError::into_inner);
        while ticket >= *admitted {
            admitted = self.released.wait(admitted).unwrap_or_else(PoisonError::into_inner);
        }
        Permit(self)
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        *self.0.admitted.lock().unwrap_or_else(PoisonError::into_inner) += 1;
        self.0.released.notify_all();
    }
}

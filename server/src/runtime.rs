//! Starts the server's runtimes.

use std::cell::Cell;
use std::io;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc;
use std::time::Duration;

use tokio::runtime::{Builder, Runtime};
use vaylix_heap::set_cache_limit;

/// A worker may never run, because tokio continues with fewer threads if the system refuses one.
const WORKER_START_TIME_MAX: Duration = Duration::from_secs(1);

thread_local! {
    static IS_WORKER: Cell<bool> = const { Cell::new(false) };
}

/// A runtime whose worker threads have this name, and divide a cache of freed memory. The threads that it
/// starts later do blocking work.
pub(crate) fn start(name: &'static str, workers: usize, cache_bytes: usize) -> io::Result<Runtime> {
    let started = AtomicUsize::new(0);
    let next_name =
        move || if started.fetch_add(1, Ordering::Relaxed) < workers { name } else { "blocking" }.into();
    let (report, reports) = mpsc::channel();
    let runtime = Builder::new_multi_thread()
        .worker_threads(workers)
        .thread_name_fn(next_name)
        // Only workers park.
        .on_thread_park(move || {
            if !IS_WORKER.replace(true) {
                set_cache_limit(cache_bytes / workers);
                // The wait below may have timed out.
                _ = report.send(());
            }
        })
        .enable_all()
        .build()?;

    // Workers and blocking work come from one queue. A thread that is started for blocking work before all
    // workers run could take a worker's place.
    for _ in 0..workers {
        if reports.recv_timeout(WORKER_START_TIME_MAX).is_err() {
            break;
        }
    }
    Ok(runtime)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blocking_work_at_the_start_does_not_swap_threads_with_a_worker() {
        let thread = || (std::thread::current().name().unwrap().to_owned(), IS_WORKER.get());
        for _ in 0..100 {
            let runtime = start("serving", 2, 0).unwrap();
            let blocking = runtime.spawn_blocking(thread);
            let task = runtime.spawn(async move { thread() });
            assert_eq!(runtime.block_on(blocking).unwrap(), ("blocking".to_owned(), false));
            assert_eq!(runtime.block_on(task).unwrap(), ("serving".to_owned(), true));
        }
    }
}

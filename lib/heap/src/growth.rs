//! Grows the heap of a thread in steps.
//!
//! glibc grows it one page at a time, with a system call and a page fault for each, which slows the loading
//! of a snapshot. A step takes two system calls, and leaves at most [`STEP_BYTES`] unused.

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;
use std::ffi::{c_int, c_void};

/// From 128 KiB on, glibc maps a block separately, and returns a free end of the heap to the system.
const STEP_BYTES: usize = 120 << 10;

/// An estimate of the headers and pointers that come with each block.
const OVERHEAD_BYTES: usize = 96;

const PAGE_BYTES: usize = 4096;
const MADV_POPULATE_WRITE: c_int = 23;

thread_local! {
    /// What this thread has announced since its last step.
    static ANNOUNCED_BYTES: Cell<usize> = const { Cell::new(0) };
}

// SAFETY: this is the signature in <sys/mman.h>.
unsafe extern "C" {
    fn madvise(address: *mut c_void, len: usize, advice: c_int) -> c_int;
}

/// Announces that this thread allocates a block that stays, such as a key. This affects only speed.
#[inline]
pub fn expect_growth(bytes: usize) {
    let announced = ANNOUNCED_BYTES.get() + bytes + OVERHEAD_BYTES;
    ANNOUNCED_BYTES.set(announced % STEP_BYTES);
    if cfg!(all(target_os = "linux", target_env = "gnu")) && announced >= STEP_BYTES {
        step();
    }
}

/// Maps the pages of a block, and frees it. glibc cuts the next blocks from it.
#[cold]
fn step() {
    let layout = Layout::new::<[u8; STEP_BYTES]>();
    // SAFETY: the size is not zero, and the block is freed with its layout. The advice changes no byte.
    unsafe {
        let block = System.alloc(layout);
        if !block.is_null() {
            let first_page = block.map_addr(|address| address / PAGE_BYTES * PAGE_BYTES);
            // It fails before Linux 5.14, or with larger pages. Each page is then mapped on its first use.
            madvise(first_page.cast(), STEP_BYTES, MADV_POPULATE_WRITE);
            System.dealloc(block, layout);
        }
    }
}

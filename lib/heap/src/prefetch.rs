//! Loads memory into the CPU cache before it is needed.

const CACHE_LINE_BYTES: usize = 64;

/// Begins to load the `len` bytes at `start`, and does not wait for them. The address need not be valid. It does
/// nothing on processors other than x86-64 and AArch64.
#[inline]
pub fn prefetch<T>(start: *const T, len: usize) {
    let start = start.cast::<i8>();
    let end = start.addr().saturating_add(len);
    for line in (start.addr() & !(CACHE_LINE_BYTES - 1)..end).step_by(CACHE_LINE_BYTES) {
        prefetch_line(start.with_addr(line));
    }
}

#[cfg(target_arch = "x86_64")]
#[inline]
fn prefetch_line(address: *const i8) {
    use std::arch::x86_64::{_MM_HINT_T0, _mm_prefetch};
    // SAFETY: every x86-64 processor has SSE, and a prefetch never faults.
    unsafe { _mm_prefetch::<_MM_HINT_T0>(address) }
}

#[cfg(target_arch = "aarch64")]
#[inline]
fn prefetch_line(address: *const i8) {
    // SAFETY: a prefetch changes no register or memory, and never faults.
    unsafe {
        std::arch::asm!("prfm pldl1keep, [{}]", in(reg) address, options(nostack, readonly, preserves_flags))
    }
}

#[cfg(not(any(target_arch = "x86_64", target_arch = "aarch64")))]
fn prefetch_line(_: *const i8) {}

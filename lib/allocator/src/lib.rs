//! The server's allocator: mimalloc for small blocks, and the system's for large ones.
//!
//! A call of etcd's API allocates many small blocks, and a log entry ends many calls at once. That overflows
//! glibc's caches. For large blocks the system's allocator is better: it unmaps the largest when they are freed,
//! and the memory limit counts resident memory. mimalloc would keep them for a while.
//!
//! This is the only crate with `unsafe`. Its invariant: the size of a block says which allocator owns it.

use std::alloc::{GlobalAlloc, Layout, System};
use std::ptr;

use mimalloc::MiMalloc;

/// The largest block that mimalloc allocates.
const SMALL_BYTES_MAX: usize = 32 * 1024;

/// The allocator, for `#[global_allocator]`.
#[derive(Clone, Copy, Debug)]
pub struct Allocator;

const fn is_small(size: usize) -> bool {
    size <= SMALL_BYTES_MAX
}

// SAFETY: both allocators keep the contract. Callers pass the layout of a block whenever they name the block,
// so each block returns to its owner.
unsafe impl GlobalAlloc for Allocator {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller's guarantees are passed on.
        unsafe { if is_small(layout.size()) { MiMalloc.alloc(layout) } else { System.alloc(layout) } }
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller's guarantees are passed on.
        unsafe {
            if is_small(layout.size()) { MiMalloc.alloc_zeroed(layout) } else { System.alloc_zeroed(layout) }
        }
    }

    #[inline]
    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        // SAFETY: the block has this layout, so it goes to its owner.
        unsafe {
            if is_small(layout.size()) {
                MiMalloc.dealloc(block, layout)
            } else {
                System.dealloc(block, layout)
            }
        }
    }

    #[inline]
    unsafe fn realloc(&self, block: *mut u8, layout: Layout, new_size: usize) -> *mut u8 {
        match (is_small(layout.size()), is_small(new_size)) {
            // SAFETY: mimalloc owns the block before and after.
            (true, true) => unsafe { MiMalloc.realloc(block, layout, new_size) },
            // SAFETY: the system's allocator owns the block before and after.
            (false, false) => unsafe { System.realloc(block, layout, new_size) },
            // SAFETY: the caller guarantees that the new size and the old alignment make a layout. The two
            // blocks are distinct, and each holds the copied bytes. After a failure the old block stays.
            _ => unsafe {
                let moved = self.alloc(Layout::from_size_align_unchecked(new_size, layout.align()));
                if !moved.is_null() {
                    ptr::copy_nonoverlapping(block, moved, layout.size().min(new_size));
                    self.dealloc(block, layout);
                }
                moved
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[global_allocator]
    static ALLOCATOR: Allocator = Allocator;

    const SIZES: [usize; 6] = [1, 4096, SMALL_BYTES_MAX - 1, SMALL_BYTES_MAX, SMALL_BYTES_MAX + 1, 1 << 20];

    #[test]
    fn a_block_keeps_its_bytes_through_every_change_of_size() {
        for old_len in SIZES {
            for new_len in SIZES {
                let pattern = || (0..=250).cycle();
                let mut block = vec![0_u8; old_len];
                assert!(block.iter().all(|byte| *byte == 0));
                block.iter_mut().zip(pattern()).for_each(|(byte, value)| *byte = value);
                block.truncate(new_len);
                block.reserve_exact(new_len - block.len());
                block.shrink_to(new_len);
                assert_eq!(block.capacity(), new_len);
                assert!(block.into_iter().eq(pattern().take(old_len.min(new_len))), "{old_len} to {new_len}");
            }
        }
    }

    #[test]
    fn a_growing_block_keeps_its_alignment() {
        #[repr(align(4096))]
        struct Page(#[expect(dead_code, reason = "it gives the page its size")] u8);

        let mut pages = Vec::new();
        for _ in 0..4 * SMALL_BYTES_MAX / 4096 {
            pages.reserve_exact(1);
            pages.push(Page(0));
            assert!(pages.as_ptr().is_aligned());
        }
    }
}

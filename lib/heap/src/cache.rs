//! A bounded cache of freed blocks in front of the system's allocator.
//!
//! A thread that serves a batch of requests frees hundreds of blocks of each size, and soon needs them again.
//! glibc caches only seven of each size, and merges and splits the others. Allocators that replace it keep
//! more freed memory: mimalloc takes a node past its memory limit, and jemalloc is no faster than this cache.
//!
//! Invariants:
//! - Every thread allocates and frees a block of a [`Class`] with the layout of that class. So any thread can
//!   cache or free the block.
//! - Only its cache points to a cached block. The block begins with the address of the next one of its class.

#[cfg(not(test))]
use std::alloc::System;
use std::alloc::{GlobalAlloc, Layout};
use std::cell::Cell;
use std::ptr::null_mut;

#[cfg(test)]
use self::tests::CheckedSystem as System;
use crate::prefetch;

/// glibc's blocks hold 8 bytes more than a multiple of 16. The classes do too, so rounding wastes no memory.
const SMALLEST_BYTES: usize = 24;
const STEP_BYTES: usize = 16;
const ALIGN_BYTES: usize = 16;

/// The classes reach 8 KiB, which holds the future of a request.
const CLASSES: usize = 512;

/// The processor loads the rest of a larger block by itself while that block is filled.
const PREFETCHED_BYTES_MAX: usize = 256;

thread_local! {
    /// It has no destructor, so it never allocates, and works until the thread is gone.
    static CACHE: Cache = const {
        Cache { first: [const { Cell::new(null_mut()) }; CLASSES], bytes: Cell::new(0), bytes_max: Cell::new(0) }
    };
}

/// The system's allocator, with a cache on the threads that call [`set_cache_limit`].
#[derive(Debug)]
pub struct CachingAllocator;

/// Empties the cache of this thread, and lets it keep `bytes_max` from now on. Each thread begins with 0. A thread
/// that ends with another limit leaks its cache.
pub fn set_cache_limit(bytes_max: usize) {
    CACHE.with(|cache| {
        cache.clear();
        cache.bytes_max.set(bytes_max);
    });
}

// SAFETY: each block comes from `System`, with a layout that is at least as large and aligned as the requested
// one, and goes back with the same layout. A cache hands a block out once after each `dealloc`. Nothing unwinds.
unsafe impl GlobalAlloc for CachingAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        let cached = Class::of(layout).and_then(|class| CACHE.with(|cache| cache.pop(class)));
        // SAFETY: the caller's size is not zero, and rounding does not lower it.
        cached.unwrap_or_else(|| unsafe { System.alloc(rounded(layout)) })
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller's size is not zero, and rounding does not lower it.
        unsafe { System.alloc_zeroed(rounded(layout)) }
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        CACHE.with(|cache| match Class::of(layout) {
            // SAFETY: the caller gives up a block of this class.
            Some(class) if class.bytes() <= cache.bytes_max.get() => unsafe { cache.push(class, block) },
            // SAFETY: `System` has allocated the block with this layout.
            _ => unsafe { System.dealloc(block, rounded(layout)) },
        });
    }

    unsafe fn realloc(&self, block: *mut u8, old: Layout, new_size: usize) -> *mut u8 {
        let Ok(new) = Layout::from_size_align(new_size, old.align()) else { return null_mut() };
        if Class::of(old).is_none() && Class::of(new).is_none() {
            // SAFETY: neither layout is rounded, so the caller's promises hold for `System`.
            return unsafe { System.realloc(block, old, new_size) };
        }
        // SAFETY: the new size is not zero. The blocks are distinct, and both hold the copied bytes.
        unsafe {
            let moved = self.alloc(new);
            if !moved.is_null() {
                moved.copy_from_nonoverlapping(block, old.size().min(new_size));
                self.dealloc(block, old);
            }
            moved
        }
    }
}

/// The layout with which `System` allocates a block.
fn rounded(layout: Layout) -> Layout {
    Class::of(layout).map_or(layout, Class::layout)
}

/// The blocks of one size. The number is below [`CLASSES`].
#[derive(Clone, Copy)]
struct Class(usize);

impl Class {
    fn of(layout: Layout) -> Option<Self> {
        let number = layout.size().saturating_sub(SMALLEST_BYTES).div_ceil(STEP_BYTES);
        (number < CLASSES && layout.align() <= ALIGN_BYTES).then_some(Self(number))
    }

    fn bytes(self) -> usize {
        SMALLEST_BYTES + self.0 * STEP_BYTES
    }

    fn layout(self) -> Layout {
        Layout::from_size_align(self.bytes(), ALIGN_BYTES).expect("a class has a few kilobytes at most")
    }
}

struct Cache {
    /// For each class, the block that was freed last; null for none.
    first: [Cell<*mut u8>; CLASSES],
    bytes: Cell<usize>,
    bytes_max: Cell<usize>,
}

impl Cache {
    fn pop(&self, class: Class) -> Option<*mut u8> {
        let block = self.first[class.0].get();
        if block.is_null() {
            return None;
        }
        // SAFETY: this cache owns the block, and `push` has written an address to its start.
        let next = unsafe { block.cast::<*mut u8>().read() };
        self.first[class.0].set(next);
        // The blocks of a batch were freed long ago, and have left the CPU cache.
        if !next.is_null() {
            prefetch(next, class.bytes().min(PREFETCHED_BYTES_MAX));
        }
        self.bytes.set(self.bytes.get() - class.bytes());
        Some(block)
    }

    /// # Safety
    /// `System` must have allocated the block with the layout of `class`, and nothing else may use it.
    unsafe fn push(&self, class: Class, block: *mut u8) {
        // All blocks go, or sizes that are no longer needed would fill the cache for good.
        if self.bytes.get() + class.bytes() > self.bytes_max.get() {
            self.clear();
        }
        // SAFETY: each class has the size and the alignment for an address.
        unsafe { block.cast::<*mut u8>().write(self.first[class.0].replace(block)) };
        self.bytes.set(self.bytes.get() + class.bytes());
    }

    #[cold]
    fn clear(&self) {
        for class in (0..CLASSES).map(Class) {
            while let Some(block) = self.pop(class) {
                // SAFETY: `System` has allocated the block with this layout, and the cache has given it up.
                unsafe { System.dealloc(block, class.layout()) };
            }
        }
    }
}

#[cfg(test)]
mod tests;

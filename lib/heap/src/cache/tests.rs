use std::hint::black_box;
use std::sync::mpsc;
use std::thread;

use super::*;

#[global_allocator]
static ALLOCATOR: CachingAllocator = CachingAllocator;

const LIMIT_BYTES: usize = 64 << 10;

thread_local! {
    /// What this thread has taken from the system, less what it has given back.
    static LIVE_BLOCKS: Cell<isize> = const { Cell::new(0) };
}

/// Aborts if a block is freed with another layout than its own. glibc would tolerate that.
pub(super) struct CheckedSystem;

/// The layout of a block that follows a copy of its layout, and the offset of the block.
fn with_header(layout: Layout) -> (Layout, usize) {
    Layout::new::<Layout>().extend(layout).unwrap()
}

// SAFETY: each block is a part of a larger one from the system, at an offset that keeps its alignment.
unsafe impl GlobalAlloc for CheckedSystem {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        let (whole, offset) = with_header(layout);
        LIVE_BLOCKS.set(LIVE_BLOCKS.get() + 1);
        // SAFETY: the allocation has room for the header and the block.
        unsafe {
            let start = std::alloc::System.alloc(whole);
            if start.is_null() {
                return start;
            }
            start.cast::<Layout>().write(layout);
            start.add(offset)
        }
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        let (whole, offset) = with_header(layout);
        LIVE_BLOCKS.set(LIVE_BLOCKS.get() - 1);
        // SAFETY: `alloc` has put the header at this distance before the block.
        unsafe {
            let start = block.sub(offset);
            if start.cast::<Layout>().read() != layout {
                std::process::abort();
            }
            std::alloc::System.dealloc(start, whole);
        }
    }
}

fn cached_bytes() -> usize {
    CACHE.with(|cache| cache.bytes.get())
}

#[test]
fn a_block_is_as_large_and_as_aligned_as_requested() {
    for size in 1..10_000 {
        for align in [1, 8, 16, 32, 4096] {
            let block = rounded(Layout::from_size_align(size, align).unwrap());
            assert!((size..size + SMALLEST_BYTES).contains(&block.size()), "{size}: {block:?}");
            assert!(block.align() >= align, "{align}: {block:?}");
        }
    }
}

#[test]
fn a_thread_caches_only_up_to_its_limit() {
    drop(black_box(vec![1_u8; 100]));
    assert_eq!(cached_bytes(), 0);

    set_cache_limit(LIMIT_BYTES);
    let blocks: Vec<_> = (1..2000).map(|len| vec![1_u8; len]).collect();
    for block in blocks {
        drop(block);
        assert!((1..=LIMIT_BYTES).contains(&cached_bytes()));
    }
    set_cache_limit(0);
    assert_eq!(cached_bytes(), 0);
}

#[test]
fn a_freed_block_is_used_again_and_zeroed_memory_is_zero() {
    set_cache_limit(LIMIT_BYTES);
    drop(black_box(vec![1_u8; 100]));
    assert_eq!(cached_bytes(), 104);
    let again = black_box(vec![2_u8; 90]);
    assert_eq!(cached_bytes(), 0);
    drop(again);
    assert_eq!(black_box(vec![0_u8; 100]), [0; 100]);
    set_cache_limit(0);
}

#[test]
fn blocks_keep_their_content_while_they_change_their_size_and_thread() {
    fn check((mark, block): &(u8, Vec<u8>)) {
        assert!(*block == vec![*mark; block.len()], "a block of {} bytes has changed", block.len());
    }
    for other_limit in [0, LIMIT_BYTES] {
        let (sender, receiver) = mpsc::channel();
        let other = thread::spawn(move || {
            set_cache_limit(other_limit);
            receiver.iter().for_each(|marked| check(&marked));
            set_cache_limit(0);
        });
        set_cache_limit(LIMIT_BYTES);
        let mut blocks: Vec<_> = (1..=101).map(|mark| (mark, Vec::new())).collect();
        // The prime numbers mix the blocks, their sizes, and the moves.
        for step in 0..20_000 {
            let marked = &mut blocks[step % 101];
            marked.1.resize(step * 7919 % [53, 1009, 12_007][step % 3], marked.0);
            marked.1.shrink_to_fit();
            check(marked);
            if step % 7 == 0 {
                sender.send((marked.0, std::mem::take(&mut marked.1))).unwrap();
            }
        }
        drop(sender);
        other.join().unwrap();
        set_cache_limit(0);
    }
}

#[test]
fn a_growing_block_keeps_its_alignment_and_leaks_nothing() {
    #[repr(align(64))]
    struct Line(#[expect(dead_code, reason = "it gives the type a size")] u8);

    let live_blocks = LIVE_BLOCKS.get();
    set_cache_limit(LIMIT_BYTES);
    let mut lines = Vec::new();
    let mut numbers = Vec::new();
    for number in 0..2000_u64 {
        lines.push(Line(0));
        numbers.push(number);
        assert!(black_box(lines.as_ptr()).is_aligned());
    }
    drop(black_box((lines, numbers)));
    set_cache_limit(0);
    assert_eq!(LIVE_BLOCKS.get(), live_blocks);
}

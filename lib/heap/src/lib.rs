//! Caches freed memory, and returns it to the operating system. This is the only crate with `unsafe` code.

mod cache;
mod growth;
mod prefetch;

pub use cache::{CachingAllocator, set_cache_limit};
pub use growth::expect_growth;
pub use prefetch::prefetch;

/// Call it between freeing and allocating a large amount. glibc keeps freed memory for the thread that had allocated it,
/// so another thread would take as much again. Other allocators need no such call.
pub fn trim() {
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    {
        // SAFETY: this is the signature in <malloc.h>. The function takes no pointer, and any thread may call it.
        unsafe extern "C" {
            safe fn malloc_trim(kept_bytes: usize) -> std::ffi::c_int;
        }
        // The result only says whether there was anything to return.
        malloc_trim(0);
    }
}

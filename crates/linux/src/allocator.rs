//! Tunes the C library's memory allocator.
#![cfg_attr(
    target_env = "gnu",
    expect(unsafe_code, reason = "mallopt and malloc_trim")
)]

/// Makes all threads that start from now on share one heap. glibc gives each its own, and the router's many mostly idle
/// threads would each hold on to the memory that they once used.
pub fn use_one_heap() {
    // SAFETY: it takes two numbers, and locks what it changes.
    #[cfg(target_env = "gnu")]
    unsafe {
        nix::libc::mallopt(nix::libc::M_ARENA_MAX, 1);
    }
}

/// Gives the heap's free pages back to the kernel. By itself glibc returns only those at the heap's end.
pub fn release_free_memory() {
    // SAFETY: it takes a number, and locks what it changes.
    #[cfg(target_env = "gnu")]
    unsafe {
        nix::libc::malloc_trim(0);
    }
}

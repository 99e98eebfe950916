//! Tunes the C library's memory allocator.
#![expect(unsafe_code, reason = "mallopt, malloc_trim and madvise")]

use nix::libc;

/// Makes all threads that start from now on share one heap. glibc gives each its own, and the router's many mostly idle
/// threads would each hold on to the memory that they once used.
pub fn use_one_heap() {
    // SAFETY: `mallopt` takes two numbers, and locks what it changes.
    #[cfg(target_env = "gnu")]
    unsafe {
        libc::mallopt(libc::M_ARENA_MAX, 1);
    }
}

/// Returns the heap's free pages to the kernel. glibc otherwise keeps free pages that lie between blocks in use.
pub fn release_free_pages() {
    // SAFETY: `malloc_trim` takes a number, and locks what it changes.
    #[cfg(target_env = "gnu")]
    unsafe {
        libc::malloc_trim(0);
    }
}

/// Returns a zeroed buffer whose pages take no memory until they are written. The allocator alone achieves that only
/// with fresh pages; it clears reused pages by writing to them.
#[must_use]
pub fn untouched_buffer(len: usize) -> Box<[u8]> {
    let mut buffer = vec![0; len].into_boxed_slice();
    // SAFETY: `sysconf` only takes a number.
    let page_size = unsafe { libc::sysconf(libc::_SC_PAGESIZE) };
    let Ok(page_size @ 1..) = usize::try_from(page_size) else {
        return buffer;
    };
    let first_page_offset = buffer.as_ptr().addr().wrapping_neg() % page_size;
    if let Some(pages) = buffer.get_mut(first_page_offset..) {
        let len = pages.len() - pages.len() % page_size;
        // SAFETY: these whole pages lie within the buffer, which nothing else refers to, and read as zeros before and after.
        unsafe { libc::madvise(pages.as_mut_ptr().cast(), len, libc::MADV_DONTNEED) };
    }
    buffer
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_untouched_buffer_is_zeroed_and_leaves_adjacent_allocations_intact() {
        let lengths = [0, 1, 4095, 4096, 8193, 65_792];
        let buffers = lengths.map(|len| (vec![1_u8; len], untouched_buffer(len), vec![1_u8; len]));
        for ((before, buffer, after), len) in buffers.into_iter().zip(lengths) {
            assert_eq!(*buffer, vec![0; len]);
            assert_eq!([before, after].concat(), vec![1; 2 * len]);
        }
    }
}

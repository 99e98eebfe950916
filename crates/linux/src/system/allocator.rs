//! Tunes the C library's memory allocator.
#![expect(unsafe_code, reason = "mallopt, malloc_trim and madvise")]

use nix::libc;

/// Makes all threads that start from now on share one heap. glibc gives each its own, and the router's many mostly idle
/// threads would each hold on to the memory that they once used.
pub fn use_one_heap() {
    // SAFETY: it takes two numbers, and locks what it changes.
    #[cfg(target_env = "gnu")]
    unsafe {
        libc::mallopt(libc::M_ARENA_MAX, 1);
    }
}

/// Gives the heap's free pages back to the kernel. glibc keeps those that lie between blocks in use.
pub fn release_free_pages() {
    // SAFETY: it takes a number, and locks what it changes.
    #[cfg(target_env = "gnu")]
    unsafe {
        libc::malloc_trim(0);
    }
}

/// A buffer of zeros whose pages take no memory until they are written. The allocator alone gives that only where it
/// takes fresh pages; those that it uses again, it clears by writing.
#[must_use]
pub fn untouched_buffer(len: usize) -> Box<[u8]> {
    let mut buffer = vec![0; len].into_boxed_slice();
    // SAFETY: it takes a number.
    let page = unsafe { libc::sysconf(libc::_SC_PAGESIZE) };
    let Ok(page @ 1..) = usize::try_from(page) else {
        return buffer;
    };
    let before_first = buffer.as_ptr().addr().wrapping_neg() % page;
    if let Some(pages) = buffer.get_mut(before_first..) {
        let len = pages.len() - pages.len() % page;
        // SAFETY: these whole pages lie within the buffer, which nothing else refers to, and read as zeros before and after.
        unsafe { libc::madvise(pages.as_mut_ptr().cast(), len, libc::MADV_DONTNEED) };
    }
    buffer
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_untouched_buffer_is_zero_and_leaves_its_neighbours_alone() {
        let lengths = [0, 1, 4095, 4096, 8193, 65_792];
        let made = lengths.map(|len| (vec![1_u8; len], untouched_buffer(len), vec![1_u8; len]));
        for ((before, buffer, after), len) in made.into_iter().zip(lengths) {
            assert_eq!(*buffer, vec![0; len]);
            assert_eq!([before, after].concat(), vec![1; 2 * len]);
        }
    }
}

//! The allocator of `clavigerd`. It wipes freed memory, and returns that memory to the system.

#![allow(unsafe_code, reason = "mimalloc has no setting for the system call with which it returns memory")]

use std::ffi::{c_int, c_void};

/// Wipes freed memory: secrets pass through buffers of libraries that do not wipe them.
#[global_allocator]
static ALLOCATOR: zeroizing_alloc::ZeroAlloc<mimalloc::MiMalloc> = zeroizing_alloc::ZeroAlloc(mimalloc::MiMalloc);

/// mimalloc asks for transparent huge pages. With them, Linux refills the pages that the node has returned, and a page fault can
/// wait for memory compaction.
pub fn turn_off_huge_pages() {
    // Emulators and some sandboxes refuse the call. The node works there too.
    let _ = rustix::thread::disable_transparent_huge_pages(true);
}

unsafe extern "C" {
    /// The C library's `madvise`, under the name that the linker's `--wrap` gives it.
    fn __real_madvise(start: *mut c_void, bytes: usize, advice: c_int) -> c_int;
}

/// The linker sends mimalloc's calls of `madvise` here.
///
/// mimalloc returns free pages with `MADV_DONTNEED`, which Linux refuses in locked memory. A node would then keep every page that it
/// has ever used, and grow for hours. `MADV_DONTNEED_LOCKED` (Linux 5.18) drops such pages, and their range stays locked.
///
/// # Safety
/// As for `madvise`.
#[unsafe(no_mangle)]
unsafe extern "C" fn __wrap_madvise(start: *mut c_void, bytes: usize, advice: c_int) -> c_int {
    // SAFETY: these are the caller's arguments.
    let result = unsafe { __real_madvise(start, bytes, advice) };
    if result == 0 || advice != libc::MADV_DONTNEED {
        return result;
    }

    // SAFETY: the caller has given up the contents of this range.
    unsafe { __real_madvise(start, bytes, libc::MADV_DONTNEED_LOCKED) }
}

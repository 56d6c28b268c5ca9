//! The allocators of `clavigerd`. Rust code uses mimalloc, and RocksDB uses the C library's. Both return free memory to the system.

#![allow(unsafe_code, reason = "the allocators have no safe interface for these settings")]

use std::ffi::{c_int, c_void};

/// Wipes freed memory, because secrets pass through library buffers that the libraries do not wipe.
#[global_allocator]
static ALLOCATOR: zeroizing_alloc::ZeroAlloc<mimalloc::MiMalloc> = zeroizing_alloc::ZeroAlloc(mimalloc::MiMalloc);

/// Configures the C library's allocator. Call this before any thread starts. `Cargo.toml` configures mimalloc.
pub fn configure() {
    #[cfg(target_env = "gnu")]
    keep_large_blocks_out_of_the_heap();
}

/// Pins glibc's mmap threshold. glibc gives each block above the threshold its own mapping, and unmaps the block when it is freed.
/// By default, freeing such a block also raises the threshold. RocksDB's later write buffers would then come from the heap, which
/// would not return their memory to the system after a flush.
#[cfg(target_env = "gnu")]
fn keep_large_blocks_out_of_the_heap() {
    /// glibc's initial mmap threshold.
    const LARGE_BYTES: c_int = 128 << 10;

    // SAFETY: the call takes no pointers.
    unsafe { libc::mallopt(libc::M_MMAP_THRESHOLD, LARGE_BYTES) };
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

#[cfg(all(test, target_env = "gnu"))]
mod tests {
    use std::alloc::{GlobalAlloc, Layout, System};
    use std::hint::black_box;
    use std::sync::Mutex;
    use std::time::{Duration, Instant};

    /// `cargo test` runs the tests in one process, and each measures the whole process.
    static ONE_AT_A_TIME: Mutex<()> = Mutex::new(());

    fn resident_mib() -> usize {
        let status = std::fs::read_to_string("/proc/self/status").unwrap();
        let kib = status.lines().find_map(|line| line.strip_prefix("RssAnon:")?.strip_suffix("kB")).unwrap();
        kib.trim().parse::<usize>().unwrap() >> 10
    }

    #[test]
    fn mimalloc_returns_gaps_that_are_smaller_than_a_huge_page() {
        let _turn = ONE_AT_A_TIME.lock();
        let allocate = || black_box(vec![7_u8; 256 << 10]);
        let before = resident_mib();

        // Of 64 MiB, every fourth block stays.
        let blocks: Vec<_> = (0..256).map(|_| allocate()).collect();
        let kept: Vec<_> = blocks.into_iter().step_by(4).collect();

        // mimalloc returns pages after a delay, and only while it is in use.
        let deadline = Instant::now() + Duration::from_secs(30);
        while resident_mib() > before + 32 {
            assert!(Instant::now() < deadline, "from {before} to {} MiB", resident_mib());
            allocate();
        }
        black_box(kept);
    }

    #[test]
    fn the_c_library_returns_freed_write_buffers() {
        let _turn = ONE_AT_A_TIME.lock();
        super::configure();
        let mib = Layout::new::<[u8; 1 << 20]>();
        let before = resident_mib();

        // Like a flush, each round frees all blocks but the newest.
        for _ in 0..2 {
            // SAFETY: the size is not zero, and each block is checked before use and freed at most once.
            unsafe {
                let blocks = [(); 33].map(|()| System.alloc(mib));
                for block in blocks {
                    assert!(!block.is_null());
                    block.write_bytes(7, mib.size());
                }
                black_box(&blocks)[..32].iter().for_each(|&block| System.dealloc(block, mib));
            }
        }

        assert!(resident_mib() < before + 16, "from {before} to {} MiB", resident_mib());
    }
}

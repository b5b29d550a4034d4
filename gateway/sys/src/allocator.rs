//! Returns free memory of this process to the operating system.
//!
//! Rust code uses mimalloc, SQLite and other C code the allocator of the C library. Both keep freed memory:
//! mimalloc until a thread allocates some seconds later, the C library until it is told to release it.
//! Without this module, an idle gateway would keep all memory that it used under load.

use libmimalloc_sys::{mi_collect, mi_option_purge_delay, mi_option_set_default};

/// Chosen for events, which are many small allocations on several threads.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Runs before `main`, because Rust's runtime allocates, and mimalloc then reserves its first arena.
#[cfg(target_os = "linux")]
#[allow(unsafe_code, reason = "the function needs nothing of Rust's runtime")]
#[used]
#[unsafe(link_section = ".init_array")]
static BEFORE_MAIN: extern "C" fn() = fit_address_space;

/// Lets each allocator reserve about a sixteenth of a small address space at a time. By default, mimalloc
/// reserves 1 GiB, and the GNU C library 64 MiB for each thread.
#[cfg(target_os = "linux")]
#[allow(unsafe_code, reason = "the allocators have no safe interface")]
extern "C" fn fit_address_space() {
    use libmimalloc_sys::mi_option_arena_reserve;

    let Some(limit) = crate::address_space::limit() else { return };
    let kib = (limit / 16 / 1024).clamp(32 << 10, 1 << 20);
    // SAFETY: it sets a number, and there is no other thread yet.
    unsafe { mi_option_set_default(mi_option_arena_reserve, kib as std::ffi::c_long) };
    #[cfg(target_env = "gnu")]
    {
        let arenas = (limit >> 30).clamp(1, 32);
        // SAFETY: as above.
        unsafe { libc::mallopt(libc::M_ARENA_MAX, arenas as std::ffi::c_int) };
    }
}

/// Makes mimalloc return free pages immediately, unless `MIMALLOC_PURGE_DELAY` is set. After many events, a
/// gateway then uses a fifth less memory. Imports take a few percent longer, so this is only for processes
/// that keep running.
pub fn begin() {
    set_purge_delay(0);
}

#[allow(unsafe_code, reason = "the allocator has no safe interface")]
fn set_purge_delay(milliseconds: std::ffi::c_long) {
    // SAFETY: it sets a number that the allocator reads whenever a page becomes free.
    unsafe { mi_option_set_default(mi_option_purge_delay, milliseconds) };
}

/// Returns all free memory immediately. Takes milliseconds, so call it when the gateway is idle.
pub fn release_now() {
    collect(true);
    trim();
}

/// Returns memory that mimalloc has not used for seconds. Costs almost nothing if there is none.
pub fn release_idle() {
    collect(false);
}

#[allow(unsafe_code, reason = "the allocator has no safe interface")]
fn collect(is_urgent: bool) {
    // SAFETY: it releases only unused memory, and any thread may call it at any time.
    unsafe { mi_collect(is_urgent) };
}

#[cfg(all(target_os = "linux", target_env = "gnu"))]
#[allow(unsafe_code, reason = "no crate offers it safely")]
fn trim() {
    // SAFETY: it takes the allocator's own locks, and releases only unused memory.
    unsafe { libc::malloc_trim(0) };
}

#[cfg(not(all(target_os = "linux", target_env = "gnu")))]
fn trim() {}

#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests {
    use super::*;

    /// Anonymous memory of this process, in bytes.
    fn held() -> u64 {
        let status = std::fs::read_to_string("/proc/self/status").unwrap();
        let line = status.lines().find(|line| line.starts_with("RssAnon:")).unwrap();
        line.split_whitespace().nth(1).unwrap().parse::<u64>().unwrap() * 1024
    }

    /// Set in a process that runs only this test.
    const BY_ITSELF: &str = "NOSTR_GATEWAY_TEST_BY_ITSELF";

    #[test]
    fn free_memory_is_returned_to_the_system() {
        if std::env::var_os(BY_ITSELF).is_none() {
            // Other tests in this process would allocate memory at the same time.
            let name = "allocator::tests::free_memory_is_returned_to_the_system";
            let mut alone = std::process::Command::new(std::env::current_exe().unwrap());
            let ended = alone.args(["--exact", name]).env(BY_ITSELF, "1").output().unwrap();
            let told = String::from_utf8_lossy(&ended.stdout);
            assert!(ended.status.success() && told.contains("1 passed"), "{told}");
            return;
        }
        // On a busy machine, the default delay can end while the memory is still being freed.
        set_purge_delay(600_000);
        const MANY: u64 = 200 << 20;
        let filled = || {
            let before = held();
            let filled: Vec<Vec<u8>> = (0..MANY / 1024).map(|_| vec![1; 1024]).collect();
            assert!(held() > before + MANY / 2, "{before} → {}", held());
            (before, filled)
        };
        let (before, many) = filled();
        drop(many);
        assert!(held() > before + MANY / 2, "this allocator keeps nothing: {before} → {}", held());
        release_now();
        assert!(held() < before + MANY / 2, "{before} → {}", held());
        begin();
        let (before, many) = filled();
        drop(many);
        assert!(held() < before + MANY / 2, "{before} → {}", held());
    }
}

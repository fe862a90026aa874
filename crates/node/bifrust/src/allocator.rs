//! The program's memory allocator.

use std::ffi::c_long;
use std::sync::OnceLock;

use mimalloc::sys::{mi_option_allow_thp, mi_option_arena_purge_mult, mi_option_purge_delay};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// The milliseconds for which freed pages are kept for reuse while memory is tight.
const PURGE_DELAY_TIGHT_MS: c_long = 10;

/// Lets the allocator return freed memory in small pieces, and soon.
pub(crate) fn configure() {
    // For the sake of huge pages, mimalloc would return only whole runs of 2 MiB, of which a fragmented heap has none.
    mimalloc::option_set(mi_option_allow_thp, 0);
    // The default would make each purge delay four times as long.
    mimalloc::option_set(mi_option_arena_purge_mult, 1);
}

/// Returns unused pages to the operating system. By itself, mimalloc does so only after a delay, and only while threads
/// go on allocating or freeing.
pub(crate) fn release_unused() {
    mimalloc::collect(true);
}

/// While memory is tight, freed pages go back to the operating system almost at once. That costs page faults.
pub(crate) fn set_tight(is_tight: bool) {
    static USUAL_MS: OnceLock<c_long> = OnceLock::new();
    let usual_ms = *USUAL_MS.get_or_init(|| mimalloc::option_get(mi_option_purge_delay));
    if is_tight {
        mimalloc::option_set(mi_option_purge_delay, usual_ms.min(PURGE_DELAY_TIGHT_MS));
        release_unused();
    } else {
        mimalloc::option_set(mi_option_purge_delay, usual_ms);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[cfg(target_os = "linux")]
    #[test]
    fn a_fragmented_heap_returns_its_unused_pages() {
        use std::os::unix::fs::FileExt as _;

        configure();
        let mut blocks = Vec::from_iter((0..16_384).map(|_| vec![1_u8; 4096]));
        let addresses = Vec::from_iter(blocks.iter().map(|block| block.as_ptr().addr()));
        // One block of each MiB stays.
        let mut numbers = 0..;
        blocks.retain(|_| numbers.next().unwrap() % 256 == 0);
        release_unused();

        // Other tests share this process, so the test asks for its own pages instead of the resident memory.
        let pages = std::fs::File::open("/proc/self/pagemap").unwrap();
        let is_resident = |address: &&usize| {
            let (mut entry, page) = ([0; 8], **address / rustix::param::page_size());
            pages.read_exact_at(&mut entry, 8 * page as u64).unwrap();
            u64::from_ne_bytes(entry) >> 63 == 1
        };
        let resident = addresses.iter().filter(is_resident).count();
        assert!(
            resident < addresses.len() / 2,
            "{resident} blocks are resident"
        );
    }

    #[test]
    fn the_delay_is_short_only_while_memory_is_tight() {
        configure();
        let factor = mimalloc::option_get(mi_option_arena_purge_mult);
        for (is_tight, delay_ms) in [(false, 1000), (true, 10), (true, 10), (false, 1000)] {
            set_tight(is_tight);
            assert_eq!(
                factor * mimalloc::option_get(mi_option_purge_delay),
                delay_ms
            );
        }
    }
}

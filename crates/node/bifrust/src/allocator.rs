//! The program's memory allocator.

use std::ffi::c_long;
use std::sync::OnceLock;

use mimalloc::sys::mi_option_purge_delay;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// The milliseconds for which freed pages are kept for reuse while memory is tight.
const PURGE_DELAY_TIGHT_MS: c_long = 10;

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

    #[test]
    fn the_delay_is_short_only_while_memory_is_tight() {
        for (is_tight, delay_ms) in [(false, 1000), (true, 10), (true, 10), (false, 1000)] {
            set_tight(is_tight);
            assert_eq!(mimalloc::option_get(mi_option_purge_delay), delay_ms);
        }
    }
}

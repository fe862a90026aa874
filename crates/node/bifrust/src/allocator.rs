//! The program's memory allocator.

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

// SAFETY: the declaration matches mimalloc.h, and any thread may call the function at any time.
#[expect(unsafe_code, reason = "the crate mimalloc does not wrap mi_collect")]
unsafe extern "C" {
    safe fn mi_collect(force: bool);
}

/// Returns unused pages to the operating system. By itself, mimalloc does so only after a delay, and only while threads
/// go on allocating or freeing.
pub(crate) fn release_unused() {
    mi_collect(true);
}

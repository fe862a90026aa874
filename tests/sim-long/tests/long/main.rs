//! The runs of the three simulators that need an optimised build.

mod membership;
#[cfg(debug_assertions)]
mod planted;
mod ranges;
mod services;

/// A tenth faster than the system's allocator.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

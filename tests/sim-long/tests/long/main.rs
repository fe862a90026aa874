//! The runs of the three simulators that need an optimised build. Each simulator's own tests run a few of its seeds.

mod membership;
#[cfg(debug_assertions)]
mod planted;
mod ranges;
mod services;

/// A tenth faster than the system's allocator.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

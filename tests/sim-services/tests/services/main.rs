//! Tests of the simulated nodes.

#[cfg(feature = "planted-faults")]
mod planted;
mod seeds;

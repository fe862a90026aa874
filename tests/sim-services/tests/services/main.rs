//! Tests of the simulated nodes.

mod planted;
mod seeds;

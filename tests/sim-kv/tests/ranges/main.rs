//! Simulated ranges: the fixed seeds, and planted faults.

mod planted;
mod seeds;

//! Simulation of replicated ranges in one thread on virtual time.
//!
//! ```text
//! seed -> plan    how many nodes, how their disks are, which faults when
//!      -> world   nodes, messages under way, syncs under way, clients that write and read
//!      -> checks  after every turn of a node, and once more when all faults are over
//! ```
//!
//! Everything is derived from the seed, so a failing seed always fails in the same way: the same
//! events in the same order, as the trace hash shows.

pub mod check;
mod client;
mod node;
pub mod plan;
pub mod planted;
mod publisher;
mod report;
mod service;
pub mod world;

pub use check::{Broken, Violation};
pub use plan::{Fault, Logs, Operator, Plan, Planned};
pub use report::{Histogram, Report};
pub use service::Kind;
pub use world::World;
pub use world::guest::{Guest, Program, Running};

/// Runs one seed to its end.
pub fn run(seed: u64) -> Result<Report, Violation> {
    World::new(Plan::from_seed(seed), seed).run()
}

/// Runs one seed with a publisher instead of clients.
pub fn run_publisher(seed: u64) -> Result<Report, Violation> {
    World::new(Plan::of_publisher(seed), seed).run()
}

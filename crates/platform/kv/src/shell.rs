//! What runs the deterministic parts on a real node: threads, clocks, links between nodes, and the
//! way of a command or query to the node that leads its range.

pub(crate) mod driver;
mod event_log;
mod hasher;
pub(crate) mod links;
pub(crate) mod reader;
pub(crate) mod recovery;
pub(crate) mod router;
pub(crate) mod server;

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

use std::sync::{Mutex, PoisonError};
use std::thread::{self, JoinHandle};

/// Waits for a thread, unless it is this one.
pub(crate) fn join(thread: &Mutex<Option<JoinHandle<()>>>) {
    let thread = thread.lock().unwrap_or_else(PoisonError::into_inner).take();
    if let Some(thread) = thread
        && thread.thread().id() != thread::current().id()
    {
        let _ = thread.join(); // Panics are caught and reported where they happen.
    }
}

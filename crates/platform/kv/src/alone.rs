//! Ranges of a node without a cluster. Each range has a single replica, so a batch of commands needs one
//! write: its log entry, and the rows that it changes unless these are deferred.

pub(crate) mod client;
pub(crate) mod log;
pub(crate) mod node;
pub(crate) mod range;
pub(crate) mod range_task;
pub(crate) mod worker;
pub(crate) mod writer;

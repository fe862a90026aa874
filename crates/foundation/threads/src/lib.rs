//! Named threads that are stopped, joined and supervised.
//!
//! Each node has a [`Supervisor`]. A thread inherits the supervisor of the thread that starts it, so services pass no
//! handle around, and the nodes of one process fail independently.
//!
//! | Started with | For | Fails the node |
//! |---|---|---|
//! | [`Thread::service`] | a loop that runs until it is stopped | a panic, or a return before the stop |
//! | [`Thread::job`] | work that ends by itself | a panic |
//! | [`supervised`] | an async task that the node depends on | a panic |
//! | [`scoped`] | a part of one request | never: the caller gets the panic |
//!
//! Background work that can fail without failing the node reports to a [`JobStatus`].

mod job_status;
mod supervisor;
mod thread;

#[cfg(test)]
mod tests;

pub use job_status::{FailingJob, JobStatus};
pub use supervisor::{Failure, Supervisor, contain, supervised};
pub use thread::{Stop, Thread, scoped};

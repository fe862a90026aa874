//! A thread that waits for the late answers of providers, so that shards need no async runtime.

use std::io;

use bifrust_threads::Thread;
use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot;

/// Dropping it ends the thread, and drops the answers that are still outstanding.
pub(crate) struct Waiter {
    /// Runs the futures of providers.
    pub(crate) runtime: Handle,
    _thread: Thread,
}

impl Waiter {
    pub(crate) fn start() -> io::Result<Self> {
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let (stop, stopped) = oneshot::channel::<()>();
        Ok(Self {
            runtime: runtime.handle().clone(),
            _thread: Thread::service("mqtt-providers", move |_| {
                runtime.block_on(stopped).unwrap_or_default()
            })?
            .on_stop(|| drop(stop)),
        })
    }
}

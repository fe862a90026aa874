//! A thread that runs async tasks.

use bifrust_threads::{Thread, supervised};
use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot;

/// Dropping the runtime ends its thread and its tasks.
pub(crate) struct Runtime {
    /// Starts the tasks of single requests, whose panics do not fail the node.
    pub(crate) handle: Handle,
    _thread: Thread,
}

impl Runtime {
    pub(crate) fn start(name: &str) -> std::io::Result<Self> {
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let handle = runtime.handle().clone();
        let (stop, stopped) = oneshot::channel::<()>();
        let thread = Thread::service(name, move |_| runtime.block_on(stopped).unwrap_or_default())?;
        Ok(Self {
            handle,
            _thread: thread.on_stop(|| drop(stop)),
        })
    }

    /// Starts a task whose panic fails the node.
    pub(crate) fn spawn(
        &self,
        name: &'static str,
        task: impl Future<Output: Send> + Send + 'static,
    ) {
        self.handle.spawn(supervised(name, task));
    }
}

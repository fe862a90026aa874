//! A thread that waits for the late answers of providers, so that shards need no async runtime.

use std::io;
use std::thread::JoinHandle;

use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot;

pub(crate) struct Waiter {
    /// Runs the futures of providers.
    pub(crate) runtime: Handle,
    stop: oneshot::Sender<()>,
    thread: JoinHandle<()>,
}

impl Waiter {
    pub(crate) fn start() -> io::Result<Self> {
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let (stop, stopped) = oneshot::channel();
        Ok(Self {
            runtime: runtime.handle().clone(),
            stop,
            thread: std::thread::Builder::new()
                .name("mqtt-providers".to_owned())
                .spawn(move || runtime.block_on(stopped).unwrap_or_default())?,
        })
    }

    /// Drops the answers that are still outstanding. Returns the thread, which ends soon.
    pub(crate) fn stop(self) -> JoinHandle<()> {
        drop(self.stop);
        self.thread
    }
}

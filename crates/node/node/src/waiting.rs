//! The waits of a node's start. They end when the node fails, because the failed thread may be the one they wait for.

use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::Duration;

use bifrust_kv::Then;
use bifrust_threads::Supervisor;

use crate::StartError;

/// Time between two checks for a failure while an answer is outstanding.
const CHECK_EVERY: Duration = Duration::from_millis(250);

/// Returns the failure of the node that this thread starts.
pub(crate) fn check() -> Result<(), StartError> {
    match Supervisor::current().failure() {
        Some(failure) => Err(StartError::service("the node")(failure.clone())),
        None => Ok(()),
    }
}

pub(crate) fn sleep(time: Duration) -> Result<(), StartError> {
    std::thread::sleep(time);
    check()
}

/// Blocks until a call has its result; `None` if the callback is dropped or the node fails.
pub(crate) fn answer<T: Send + 'static>(call: impl FnOnce(Then<T>)) -> Option<T> {
    let (tell, told) = channel();
    call(Box::new(move |result| drop(tell.send(result))));
    loop {
        match told.recv_timeout(CHECK_EVERY) {
            Err(RecvTimeoutError::Timeout) => check().ok()?,
            result => return result.ok(),
        }
    }
}

//! Turns signals into requests to the main thread.

use std::sync::Arc;
use std::sync::mpsc::SyncSender;
use std::time::Instant;

use bifrust_node::Ended;
use parking_lot::{Condvar, Mutex, MutexGuard};
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::iterator::Signals;

/// A request to a running server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Asked {
    /// SIGTERM or SIGINT, the first time: stop gracefully.
    Stop,
    /// SIGHUP: read the settings again.
    Reload,
    /// The node's membership of its cluster has ended: stop.
    Ended(Ended),
    /// The node serves clients, or its start has failed.
    Started,
}

/// Requests that the server has not handled yet; cheap to clone. Holds one request of each kind, so
/// that many reloads cannot hide a stop.
#[derive(Clone, Default)]
pub(crate) struct Wishes(Arc<(Mutex<Waiting>, Condvar)>);

#[derive(Default)]
struct Waiting {
    is_reload: bool,
    has_started: bool,
    /// The first request to stop; later ones change nothing.
    end: Option<Asked>,
}

impl Wishes {
    /// Adds a request.
    pub(crate) fn add(&self, asked: Asked) {
        let mut waiting = self.lock();
        match asked {
            Asked::Reload => waiting.is_reload = true,
            Asked::Started => waiting.has_started = true,
            Asked::Stop | Asked::Ended(_) => {
                waiting.end.get_or_insert(asked);
            }
        }
        self.0.1.notify_all();
    }

    /// Waits for the next request, until the deadline if there is one; a stop comes before all others.
    pub(crate) fn next_before(&self, deadline: Option<Instant>) -> Option<Asked> {
        let mut waiting = self.lock();
        loop {
            if let Some(end) = waiting.end.take() {
                return Some(end);
            }
            if std::mem::take(&mut waiting.has_started) {
                return Some(Asked::Started);
            }
            if std::mem::take(&mut waiting.is_reload) {
                return Some(Asked::Reload);
            }
            let wake = &self.0.1;
            match deadline {
                Some(deadline) => {
                    let left = deadline.checked_duration_since(Instant::now())?;
                    wake.wait_for(&mut waiting, left);
                }
                None => wake.wait(&mut waiting),
            }
        }
    }

    /// Whether there is a request to stop.
    pub(crate) fn has_stop(&self) -> bool {
        self.lock().end.is_some()
    }

    /// Whether there is a request to stop, or a SIGHUP, which a program without settings takes as one.
    pub(crate) fn has_end(&self) -> bool {
        let waiting = self.lock();
        waiting.end.is_some() || waiting.is_reload
    }

    fn lock(&self) -> MutexGuard<'_, Waiting> {
        self.0.0.lock()
    }
}

/// The requests made by signals to a server. A second SIGTERM or SIGINT ends the process at once.
pub(crate) fn of_server() -> std::io::Result<Wishes> {
    let wishes = Wishes::default();
    let asking = wishes.clone();
    listen(&[SIGTERM, SIGINT, SIGHUP], move |signal, is_second| {
        if signal == SIGHUP {
            asking.add(Asked::Reload);
        } else if is_second {
            end(signal);
        } else {
            asking.add(Asked::Stop);
        }
    })?;
    Ok(wishes)
}

/// Sends `message` at the first SIGTERM or SIGINT; a second one ends the process.
pub(crate) fn of_client<T: Send + 'static>(
    sender: SyncSender<T>,
    message: T,
) -> std::io::Result<()> {
    let mut message = Some(message);
    listen(&[SIGTERM, SIGINT], move |signal, is_second| {
        match message.take().filter(|_| !is_second) {
            // A full channel takes the message later, and the second signal may come before that.
            Some(message) => {
                let sender = sender.clone();
                let sending = std::thread::Builder::new();
                if sending.spawn(move || sender.send(message)).is_err() {
                    end(signal);
                }
            }
            None => end(signal),
        }
    })
}

fn listen(
    numbers: &[i32],
    mut handle: impl FnMut(i32, bool) + Send + 'static,
) -> std::io::Result<()> {
    let mut signals = Signals::new(numbers)?;
    std::thread::Builder::new()
        .name("signals".to_owned())
        .spawn(move || {
            let mut stops = 0;
            for signal in signals.forever() {
                stops += usize::from(signal != SIGHUP);
                handle(signal, stops > 1);
            }
        })?;
    Ok(())
}

fn end(signal: i32) -> ! {
    std::process::exit(128 + signal);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_end_is_heard_however_many_reloads_wait() {
        let wishes = Wishes::default();
        for _ in 0..100 {
            wishes.add(Asked::Reload);
        }
        wishes.add(Asked::Ended(Ended::Evicted));
        wishes.add(Asked::Stop);
        assert_eq!(wishes.next_before(None), Some(Asked::Ended(Ended::Evicted)));
        assert_eq!(wishes.next_before(None), Some(Asked::Reload));
    }
}

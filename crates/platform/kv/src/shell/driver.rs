//! The thread that drives the replicas of a node. It connects the core with a clock, a disk and
//! links.

use std::collections::{BTreeSet, VecDeque};
use std::sync::{Arc, OnceLock};
use std::task::Wake;
use std::time::{Duration, Instant};

use bifrust_model::NodeId;
use bifrust_rpc::HeldCredit;
use bifrust_storage::{Done, Read, StorageError, Store};
use bifrust_threads::{Supervisor, Thread};
use parking_lot::{Condvar, Mutex, MutexGuard};

use crate::shell::event_log::EventLog;
use crate::shell::hasher::Hasher;
use crate::{Core, Disk, Message, RangeId, Work, gather_wakes, wake};

mod pause;
mod pool;

use pause::PauseWatch;
use pool::Pool;

/// Time between two ticks.
const TICK: Duration = Duration::from_millis(100);

/// Messages that may wait for the thread. Further ones are dropped, as in a bad network.
const MESSAGES_MAX: usize = 16_384;

/// Sends messages to other nodes; [`RpcLinks`](crate::RpcLinks) is the real implementation.
pub trait Links: Clone + Send + 'static {
    /// Sends a message, or drops it. Must not block.
    fn send(&mut self, to: NodeId, message: Message);
}

/// A thread that drives a core; cheap to clone. [`Driver::stop`] ends it.
#[derive(Clone)]
pub struct Driver {
    mailbox: Arc<Mailbox>,
    thread: Arc<OnceLock<Thread>>,
}

type Call = Box<dyn FnOnce(&mut Core) + Send>;

#[derive(Default)]
struct Mailbox {
    mail: Mutex<Mail>,
    wake: Condvar,
    pause_watch: PauseWatch,
}

/// What has arrived since the thread last looked.
#[derive(Default)]
struct Mail {
    messages: VecDeque<(NodeId, Message)>,
    dropped: u64,
    arrivals: BTreeSet<RangeId>,
    calls: Vec<Call>,
    /// The number of the last durable batch.
    synced: Option<u64>,
    is_stopping: bool,
    /// Whether the thread waits to be woken.
    is_awaited: bool,
    /// Whether the thread has ended.
    is_over: bool,
}

impl Driver {
    /// Starts the thread. `open` makes the core serve its services; their handles have to call
    /// [`Driver::notify`] when something arrives.
    pub fn start<E>(
        store: Store,
        links: impl Links,
        mut core: Core,
        open: impl FnOnce(&mut Core, &Self) -> Result<(), E>,
    ) -> Result<Self, E>
    where
        E: From<std::io::Error>,
    {
        let driver = Self {
            mailbox: Arc::default(),
            thread: Arc::default(),
        };
        open(&mut core, &driver)?;
        let mailbox = driver.mailbox.clone();
        let hashed = driver.clone();
        let hasher = Hasher::start(store.clone(), move |hashing, digest| {
            hashed.call(move |core| core.handle_hashed(&hashing, digest));
        })?;
        let shell = Shell {
            mailbox: mailbox.clone(),
            pool: Pool::start(core.config().drivers.get(), &store, &links)?,
            store,
            links,
            hasher,
            log: EventLog::default(),
        };
        let thread = Thread::service("kv-replicas", move |_| shell.run(core))?
            .on_stop(move || mailbox.put(|mail| mail.is_stopping = true));
        let _ = driver.thread.set(thread.without_join_on_drop()); // Set only here.
        Ok(driver)
    }

    /// Passes on a message from another node.
    pub fn receive(&self, from: NodeId, message: Message) {
        self.mailbox.put(|mail| match mail.messages.len() {
            _ if mail.is_over => {}
            MESSAGES_MAX.. => mail.dropped += 1,
            _ => mail.messages.push_back((from, message)),
        });
    }

    /// Passes on a message of `bytes` that came over a link. The link counts the message as unread until the thread takes
    /// it or pauses, which slows down its sender.
    pub(crate) fn take(&self, from: NodeId, message: Message, bytes: usize, credit: HeldCredit) {
        if self.pause_watch().admit_message(bytes, credit) {
            self.receive(from, message);
        } else {
            self.mailbox.put(|mail| mail.dropped += 1);
        }
    }

    pub(crate) fn pause_watch(&self) -> &PauseWatch {
        &self.mailbox.pause_watch
    }

    /// Commands or reads have arrived at a handle of the range.
    pub fn notify(&self, range: RangeId) {
        self.mailbox.put(|mail| {
            mail.arrivals.insert(range);
        });
    }

    /// Runs `call` on the thread, with access to the core. If the thread has ended, `call` is
    /// dropped.
    pub fn call(&self, call: impl FnOnce(&mut Core) + Send + 'static) {
        let mut refused: Option<Call> = None;
        self.mailbox.put(|mail| {
            if mail.is_over {
                refused = Some(Box::new(call))
            } else {
                mail.calls.push(Box::new(call))
            }
        });
        drop(refused); // After the lock is released, since `call` may own callbacks that use the driver.
    }

    /// Refuses all waiting requests and ends the thread. Must not be called from a callback.
    pub fn stop(&self) {
        if let Some(thread) = self.thread.get() {
            thread.stop();
        }
    }
}

impl Wake for Mailbox {
    fn wake(self: Arc<Self>) {
        let is_awaited = std::mem::take(&mut self.lock().is_awaited);
        if is_awaited {
            self.wake.notify_one(); // Only if the thread waits: this is a system call.
        }
    }
}

impl Mailbox {
    fn put(self: &Arc<Self>, note: impl FnOnce(&mut Mail)) {
        let mut mail = self.lock();
        note(&mut mail);
        let is_awaited = mail.is_awaited;
        drop(mail);
        if is_awaited {
            wake(self.clone().into());
        }
    }

    /// Takes what has arrived; waits for it until `until`.
    fn take(&self, until: Instant) -> Mail {
        let mut mail = self.lock();
        let is_awaited = |mail: &mut Mail| {
            mail.is_awaited = mail.is_empty();
            mail.is_awaited
        };
        self.wake.wait_while_until(&mut mail, is_awaited, until);
        std::mem::take(&mut *mail)
    }

    /// The thread takes no more events.
    fn close(&self) {
        self.pause_watch.return_credits();
        let mail = std::mem::replace(
            &mut *self.lock(),
            Mail {
                is_over: true,
                ..Mail::default()
            },
        );
        drop(mail); // After the lock is released, since calls may own callbacks that use the driver.
    }

    fn lock(&self) -> MutexGuard<'_, Mail> {
        self.mail.lock()
    }
}

impl Mail {
    fn hand_to(self, core: &mut Core) {
        if self.dropped > 0 {
            tracing::warn!(
                messages = self.dropped,
                "dropped messages from other nodes: the thread of the replicas is overloaded"
            );
        }
        self.calls.into_iter().for_each(|call| call(core));
        for (from, message) in self.messages {
            core.handle_message(from, message);
        }
        if let Some(batch_number) = self.synced {
            core.handle_synced(batch_number);
        }
        for range in self.arrivals {
            core.handle_arrivals(range);
        }
    }

    fn is_empty(&self) -> bool {
        self.messages.is_empty()
            && self.arrivals.is_empty()
            && self.calls.is_empty()
            && self.synced.is_none()
            && !self.is_stopping
    }
}

/// What the thread connects the core with.
struct Shell<L> {
    mailbox: Arc<Mailbox>,
    store: Store,
    links: L,
    pool: Pool,
    hasher: Hasher,
    log: EventLog,
}

impl<L> Drop for Shell<L> {
    /// Also after a panic, so that no caller waits for the thread.
    fn drop(&mut self) {
        self.mailbox.close();
    }
}

impl<L: Links> Shell<L> {
    fn run(mut self, mut core: Core) {
        let mut tick = Instant::now() + TICK;
        loop {
            let until = if core.has_work() {
                Instant::now()
            } else {
                tick
            };
            let mail = self.mailbox.take(until);
            self.mailbox.pause_watch.begin_turn();
            if mail.is_stopping {
                return core.close();
            }
            mail.hand_to(&mut core);
            if Instant::now() >= tick {
                // One tick, however late: time in which this thread did not run is no silence of other
                // nodes.
                core.handle_tick();
                tick = Instant::now() + TICK;
            }
            if core.has_work()
                && let Err(error) = self.turn(&mut core)
            {
                Supervisor::current().fail(format!("storage failure: {error}"));
                return core.close();
            }
        }
    }

    fn turn(&mut self, core: &mut Core) -> Result<(), StorageError> {
        let (work, turns) = core.begin_turn(&self.store);
        let turns = self.pool.run(turns, &self.store, &mut self.links)?;
        let mut work = core.end_turn(work, turns);
        let (events, hashings) = (
            std::mem::take(&mut work.events),
            std::mem::take(&mut work.hashings),
        );
        let synced = work.needs_sync.then(|| -> Done {
            let (mailbox, number) = (self.mailbox.clone(), work.number);
            Box::new(move || mailbox.put(|mail| mail.synced = Some(number)))
        });
        perform(work, &self.store, &mut self.links, synced)?;
        events.iter().for_each(|event| self.log.write(event));
        hashings.into_iter().for_each(|one| self.hasher.add(one));
        Ok(())
    }
}

/// Sends the messages, writes the batch and delivers the replies. `synced` is called after a sync.
fn perform(
    mut work: Work,
    store: &Store,
    links: &mut impl Links,
    synced: Option<Done>,
) -> Result<(), StorageError> {
    // A burst of its own, because the write may wait for the disk.
    gather_wakes(|| (work.messages.drain(..)).for_each(|(to, message)| links.send(to, message)));
    let batch = std::mem::take(&mut work.batch);
    match synced {
        Some(synced) => store.write(batch, synced)?,
        None if batch.is_empty() => {}
        None => store.write_unsynced(batch)?,
    }
    gather_wakes(|| work.finish());
    Ok(())
}

impl Disk for Store {
    fn read(&self) -> &dyn Read {
        Self::read(self)
    }

    fn snapshot(&self) -> Box<dyn Read> {
        Self::snapshot(self)
    }
}

#[cfg(test)]
mod tests;

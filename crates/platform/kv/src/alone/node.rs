//! Opens the ranges of this node, distributes them over worker threads, and stops them.

use std::sync::{Arc, mpsc};

use bifrust_fair_queue::{Admission, Usage};
use bifrust_model::NodeId;
use bifrust_storage::{Store, WriteBatch};
use parking_lot::{Mutex, MutexGuard};

use crate::alone::client::{Client, Inner, Target};
use crate::alone::range::Range;
use crate::alone::range_task::RangeTask;
use crate::alone::worker::{Bell, Worker};
use crate::alone::writer::{LockedWriter, Writer};
use crate::backup::{LocalPart, Service, Source};
use crate::counts::{Counters, Counts};
use crate::descriptor::Descriptor;
use crate::queue::Queue;
use crate::queue::outbox::Outbox;
use crate::queue::submissions::Submissions;
use crate::rows::meta;
use crate::shell::reader::Readers;
use crate::summary::RangeSummary;
use crate::{Clock, Config, Coprocessor, OpenError};

/// Runs ranges until [`Node::stop`] is called or the last clone is dropped. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Node {
    owner: Arc<Owner>,
}

struct Owner {
    store: Store,
    config: Arc<Config>,
    clock: Clock,
    counters: Arc<Counters>,
    workers: Vec<Worker>,
    readers: Readers,
    hosting: Mutex<Hosting>,
}

#[derive(Default)]
struct Hosting {
    services: Vec<Service>,
    ranges: Vec<RangeSummary>,
    writers: Vec<Arc<LockedWriter>>,
    is_stopped: bool,
}

impl Node {
    /// Starts the threads that run ranges. `store` must have been opened with [`crate::keyspaces`] and the
    /// keyspaces of all coprocessors.
    pub(crate) fn open(store: Store, config: Config, clock: Clock) -> Result<Self, OpenError> {
        if store.manifest().is_replicated() {
            return Err(OpenError::Replicated);
        }
        let readers = Readers::start(&config, &store)?;
        let mut owner = Owner {
            store,
            config: Arc::new(config),
            clock,
            counters: Arc::default(),
            workers: Vec::new(),
            readers,
            hosting: Mutex::default(),
        };
        for number in 0..owner.config.workers.get() {
            owner.workers.push(Worker::start(number)?);
        }
        Ok(Self {
            owner: Arc::new(owner),
        })
    }

    /// Opens the ranges of a service and runs them. `effects` receives the effects of each batch, in order.
    /// It is called on a worker or on the storage's writer thread, and must not block. It receives the
    /// effects that rebuild the state of the service before this returns.
    pub(crate) fn host<C: Coprocessor>(
        &self,
        coprocessor: C,
        effects: impl Fn(Vec<C::Effect>) + Send + 'static,
    ) -> Result<Client<C>, OpenError> {
        let owner = &*self.owner;
        let mut hosting = owner.hosting();
        if hosting.is_stopped {
            return Err(OpenError::Stopping);
        }
        if hosting.services.iter().any(|one| one.name == C::NAME) {
            return Err(OpenError::AlreadyHosted(C::NAME));
        }
        let descriptor = owner.descriptor::<C>()?;
        let (mut range, writer) = owner.recovered(&descriptor, coprocessor)?;
        let writer = Arc::new(LockedWriter::new(writer, owner.store.clone()));
        let outbox = Arc::new(Outbox::new(effects));
        outbox.at_once(range.lead(&*owner.store.snapshot())?);
        let worker = &owner.workers[hosting.services.len() % owner.workers.len()];
        hosting.services.push(Service::of::<C>());
        (hosting.ranges).push(RangeSummary::alone(C::NAME, &descriptor));
        hosting.writers.push(writer.clone());
        let target = owner.start_task(worker, descriptor, range, writer, outbox);
        Ok(Client::new(Inner {
            ranges: vec![target],
            store: owner.store.clone(),
            queries: owner.readers.queries.clone(),
            counters: owner.counters.clone(),
        }))
    }

    /// Starts a backup of all ranges in their present state. `program` is the version of this program, `users`
    /// the contents of its users file.
    pub(crate) fn back_up(
        &self,
        program: &str,
        users: Option<String>,
    ) -> Result<Source, OpenError> {
        let owner = &*self.owner;
        let (rows, services) = {
            let hosting = owner.hosting();
            // All ranges wait, so that the rows of all services show the same moment.
            let held = hosting.writers.iter().map(|writer| writer.hold());
            let _held = held.collect::<Result<Vec<_>, _>>()?;
            (owner.store.snapshot(), hosting.services.clone())
        };
        let parts = LocalPart::all(rows, &services)?;
        Source::begin(&owner.store, &owner.clock, parts, program, users)
    }

    pub(crate) fn ranges(&self) -> Vec<RangeSummary> {
        self.owner.hosting().ranges.clone()
    }

    pub(crate) fn config(&self) -> &Config {
        &self.owner.config
    }

    /// The clock for the timestamps in commands.
    pub(crate) fn clock(&self) -> &Clock {
        &self.owner.clock
    }

    /// The store with the rows.
    pub(crate) fn store(&self) -> &Store {
        &self.owner.store
    }

    /// Counts of commands since the node started.
    pub(crate) fn counts(&self) -> Counts {
        self.owner.counters.counts()
    }

    /// Refuses new commands and queries, finishes the waiting ones, syncs the store, and ends the threads.
    /// Returns after every callback has been called, so a callback must not call it.
    pub(crate) fn stop(&self) {
        self.owner.stop();
        self.owner.workers.iter().for_each(Worker::join);
        self.owner.readers.join();
        self.owner.sync();
    }
}

impl Owner {
    fn hosting(&self) -> MutexGuard<'_, Hosting> {
        self.hosting.lock()
    }

    /// Finds the range of a service, or creates it.
    fn descriptor<C: Coprocessor>(&self) -> Result<Descriptor, OpenError> {
        for ks in C::KEYSPACES {
            self.store.read().get(*ks, b"is it there?")?;
        }
        let mut batch = WriteBatch::new();
        let node = NodeId(self.store.manifest().node_id.0);
        let mut found = meta::ranges_of(self.store.read(), C::NAME, node, &mut batch)?;
        if !batch.is_empty() {
            // Needs no sync of its own: a later sync covers all earlier writes.
            self.store.write_unsynced(batch)?;
        }
        match (found.pop(), found.len()) {
            (Some(descriptor), 0) => Ok(descriptor),
            (_, more) => Err(OpenError::Damaged(format!(
                "service {:?} has {} ranges; a node without a cluster supports only one",
                C::NAME,
                more + 1
            ))),
        }
    }

    /// Opens the range and applies the rest of its log.
    fn recovered<C: Coprocessor>(
        &self,
        descriptor: &Descriptor,
        coprocessor: C,
    ) -> Result<(Range<C>, Writer), OpenError> {
        let read = self.store.read();
        let (mut range, writer, unapplied) = Range::open(read, descriptor.id, coprocessor)?;
        let first = writer.last_index() + 1 - unapplied.len() as u64;
        for (index, entry) in (first..).zip(unapplied) {
            let batch = range.recover(read, &writer, index, entry)?;
            self.store.write_unsynced(batch)?;
        }
        Ok((range, writer))
    }

    fn start_task<C: Coprocessor>(
        &self,
        worker: &Worker,
        descriptor: Descriptor,
        range: Range<C>,
        writer: Arc<LockedWriter>,
        outbox: Arc<Outbox<C::Effect>>,
    ) -> Target<C> {
        let limit = Usage {
            items: self.config.queue_commands_max,
            bytes: self.config.queue_bytes_max,
        };
        let gather = Usage {
            items: self.config.gather_commands,
            bytes: self.config.batch_bytes_max / 4,
        };
        let submissions = Arc::new(Submissions::new(limit, gather));
        let make = |bell: Bell| RangeTask {
            range,
            writer: writer.clone(),
            submissions: submissions.clone(),
            outbox,
            store: self.store.clone(),
            bell,
            config: self.config.clone(),
            counters: self.counters.clone(),
            queue: Queue::new(self.config.weights.clone()),
            admission: Admission::new(self.config.weights.clone()),
            has_failed: false,
        };
        let bell = worker.host(|bell| Box::new(make(bell)));
        Target {
            start: descriptor.bounds.start,
            submissions,
            worker: Arc::new(bell).into(),
            writer,
        }
    }

    fn stop(&self) {
        self.hosting().is_stopped = true;
        self.workers.iter().for_each(Worker::stop);
        self.readers.stop();
    }

    /// Waits until all writes are durable and their callbacks have returned.
    fn sync(&self) {
        let (tell, told) = mpsc::channel::<()>();
        let written = self
            .store
            .write(WriteBatch::new(), Box::new(move || drop(tell)));
        if written.is_ok() {
            let _ = told.recv(); // Returns an error when the callback is called or dropped.
        }
    }
}

impl Drop for Owner {
    fn drop(&mut self) {
        self.stop(); // Does not join the threads: the last clone may be dropped on one of them.
    }
}

#[cfg(test)]
mod tests;

//! A range: turns batches of commands into rows, a log entry, replies and effects. It uses no threads, and
//! reads the store but does not write to it.

use std::collections::VecDeque;

use bifrust_fair_queue::Usage;
use bifrust_storage::{Read, StorageError, WriteBatch};

use crate::alone::log::Log;
use crate::alone::writer::Writer;
use crate::descriptor::RangeId;
use crate::initial_scan::InitialScan;
use crate::queue::proposal::{Proposal, Replies};
use crate::rows::log::Entry;
use crate::rows::meta;
use crate::{Ack, Coprocessor, ExecuteError, OpenError, Rows, Wire};

/// A range with the coprocessor that applies its commands.
pub(crate) struct Range<C> {
    id: RangeId,
    coprocessor: C,
}

/// The result of a batch of commands.
pub(crate) struct Applied<C: Coprocessor> {
    /// The log entry; unless they are deferred, also rows and progress.
    pub(crate) batch: WriteBatch,
    /// Replies to send when the batch is written.
    pub(crate) at_once: Replies<C>,
    /// Replies to send when the batch is durable. Without any, the batch needs no sync.
    pub(crate) durable: Replies<C>,
    pub(crate) effects: Vec<C::Effect>,
}

impl<C: Coprocessor> Range<C> {
    /// Opens the range at the end of its log, and returns its writer and the entries that are not applied yet.
    /// Pass them to [`recover`](Self::recover) in order, and write each result, before any other call.
    pub(crate) fn open(
        read: &dyn Read,
        id: RangeId,
        coprocessor: C,
    ) -> Result<(Self, Writer, Vec<Entry>), OpenError> {
        let (log, unapplied) = Log::open(read, id, meta::progress(read, id)?)?;
        Ok((Self { id, coprocessor }, Writer::new(log), unapplied))
    }

    /// Applies an entry whose rows were deferred when the process ended. Returns the changed rows. There are no callers
    /// to reply to, and [`lead`](Self::lead) rebuilds the effects.
    pub(crate) fn recover(
        &mut self,
        read: &dyn Read,
        writer: &Writer,
        index: u64,
        entry: Entry,
    ) -> Result<WriteBatch, OpenError> {
        let mut rows = Rows::new(read, C::KEYSPACES);
        let mut effects = Vec::new();
        for bytes in entry.commands {
            let command = C::Command::decode(bytes).map_err(|source| OpenError::Record {
                what: format!("a command in log entry {index} of range {}", self.id.0),
                source,
            })?;
            self.coprocessor.apply(&mut rows, command, &mut effects);
            effects.clear();
        }
        self.coprocessor.write_changes(&mut rows);
        let mut batch = WriteBatch::new();
        rows.finish(&mut batch)?;
        writer.note_progress(&mut batch, index);
        Ok(batch)
    }

    /// Returns the effects with which the service rebuilds its state in memory.
    pub(crate) fn lead(&mut self, read: &dyn Read) -> Result<Vec<C::Effect>, StorageError> {
        let mut effects = Vec::new();
        self.coprocessor.lead(read, &mut effects)?;
        InitialScan::of_all(&self.coprocessor, read, &mut effects)?;
        Ok(effects)
    }

    /// Applies proposals from the front of the queue, at least one, until the queue is empty or they have
    /// written `enough`. After an error nothing is written, the proposals of the batch are refused, and the
    /// range must not be used again.
    pub(crate) fn apply(
        &mut self,
        read: &dyn Read,
        writer: &mut Writer,
        proposals: &mut VecDeque<Proposal<C>>,
        enough: Usage,
        may_defer: bool,
    ) -> Result<Applied<C>, StorageError> {
        let mut rows = match writer.take_deferred() {
            Some(deferred) => Rows::with(read, deferred),
            None => Rows::new(read, C::KEYSPACES),
        };
        let mut commands = (may_defer && writer.wants_commands()).then(Vec::new);
        // Effects are large, so a growing list would copy many bytes. A message for one receiver has up to two.
        let mut effects = Vec::with_capacity(2 * proposals.len());
        let (mut at_once, mut durable) = (Replies::new(), Replies::new());
        while let Some(proposal) = proposals.pop_front() {
            if let Some(commands) = &mut commands {
                commands.push(proposal.command.encode());
            }
            let reply = self
                .coprocessor
                .apply(&mut rows, proposal.command, &mut effects);
            match proposal.ack {
                Ack::Applied => at_once.add(proposal.done, reply),
                Ack::Durable => durable.add(proposal.done, reply),
            }
            if rows.written().items >= enough.items || rows.written().bytes >= enough.bytes {
                break;
            }
        }
        self.coprocessor.write_changes(&mut rows);
        let written = rows.written();
        match rows.into_changes() {
            Ok(changes) => Ok(Applied {
                batch: writer.append(commands, changes, written),
                at_once,
                durable,
                effects,
            }),
            Err(error) => {
                at_once.refuse(ExecuteError::Stopping);
                durable.refuse(ExecuteError::Stopping);
                Err(error)
            }
        }
    }
}

#[cfg(test)]
mod tests;

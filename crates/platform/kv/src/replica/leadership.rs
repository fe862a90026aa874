//! Tells the service when this replica begins to lead, what the rows were then, and when it stops leading.

use bifrust_storage::{Read, StorageError};

use super::{Disk, Output, Replica};
use crate::Coprocessor;
use crate::initial_scan::InitialScan;
use crate::rows::bounds::Within;

/// The leadership that the service knows of.
pub(super) enum Leadership {
    None,
    /// The coprocessor has not seen all of these rows yet.
    Counting(InitialScan, Box<dyn Read>),
    Counted,
}

impl<C: Coprocessor> Replica<C> {
    /// Tells the coprocessor that it leads, once the rows include all entries of earlier terms. Then passes it a page
    /// of these rows in each turn.
    pub(super) fn lead(&mut self, disk: &dyn Disk, out: &mut Output) -> Result<(), StorageError> {
        let term = self.group.state().term;
        let bounds = &self.descriptor.bounds;
        let mut effects = Vec::new();
        if self.group.leads() && self.led_term != term && self.applied.term == term {
            let read = disk.read();
            self.coprocessor.handle_position(self.applied.index, bounds);
            (self.coprocessor).lead(&Within { read, bounds }, &mut effects)?;
            self.led_term = term;
            let mut rows = disk.snapshot();
            rows.detach(C::COUNTED);
            self.leadership = Leadership::Counting(InitialScan::default(), rows);
        }
        if let Leadership::Counting(initial_scan, rows) = &mut self.leadership {
            let read = &**rows;
            if !initial_scan.next_page(&self.coprocessor, &Within { read, bounds }, &mut effects)? {
                self.leadership = Leadership::Counted;
            }
        }
        if !effects.is_empty() {
            let outbox = self.outbox.clone();
            out.then.push(Box::new(move || outbox.at_once(effects)));
        }
        Ok(())
    }

    /// Ends the leadership for the service, which has got the effects of all earlier turns.
    pub(super) fn resign(&mut self) {
        let ended = std::mem::replace(&mut self.leadership, Leadership::None);
        if !matches!(ended, Leadership::None) {
            self.outbox.at_once(C::resigned().into_iter().collect());
        }
    }

    /// Whether the service has to get more rows, or the end of the leadership.
    pub(super) fn has_news_of_leadership(&self) -> bool {
        match self.leadership {
            Leadership::None => false,
            Leadership::Counting(..) => true,
            Leadership::Counted => !self.is_leading(),
        }
    }
}

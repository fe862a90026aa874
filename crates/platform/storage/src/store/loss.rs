//! Tells the owner of the rows about an accepted loss, until it has mended them.

use std::io;

use super::Store;
use crate::damage;

impl Store {
    /// Whether damaged rows were dropped, so that writes which were reported as durable may be
    /// missing. Each later open says so too, until [`Store::note_loss_repaired`] is called.
    pub fn has_accepted_loss(&self) -> bool {
        self.owner.inner.has_accepted_loss
    }

    /// Notes that the remaining rows are consistent again and durable. Blocks until it is on disk.
    pub fn note_loss_repaired(&self) -> io::Result<()> {
        let folder = self.owner.folder.as_deref();
        folder.map_or(Ok(()), damage::note_loss_repaired)
    }
}

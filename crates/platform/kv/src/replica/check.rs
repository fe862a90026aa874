//! A replica's part in a [check](crate::check): the entry, and the snapshot of its rows at that entry.

use super::{Disk, Output, Replica};
use crate::check::Check;
use crate::rows::log;
use crate::{Coprocessor, Hashing};

impl<C: Coprocessor> Replica<C> {
    /// Adds a check entry to the log; false if this replica does not lead.
    pub(super) fn propose_check(&mut self, check: Check) -> bool {
        let may_propose = self.is_leading() && !self.is_installing && !self.is_obsolete;
        may_propose && self.group.propose(log::check_body(check)).is_some()
    }

    /// Takes the snapshot for a check entry that the last turn has applied. No turn applies entries behind a check
    /// (`group/log.rs`), so the rows that can be read are those as of that entry.
    pub(super) fn snapshot_for_check(&mut self, disk: &dyn Disk, out: &mut Output) {
        if let Some((index, check)) = self.applied_check.take() {
            assert_eq!(
                index, self.applied.index,
                "entries behind a check are applied"
            );
            let rows = crate::detached(disk.snapshot(), C::KEYSPACES);
            out.hashing = Some(Hashing::new::<C>(&self.descriptor, (index, check), rows));
        }
    }
}

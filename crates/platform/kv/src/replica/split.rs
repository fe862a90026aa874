//! Splits the range. Each replica creates its part of the new range when it applies the log entry.
//! The rows are already there, and the new log begins at the same position on all nodes.

use bifrust_planted::{planted, ranges::Fault};
use bifrust_storage::Read;
use bytes::Bytes;

use super::{Output, Replica, SplitOff, Stopped};
use crate::core::Event;
use crate::descriptor::{RangeId, Split, SplitError};
use crate::rows::{log, meta};
use crate::{Coprocessor, Rows};

impl<C: Coprocessor> Replica<C> {
    /// Proposes to split the range at the last possible key up to `key`.
    pub(super) fn propose_split(
        &mut self,
        boundary: u64,
        key: &[u8],
        child: RangeId,
    ) -> Result<(), SplitError> {
        if !self.is_leading() || self.group.is_handing_over() {
            return Err(SplitError::NotLeader);
        }
        let split = Split {
            boundary,
            key: Bytes::from(C::align_split(key)),
            child: child.0,
        };
        self.descriptor.split(&split)?;
        let proposed = self.group.propose(log::split_body(split));
        proposed.map(|_| ()).ok_or(SplitError::NotLeader)
    }

    /// Applies a committed split. Returns whether it takes place, which is the same on all
    /// replicas.
    pub(super) fn split_off(
        &mut self,
        split: Split,
        rows: &mut Rows<'_>,
        read: &dyn Read,
        out: &mut Output,
    ) -> Result<bool, Stopped> {
        let range = self.descriptor.id;
        let (before, behind) = match self.descriptor.split(&split) {
            Ok(ranges) => ranges,
            Err(why) => {
                out.events.push(Event::SplitRefused { range, why });
                return Ok(false);
            }
        };
        let child = behind.id;
        if meta::is_here(read, child)? {
            return Err(Stopped::Taken(child.0));
        }
        if !self.coprocessor.prepare_split(rows, &split.key) {
            if self.is_leading() && !self.group.is_handing_over() {
                // If this entry is lost with the lead, the next leader decides about a split anew.
                self.group.propose(log::split_body(split));
            }
            return Ok(false);
        }
        if behind.replica(self.id).is_none() {
            // The range no longer includes this replica, so its part of the new range is deleted
            // too.
            meta::note_excluded(&mut out.batch, &behind, self.id, true);
        }
        meta::put_first_rows(&mut out.batch, &behind);
        meta::put_descriptor(&mut out.batch, &before);
        out.events.push(Event::Split { range, child });
        out.split_off.push(SplitOff {
            range: child,
            is_led: self.is_leading(),
        });
        self.descriptor = before;
        self.handle.move_bounds(&self.descriptor);
        self.coprocessor.split(rows, &split.key);
        // The old coprocessor may have cached rows that now belong to the new range.
        self.coprocessor = (self.make)();
        self.led_term = 0;
        Ok(true)
    }

    /// Whether commands proposed under this version of the bounds have keys of this range.
    pub(super) fn has_bounds_of(&self, boundary: u64) -> bool {
        // Ranges with one voter write version 0 and are never split.
        boundary.max(1) == self.descriptor.boundary || planted(Fault::StaleCommandsAccepted)
    }
}

//! Decides which commands of a queue are given up.

use std::time::Instant;

use super::Command;

/// One pass over the commands of a queue, in their order.
pub(super) struct Expiry<'a> {
    pub(super) now: Instant,
    /// The earliest deadline of the commands that stay.
    next: &'a mut Option<Instant>,
}

impl<'a> Expiry<'a> {
    pub(super) fn new(now: Instant, next: &'a mut Option<Instant>) -> Self {
        Self { now, next }
    }

    /// Whether the next command is given up: its deadline has passed, or its [chain](super::Chain) is broken. One that
    /// `is_applied` only lacks its reply, and breaks no chain.
    pub(super) fn is_over(&mut self, command: &Command, is_applied: bool) -> bool {
        let deadline = command.deadline;
        let is_over = deadline <= self.now || command.is_chain_broken();
        if !is_over {
            *self.next = Some(self.next.map_or(deadline, |next| next.min(deadline)));
        } else if !is_applied {
            command.break_chain();
        }
        is_over
    }
}

//! Counts the memory of the entries that a persistent session has loaded.

use bifrust_model::Message;

use crate::session::charge::{Loan, Room, is_large};

pub(super) struct Loaded {
    small: Loan,
    /// The shard charges large messages [itself](crate::context::outflow), because connections share them.
    large_bytes: usize,
}

impl Loaded {
    pub(super) fn new(small: Loan) -> Self {
        let large_bytes = 0;
        Self { small, large_bytes }
    }

    #[inline]
    pub(super) fn take(&mut self, message: &Message) {
        if is_large(message) {
            self.large_bytes += message.weight();
        } else {
            self.small.take(message);
        }
    }

    #[inline]
    pub(super) fn give_back(&mut self, message: &Message) {
        if is_large(message) {
            self.large_bytes -= message.weight();
        } else {
            self.small.give_back(message);
        }
    }

    #[inline]
    pub(super) fn bytes(&self) -> usize {
        self.small.bytes() + self.large_bytes
    }

    pub(super) fn room(&self) -> &Room {
        self.small.room()
    }

    /// Whether memory is too short to load messages in advance.
    pub(super) fn is_over(&self) -> bool {
        self.small.is_over()
    }

    pub(super) fn spare_bytes(&self) -> usize {
        self.small.spare_bytes()
    }
}

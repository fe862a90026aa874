//! Encodes the rows that one message gets in the queues of its sessions.

use std::sync::Arc;

use bifrust_kv::Rows;
use bifrust_model::Message;
use bytes::Bytes;

use super::payloads::{self, NewPayload};
use crate::schema::{EntryHeader, EntryRow, SharedPayload};

/// The values of a message's entries, encoded once for all sessions with the same header.
pub(super) struct EntryValues<'a> {
    pub(super) message: &'a Arc<Message>,
    /// Keeping a value costs an allocation, which a single session does not need.
    is_reused: bool,
    latest: Option<(EntryHeader, Bytes)>,
    /// Set if the entries share their payload, with the message as they store it.
    shared: Option<(NewPayload, Message)>,
}

impl<'a> EntryValues<'a> {
    pub(super) fn new(message: &'a Arc<Message>, sessions: usize) -> Self {
        Self {
            message,
            is_reused: sessions > 1,
            latest: None,
            shared: None,
        }
    }

    /// Stores the payload once. The entries must follow in the order of their keys, and then [`Self::finish`].
    pub(super) fn share_payload(&mut self) {
        let bare = Message {
            payload: Bytes::new(),
            ..Message::clone(self.message)
        };
        self.shared = Some((NewPayload::default(), bare));
    }

    pub(super) fn is_sharing(&self) -> bool {
        self.shared.is_some()
    }

    /// The value for the entry with the key `row`, which the caller writes.
    pub(super) fn get(&mut self, header: &EntryHeader, row: &Bytes, is_brief: bool) -> Bytes {
        let shared = self.shared.as_mut();
        let shared = shared.map(|(payload, bare)| (payload.add(row, is_brief), &*bare));
        if let Some((_, value)) = self.latest.as_ref().filter(|(latest, _)| latest == header) {
            return value.clone();
        }
        let value = match shared {
            Some((key, bare)) => {
                let entry_len = header.value_len(self.message) as u32;
                EntryRow::sharing(header, bare, &SharedPayload { key, entry_len })
            }
            None => header.value(self.message),
        };
        self.latest = self.is_reused.then(|| (header.clone(), value.clone()));
        value
    }

    /// Counts an entry of this or an earlier message as deleted.
    pub(super) fn release(&mut self, rows: &mut Rows<'_>, row: &Bytes, value: Bytes) {
        if !self
            .shared
            .as_mut()
            .is_some_and(|(payload, _)| payload.remove(row))
        {
            payloads::release(rows, value);
        }
    }

    /// Writes the shared payload, if there is one.
    pub(super) fn finish(self, rows: &mut Rows<'_>) {
        if let Some((payload, _)) = self.shared {
            payload.write(rows, &self.message.payload);
        }
    }
}

//! Stores messages that come from sessions or from a backup, whatever the limits are.

use std::collections::BTreeMap;
use std::sync::Arc;

use bifrust_model::Message;

use super::entries::size_of;
use super::rows::SET_ASIDE;
use super::{EntryNote, EntryValue, GroupReply, Import, Returns, Work};
use crate::AsideNote;
use crate::schema::GROUP;
use crate::store::AtEnd;
use crate::store::head::readable;
use crate::store::wire::Row;

/// How far the restore of one partition of a backup has come. The row changes with the messages, so a restore that is
/// repeated after an interruption stores none of them twice.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ImportRow {
    /// [`Declared::created`](super::Declared::created) of the queue in the backup, and of this queue.
    pub(crate) queues: (u64, u64),
    /// For each lane in the backup, the number after its last entry that is stored.
    pub(crate) lanes: Vec<(u16, u64)>,
}

impl Work<'_, '_> {
    pub(super) fn import(&mut self, Import { source, messages }: Import) -> GroupReply {
        let declared = self.queue.head.declared;
        if declared.is_closed {
            return GroupReply::Missing;
        }
        let (key, queues) = (
            self.queue.prefix.import(source.1),
            (source.0, declared.created),
        );
        let row = self
            .rows
            .get(GROUP, &key)
            .map(|row| readable(ImportRow::from_row(row)));
        let mut lanes = BTreeMap::from_iter(
            row.filter(|it| it.queues == queues)
                .unwrap_or_default()
                .lanes,
        );
        for imported in messages {
            let end = lanes.entry(imported.entry.lane).or_default();
            if imported.entry.number < *end {
                continue;
            }
            *end = imported.entry.number + 1;
            match imported.aside {
                Some(failures) => self.add_set_aside(imported.hash, failures, imported.message),
                None => self.add(self.lane_of(imported.hash), imported.message),
            }
        }
        let lanes = lanes.into_iter().collect();
        self.rows
            .put(GROUP, key, ImportRow { queues, lanes }.to_row());
        GroupReply::Done
    }

    pub(super) fn adopt(&mut self, messages: Vec<(u32, Arc<Message>)>) -> GroupReply {
        if self.queue.head.declared.is_closed {
            return GroupReply::Missing;
        }
        for (hash, message) in messages {
            self.add(self.lane_of(hash), message);
        }
        GroupReply::Done
    }

    pub(super) fn add_set_aside(
        &mut self,
        hash: u32,
        (returns, note): (u32, Option<AsideNote>),
        message: Arc<Message>,
    ) {
        self.queue.head.messages += 1;
        self.queue.head.bytes += u64::from(size_of(&message));
        let mut value = EntryValue {
            returns: Returns(returns),
            note: AtEnd(note.map(|it| EntryNote::Aside(Box::new(it)))),
            ..EntryValue::new(self.lane_of(hash), message)
        };
        self.append(SET_ASIDE, &mut value);
    }
}

//! Deletes expired messages from a queue, in limited steps. Commands depend on the numbers in this file.

use bifrust_kv::Rows;
use bifrust_model::{Qos, SessionKey};
use bytes::Bytes;

use super::command::Purge;
use super::head::Head;
use super::heads::Heads;
use super::usage_counters::Queued;
use super::{Effect, Reply, payloads};
use crate::schema::{BODY, Block, EntryRow};

/// Milliseconds after which an expired entry is looked at again if its connection may have sent it.
const IN_FLIGHT_MS: u64 = 30_000;

/// The work that a command may still do to make room, in rows. Each 4 KiB of a row count as one more.
pub(super) struct Budget(usize);

impl Budget {
    pub(super) fn new() -> Self {
        Self(2_048)
    }

    /// Allows one more step, so that each session of a large fan-out can make room.
    pub(super) fn allow_step(&mut self) {
        self.0 = self.0.max(1);
    }

    pub(super) fn is_left(&self) -> bool {
        self.0 > 0
    }

    pub(super) fn spend(&mut self, row_bytes: usize) {
        self.0 = self.0.saturating_sub(1 + row_bytes / 4_096);
    }
}

pub(super) fn apply(
    heads: &mut Heads,
    rows: &mut Rows<'_>,
    command: &Purge,
    effects: &mut Vec<Effect>,
) -> Reply {
    let Purge { session, now_ms } = command;
    step(heads, rows, session, Some(*now_ms), effects);
    let Some(head) = heads.get(rows, session) else {
        return Reply::Swept { more: false };
    };
    let due_ms = head.first_due_ms();
    head.change_root(rows, |root| root.due_ms = due_ms);
    if let Some(at_ms) = due_ms.filter(|at_ms| at_ms > now_ms) {
        let session = session.clone();
        effects.push(Effect::PurgeDue { session, at_ms });
    }
    Reply::Swept {
        more: due_ms.is_some_and(|at_ms| at_ms <= *now_ms),
    }
}

/// Deletes and reports as many expired entries as one command may. Does nothing for a command without a time.
pub(super) fn step(
    heads: &mut Heads,
    rows: &mut Rows<'_>,
    session: &SessionKey,
    now_ms: Option<u64>,
    effects: &mut Vec<Effect>,
) {
    let (Some(now_ms), Some(head)) = (now_ms, heads.get(rows, session)) else {
        return;
    };
    let before = Queued::of(head);
    let release = |rows: &mut Rows<'_>, _: &Bytes, value| payloads::release(rows, value);
    let messages = head.purge(rows, now_ms, &mut Budget::new(), |_| true, release);
    let after = Queued::of(head);
    heads.change(session.tenant).queue(before, after);
    if messages > 0 {
        let session = session.clone();
        effects.push(Effect::Expired { session, messages });
    }
}

impl Head {
    /// Deletes expired entries, block by block, while room `is_needed`. Passes the key and the value of each to `release`,
    /// and returns their number.
    pub(super) fn purge(
        &mut self,
        rows: &mut Rows<'_>,
        now_ms: u64,
        budget: &mut Budget,
        is_needed: impl Fn(&Self) -> bool,
        mut release: impl FnMut(&mut Rows<'_>, &Bytes, Bytes),
    ) -> u64 {
        let (mut deleted, mut sent_before) = (0, None);
        while self.first_due_ms().is_some_and(|at_ms| at_ms <= now_ms)
            && budget.is_left()
            && is_needed(self)
        {
            budget.spend(0);
            let (number, mut due_ms) = (self.first_due_block(rows), None);
            for seq in Block::seqs(number) {
                let Some(entry) = self.entry(rows, seq) else {
                    continue;
                };
                let key = self.prefix.entry(self.meta.incarnation, seq);
                let value = rows.get(BODY, &key).unwrap_or_default();
                budget.spend(value.len());
                let row = EntryRow::decode(value.clone()).ok();
                let mut at_ms = row.and_then(|row| row.entry.message.expires_ms());
                if at_ms.is_some_and(|at_ms| at_ms <= now_ms) {
                    // Only messages whose delivery has not started may expire (MQTT-3.3.2-5).
                    if entry.qos == Qos::AtMostOnce
                        || self.is_held(rows, seq)
                        || seq >= *sent_before.get_or_insert_with(|| self.sent_before(rows))
                    {
                        release(rows, &key, value);
                        self.delete_entry(rows, seq, key);
                        deleted += 1;
                        continue;
                    }
                    at_ms =
                        (seq >= self.meta.sent_before).then(|| now_ms.saturating_add(IN_FLIGHT_MS));
                }
                due_ms = due_ms.into_iter().chain(at_ms).min();
            }
            self.change_block(rows, number, |block| block.due_ms = due_ms);
            self.repair_tree(rows, number);
        }
        if deleted > 0 {
            self.note_progress(rows);
        }
        deleted
    }
}

//! Keeps messages away from a member that has exceeded the group's time limit. A process that hangs can reconnect within a
//! second, and would get its lanes again.

use bifrust_model::ClientId;
use bifrust_planted::{planted, ranges::Fault};
use bifrust_storage::Direction;

use super::Work;
use super::queue::{Queue, Seat};
use crate::schema::GROUP;
use crate::store::head::{damaged, readable};
use crate::store::wire::Row;

/// A demotion lasts this many times the time limit.
const LIMITS_PER_DEMOTION: u64 = 10;

/// Maximum number of demoted clients of a partition.
const DEMOTIONS_MAX: usize = 1_024;

impl Queue {
    pub(super) fn load_demotions(&mut self, rows: &bifrust_kv::Rows<'_>) {
        let range = self.prefix.all_demotions();
        for (key, value) in rows.range(GROUP, range.start(), range.end(), Direction::Forward) {
            let client = self
                .prefix
                .client_of(&key)
                .unwrap_or_else(|| damaged("key of a demotion"));
            self.demotions
                .insert(client, readable(u64::from_row(value)));
        }
    }

    /// Suspends the offers of demoted seats while any other seat has an offer, and puts them back in force otherwise.
    pub(super) fn suspend_demoted(&mut self) {
        let is_demoted = |seat: &Seat| {
            self.demotions.contains_key(&seat.row.key.client) && !planted(Fault::DemotionsIgnored)
        };
        let has_other = self
            .seats
            .values()
            .any(|it| it.row.offer.is_some() && !is_demoted(it));
        let changed = self
            .seats
            .iter()
            .filter(|(_, it)| it.is_suspended != (has_other && is_demoted(it)));
        for number in Vec::from_iter(changed.map(|(number, _)| *number)) {
            self.seats
                .entry(number)
                .and_modify(|seat| seat.is_suspended ^= true);
            self.list_seat(number);
        }
    }
}

impl Work<'_, '_> {
    pub(super) fn demote(&mut self, client: &ClientId) {
        let seconds = u64::from(self.queue.declaration().options.ack_timeout_seconds);
        if seconds == 0 {
            return;
        }
        if self.queue.demotions.len() >= DEMOTIONS_MAX {
            let first_end_ms = self.queue.demotions.values().copied().min();
            self.end_demotions(first_end_ms.unwrap_or(0));
        }
        let end_ms = self.now_ms + LIMITS_PER_DEMOTION * seconds * 1_000;
        self.rows
            .put(GROUP, self.queue.prefix.demotion(client), end_ms.to_row());
        self.queue.demotions.insert(client.clone(), end_ms);
        self.queue.assign_lanes();
        self.plan(end_ms);
    }

    /// Ends the demotions that last until this time at most.
    pub(super) fn end_demotions(&mut self, until_ms: u64) {
        let ended = Vec::from_iter(
            self.queue
                .demotions
                .extract_if(.., |_, end_ms| *end_ms <= until_ms),
        );
        for (client, _) in &ended {
            self.rows.delete(GROUP, self.queue.prefix.demotion(client));
        }
        if !ended.is_empty() {
            self.queue.assign_lanes();
        }
        if let Some(end_ms) = self.queue.demotions.values().copied().min() {
            self.plan(end_ms);
        }
    }
}

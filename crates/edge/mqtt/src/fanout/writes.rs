//! Writes to many connections in turns by tenant. A write is a system call, so those of a large fan-out would keep the
//! shard from other tenants for many milliseconds.

use bifrust_fair_queue::{FairQueue, Weights};

use super::Fanout;
use crate::connection::table::Slot;
use crate::context::scheduler::{Owner, QUANTUM, SOCKET_WORK};

/// Connections that a contended shard writes to before it reads again.
const WRITES_PER_TURN: usize = 16;

/// The slots of the connections that wait to write.
pub(super) type Writes = FairQueue<u32, Owner>;

impl Fanout<'_> {
    /// Writes to the connections in these slots. In a contended shard, most of a long list waits for later turns.
    #[inline]
    pub(super) fn write_dirty(&mut self, slots: &[u32]) {
        if self.transit.writes.is_some()
            || slots.len() > WRITES_PER_TURN && self.cx.scheduler.is_contended(self.cx.now_ms)
        {
            return self.write_in_turns(slots);
        }
        let until = self.end_of_writes();
        for (at, &slot) in slots.iter().enumerate() {
            if self.cx.work >= until {
                return self.write_in_turns(&slots[at..]);
            }
            self.write(slot, |client| client.flush_connection());
        }
    }

    /// The shard's work at which further connections wait. Each may have many queued messages to encode.
    fn end_of_writes(&self) -> u64 {
        self.cx.work + self.cx.scheduler.allowance(self.cx.now_ms).packets
    }

    #[cold]
    fn write_in_turns(&mut self, slots: &[u32]) {
        let weights = || Weights::clone(self.cx.edge.services.registry.weights());
        let mut writes =
            (self.transit.writes.take()).unwrap_or_else(|| Writes::new(QUANTUM, weights()));
        for &slot in slots {
            if let Some(Slot { connection, phase }) = self.connections.at(slot)
                && !std::mem::replace(&mut connection.waits_to_write, true)
            {
                let owner = phase.publisher().map(|session| session.tenant.number);
                writes.push(owner, SOCKET_WORK as usize, slot);
            }
        }
        let until = self.end_of_writes();
        for _ in 0..WRITES_PER_TURN {
            let before = self.cx.work;
            let Some(slot) = (before < until).then(|| writes.pop()).flatten() else {
                break;
            };
            self.write(slot, |client| {
                client.connection.waits_to_write = false;
                client.flush_connection();
            });
            writes.charge((self.cx.work - before) as usize);
        }
        if !writes.is_empty() {
            self.transit.writes = Some(writes);
            self.cx.agenda.request_flush();
        }
    }
}

//! Takes memory back from the owners that are above their fair share, when a [pool](crate::session::charge) is overfull.

use std::cmp::Reverse;

use super::Fanout;
use crate::client::memory::Loss;
use crate::connection::Phase;

impl Fanout<'_> {
    /// Runs at the end of each turn.
    #[inline]
    pub(super) fn reclaim_memory(&mut self) {
        if self.cx.memory.must_reclaim(self.cx.now_ms) {
            self.reclaim();
        }
    }

    /// The owner that holds most gives way first, beginning with its largest connections.
    #[cold]
    fn reclaim(&mut self) {
        let ids = self.connections.ids().into_iter();
        let held = ids.filter_map(|id| Some((id, self.in_flow::<Phase>(id)?.reclaimable()?)));
        let mut held: Vec<_> = held.filter(|(_, (room, _))| room.has_overdrawn()).collect();
        held.sort_by_key(|(_, (room, bytes))| Reverse((room.used(), *bytes)));
        // No connection ends while QoS 0 messages can be dropped.
        for loss in [Loss::Qos0, Loss::Connection] {
            for (id, (room, _)) in held.iter().filter(|(_, (room, _))| room.must_give_way()) {
                self.serve::<Phase>(*id, |client| client.give_way(room, loss));
            }
        }
        self.cx.memory.end_reclaim(self.cx.now_ms);
    }
}

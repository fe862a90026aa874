//! What a shard knows about the clients of tenants with rate quotas. Other connections need no memory for this.

use std::collections::HashMap;

use crate::id::ConnectionId;
use crate::session::rate::Beginning;

#[derive(Default)]
pub(crate) struct Rates {
    /// Clients that are not read because of a quota, and until when.
    paused: HashMap<ConnectionId, u64>,
    /// The connections whose tenant had a limit of messages per second when they began.
    pub(crate) beginnings: HashMap<ConnectionId, Beginning>,
}

impl Rates {
    /// Begins or extends a pause. Returns whether the pause is new.
    pub(crate) fn pause(&mut self, id: ConnectionId, until_ms: u64) -> bool {
        let before = self.paused.get(&id).copied();
        self.paused.insert(id, until_ms.max(before.unwrap_or(0)));
        before.is_none()
    }

    /// Ends a pause that is over. Returns the end of a pause that goes on.
    pub(crate) fn check_pause(&mut self, id: ConnectionId, now_ms: u64) -> Option<u64> {
        let until_ms = self
            .paused
            .remove(&id)
            .filter(|until_ms| *until_ms > now_ms)?;
        self.paused.insert(id, until_ms);
        Some(until_ms)
    }

    pub(crate) fn end_pause(&mut self, id: ConnectionId) {
        self.paused.remove(&id);
    }

    /// Ends the pauses of the selected connections, and returns these.
    pub(crate) fn end_pauses(
        &mut self,
        mut selects: impl FnMut(ConnectionId) -> bool,
    ) -> Vec<ConnectionId> {
        let ended = self.paused.extract_if(|id, _| selects(*id));
        let mut ended: Vec<_> = ended.map(|(id, _)| id).collect();
        ended.sort_unstable_by_key(|id| id.slot); // The order of the map is random.
        ended
    }
}

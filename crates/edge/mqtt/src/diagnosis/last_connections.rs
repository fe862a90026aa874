//! The last connection of each client that has no stored session to remember it.
//!
//! These records are kept apart from the history of trouble, so that normal disconnects push out no refusal or drop.

use std::collections::BTreeMap;

use bifrust_inbox::EndedConnection;
use bifrust_model::TenantNumber;

use super::fair_map::{FairMap, Owner};

/// Maximum number of clients of a node. One takes about 250 bytes.
const CLIENTS_MAX: usize = 16_384;

/// What a node remembers of a client's connections. Times are milliseconds in the node's time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Remembered {
    /// The last connection that has ended.
    pub last_end: Option<EndedConnection>,
    /// When the node started. It remembers nothing from before.
    pub started_ms: u64,
    /// The end of the newest connection of this tenant that the node has forgotten to make room.
    pub forgotten_ms: Option<u64>,
}

pub(super) struct LastConnections {
    ends: FairMap<EndedConnection>,
    started_ms: u64,
    /// Only for owners that still have entries, which bounds it.
    forgotten_ms: BTreeMap<Owner, u64>,
}

impl LastConnections {
    pub(super) fn new(started_ms: u64) -> Self {
        Self {
            ends: FairMap::new(CLIENTS_MAX),
            started_ms,
            forgotten_ms: BTreeMap::new(),
        }
    }

    pub(super) fn add(&mut self, tenant: TenantNumber, client: &str, ended: EndedConnection) {
        let key = self.ends.key(Some(tenant), client);
        // The record of a session that has ended can arrive after the record of a later connection.
        if (self.ends.get(key)).is_some_and(|known| known.connected_ms > ended.connected_ms) {
            return;
        }
        let Some((owner, forgotten)) = self.ends.insert(Some(tenant), key, ended) else {
            return;
        };
        if self.ends.has_owner(owner) {
            let until_ms = self.forgotten_ms.entry(owner).or_default();
            *until_ms = forgotten.ended_ms.max(*until_ms);
        } else {
            self.forgotten_ms.remove(&owner);
        }
    }

    /// `tenant` is `None` if it does not exist.
    pub(super) fn of(&self, tenant: Owner, client: &str) -> Remembered {
        Remembered {
            last_end: self.ends.get(self.ends.key(tenant, client)).copied(),
            started_ms: self.started_ms,
            forgotten_ms: self.forgotten_ms.get(&tenant).copied(),
        }
    }
}

#[cfg(test)]
mod tests {
    use bifrust_inbox::EndReason;
    use bifrust_model::NodeId;

    use super::*;

    #[test]
    fn a_busy_tenant_forgets_only_its_own_clients_and_knows_up_to_when() {
        let ended = |at_ms| EndedConnection {
            connected_ms: at_ms,
            ended_ms: at_ms,
            reason: EndReason::Disconnect,
            reason_code: None,
            address: None,
            node: NodeId(1),
        };
        let (mut all, quiet, busy) = (LastConnections::new(0), TenantNumber(1), TenantNumber(2));
        all.add(quiet, "0", ended(7));
        all.add(quiet, "0", ended(6));
        for number in 0..CLIENTS_MAX as u64 + 9 {
            all.add(busy, &number.to_string(), ended(number));
        }
        let of = |tenant, client| {
            let remembered = all.of(Some(tenant), client);
            (remembered.last_end, remembered.forgotten_ms)
        };
        assert_eq!(of(quiet, "0"), (Some(ended(7)), None));
        assert_eq!(of(busy, "9"), (None, Some(9)));
        assert_eq!(of(busy, "10"), (Some(ended(10)), Some(9)));
    }
}

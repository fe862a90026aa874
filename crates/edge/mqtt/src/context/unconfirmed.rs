//! Remembers the messages that were pushed to subscribers until these confirm them. An acknowledgement has only a packet
//! identifier, but its event names the message. This table stays empty unless a sink wants such events.

use ahash::RandomState;
use bifrust_model::TenantNumber;
use hashbrown::HashMap;

use crate::exports::Pushed;
use crate::id::ConnectionId;

/// Maximum size of the messages of one shard, in bytes. A tenant can fill only as much as is still free, so at most half.
/// The events for its further messages lack the topic.
const BYTES_MAX: usize = 16 << 20;

/// Bytes that a message counts besides its texts: its entry in a hash table that is half empty.
const OVERHEAD_BYTES: usize = 2 * size_of::<(u16, Pushed)>();

#[derive(Default)]
pub(crate) struct Unconfirmed {
    subscribers: HashMap<ConnectionId, Subscriber, RandomState>,
    tenant_bytes: HashMap<TenantNumber, usize, RandomState>,
    bytes: usize,
}

struct Subscriber {
    tenant: TenantNumber,
    /// By packet identifier.
    messages: HashMap<u16, Pushed, RandomState>,
}

impl Unconfirmed {
    /// Remembers a message, if its tenant has room for it.
    pub(crate) fn add(
        &mut self,
        tenant: TenantNumber,
        id: ConnectionId,
        packet_id: u16,
        pushed: Pushed,
    ) {
        self.remove(id, packet_id);
        let (bytes, used) = (bytes_of(&pushed), self.tenant_bytes.get(&tenant));
        if used.unwrap_or(&0) + bytes > BYTES_MAX - self.bytes {
            return;
        }
        self.bytes += bytes;
        *self.tenant_bytes.entry(tenant).or_default() += bytes;
        let subscriber = self.subscribers.entry(id).or_insert_with(|| Subscriber {
            tenant,
            messages: HashMap::default(),
        });
        subscriber.messages.insert(packet_id, pushed);
    }

    pub(crate) fn get(&self, id: ConnectionId, packet_id: u16) -> Option<&Pushed> {
        self.subscribers.get(&id)?.messages.get(&packet_id)
    }

    pub(crate) fn remove(&mut self, id: ConnectionId, packet_id: u16) -> Option<Pushed> {
        let Subscriber { tenant, messages } = self.subscribers.get_mut(&id)?;
        let (tenant, pushed) = (*tenant, messages.remove(&packet_id)?);
        if messages.is_empty() {
            self.subscribers.remove(&id);
        } else if messages.len() < messages.capacity() / 8 {
            messages.shrink_to_fit();
        }
        self.release(tenant, bytes_of(&pushed));
        Some(pushed)
    }

    /// The connection has ended, so it will confirm nothing.
    pub(crate) fn forget(&mut self, id: ConnectionId) {
        if let Some(Subscriber { tenant, messages }) = self.subscribers.remove(&id) {
            self.release(tenant, messages.values().map(bytes_of).sum());
        }
    }

    fn release(&mut self, tenant: TenantNumber, bytes: usize) {
        self.bytes -= bytes;
        let used = self.tenant_bytes.entry(tenant).or_default();
        *used -= bytes;
        if *used == 0 {
            self.tenant_bytes.remove(&tenant);
        }
    }
}

fn bytes_of(pushed: &Pushed) -> usize {
    OVERHEAD_BYTES + pushed.topic.len() + pushed.publisher.as_str().len()
}

#[cfg(test)]
mod tests {
    use bifrust_model::ClientId;

    use super::*;

    #[test]
    fn a_subscriber_that_confirms_nothing_leaves_room_for_other_tenants() {
        let pushed = Pushed {
            topic: "t".repeat(16_000).into(),
            publisher: ClientId::new("p").unwrap(),
            payload_bytes: 0,
            retain: false,
            dup: false,
        };
        let [silent, other] = [1, 2].map(|slot| ConnectionId {
            slot,
            generation: 0,
        });
        let mut unconfirmed = Unconfirmed::default();
        for packet_id in 1..=2000 {
            unconfirmed.add(TenantNumber(1), silent, packet_id, pushed.clone());
        }
        assert!(unconfirmed.get(silent, 1).is_some() && unconfirmed.get(silent, 2000).is_none());
        unconfirmed.add(TenantNumber(2), other, 1, pushed);
        assert!(unconfirmed.remove(other, 1).is_some());
        unconfirmed.forget(silent);
        assert!(unconfirmed.subscribers.is_empty() && unconfirmed.tenant_bytes.is_empty());
        assert_eq!(unconfirmed.bytes, 0);
    }
}

//! Messages of shared groups that wait for a member whose node does not answer.
//!
//! A QoS 2 message waits if that member may have it: only its node can tell, and passes it on if not (guarantee C5). A
//! message of QoS 1 or 2 also waits if no other member takes it, or if this node cannot look the members up (guarantee C1).

use std::collections::BTreeMap;

use bifrust_fair_queue::{Room, Usage};
use bifrust_model::{NodeRef, Qos};

use super::Fanout;
use crate::others::is_recent;
use crate::session::share::Shared;

/// Milliseconds between two attempts.
const RETRY_MS: u64 = 500;

/// What may wait in one shard. A single tenant may fill half of it.
const LIMIT: Usage = Usage {
    items: 16_384,
    bytes: 16 << 20,
};

pub(crate) struct Unreached {
    /// By the node of their member. Those under this node wait for their routes.
    messages: BTreeMap<NodeRef, Vec<Shared>>,
    room: Room,
    tried_ms: u64,
}

impl Default for Unreached {
    fn default() -> Self {
        Self {
            messages: BTreeMap::new(),
            room: Room::new(LIMIT),
            tried_ms: 0,
        }
    }
}

impl Fanout<'_> {
    /// Keeps a message for the member that it has not reached. Returns it if there is none, or if it cannot wait.
    pub(super) fn wait_for_member(&mut self, shared: Shared) -> Option<Shared> {
        match &shared.unreached {
            Some(member) => self.wait_for(member.node, shared),
            None => Some(shared),
        }
    }

    /// The same for a message whose members could not be looked up.
    pub(super) fn wait_for_routes(&mut self, shared: Shared) -> Option<Shared> {
        self.wait_for(self.cx.edge.services.node, shared)
    }

    fn wait_for(&mut self, node: NodeRef, mut shared: Shared) -> Option<Shared> {
        let (tenant, message) = (
            shared.publication.tenant.number,
            &shared.publication.message,
        );
        let bytes = usage(&shared).bytes;
        let may_wait = message.qos != Qos::AtMostOnce
            && !self.cx.is_stopping
            && self.cx.would_recognise(node, message.stamp);
        if !may_wait || bytes > LIMIT.bytes / 2 || !self.transit.unreached.room.take(tenant, bytes)
        {
            shared.found_full |= may_wait;
            return Some(shared);
        }
        self.transit
            .unreached
            .messages
            .entry(node)
            .or_default()
            .push(shared);
        None
    }

    /// Sends the waiting messages to nodes that are back. Those that cannot wait any longer go to other members.
    pub(crate) fn retry_unreached(&mut self) {
        let is_due =
            self.cx.is_stopping || self.cx.now_ms >= self.transit.unreached.tried_ms + RETRY_MS;
        let edge = self.cx.edge.clone();
        let Some(others) = edge.services.others.as_ref().filter(|_| is_due) else {
            return;
        };
        self.transit.unreached.tried_ms = self.cx.now_ms;
        let now_ms = edge.services.clock.now_ms();
        let stamp = |shared: &Shared| shared.publication.message.stamp;
        let mut due = Vec::new();
        self.transit.unreached.messages.retain(|node, messages| {
            let may_return =
                *node != edge.services.node && others.may_return(*node) && !self.cx.is_stopping;
            let may_wait = |shared: &Shared| may_return && is_recent(stamp(shared), now_ms);
            let is_live = others.is_live(*node);
            let taken = messages.extract_if(.., |shared| is_live || !may_wait(shared));
            due.extend(taken.map(|shared| (may_wait(&shared), shared)));
            !messages.is_empty()
        });
        // Those that were under way have returned later than newer ones.
        due.sort_by_key(|(_, shared)| stamp(shared));
        for (is_sent_again, mut shared) in due {
            (self.transit.unreached.room).give(shared.publication.tenant.number, usage(&shared));
            if let Some(&to) = shared.unreached.as_deref().filter(|_| is_sent_again) {
                shared.avoid.retain(|member| member.node != to.node);
                self.cx.pass_to_node(to, &shared);
            } else {
                self.move_shared(shared);
            }
        }
    }
}

fn usage(shared: &Shared) -> Usage {
    let bytes = shared.publication.message.weight();
    Usage { items: 1, bytes }
}

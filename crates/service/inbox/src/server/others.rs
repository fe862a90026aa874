//! Sessions whose connection is on another node: the node that leads their range sends their messages there.

use std::sync::atomic::Ordering;

use bifrust_model::{NodeRef, SessionKey, TenantNumber};
use bifrust_planted::{planted, ranges::Fault};
use bifrust_session_dict::ConnectionRef;
use bytes::Bytes;

use super::{Hub, Pushes, Task};
use crate::store::{Pushed, decode_loans, decode_pushes, encode_pushes};
use crate::{Delivery, Push, SessionRanges};

/// Reaches the nodes that share sessions with this one.
pub trait OtherNodes: Send + Sync {
    /// Sends a frame of messages to a node, which passes it to [`Inbox::handle_pushes`](crate::Inbox::handle_pushes).
    /// Frames arrive in the order of these calls. A node that cannot be reached gets none: its sessions read their
    /// queues again when they connect. But `unqueued` messages of the frame are in no queue, and have to be counted as
    /// dropped then.
    fn push(&self, to: NodeRef, tenant: TenantNumber, frame: Bytes, unqueued: u32);

    /// This node leads a range from now on. Leads to [`LeaderChange::lead`](crate::LeaderChange::lead).
    fn lead(&self, sessions: SessionRanges);

    /// This node no longer leads a range. Leads to [`LeaderChange::resign`](crate::LeaderChange::resign).
    fn resign(&self, sessions: SessionRanges);

    /// Number of nodes that store sessions, including this one.
    fn storing(&self) -> usize;

    /// Whether this incarnation of a node runs.
    fn is_live(&self, node: NodeRef) -> bool;

    /// The nodes that do not answer but may come back with their connections, and for how many milliseconds.
    fn away(&self) -> Vec<(NodeRef, u64)>;
}

/// Messages for other nodes, in order.
#[derive(Default)]
pub(super) struct Away(Vec<(NodeRef, Vec<Pushed>)>);

impl Away {
    pub(super) fn add(
        &mut self,
        session: SessionKey,
        to: ConnectionRef,
        epoch: u64,
        delivery: Delivery,
    ) {
        let pushes = self.for_node(to.node);
        if let Some(last) = pushes
            .last_mut()
            .filter(|last| last.to == to && last.epoch == epoch && !last.deliveries.is_empty())
        {
            return last.deliveries.push(delivery);
        }
        pushes.push(Pushed {
            session,
            to,
            epoch,
            deliveries: vec![delivery],
        });
    }

    /// Between nodes, a push without messages says that the connection of a marked session has to end.
    pub(super) fn add_close(&mut self, session: SessionKey, to: ConnectionRef, epoch: u64) {
        self.for_node(to.node).push(Pushed {
            session,
            to,
            epoch,
            deliveries: Vec::new(),
        });
    }

    #[inline]
    fn for_node(&mut self, node: NodeRef) -> &mut Vec<Pushed> {
        let known = self.0.iter().position(|(other, _)| *other == node);
        let at = known.unwrap_or_else(|| {
            self.0.push((node, Vec::new()));
            self.0.len() - 1
        });
        &mut self.0[at].1
    }
}

impl Hub {
    /// Whether the connection is on another node.
    pub(super) fn is_elsewhere(&self, connection: &ConnectionRef) -> bool {
        self.others.get().is_some() && self.node.get() != Some(&connection.node)
    }

    /// Whether the node of a connection has ended, and will not report the end of the connection.
    pub(super) fn is_lost(&self, owner: &NodeRef) -> bool {
        match self.others.get() {
            Some(others) => !others.is_live(*owner),
            None => self.node.get() != Some(owner),
        }
    }

    /// The same, or the node does not answer at the moment.
    pub(crate) fn may_be_lost(&self, owner: &NodeRef) -> bool {
        let others = self.others.get();
        let mut away = others.map(|others| others.away()).into_iter().flatten();
        self.is_lost(owner) || away.any(|(node, _)| node == *owner)
    }

    /// Whether a connect of this client has to look for the wills of its earlier connections.
    pub(crate) fn settles_wills(&self, session: &SessionKey) -> bool {
        self.others.get().is_some() || self.presence.may_have_will(session)
    }

    pub(crate) fn look_for_lost(&self) {
        if self.leads.load(Ordering::Relaxed) {
            self.timer.add_now(Task::SCAN);
            self.look_for_lost_members();
        }
    }

    pub(crate) fn change_leader(&self, sessions: &SessionRanges) {
        let Some(this) = self.node.get().filter(|_| !planted(Fault::PushesForgotten)) else {
            return;
        };
        let connections = self.online.change_leader(this, sessions).into_iter();
        // A push without messages makes the connection read its queue.
        let pushes = connections.map(|(to, epoch)| Push {
            to,
            epoch,
            deliveries: Vec::new(),
        });
        self.push(pushes.collect());
        self.tell_members(crate::GroupNews::PushesLost(sessions.clone()));
    }

    pub(super) fn send_away(&self, away: Away) {
        let Some(others) = self.others.get() else {
            return;
        };
        for (node, pushes) in away.0 {
            if let Some(first) = pushes.first() {
                let deliveries = pushes.iter().flat_map(|push| &push.deliveries);
                let unqueued = deliveries.map(|it| u32::from(it.seq == 0)).sum();
                others.push(node, first.session.tenant, encode_pushes(&pushes), unqueued);
            }
        }
    }

    /// Passes messages from the node that leads the range to connections on this one.
    pub(crate) fn handle_pushes(&self, frame: Bytes) {
        match decode_loans(&frame) {
            Some(Ok(pushes)) => return self.lend_here(pushes),
            Some(Err(error)) => {
                return tracing::error!(%error, "could not decode another node's messages for members of groups");
            }
            None => {}
        }
        let pushed = match decode_pushes(frame) {
            Ok(pushed) => pushed,
            Err(error) => {
                return tracing::error!(
                    %error, "could not decode another node's messages for persistent sessions"
                );
            }
        };
        let mut pushes = Pushes::default();
        for Pushed {
            session,
            to,
            epoch,
            deliveries,
        } in pushed
        {
            if deliveries.is_empty() {
                self.close_marked(&session, epoch);
            }
            for delivery in deliveries {
                if delivery.seq > 0 {
                    (self.online).note_durable(&session, epoch, delivery.seq + 1);
                }
                pushes.add(to, epoch, delivery);
            }
        }
        self.push(pushes.list);
    }
}

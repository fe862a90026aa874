//! Hands messages of shared subscriptions to members on other nodes. If a node does not confirm one, it returns to a
//! shard, where it [waits](super::unreached) or goes to another member.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bifrust_dist::{LiveMember, PublishError, RoutingKey};
use bifrust_model::Qos;

use super::parcels::{key_of, member_parcel};
use super::{OtherNodes, outcome};
use crate::mailbox::{Handoff, Mailboxes, Then};
use crate::session::share::Shared;

/// What has become of a message for a member on another node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Handed {
    /// That node has it.
    Arrived,
    /// It was not sent, because it is too large or too much is queued.
    Unsent,
    /// That node has not confirmed it, and this one takes part in the cluster.
    Returned,
    /// That node has not confirmed it, and this one may be cut off.
    InDoubt,
}

impl Handed {
    /// For a message that was dropped, by whether its publisher [may be acknowledged](bifrust_channel::debts).
    pub fn unconfirmed(is_safe: bool) -> Self {
        if is_safe {
            Self::Returned
        } else {
            Self::InDoubt
        }
    }
}

/// A message for a member on another node.
pub(crate) struct Handover {
    pub(crate) to: LiveMember,
    pub(crate) shared: Shared,
    /// Runs when the node has the message, it returns to a shard, or its publisher has to repeat it.
    pub(crate) done: Option<Then<Result<(), PublishError>>>,
}

impl Handover {
    /// Sends the message. It returns to a shard unless the node confirms it.
    pub(crate) fn send(mut self, others: &Arc<dyn OtherNodes>, mailboxes: &Arc<Mailboxes>) {
        let shared = &mut self.shared;
        let is_exact = shared.publication.message.qos == Qos::ExactlyOnce;
        if !others.is_live(self.to.node) {
            // The choice of the first member is stored, so another connection of the publisher may have reached it.
            let is_stored = (shared.publication.key).is_some_and(|key| key.will().is_none());
            shared.is_in_doubt |= is_stored && shared.avoid.is_empty();
            return self.finish(Handed::Returned, mailboxes);
        }
        if is_exact && shared.publication.key.is_none() {
            let publication = Arc::make_mut(&mut shared.publication);
            // Only lets the other node recognise this message if it is sent again. No queue gets this key.
            publication.key = Some(RoutingKey {
                session: publication.message.stamp.0,
                packet_id: 0,
                generation: mailboxes.keys_given.fetch_add(1, Ordering::Relaxed),
            });
        }
        let key = key_of(&shared.publication, &**others);
        let parcel = member_parcel(self.to, shared, key);
        let (node, mailboxes) = (self.to.node, mailboxes.clone());
        let answered = move |handed| {
            self.shared.is_in_doubt |= is_exact && handed != Handed::Unsent;
            self.finish(handed, &mailboxes);
        };
        others.hand_over(node, parcel, Box::new(answered));
    }

    fn finish(self, handed: Handed, mailboxes: &Mailboxes) {
        let Self {
            to,
            mut shared,
            done,
        } = self;
        let is_repeated = handed == Handed::InDoubt && done.is_some();
        if handed != Handed::Arrived && !is_repeated {
            shared.avoid.push(to);
            shared.unreached = Some(Box::new(to));
            let shard = usize::from(to.shard) % mailboxes.shards();
            mailboxes.post(shard, Handoff::refused(to, shared));
        }
        if let Some(done) = done {
            done(outcome(!is_repeated));
        }
    }
}

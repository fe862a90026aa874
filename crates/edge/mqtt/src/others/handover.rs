//! Hands messages of shared subscriptions to members on other nodes. If a node does not confirm one, it returns to a
//! shard, where it [waits](super::unreached) or goes to another member.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bifrust_dist::{LiveMember, PublishError, RoutingKey};
use bifrust_model::{NodeRef, Qos};

use super::parcels::pack_members;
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
    /// Sends messages to the node of their members. They return to a shard unless the node confirms them.
    pub(crate) fn send_all(
        mut all: Vec<Self>,
        node: NodeRef,
        others: &dyn OtherNodes,
        mailboxes: &Arc<Mailboxes>,
    ) {
        if all.is_empty() {
            return;
        }
        if !others.is_live(node) {
            return all.into_iter().for_each(|one| one.return_unsent(mailboxes));
        }
        all.iter_mut().for_each(|one| one.give_key(mailboxes));
        for (parcel, carried) in pack_members(all) {
            let mailboxes = mailboxes.clone();
            let answered = move |handed| {
                for mut one in carried {
                    one.shared.is_in_doubt |= one.is_exact() && handed != Handed::Unsent;
                    one.finish(handed, &mailboxes);
                }
            };
            others.hand_over(node, parcel, Box::new(answered));
        }
    }

    fn is_exact(&self) -> bool {
        self.shared.publication.message.qos == Qos::ExactlyOnce
    }

    fn return_unsent(mut self, mailboxes: &Mailboxes) {
        let shared = &mut self.shared;
        // The choice of the first member is stored, so another connection of the publisher may have reached it.
        let is_stored = (shared.publication.key).is_some_and(|key| key.will().is_none());
        shared.is_in_doubt |= is_stored && shared.avoid.is_empty();
        self.finish(Handed::Returned, mailboxes);
    }

    /// Lets the other node recognise a QoS 2 message if it is sent again. No queue gets this key.
    fn give_key(&mut self, mailboxes: &Mailboxes) {
        if self.is_exact() && self.shared.publication.key.is_none() {
            let publication = Arc::make_mut(&mut self.shared.publication);
            publication.key = Some(RoutingKey {
                session: publication.message.stamp.0,
                packet_id: 0,
                generation: mailboxes.keys_given.fetch_add(1, Ordering::Relaxed),
            });
        }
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

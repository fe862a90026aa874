//! Hands messages of shared subscriptions to members on other nodes. If a node does not get one, another member does.

use std::sync::Arc;

use bifrust_dist::{LiveMember, PublishError};

use super::{OtherNodes, key_of, member_parcel, outcome};
use crate::Mailboxes;
use crate::mailbox::{Handoff, Then};
use crate::session::share::Shared;

/// What has become of a message for a member on another node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Handed {
    /// That node has it.
    Arrived,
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
    /// Runs when the node has the message, it goes to another member, or its publisher has to repeat it.
    pub(crate) done: Option<Then<Result<(), PublishError>>>,
}

impl Handover {
    /// Sends the message. A shard picks another member if the node does not get it.
    pub(crate) fn send(self, others: &Arc<dyn OtherNodes>, mailboxes: &Arc<Mailboxes>) {
        let Self {
            to,
            mut shared,
            done,
        } = self;
        let parcel = member_parcel(to, &shared, key_of(&shared.publication, &**others));
        let mailboxes = mailboxes.clone();
        let answered = move |handed| {
            let is_repeated = handed == Handed::InDoubt && done.is_some();
            if handed != Handed::Arrived && !is_repeated {
                shared.avoid.push(to);
                let shard = usize::from(to.shard) % mailboxes.shards();
                mailboxes.post(shard, Handoff::refused(to, shared));
            }
            if let Some(done) = done {
                done(outcome(!is_repeated));
            }
        };
        others.hand_over(to.node, parcel, Box::new(answered));
    }
}
